//! Runs whole clients against the transaction commands of the real stores, while regions split,
//! merge and change leaders, messages get lost or arrive late, and clients crash at any step. At
//! the end the versions in the stores are compared with what the clients were told.
//!
//! For every seed the test checks that:
//! - the sum over all accounts is the same in every snapshot;
//! - every read returned the version at its timestamp;
//! - both writes of a transfer exist, at one timestamp, or neither does;
//! - a commit that was acknowledged exists at the returned timestamp, and one that failed does not
//!   exist;
//! - every transfer was based on the last balances before its own (no lost updates);
//! - a transaction that begins after an acknowledged commit has a higher timestamp;
//! - once the faults stop, a reader succeeds and leaves no lock behind on the keys it read.

#![expect(clippy::print_stdout, reason = "the seed reproduces a failure")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::Error;
use client::core::{Core, Pair};
use client::txn::acquire::{Acquire, AcquireOutcome, LockRequest};
use client::txn::buffer::Buffer;
use client::txn::commit::{Commit, CommitOutcome, Plan};
use client::txn::cursor::Cursor;
use client::txn::execution::Outcome;
use client::txn::{Answer, Command, Execution, Machine};
use proto::codec::encode;

use crate::cluster::driver::{MachineDriver, settings};
use crate::cluster::{Cluster, Faults, seeds};
use crate::history::{History, Record, Reported, Transfer};

const ACCOUNTS: u64 = 8;
const OPENING: i64 = 100;
const CLIENTS: u64 = 4;
const TRANSACTIONS: u32 = 12;
/// With this time to live, the locks of slow transactions expire and are resolved by others.
const SHORT_TTL_MS: u64 = 400;
/// The time to live that real clients use.
const TTL_MS: u64 = 20_000;

fn account(n: u64) -> Bytes {
    Bytes::from(format!("account/{n:02}"))
}

/// A balance with its writer, so that equal balances can be told apart.
fn value(balance: i64, writer: u64) -> Bytes {
    Bytes::from(format!("{balance}:{writer}"))
}

fn balance(value: &[u8]) -> i64 {
    let text = std::str::from_utf8(value).expect("written here");
    text.split(':').next().expect("one part at least").parse().expect("a number")
}

/// The pairs that batched reads have returned.
fn values(answers: Vec<(Command, Answer)>) -> BTreeMap<Bytes, Bytes> {
    let pairs = answers.into_iter().flat_map(|(_, answer)| match answer {
        Answer::BatchGet(answer) => answer.pairs,
        other => panic!("{other:?} is no value"),
    });
    pairs.map(|pair| (pair.key, pair.value)).collect()
}

/// The faults of the cluster, and how the clients behave.
#[derive(Clone, Copy)]
struct Profile {
    faults: Faults,
    /// Crashes per thousand steps of a client.
    crash: u64,
    lock_ttl_ms: u64,
}

/// The current step of a client.
enum Stage {
    Idle,
    /// Reads two balances in an optimistic transaction.
    Read(MachineDriver<Execution>),
    /// Reads and locks two balances in a pessimistic transaction.
    Lock(MachineDriver<Acquire>),
    Commit(MachineDriver<Commit>),
    /// Reads all balances.
    Audit(MachineDriver<Execution>, Cursor, BTreeMap<Bytes, Bytes>),
}

struct Client {
    core: Core,
    stage: Stage,
    transfer: Option<Transfer>,
    reverse: bool,
    version: u64,
    left: u32,
    background: Vec<MachineDriver<Execution>>,
}

struct Run {
    cluster: Cluster,
    profile: Profile,
    record: Record,
}

impl Run {
    fn begin(&mut self) -> u64 {
        let start_ts = self.cluster.timestamp();
        assert!(
            start_ts >= self.record.acknowledged,
            "a later transaction has a lower timestamp than an acknowledged commit"
        );
        start_ts
    }

    fn execution(&self, commands: Vec<Command>, caller: u64) -> MachineDriver<Execution> {
        MachineDriver::start(&self.cluster, |s, end| Execution::new(commands, caller, s, end))
    }

    fn step(&mut self, client: &mut Client) {
        self.cluster.clock_ms += self.cluster.below(3);
        if !client.background.is_empty() && self.cluster.chance(300) {
            let at = self.cluster.below(client.background.len() as u64) as usize;
            if client.background[at].step(&mut self.cluster, &mut client.core) {
                client.background.swap_remove(at);
            }
            return;
        }
        if !matches!(client.stage, Stage::Idle) && self.cluster.chance(self.profile.crash) {
            self.crash(client);
            return;
        }
        client.stage = match std::mem::replace(&mut client.stage, Stage::Idle) {
            Stage::Idle if client.left == 0 => Stage::Idle,
            Stage::Idle => self.start(client),
            Stage::Read(mut driver) => match driver.step(&mut self.cluster, &mut client.core) {
                false => Stage::Read(driver),
                true => self.on_read(client, driver.machine.finish()),
            },
            Stage::Lock(mut driver) => match driver.step(&mut self.cluster, &mut client.core) {
                false => Stage::Lock(driver),
                true => self.on_locked(client, driver.machine.finish()),
            },
            Stage::Commit(mut driver) => match driver.step(&mut self.cluster, &mut client.core) {
                false => Stage::Commit(driver),
                true => self.on_commit(client, driver.machine.finish()),
            },
            Stage::Audit(mut driver, cursor, seen) => {
                match driver.step(&mut self.cluster, &mut client.core) {
                    false => Stage::Audit(driver, cursor, seen),
                    true => self.on_page(client, driver.machine.finish(), cursor, seen),
                }
            }
        };
    }

    /// The client loses all its state, including its background commands.
    fn crash(&mut self, client: &mut Client) {
        self.record.crashes += 1;
        if let Some(transfer) = client.transfer.take() {
            self.record.transfers.push((transfer, Reported::Unknown));
        }
        client.stage = Stage::Idle;
        client.background.clear();
        client.core = Core::new(settings(), self.cluster.below(1 << 30));
    }

    fn start(&mut self, client: &mut Client) -> Stage {
        client.left -= 1;
        let start_ts = self.begin();
        if self.cluster.chance(250) {
            client.version = start_ts;
            client.reverse = self.cluster.chance(500);
            let cursor = Cursor::new("account/".into(), "account0".into(), start_ts);
            let cursor = cursor.reverse(client.reverse);
            return self.read_page(cursor, BTreeMap::new());
        }
        let from = self.cluster.below(ACCOUNTS);
        let to = (from + 1 + self.cluster.below(ACCOUNTS - 1)) % ACCOUNTS;
        let accounts = [account(from), account(to)];
        let transfer = Transfer {
            start_ts,
            started_ms: self.cluster.clock_ms,
            accounts: accounts.clone(),
            amount: self.cluster.below(20) as i64,
            locked_at: 0,
            note: String::new(),
            seen: BTreeMap::new(),
            written: BTreeMap::new(),
        };
        client.transfer = Some(transfer);
        if self.cluster.chance(500) {
            let command = Command::batch_get(accounts.to_vec(), start_ts);
            return Stage::Read(self.execution(vec![command], start_ts));
        }
        let request = LockRequest {
            start_ts,
            primary: accounts[0].clone(),
            keys: accounts.to_vec(),
            read: Vec::new(),
            values: true,
            lock_ttl_ms: self.profile.lock_ttl_ms,
            first: true,
        };
        Stage::Lock(MachineDriver::start(&self.cluster, |s, end| Acquire::new(request, s, end)))
    }

    fn on_read(&mut self, client: &mut Client, outcome: Outcome) -> Stage {
        let seen = match outcome.result {
            Ok(answers) => values(answers),
            Err(error) => return self.on_failure_before_commit(client, error),
        };
        let start_ts = client.transfer.as_ref().expect("a transfer is running").start_ts;
        self.record.reads.push((start_ts, seen.clone()));
        self.move_money(client, seen)
    }

    fn on_locked(&mut self, client: &mut Client, ended: AcquireOutcome) -> Stage {
        client.background.extend(ended.release.map(|release| self.execution(vec![release], 0)));
        match ended.result {
            Ok(acquired) => {
                let transfer = client.transfer.as_mut().expect("a transfer is running");
                // The values are guaranteed only while the locks are held, so they are checked only
                // if the transaction commits.
                transfer.locked_at = acquired.for_update_ts;
                self.move_money(client, acquired.values)
            }
            Err(error) => self.on_failure_before_commit(client, error),
        }
    }

    /// Commits the new balances, with a random commit mode.
    fn move_money(&mut self, client: &mut Client, seen: BTreeMap<Bytes, Bytes>) -> Stage {
        let transfer = client.transfer.as_mut().expect("a transfer is running");
        assert_eq!(seen.len(), 2, "an account is missing at {}: {seen:?}", transfer.start_ts);
        let mut buffer = Buffer::default();
        for (at, sign) in [(0, -1), (1, 1)] {
            let key = transfer.accounts[at].clone();
            let new = value(balance(&seen[&key]) + sign * transfer.amount, transfer.start_ts);
            buffer.put(key.clone(), new.clone()).expect("below the size limit");
            transfer.written.insert(key, new);
        }
        transfer.seen = seen;
        let age_ms = self.cluster.clock_ms - transfer.started_ms;
        let pessimistic = transfer.locked_at > 0;
        let plan = Plan {
            start_ts: transfer.start_ts,
            primary: transfer.accounts[0].clone(),
            mutations: buffer.mutations(),
            locked: match pessimistic {
                true => transfer.accounts.iter().cloned().collect(),
                false => BTreeSet::new(),
            },
            for_update_ts: transfer.locked_at,
            lock_ttl_ms: self.profile.lock_ttl_ms + age_ms,
            async_commit: self.cluster.chance(500),
            one_pc: self.cluster.chance(500),
        };
        transfer.note = format!(
            "async commit {}, one phase {}, locked at {}",
            plan.async_commit, plan.one_pc, plan.for_update_ts
        );
        Stage::Commit(MachineDriver::start(&self.cluster, |s, end| Commit::new(plan, s, end)))
    }

    fn on_commit(&mut self, client: &mut Client, ended: CommitOutcome) -> Stage {
        let mut transfer = client.transfer.take().expect("a transfer is running");
        transfer.note += &format!("; ended with {:?}", ended.result);
        for command in ended.background {
            client.background.push(self.execution(vec![command], 0));
        }
        let reported = match ended.result {
            Ok(commit_ts) => {
                self.record.acknowledged = self.record.acknowledged.max(commit_ts);
                Reported::Committed(commit_ts)
            }
            Err(Error::Undetermined(_)) => {
                self.record.undetermined += 1;
                Reported::Unknown
            }
            Err(error) => {
                assert!(error.is_conflict() || error.is_retryable(), "{error}");
                self.record.conflicts += u32::from(error.is_conflict());
                self.record.timed_out += u32::from(error.is_retryable());
                Reported::Failed
            }
        };
        self.record.transfers.push((transfer, reported));
        Stage::Idle
    }

    /// Handles an error before the commit: the transfer has definitely failed.
    fn on_failure_before_commit(&mut self, client: &mut Client, error: Error) -> Stage {
        assert!(error.is_conflict() || error.is_retryable(), "{error}");
        let mut transfer = client.transfer.take().expect("a transfer is running");
        transfer.note = format!("failed before the commit: {error}");
        self.record.timed_out += u32::from(error.is_retryable());
        self.record.transfers.push((transfer, Reported::Failed));
        Stage::Idle
    }

    fn read_page(&mut self, cursor: Cursor, seen: BTreeMap<Bytes, Bytes>) -> Stage {
        let limit = 1 + self.cluster.below(4);
        let page = cursor.page(limit).expect("the scan is not complete");
        let Command::Scan(scan) = &page else { panic!("a page is a scan") };
        let version = scan.version;
        Stage::Audit(self.execution(vec![page], version), cursor, seen)
    }

    fn on_page(
        &mut self,
        client: &mut Client,
        outcome: Outcome,
        mut cursor: Cursor,
        mut seen: BTreeMap<Bytes, Bytes>,
    ) -> Stage {
        let mut answers = match outcome.result {
            Ok(answers) => answers,
            Err(error) => {
                assert!(error.is_retryable(), "{error}");
                return Stage::Idle;
            }
        };
        let Some((Command::Scan(page), Answer::Scan(answer))) = answers.pop() else {
            panic!("no answer to a scan")
        };
        let pairs: Vec<Pair> =
            answer.pairs.into_iter().map(|pair| (pair.key, pair.value)).collect();
        let sorted = pairs.is_sorted_by(|a, b| (a.0 < b.0) != client.reverse);
        assert!(sorted, "a page out of order: {pairs:?}");
        cursor.on_page(&page, &pairs);
        for (key, value) in pairs {
            assert!(seen.insert(key, value).is_none(), "a key came twice");
        }
        if !cursor.is_finished() {
            return self.read_page(cursor, seen);
        }
        let sum: i64 = seen.values().map(|value| balance(value)).sum();
        assert_eq!(sum, OPENING * ACCOUNTS as i64, "at {}: {seen:?}", client.version);
        self.record.audits += 1;
        self.record.reads.push((client.version, seen));
        Stage::Idle
    }
}

fn open_accounts(run: &mut Run, core: &mut Core) {
    let start_ts = run.begin();
    let mut buffer = Buffer::default();
    for n in 0..ACCOUNTS {
        buffer.put(account(n), value(OPENING, start_ts)).expect("below the size limit");
    }
    let plan = Plan {
        start_ts,
        primary: buffer.primary().expect("there are writes"),
        mutations: buffer.mutations(),
        locked: BTreeSet::new(),
        for_update_ts: 0,
        lock_ttl_ms: TTL_MS,
        async_commit: false,
        one_pc: true,
    };
    let commit = MachineDriver::start(&run.cluster, |s, end| Commit::new(plan, s, end));
    let ended = commit.finish(&mut run.cluster, core);
    run.record.acknowledged = ended.result.expect("there are no faults yet");
    assert!(ended.background.is_empty(), "one region: one phase");
}

fn run(seed: u64, profile: Profile) -> (Record, [u32; 4]) {
    println!("seed {seed}");
    let boundaries = (0..ACCOUNTS).map(|n| encode(&account(n))).collect();
    let cluster = Cluster::new(seed, Faults::NONE, boundaries);
    let mut run = Run { cluster, profile, record: Record::default() };
    let mut core = Core::new(settings(), seed);
    open_accounts(&mut run, &mut core);
    run.cluster.faults = profile.faults;
    let client = |n| Client {
        core: Core::new(settings(), seed * 100 + n),
        stage: Stage::Idle,
        transfer: None,
        reverse: false,
        version: 0,
        left: TRANSACTIONS,
        background: Vec::new(),
    };
    let mut clients: Vec<Client> = (0..CLIENTS).map(client).collect();
    let is_busy = |client: &Client| {
        client.left > 0 || !matches!(client.stage, Stage::Idle) || !client.background.is_empty()
    };
    let mut steps = 0;
    while clients.iter().any(is_busy) {
        let at = run.cluster.below(CLIENTS) as usize;
        run.step(&mut clients[at]);
        steps += 1;
        assert!(steps < 2_000_000, "seed {seed}: the transactions do not end");
    }
    run.cluster.stop_faults();
    // By now all remaining locks have expired.
    run.cluster.clock_ms += 60_000;
    let version = run.begin();
    let mut core = Core::new(settings(), seed);
    let keys: Vec<Bytes> = (0..ACCOUNTS).map(account).collect();
    let command = Command::batch_get(keys, version);
    let outcome = run.execution(vec![command], version).finish(&mut run.cluster, &mut core);
    let last = values(outcome.result.expect("there are no more faults"));
    let sum: i64 = last.values().map(|value| balance(value)).sum();
    assert_eq!(sum, OPENING * ACCOUNTS as i64, "seed {seed}: the final sum");
    run.record.reads.push((version, last));
    History::of(&run.cluster).check(&run.record);
    (run.record, run.cluster.changes)
}

#[derive(Debug, Default)]
struct Total {
    committed: usize,
    failed: usize,
    unknown: usize,
    conflicts: u32,
    timed_out: u32,
    audits: u32,
    undetermined: u32,
    crashes: u32,
    changes: [u32; 4],
}

fn all(seeds: std::ops::Range<u64>, profile: Profile) -> Total {
    let mut total = Total::default();
    for seed in seeds {
        let (record, changes) = run(seed, profile);
        for (_, reported) in &record.transfers {
            match reported {
                Reported::Committed(_) => total.committed += 1,
                Reported::Failed => total.failed += 1,
                Reported::Unknown => total.unknown += 1,
            }
        }
        total.conflicts += record.conflicts;
        total.timed_out += record.timed_out;
        total.audits += record.audits;
        total.undetermined += record.undetermined;
        total.crashes += record.crashes;
        total.changes = std::array::from_fn(|n| total.changes[n] + changes[n]);
    }
    total
}

#[test]
fn no_outcome_is_unknown_while_no_message_is_lost() {
    let faults = Faults { reshape: 100, loss: 0, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl_ms: SHORT_TTL_MS });
    assert_eq!(total.unknown, 0, "{total:?}");
    assert!(total.committed > total.failed && total.audits > 60, "{total:?}");
    assert!(total.conflicts > 0 && total.changes.iter().all(|count| *count > 60), "{total:?}");
}

/// Two transactions may each hold a lock that the other one needs, and no lock expires in time to
/// resolve this.
#[test]
fn no_transaction_times_out_while_all_clients_are_alive() {
    let faults = Faults { reshape: 100, loss: 0, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl_ms: TTL_MS });
    assert_eq!((total.timed_out, total.unknown), (0, 0), "{total:?}");
    assert!(total.committed > total.failed && total.conflicts > 0, "{total:?}");
}

#[test]
fn clients_are_told_the_truth_when_messages_get_lost() {
    let faults = Faults { reshape: 80, loss: 150, ..Faults::NONE };
    let total = all(seeds(60), Profile { faults, crash: 0, lock_ttl_ms: SHORT_TTL_MS });
    assert!(total.committed > 500 && total.undetermined * 20 < total.committed as u32, "{total:?}");
}

#[test]
fn other_clients_resolve_what_a_crashed_client_left() {
    let faults = Faults { reshape: 60, loss: 80, ..Faults::NONE };
    let total = all(seeds(100), Profile { faults, crash: 15, lock_ttl_ms: SHORT_TTL_MS });
    assert!(total.crashes > 500 && total.unknown > 300 && total.committed > 500, "{total:?}");
}
