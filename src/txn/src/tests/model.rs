//! Random messages of several transactions over a few keys, checked against snapshot isolation.
//!
//! Each transaction has a client that sends one key at a time, repeats requests, rolls back or
//! stops; resolvers run at any moment, readers read at any past timestamp, and garbage is collected
//! now and then. At the end all locks are resolved, and then:
//!
//! 1. a transaction reported as committed has committed at that timestamp; one reported as failed
//!    has not;
//! 2. a transaction is committed on all its keys or on none;
//! 3. no other transaction committed on a key between what a transaction had read of it and its own
//!    commit;
//! 4. every read that was answered agrees with the committed transactions, and so does every read
//!    now, point or scan;
//! 5. a forward scan is the reverse of a backward scan.

use proptest::prelude::*;

use super::*;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    TwoPhase,
    Async,
    OnePhase,
    Pessimistic,
    PessimisticAsync,
}

/// A transaction and the state of its client.
#[derive(Debug)]
struct Txn {
    kind: Kind,
    start_ts: u64,
    for_update_ts: u64,
    /// Indexes into `KEYS`; the first is the primary.
    keys: Vec<usize>,
    /// For pessimistic transactions: the `for_update_ts` at which each key was locked.
    locked: Vec<Option<u64>>,
    /// The `min_commit_ts` of each prewritten key; zero for two-phase commit.
    prewritten: Vec<Option<u64>>,
    /// The commit timestamp of the client, once it has one.
    commit_ts: Option<u64>,
    told: bool,
    given_up: bool,
    /// The final outcome: the commit timestamp, or `None` if rolled back.
    fate: Option<Option<u64>>,
}

impl Txn {
    fn is_pessimistic(&self) -> bool {
        matches!(self.kind, Kind::Pessimistic | Kind::PessimisticAsync)
    }

    fn change(&self, at: usize) -> MutationOp {
        match (self.start_ts as usize + at) % 5 {
            0 => MutationOp::Delete,
            1 => MutationOp::Lock,
            _ => put(&format!("{}-{}", self.start_ts, KEYS[at]).repeat(1 + 60 * (at % 2))),
        }
    }

    fn primary(&self) -> &'static str {
        KEYS[self.keys[0]]
    }

    fn names(&self) -> Vec<&'static str> {
        self.keys.iter().map(|at| KEYS[*at]).collect()
    }

    fn request(&self, places: &[usize]) -> Prewrite {
        let changes: Vec<_> = places.iter().map(|at| (KEYS[*at], self.change(*at))).collect();
        let mut request = prewrite_of(self.primary(), &changes, self.start_ts);
        request.for_update_ts = self.for_update_ts.into();
        if self.is_pessimistic() {
            request
                .mutations
                .iter_mut()
                .for_each(|m| m.pessimistic_action = PessimisticAction::DoPessimisticCheck);
        }
        request.try_one_pc = self.kind == Kind::OnePhase;
        if matches!(self.kind, Kind::Async | Kind::PessimisticAsync) {
            request.async_commit = Some(self.names()[1..].iter().map(|key| bytes(key)).collect());
        }
        request
    }

    fn decided(&mut self, fate: Option<u64>) {
        assert!(self.fate.is_none_or(|before| before == fate), "{self:?} becomes {fate:?}");
        self.fate = Some(fate);
    }
}

struct World {
    store: Store,
    tso: u64,
    txns: Vec<Txn>,
    /// The key, timestamp and result of every read.
    reads: Vec<(usize, u64, Option<String>)>,
}

impl World {
    fn new() -> Self {
        Self { store: Store::new(), tso: 10, txns: Vec::new(), reads: Vec::new() }
    }

    fn next_ts(&mut self) -> u64 {
        self.tso += 1;
        self.tso
    }

    fn begin(&mut self, kind: u8, mask: u8) {
        let kinds = [
            Kind::TwoPhase,
            Kind::Async,
            Kind::OnePhase,
            Kind::Pessimistic,
            Kind::PessimisticAsync,
        ];
        let mut keys: Vec<_> = (0..KEYS.len()).filter(|at| mask >> at & 1 == 1).collect();
        if keys.is_empty() {
            keys.push(usize::from(mask) % KEYS.len());
        }
        let turn = usize::from(kind) % keys.len();
        keys.rotate_left(turn);
        let count = keys.len();
        let start_ts = self.next_ts();
        self.txns.push(Txn {
            kind: kinds[usize::from(kind) % kinds.len()],
            start_ts,
            for_update_ts: 0,
            keys,
            locked: vec![None; count],
            prewritten: vec![None; count],
            commit_ts: None,
            told: false,
            given_up: false,
            fate: None,
        });
    }

    fn take_lock(&mut self, n: usize, at: usize) {
        let for_update_ts = self.next_ts();
        let txn = &mut self.txns[n];
        let at = at % txn.keys.len();
        // A client requests no more locks after its first prewrite.
        if !txn.is_pessimistic() || txn.given_up || txn.prewritten.iter().any(Option::is_some) {
            return;
        }
        let lock = PessimisticLock {
            primary: bytes(txn.primary()),
            ..pessimistic_lock(KEYS[txn.keys[at]], txn.start_ts, for_update_ts)
        };
        if self.store.lock_pessimistically(lock).is_ok() {
            txn.locked[at] = Some(for_update_ts);
            txn.for_update_ts = for_update_ts;
        }
    }

    fn prewrite(&mut self, n: usize, at: usize) {
        let txn = &mut self.txns[n];
        let at = at % txn.keys.len();
        // A client prewrites when it has all its locks; repeated requests may arrive at any time.
        if txn.is_pessimistic() && !txn.locked.iter().all(Option::is_some) {
            return;
        }
        if txn.kind == Kind::OnePhase {
            match self.store.prewrite(txn.request(&txn.keys)) {
                Ok(reply) => {
                    assert!(txn.commit_ts.is_none_or(|ts| ts == reply.one_pc_commit_ts.get()));
                    txn.commit_ts = Some(reply.one_pc_commit_ts.get());
                    txn.told = true;
                }
                Err(errors) => txn.given_up |= !matches!(errors[0], KeyError::Locked { .. }),
            }
            return;
        }
        match self.store.prewrite(txn.request(&[txn.keys[at]])) {
            Ok(reply) => {
                txn.prewritten[at].get_or_insert(reply.min_commit_ts.get());
            }
            Err(errors) => txn.given_up |= !matches!(errors[0], KeyError::Locked { .. }),
        }
        let promises: Option<Vec<u64>> = txn.prewritten.iter().copied().collect();
        let is_async = matches!(txn.kind, Kind::Async | Kind::PessimisticAsync);
        if let (true, false, false, Some(promises)) = (is_async, txn.told, txn.given_up, promises) {
            assert!(promises.iter().all(|ts| *ts > 0));
            txn.commit_ts = promises.into_iter().max();
            txn.told = true;
        }
    }

    fn commit(&mut self, n: usize, at: usize) {
        let fresh = self.next_ts();
        let txn = &mut self.txns[n];
        let all_prewritten = txn.prewritten.iter().all(Option::is_some);
        if txn.kind == Kind::OnePhase || txn.given_up || !all_prewritten {
            return;
        }
        let is_async = matches!(txn.kind, Kind::Async | Kind::PessimisticAsync);
        let commit_ts = *txn.commit_ts.get_or_insert(fresh);
        // The primary is committed first, unless the transaction is committed already.
        let at = if is_async || txn.told { at % txn.keys.len() } else { 0 };
        match self.store.commit(&[KEYS[txn.keys[at]]], txn.start_ts, commit_ts) {
            Ok(()) => txn.told = true,
            // After garbage collection the commit of an old key may be unknown; the client got its
            // reply long before.
            Err(error) if txn.told => {
                assert!(txn.commit_ts <= Some(self.store.safe_point.get().get()), "{error:?}")
            }
            Err(_) => txn.given_up = true,
        }
    }

    fn give_up(&mut self, n: usize) {
        let txn = &mut self.txns[n];
        if txn.told || txn.commit_ts.is_some() {
            return;
        }
        txn.given_up = true;
        if txn.is_pessimistic() {
            self.store.release_pessimistic(&txn.names(), txn.start_ts, txn.for_update_ts);
        } else {
            // Without a reply the transaction may still have committed, in one phase or by a
            // resolver.
            let _ = self.store.rollback(&txn.names(), txn.start_ts);
        }
    }

    /// A client found a lock and resolves it.
    fn resolve(&mut self, n: usize) {
        let txn = &mut self.txns[n];
        if txn.fate.is_some() && txn.start_ts <= self.store.safe_point.get().get() {
            return;
        }
        let question = CheckTxnStatus {
            rollback_if_not_exist: true,
            ..check(txn.primary(), txn.start_ts, TimeStamp::MAX)
        };
        let fate = match self.store.status(question).unwrap() {
            TxnStatus::Committed(ts) => Some(ts.get()),
            TxnStatus::Locked { lock, .. } => {
                let secondaries: Vec<_> = lock.secondaries.iter().map(|key| text(key)).collect();
                let names: Vec<_> = secondaries.iter().map(String::as_str).collect();
                match self.store.secondaries(&names, txn.start_ts) {
                    SecondaryLocks::Locked(locks) => {
                        let promises = locks.iter().map(|(_, lock)| lock.min_commit_ts);
                        Some(promises.fold(lock.min_commit_ts, TimeStamp::max).get())
                    }
                    SecondaryLocks::Committed(ts) => Some(ts.get()),
                    SecondaryLocks::RolledBack => None,
                }
            }
            _ => None,
        };
        txn.decided(fate);
        self.store.resolve(txn.start_ts, fate.unwrap_or_default()).unwrap();
    }

    fn read(&mut self, at: usize, back: u64) {
        let ts = self.tso.saturating_sub(back).max(self.store.safe_point.get().get());
        let at = at % KEYS.len();
        if let Ok(value) = self.store.try_get(KEYS[at], ts) {
            self.reads.push((at, ts, value));
        }
    }

    fn scan(&mut self, reverse: bool, back: u64) {
        let ts = self.tso.saturating_sub(back).max(self.store.safe_point.get().get());
        let rows: BTreeMap<_, _> = self.store.scan(ts, reverse).into_iter().collect();
        for (at, key) in KEYS.iter().enumerate() {
            match rows.get(*key) {
                None => self.reads.push((at, ts, None)),
                Some(Ok(value)) => self.reads.push((at, ts, Some(value.clone()))),
                Some(Err(_)) => {}
            }
        }
    }

    fn collect_garbage(&mut self) {
        let safe_point = self.tso;
        (0..self.txns.len()).for_each(|n| self.resolve(n));
        garbage::gc(&self.store, safe_point);
    }

    /// The value of a key at a timestamp according to the committed transactions.
    fn expected(&self, at: usize, ts: u64) -> Option<String> {
        let versions = self.txns.iter().filter(|txn| txn.keys.contains(&at)).filter_map(|txn| {
            let commit_ts = txn.fate.flatten().filter(|commit_ts| *commit_ts <= ts)?;
            match txn.change(at) {
                MutationOp::Put(value) => Some((commit_ts, Some(text(&value)))),
                MutationOp::Delete => Some((commit_ts, None)),
                _ => None,
            }
        });
        versions.max_by_key(|(commit_ts, _)| *commit_ts)?.1
    }

    fn check_conflicts(&self) {
        for txn in &self.txns {
            let Some(commit_ts) = txn.fate.flatten() else { continue };
            for (place, at) in txn.keys.iter().enumerate() {
                let seen_ts = txn.locked[place].unwrap_or(txn.start_ts);
                let others = self.txns.iter().filter(|other| other.keys.contains(at));
                let between = others
                    .filter_map(|other| other.fate.flatten())
                    .find(|ts| seen_ts < *ts && *ts < commit_ts);
                assert_eq!(between, None, "{txn:?} overwrote it on {}", KEYS[*at]);
            }
        }
    }

    fn check(&mut self) {
        (0..self.txns.len()).for_each(|n| self.resolve(n));
        assert!(self.store.locks(u64::MAX).is_empty());
        let safe_point = self.store.safe_point.get().get();
        for txn in &self.txns {
            let fate = txn.fate.expect("all are resolved");
            if txn.told {
                assert_eq!(fate, txn.commit_ts, "{txn:?} was told");
            }
            if let Some(commit_ts) = fate.filter(|commit_ts| *commit_ts > safe_point) {
                for key in txn.names() {
                    let write = self.store.write_at(key, commit_ts);
                    assert_eq!(
                        write.map(|write| write.start_ts.get()),
                        Some(txn.start_ts),
                        "{txn:?} on {key}"
                    );
                }
            }
        }
        self.check_conflicts();
        for (at, ts, answer) in &self.reads {
            assert_eq!(*answer, self.expected(*at, *ts), "read of {} at {ts}", KEYS[*at]);
        }
        for ts in (safe_point..=self.tso).chain([u64::MAX]) {
            let expected: Vec<_> = (0..KEYS.len())
                .filter_map(|at| Some((KEYS[at].to_owned(), self.expected(at, ts)?)))
                .collect();
            let up = values(self.store.scan(ts, false));
            let mut down = values(self.store.scan(ts, true));
            down.reverse();
            assert_eq!(up, expected, "at {ts}");
            assert_eq!(down, expected, "at {ts}");
            for (at, key) in KEYS.iter().enumerate() {
                assert_eq!(self.store.get(key, ts), self.expected(at, ts), "{key} at {ts}");
            }
        }
    }
}

fn play(moves: &[(u8, u8, u8)]) {
    let mut world = World::new();
    for (what, who, with) in moves {
        if world.txns.is_empty() || what % 16 < 2 {
            world.begin(*who, *with);
            continue;
        }
        // Prefers one of the latest transactions, which still have something to do.
        let latest = world.txns.len().saturating_sub(4);
        let n = latest + usize::from(*who) % (world.txns.len() - latest);
        let at = usize::from(*with);
        match what % 16 {
            2..=4 => world.take_lock(n, at),
            5..=8 => world.prewrite(n, at),
            9 | 10 => world.commit(n, at),
            11 => world.give_up(n),
            12 => world.resolve(n),
            13 => world.read(at, u64::from(*who % 16)),
            14 => world.scan(at % 2 == 0, u64::from(*who % 16)),
            _ if with % 8 == 0 => world.collect_garbage(),
            _ => world.prewrite(usize::from(*who) % world.txns.len(), at),
        }
    }
    world.check();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]
    #[test]
    fn transactions_are_snapshot_isolated(moves in proptest::collection::vec(any::<(u8, u8, u8)>(), 0..200)) {
        play(&moves);
    }
}
