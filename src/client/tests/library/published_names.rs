//! Programs written against this crate keep compiling: every public function, type, field, argument
//! and error variant is used here under the name it was first published with. Never change a line;
//! add a better name beside the old one instead.
//!
//! Most of it is only compiled, because it would need a cluster.

#![allow(deprecated, reason = "the earlier names are what is tested")]

use std::time::Duration;

use bytes::Bytes;
use client::{
    Body, Class, Client, ClusterStatus, Conflict, Error, LocksWanted, MemberStatus, Mode, Mutation,
    Pair, RegionRow, Result, ScanOptions, Scanner, Settings, Snapshot, StoreRow, Swept,
    Transaction, TransactionScanner, TxnOptions, WriteMode,
};
use proto::flotillapb::StoreStatusResponse;
use proto::ids::{RegionId, StoreId};
use proto::kvrpcpb::MvccInfo;
use proto::metapb::{Peer, Region, Store};

fn settings() -> Settings {
    Settings {
        budget: Duration::from_secs(10),
        attempt_timeout: Duration::from_secs(2),
        backoff_min: Duration::from_millis(4),
        backoff_max: Duration::from_millis(100),
        suspicion: Duration::from_millis(300),
        write_mode: WriteMode::ExactlyOnce,
    }
}

async fn raw_keys(endpoints: &[String]) -> Result<()> {
    let client: Client = Client::connect(endpoints, settings()).await?;
    let client = client.with_settings(Settings::default()).with_write_mode(WriteMode::Plain);
    let _: Option<Bytes> = client.get("k").await?;
    client.put("k", "v").await?;
    client.put_for("k", "v", 60).await?;
    let _: Option<u64> = client.ttl("k").await?;
    let (_swapped, _previous): (bool, Option<Bytes>) =
        client.compare_and_swap("k", Some(Bytes::from("v")), "w", 0).await?;
    client.delete("k").await?;
    let _: u64 = client.append("k", "v").await?;
    let pairs: Vec<Pair> = client.batch_get(vec![Bytes::from("k")]).await?;
    client.batch_put(pairs).await?;
    client.batch_delete(vec![Bytes::from("k")]).await?;
    client.write(mutations()).await?;
    client.delete_range("a", "b").await?;
    let mut scanner: Scanner = client.scan(scan_options());
    let _: Option<Vec<Pair>> = scanner.next_page().await?;
    let _: Vec<Pair> = scanner.collect().await?;
    Ok(())
}

fn mutations() -> Vec<Mutation> {
    let (key, value) = (Bytes::from("k"), Bytes::from("v"));
    let mutations = vec![
        Mutation::Put { key: key.clone(), value: value.clone() },
        Mutation::PutFor { key: key.clone(), value: value.clone(), ttl_seconds: 1 },
        Mutation::CompareAndSwap {
            key: key.clone(),
            expected: None,
            value: value.clone(),
            ttl_seconds: 0,
        },
        Mutation::Delete { key: key.clone() },
        Mutation::Append { key: key.clone(), suffix: value },
        Mutation::DeleteRange { start: key.clone(), end: Bytes::new() },
    ];
    assert!(mutations.iter().all(|mutation| *mutation.key() == key && mutation.size_bytes() > 0));
    mutations
}

fn scan_options() -> ScanOptions {
    let _ = (ScanOptions::range("a", "b"), ScanOptions::prefix("p"));
    ScanOptions {
        start: Bytes::new(),
        end: Bytes::new(),
        limit: Some(1),
        reverse: false,
        keys_only: false,
    }
}

async fn cluster(client: &Client) -> Result<()> {
    let _: u64 = client.timestamp().await?;
    let _: u64 = client.cluster_id();
    let _: Option<(Region, Option<Peer>)> = client.region(RegionId::from(1)).await?;
    let _: Vec<(Region, Option<Peer>)> = client.regions().await?;
    let _: Option<Store> = client.store(StoreId::from(1)).await?;
    let _: Vec<MemberStatus> = client.members().await?;
    let _: MvccInfo = client.mvcc("k", Some(1)).await?;
    let wanted = LocksWanted { from: Bytes::new(), up_to: 1, end_alive: 0 };
    let Swept { locks, alive, rest } = client.resolve_locks(wanted).await?;
    let _: (usize, Option<u64>, Option<Bytes>) = (locks, alive, rest);
    client.destroy_range("a", "b").await?;
    client.on_notice(|_: &str| {});
    let _: bool = client.settle(Duration::ZERO).await;
    let status: ClusterStatus = client.status().await?;
    let _: Vec<String> = status.problems();
    let ClusterStatus { cluster_id: _, members, stores, regions } = status;
    for member in members {
        let _: &'static str = member.role();
        let MemberStatus { name, id, client_urls, leads, silence } = member;
        let _: (String, u64, Vec<String>, bool, Option<String>) =
            (name, id, client_urls, leads, silence);
    }
    for row in stores {
        let _: (StoreId, bool, Option<(usize, usize)>) = (row.id(), row.is_up(), row.counts());
        let StoreRow { store, answer } = row;
        let _: (Store, std::result::Result<StoreStatusResponse, String>) = (store, answer);
    }
    for row in regions {
        let _: RegionId = row.id();
        let RegionRow { region, leader, confirmed } = row;
        let _: (Region, Option<Peer>, bool) = (region, leader, confirmed);
    }
    Ok(())
}

fn txn_options() -> TxnOptions {
    let _ = [TxnOptions::default(), TxnOptions::optimistic(), TxnOptions::pessimistic()];
    let options = TxnOptions { mode: Mode::Optimistic, async_commit: true, one_pc: true };
    TxnOptions { mode: Mode::Pessimistic, ..options }.two_phase()
}

fn body(txn: &mut Transaction) -> Body<'_, Option<Bytes>, Error> {
    Box::pin(async move { txn.get("k").await })
}

async fn transactions(client: &Client) -> Result<()> {
    let mut txn: Transaction = client.begin(txn_options()).await?;
    let _: (u64, Mode, usize, bool) = (txn.start_ts(), txn.mode(), txn.len(), txn.is_empty());
    let _: Option<Bytes> = txn.get("k").await?;
    let _: bool = txn.key_exists("k").await?;
    let _: Vec<Pair> = txn.batch_get(vec![Bytes::from("k")]).await?;
    let mut scanner: TransactionScanner<'_> = txn.scan(scan_options());
    let _: Option<Vec<Pair>> = scanner.next_page().await?;
    let _: Vec<Pair> = scanner.collect().await?;
    let _: Option<Bytes> = txn.get_for_update("k").await?;
    let _: Vec<Pair> = txn.batch_get_for_update(vec![Bytes::from("k")]).await?;
    txn.lock_keys(vec![Bytes::from("k")]).await?;
    txn.put("k", "v").await?;
    txn.insert("new", "v").await?;
    txn.delete("k").await?;
    let _: u64 = txn.commit().await?;
    client.begin(txn_options()).await?.rollback().await?;
    let _: Option<Bytes> = client.run(txn_options(), body).await?;
    let snapshot: Snapshot = client.snapshot(client.current_timestamp().await?);
    let _: u64 = snapshot.timestamp();
    let _: Option<Bytes> = snapshot.get("k").await?;
    let _: Vec<Pair> = snapshot.batch_get(vec![Bytes::from("k")]).await?;
    let _: Vec<Pair> = snapshot.scan(scan_options()).collect().await?;
    Ok(())
}

/// Exhaustive on purpose: a new variant would break programs, too.
fn explain(error: &Error) -> &'static str {
    match error {
        Error::InvalidArgument { field: _, reason: _ } => "argument",
        Error::Refused(_) => "refused",
        Error::Unreachable(_) => "unreachable",
        Error::Timeout { budget: _, last: _ } => "timeout",
        Error::Conflict(conflict) => {
            let Conflict { key: _, start_ts: _, other_start_ts: _, other_commit_ts: _ } =
                &**conflict;
            "conflict"
        }
        Error::Locked { key: _, primary: _, holder_ts: _, ttl_ms: _ } => "locked",
        Error::AlreadyExists { key: _ } => "exists",
        Error::Deadlock { key: _, holder_ts: _ } => "deadlock",
        Error::RolledBack(_) => "rolled back",
        Error::TooOld(_) => "too old",
        Error::TooLarge { unit: _, size: _, limit: _ } => "too large",
        Error::Undetermined(_) => "undetermined",
        Error::Malformed(_) => "malformed",
    }
}

fn exit_code(class: Class) -> u8 {
    match class {
        Class::Refused => 1,
        Class::Unreachable => 2,
        Class::Unavailable => 3,
        Class::Conflict => 4,
        Class::Undetermined => 5,
    }
}

/// What other crates of this workspace have used of the sans-IO core: a driver of its state
/// machines.
mod core_names {
    use std::collections::{BTreeMap, BTreeSet};
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;
    use client::core::cache::RegionCache;
    use client::core::txn::acquire::{self, Acquire, Wish};
    use client::core::txn::buffer::Buffer;
    use client::core::txn::commit::{self, Commit, Plan};
    use client::core::txn::cursor::Cursor;
    use client::core::txn::execution::Outcome;
    use client::core::txn::heart_beat::HeartBeat;
    use client::core::txn::resolver::Resolution;
    use client::core::txn::{
        Answer, Command, End, Execution, LOGICAL_BITS, Machine, Next, Resolver, Task, TaskId,
        physical_ms,
    };
    use client::core::{
        Anchor, Attempt, Body, Call, Core, Instant, Pair, Question, Reply, Request, Send, Settings,
        Step,
    };
    use client::{Error, Result};
    use proto::ids::{RegionId, StoreId};
    use proto::kvrpcpb::{LockInfo, ScanRequest};
    use proto::metapb::{Peer, Region};

    type Located = Option<(Region, Option<Peer>)>;

    pub(super) fn machines(settings: &Settings) {
        let (now, key) = (Instant(0) + settings.budget, Bytes::from("k"));
        assert_eq!((now.since(Instant(0)), physical_ms(1 << LOGICAL_BITS)), (settings.budget, 1));
        let mut core = Core::new(*settings, 1);
        let wish = Wish {
            start_ts: 1,
            primary: key.clone(),
            keys: vec![key.clone()],
            absent: false,
            values: true,
            lock_ttl_ms: 1,
            first: true,
        };
        begin(Acquire::new(wish, settings, now), &mut core);
        let mut buffer = Buffer::default();
        buffer.put(key.clone(), key.clone()).expect("small");
        buffer.delete(key.clone()).expect("small");
        buffer.lock(key.clone()).expect("small");
        let plan = Plan {
            start_ts: 1,
            primary: buffer.primary().expect("there is a write"),
            mutations: buffer.mutations(),
            locked: BTreeSet::new(),
            for_update_ts: 0,
            lock_ttl_ms: 1,
            async_commit: false,
            one_pc: false,
        };
        begin(Commit::new(plan, settings, now), &mut core);
        let commands = [
            Command::get(key.clone(), 1),
            Command::batch_get(vec![key.clone()], 1),
            Command::pessimistic_rollback(vec![key.clone()], 1, 1),
        ];
        begin(Execution::new(commands, 0, settings, now), &mut core);
        begin(HeartBeat::new(key.clone(), 1, 1, settings, now), &mut core);
        let locks: Vec<LockInfo> = Vec::new();
        begin(Resolver::new(locks, 0, settings.budget), &mut core);
        let mut cursor = Cursor::new(key, Bytes::new(), 1).reverse(false);
        assert!(cursor.page(1).is_some() && !cursor.is_finished());
        let pairs: Vec<Pair> = Vec::new();
        cursor.on_page(&ScanRequest::default(), &pairs);
    }

    fn begin<M: Machine>(mut machine: M, core: &mut Core) {
        let id: TaskId = core.task_id();
        match machine.next(core, Instant(0)) {
            Next::Start(_, Task::Run(request)) => assert!(matches!(&*request, Request::Txn(_))),
            Next::Start(_, Task::Learn(wanted)) => drop((Anchor::At(wanted.from), wanted.to)),
            Next::Start(_, Task::LearnBelow(end)) => drop(Anchor::Before(end)),
            Next::Start(id, Task::Timestamp) => {
                machine.on_task(core, Instant(0), id, Ok(End::Timestamp(2)));
            }
            Next::Idle(wake) => assert_ne!((wake, id), (Some(Instant(0)), TaskId(0))),
            Next::Done => drop(machine.finish()),
        }
    }

    pub(super) fn step(
        call: &mut Call,
        core: &mut Core,
        deliver: fn(Send) -> Attempt,
        locate: fn(Anchor) -> std::result::Result<Located, String>,
    ) -> Option<Result<End>> {
        let now = Instant(0);
        let lost = call.is_lost();
        match call.poll(core, now) {
            Step::Wait(until) => assert!(until > now),
            Step::Ask(Question::Region(anchor)) => call.on_region(core, now, locate(anchor)),
            Step::Ask(Question::ClientIds) => call.on_client_ids(core, now, Ok(vec![1])),
            Step::Send(send) => call.on_attempt(core, now, deliver(send)),
            Step::Regroup => return Some(Ok(End::Regroup { lost })),
            Step::Done(outcome) => {
                return Some(outcome.map(|reply| match reply {
                    Reply::Txn(answer) => End::Answer { answer, lost },
                    _ => End::Learned,
                }));
            }
        }
        None
    }

    pub(super) fn deliver(send: Send) -> Attempt {
        let Send { region, epoch: _, peer, body, timeout } = send;
        let _: (RegionId, Peer, Duration) = (region, peer, timeout);
        let Body::Request { request, session: None } = body else {
            return Attempt::Lost { sent: false, reason: String::new() };
        };
        match &*request {
            Request::Txn(command) => match &**command {
                Command::Get(_) => Attempt::Ok(Reply::Txn(Answer::Get(Default::default()).into())),
                _ => Attempt::RegionError(Box::default()),
            },
            _ => Attempt::Refused(String::new()),
        }
    }

    pub(super) fn call(request: Request, settings: &Settings, deadline: Instant) -> Call {
        Call::new(Arc::new(request), settings, Instant(0)).with_deadline(deadline)
    }

    pub(super) fn ends(
        acquired: acquire::Ended,
        committed: commit::Ended,
        executed: Outcome,
        resolved: Resolution,
    ) -> std::result::Result<(u64, BTreeMap<Bytes, Bytes>), Error> {
        let acquire::Ended { result, release } = acquired;
        let commit::Ended { result: commit_ts, background } = committed;
        let Outcome { result: answers, started, too_early } = executed;
        let Resolution { live, pushed } = resolved;
        let _: (Option<Command>, Vec<Command>, Vec<(Command, Answer)>) =
            (release, background, answers?);
        let _: (usize, Option<u64>, Option<LockInfo>, Vec<u64>) =
            (started, too_early, live, pushed);
        let acquired = result?;
        Ok((acquired.for_update_ts.max(commit_ts?), acquired.values))
    }

    pub(super) fn routes(core: &mut Core, region: Region) {
        let (peer, id, now) = (Peer::default(), RegionId::from(region.id), Instant(0));
        let _: usize = core.adopt([(region.clone(), None)]);
        assert!(Anchor::At(Bytes::new()).locate(&mut core.regions).is_some());
        let mut cache = RegionCache::default();
        let _: bool = cache.insert(region, Some(peer));
        let _: bool = cache.set_leader(id, peer);
        cache.unset_leader(id, StoreId::from(1));
        cache.doubt(id);
        let route = cache.locate(b"k").expect("it has just been inserted");
        let _: (&Region, Option<Peer>) = (&route.region, route.leader);
        assert!(route.wants_refresh(now));
    }
}

/// Names and paths of the core that only this crate has used.
mod core_paths {
    use std::time::Duration;

    use bytes::Bytes;
    use client::core::batch::End as PartEnd;
    use client::core::cache::RegionCache;
    use client::core::call::Question;
    use client::core::classify::{Verdict, classify};
    use client::core::lane::{Lane, LanePool};
    use client::core::request::{Anchor, Body, Request, Send, Wanted, successor};
    use client::core::txn::command::{Answer, Command};
    use client::core::txn::decided::{Decided, Fate};
    use client::core::txn::key_error::{Obstacle, obstacle};
    use client::core::txn::lock_page::{LockPage, LocksWanted, Swept};
    use client::core::txn::machine::{End, Machine, TaskId};
    use client::core::txn::spread::{Spread, Taken, without_doubt};
    use client::core::txn::{Resolver, Spread as SpreadOfTxn};
    use client::core::{Instant, Settings, Wanted as WantedOfCore};
    use client::{Error, Result};
    use proto::errorpb;
    use proto::ids::RegionId;
    use proto::kvrpcpb::{KeyError, LockInfo};
    use proto::metapb::{Peer, Region, RegionEpoch};

    pub(super) type Types = (PartEnd, Question, Body, Send, Answer);

    pub(super) fn functions() {
        let _: fn(errorpb::Error) -> Verdict = classify;
        let _: fn(KeyError) -> Obstacle = obstacle;
        let _: fn(Vec<LockInfo>, Duration) -> Resolver = Resolver::ending;
        let _: fn(&mut Spread, TaskId, Result<End>) -> Taken = SpreadOfTxn::on_task;
        let _: fn(LocksWanted, &Settings, Instant) -> LockPage = LockPage::new;
        let _: fn(LockPage) -> Result<Swept> = LockPage::finish;
        let _: fn(&mut LanePool) -> Option<Lane> = LanePool::take_for_opening;
        let _: fn(&LanePool, u64, RegionId) -> bool = LanePool::is_known;
        let _: fn(&mut LanePool, u64, RegionId) = LanePool::opened;
        let _: fn(&mut LanePool, RegionId) = LanePool::retire_all_at;
        assert!(Spread::default().is_waiting());
        assert_eq!(Spread::default().take_failure(), None);

        let key = Bytes::from("k");
        assert_eq!(Request::Get { key: key.clone() }.anchor(), Anchor::At(key.clone()));
        assert!(matches!(Command::get(key.clone(), 1).anchor(), Anchor::At(_)));
        let wanted: WantedOfCore = Wanted { to: successor(&key), from: key };
        assert_eq!(wanted.to, "k\0");

        let mut decided = Decided::default();
        assert_eq!(decided.insert(1, Fate::RolledBack), Ok(()));
        assert_eq!(decided.get(1), Some(Fate::RolledBack));
        let undetermined = Error::Undetermined(String::new());
        let timeout = Error::Timeout { budget: Duration::ZERO, last: String::new() };
        assert_eq!(without_doubt(undetermined, Duration::ZERO), timeout);
    }

    /// The variants of an enum can be imported by its earlier name.
    pub(super) fn variants() -> Anchor {
        use client::core::Anchor::Before;
        Before(Bytes::new())
    }

    pub(super) fn regions() {
        let region = |id, start_key, version| Region {
            id,
            start_key: Bytes::from_static(start_key),
            region_epoch: Some(RegionEpoch { conf_ver: 1, version }),
            peers: vec![Peer { id, store_id: 1, ..Peer::default() }],
            ..Region::default()
        };
        let mut cache = RegionCache::default();
        assert_eq!(cache.adopt(region(1, b"", 1), None), Some(vec![]));
        assert_eq!(cache.adopt(region(2, b"m", 2), None), Some(vec![RegionId::from(1)]));
        assert_eq!(cache.adopt(region(1, b"", 1), None), None);
    }
}

#[test]
fn published_names_compile() {
    let _ = (raw_keys, cluster, transactions, exit_code);
    let _ = (core_names::step, core_names::ends, core_names::call, core_names::deliver);
    core_names::machines(&settings());
    let _ = size_of::<core_paths::Types>();
    core_paths::functions();
    core_paths::regions();
    core_paths::variants();
    let region = Region {
        id: 1,
        peers: vec![Peer { id: 1, store_id: 1, ..Peer::default() }],
        region_epoch: Some(Default::default()),
        ..Region::default()
    };
    core_names::routes(&mut client::core::Core::new(settings(), 1), region);
    assert_eq!((mutations().len(), txn_options().mode), (6, Mode::Pessimistic));
    let error = Error::Refused(String::new());
    assert_eq!(explain(&error), "refused");
    assert_eq!(
        (error.class(), error.is_conflict(), error.is_retryable()),
        (Class::Refused, false, false)
    );
}
