//! The scheduler client against members in this process, with leader changes and failed members.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::Arc;

use futures::future::join_all;
use futures::{FutureExt, StreamExt};
use parking_lot::MutexGuard;
use proto::pdpb::{
    AllocIdRequest, AllocIdResponse, ResponseHeader, Timestamp, TsoRequest, TsoResponse,
};
use security::host_port;
use tonic::Streaming;
use tonic::transport::server::TcpConnectInfo;

use super::*;
use crate::error::Error;
use crate::grpc::tso::Tso;
use crate::test_server::{Call, Reply, listen, not_served, serve, streaming, unary};

const CLUSTER: u64 = 7;
const TIMEOUT: Duration = Duration::from_secs(120);

/// State that all members share.
#[derive(Debug, Default)]
struct SharedState {
    addresses: Vec<String>,
    leader: usize,
    last_id: u64,
    clock: u64,
    timestamp_messages: u32,
    member_requests: u32,
    /// The ports from which calls have come, one for each connection.
    caller_ports: BTreeSet<(usize, u16)>,
    /// How long a member needs to list the members.
    delay: Duration,
}

#[derive(Clone)]
struct Member {
    number: usize,
    state: Arc<Mutex<SharedState>>,
}

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader { cluster_id: CLUSTER, error: None })
}

impl Member {
    fn route(self, call: Call) -> Reply {
        let caller = call.extensions().get().and_then(TcpConnectInfo::remote_addr);
        self.state.lock().caller_ports.insert((self.number, caller.expect("over TCP").port()));
        match call.uri().path() {
            "/pdpb.PD/GetMembers" => {
                let delay = tokio::time::sleep(self.state.lock().delay);
                let reply = unary(call, move |_: GetMembersRequest| Ok(self.members()));
                delay.then(|()| reply).boxed()
            }
            "/pdpb.PD/AllocID" => unary(call, move |_: AllocIdRequest| self.alloc_id()),
            "/pdpb.PD/Tso" => streaming(call, move |requests: Streaming<TsoRequest>| {
                let member = self.clone();
                requests.map(move |request| member.timestamps(request?.count))
            }),
            _ => not_served(&call),
        }
    }

    /// Locks the shared state, if this member is the leader.
    fn lead(&self) -> Result<MutexGuard<'_, SharedState>, Status> {
        let state = Some(self.state.lock()).filter(|state| state.leader == self.number);
        state.ok_or_else(|| Status::unavailable("another member is the leader"))
    }

    fn members(&self) -> GetMembersResponse {
        let mut state = self.state.lock();
        state.member_requests += 1;
        let member = |(id, address): (u64, &String)| proto::pdpb::Member {
            member_id: id,
            client_urls: vec![format!("http://{address}")],
            ..Default::default()
        };
        let members: Vec<_> = (0..).zip(&state.addresses).map(member).collect();
        let leader = members.get(state.leader).cloned();
        GetMembersResponse { header: header(), members, leader, ..Default::default() }
    }

    fn alloc_id(&self) -> Result<AllocIdResponse, Status> {
        let mut state = self.lead()?;
        state.last_id += 1;
        Ok(AllocIdResponse { header: header(), id: state.last_id })
    }

    fn timestamps(&self, count: u32) -> Result<TsoResponse, Status> {
        let mut state = self.lead()?;
        state.clock += u64::from(count);
        state.timestamp_messages += 1;
        let physical = state.clock as i64 >> 18;
        let logical = state.clock as i64 % (1 << 18);
        let timestamp = Some(Timestamp { physical, logical, ..Default::default() });
        Ok(TsoResponse { header: header(), count, timestamp, ..TsoResponse::default() })
    }
}

/// The running members.
struct Members {
    state: Arc<Mutex<SharedState>>,
    running: Vec<tokio::task::JoinHandle<()>>,
}

impl Members {
    async fn start(count: usize) -> Members {
        let state = Arc::new(Mutex::new(SharedState { clock: 1 << 40, ..SharedState::default() }));
        let mut members = Members { state, running: Vec::new() };
        for _ in 0..count {
            members.add().await;
        }
        members
    }

    async fn add(&mut self) {
        let (listener, address) = listen().await;
        self.state.lock().addresses.push(address);
        let member = Member { number: self.running.len(), state: Arc::clone(&self.state) };
        self.running.push(serve(listener, move |call| member.clone().route(call)));
    }

    fn set_leader(&self, member: usize) {
        self.state.lock().leader = member;
    }

    fn kill(&self, member: usize) {
        self.running[member].abort();
    }

    fn address(&self, member: usize) -> String {
        self.state.lock().addresses[member].clone()
    }

    async fn connect(&self, through: usize) -> Arc<Scheduler> {
        let endpoints = [self.address(through)];
        let connected = Scheduler::connect(&endpoints, &Security::default(), TIMEOUT).await;
        Arc::new(connected.expect("it answers"))
    }
}

#[test]
fn urls_and_addresses_name_the_same_endpoint() {
    assert_eq!(host_port("http://127.0.0.1:2379/"), "127.0.0.1:2379");
    assert_eq!(host_port("127.0.0.1:2379"), "127.0.0.1:2379");
}

#[tokio::test]
async fn a_new_leader_is_found() {
    let mut members = Members::start(3).await;
    members.set_leader(1);
    let scheduler = members.connect(0).await;
    assert_eq!(scheduler.alloc_id().await.unwrap(), 1);
    assert_eq!(scheduler.addresses()[0], members.address(1), "asked first from now on");
    members.set_leader(2);
    assert_eq!(scheduler.alloc_id().await.unwrap(), 2);
    // A member that the client does not know yet.
    members.add().await;
    members.set_leader(3);
    assert_eq!(scheduler.alloc_id().await.unwrap(), 3);
    assert_eq!(scheduler.addresses()[0], members.address(3));
}

#[tokio::test]
async fn requests_fail_only_until_there_is_a_new_leader() {
    let members = Members::start(3).await;
    let scheduler = members.connect(0).await;
    assert_eq!(scheduler.alloc_id().await.unwrap(), 1);
    members.kill(0);
    members.state.lock().leader = usize::MAX;
    let error = scheduler.alloc_id().await.expect_err("there is no leader");
    assert!(error.to_string().contains("another member is the leader"), "{error}");
    members.set_leader(2);
    assert_eq!(scheduler.alloc_id().await.unwrap(), 2);
}

#[tokio::test]
async fn failed_calls_and_searches_use_the_connections_that_exist() {
    let members = Members::start(3).await;
    let scheduler = members.connect(0).await;
    members.set_leader(usize::MAX);
    for _ in 0..5 {
        scheduler.alloc_id().await.expect_err("there is no leader");
        let unanswered = |_| pending::<Result<Response<AllocIdResponse>, Status>>();
        scheduler.call_leader(Duration::from_millis(1), unanswered).await.unwrap_err();
        assert_eq!(scheduler.cluster_served_at(&[members.address(2)]).await, Some(CLUSTER));
    }
    assert_eq!(members.state.lock().caller_ports.len(), 3);
}

#[tokio::test]
async fn a_client_connects_to_a_member_that_needs_longer_than_a_request_may() {
    let members = Members::start(1).await;
    members.state.lock().delay = REQUEST_TIMEOUT * 5 / 4;
    assert_eq!(members.connect(0).await.cluster_id(), CLUSTER);
    assert_eq!(members.state.lock().caller_ports.len(), 1);
}

fn lazy(addresses: &[String], cluster_id: u64) -> Scheduler {
    let scheduler = Scheduler::new(addresses, &Security::default(), |endpoint| endpoint);
    scheduler.unwrap().identified(cluster_id, 0)
}

async fn alloc_id(channel: Channel) -> Result<Response<AllocIdResponse>, Status> {
    PdClient::new(channel).alloc_id(AllocIdRequest::default()).await
}

#[tokio::test]
async fn after_a_failure_one_search_finds_a_leader_that_was_not_configured() {
    let members = Members::start(3).await;
    members.set_leader(2);
    let scheduler = lazy(&[members.address(0)], CLUSTER);
    let error = scheduler.call_leader(TIMEOUT, alloc_id).await.expect_err("there is one attempt");
    assert!(error.has_code(&[Code::Unavailable]), "{error}");
    assert!(scheduler.leader().now_or_never().is_none(), "this search is cancelled");
    let ids = join_all((0..20).map(|_| scheduler.call_leader(TIMEOUT, alloc_id))).await;
    assert!(ids.iter().all(Result::is_ok), "{ids:?}");
    // A search asks each member, and asks again while one is slow.
    assert!(members.state.lock().member_requests < 20, "the calls share their search");
}

#[tokio::test]
async fn a_hedged_call_does_not_wait_for_a_leader_that_hangs() {
    let members = Members::start(2).await;
    let (_never_accepting, hanging) = listen().await;
    let scheduler = lazy(&[hanging.clone(), members.address(1)], CLUSTER);
    scheduler.endpoints.lock().switch_to(&hanging);
    assert_eq!(scheduler.call_hedged(TIMEOUT, &alloc_id).await.unwrap().id, 1);
}

#[tokio::test]
async fn calls_and_streams_leave_a_silent_member_for_the_leader() {
    let members = Members::start(2).await;
    let (_never_accepting, silent) = listen().await;
    let scheduler = lazy(&[silent.clone(), members.address(1)], CLUSTER);
    let of_stream = scheduler.endpoints.lock().switch_to(&silent).unwrap();
    assert!(scheduler.until_left(&of_stream).now_or_never().is_none());
    let error = scheduler.call_leader(TIMEOUT, alloc_id).await.unwrap_err();
    assert_eq!(error.to_string(), format!("{silent}: no answer, and another member leads"));
    assert!(scheduler.until_left(&of_stream).now_or_never().is_some());
    assert_eq!(scheduler.addresses()[0], members.address(0));
}

#[tokio::test]
async fn a_doubted_member_is_left_without_a_call_that_waits_for_it() {
    let members = Members::start(2).await;
    let (_never_accepting, silent) = listen().await;
    let scheduler = lazy(&[silent.clone(), members.address(1)], CLUSTER);
    let doubted = scheduler.endpoints.lock().switch_to(&silent).unwrap();
    // An inquiry has a time limit, which a busy machine may exceed.
    for _ in 0..60 {
        scheduler.doubt_leader().await;
    }
    assert!(*doubted.is_replaced.lock().await);
    assert_eq!(scheduler.addresses()[0], members.address(0));
}

#[tokio::test]
async fn a_slow_call_stays_at_the_leader() {
    let members = Members::start(3).await;
    let scheduler = members.connect(0).await;
    let slow = |channel| async {
        // The client has asked about the silence by then.
        while members.state.lock().member_requests < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        alloc_id(channel).await
    };
    assert_eq!(scheduler.call_leader(TIMEOUT, slow).await.unwrap().id, 1);
}

#[tokio::test]
async fn a_client_talks_to_the_leader_only_if_it_reaches_it() {
    let members = Members::start(3).await;
    members.set_leader(1);
    let all = [0, 1, 2].map(|member| members.address(member));
    let given_one = members.connect(0).await;
    given_one.prefer_leader(&given_one.members(TIMEOUT).await.unwrap()).await;
    assert_eq!(given_one.addresses()[0], all[1]);

    members.state.lock().addresses[1] = "out of reach".to_owned();
    let cut_off = members.connect(0).await;
    cut_off.prefer_leader(&cut_off.members(TIMEOUT).await.unwrap()).await;
    assert_eq!(cut_off.addresses()[0], all[0]);
}

#[tokio::test]
async fn a_stream_that_opens_while_the_leader_is_found_leaves_its_follower() {
    let members = Members::start(3).await;
    members.set_leader(1);
    let scheduler = members.connect(0).await;
    let mut opening = Box::pin(scheduler.timestamps());
    assert!(opening.as_mut().now_or_never().is_none());
    assert!(scheduler.find_leader().await);
    let stream = opening.await.unwrap();
    assert_eq!(stream.member.address, members.address(0));
    assert!(scheduler.has_left(&stream.member));
}

#[tokio::test]
async fn endpoints_are_used_in_turn_while_none_responds() {
    let scheduler = lazy(&["not valid", "nor this", "http://not valid"].map(String::from), CLUSTER);
    for expected in ["nor this", "not valid", "nor this"] {
        let error = scheduler.call_leader(TIMEOUT, alloc_id).await.unwrap_err();
        assert_eq!(error.to_string(), format!("{expected}: not a valid address"));
    }
}

#[tokio::test]
async fn nothing_is_taken_from_another_cluster() {
    let members = Members::start(3).await;
    let scheduler = lazy(&[members.address(0)], CLUSTER + 1);
    let error = scheduler.call_leader(TIMEOUT, alloc_id).await.unwrap_err();
    assert!(matches!(error, SchedulerError::OtherCluster(_, CLUSTER, _)), "{error}");
    let of_call = scheduler.call_any(TIMEOUT, &alloc_id).await.unwrap_err();
    for of_all in [of_call, scheduler.members(TIMEOUT).await.unwrap_err()] {
        assert!(matches!(of_all, SchedulerError::NoMember(_)), "{of_all}");
        assert_eq!(of_all.to_string(), error.to_string());
    }
    assert_eq!(scheduler.addresses(), [members.address(0)]);
}

#[tokio::test]
async fn a_call_with_a_budget_follows_the_leader_and_ends_at_a_denial() {
    let members = Members::start(3).await;
    let scheduler = lazy(&["not valid".to_owned(), members.address(0)], CLUSTER);
    let deposing = |channel| {
        members.set_leader(2);
        alloc_id(channel)
    };
    assert_eq!(scheduler.call_within(TIMEOUT, TIMEOUT, &deposing).await.unwrap().id, 1);
    let attempts = Mutex::new(0);
    let denied = |_| {
        *attempts.lock() += 1;
        ready(Err::<Response<AllocIdResponse>, _>(Status::permission_denied("")))
    };
    let error = scheduler.call_within(TIMEOUT, TIMEOUT, &denied).await.unwrap_err();
    assert!(error.has_code(&[Code::PermissionDenied]), "{error}");
    assert_eq!(*attempts.lock(), 1);
}

#[tokio::test]
async fn timestamps_grow_across_streams_and_leaders() {
    let members = Members::start(3).await;
    let tso = Tso::start(members.connect(1).await);
    let mut seen = BTreeSet::new();
    for leader in [0, 2, 1] {
        members.set_leader(leader);
        let before = seen.last().copied().unwrap_or(0);
        let asked = join_all((0..500).map(|_| tso.last_of(1, TIMEOUT))).await;
        for timestamp in asked {
            let timestamp = timestamp.expect("there is a leader").value;
            assert!(timestamp > before, "{timestamp} after {before}");
            assert!(seen.insert(timestamp), "{timestamp} came twice");
        }
    }
    let messages = members.state.lock().timestamp_messages;
    assert!(messages < 100, "{messages} messages for 1500 timestamps");
}

#[tokio::test]
async fn timestamps_that_go_back_are_refused() {
    let members = Members::start(1).await;
    let tso = Tso::start(members.connect(0).await);
    let first = tso.last_of(1, TIMEOUT).await.expect("it leads").value;
    members.state.lock().clock -= 1;
    let error = tso.last_of(1, TIMEOUT).await.expect_err("the same one again");
    assert!(matches!(&error, Error::Malformed(why) if why.contains(&first.to_string())), "{error}");
}

#[tokio::test]
async fn a_timestamp_request_without_a_leader_times_out() {
    let members = Members::start(1).await;
    let tso = Tso::start(members.connect(0).await);
    members.set_leader(9);
    let error = tso.last_of(1, Duration::from_millis(300)).await.expect_err("there is no leader");
    assert!(matches!(error, Error::Timeout { .. }), "{error}");
}
