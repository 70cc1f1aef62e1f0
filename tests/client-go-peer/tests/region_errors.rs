//! Every region error that a client can cause leads client-go to the right region, without a long
//! wait and without an error for its caller.

use bytes::Bytes;
use flotilla_client_go_peer::client::{Client, Failure};
use flotilla_client_go_peer::commands::{Request, Response, region_error, set_context};
use flotilla_client_go_peer::connection::{Connection, KEEPALIVE_TIME};
use flotilla_client_go_peer::playground::Playground;
use flotilla_client_go_peer::reaction::{REGION_MISS, Reaction, reaction};
use flotilla_client_go_peer::regions::{CachedRegion, KeyMode};
use proto::kvrpcpb::{RawGetRequest, RawPutRequest};
use proto::metapb::{Peer, RegionEpoch};

const KEY: Bytes = Bytes::from_static(b"middle/1");

async fn get(client: &mut Client) -> Bytes {
    let request = RawGetRequest { key: KEY, ..Default::default() };
    let answer = client.request(KEY, Request::RawGet(request)).await.expect("an answer");
    let Response::RawGet(found) = answer.response else { panic!("not a get") };
    found.value
}

/// A cluster with a region before and one after that of [`KEY`], and a client that has read it.
async fn start() -> (Playground, Client, CachedRegion) {
    let playground = Playground::start();
    playground.split(&["begin/00", "zero/000"]);
    let mut client = Client::connect(&playground.endpoint(), KeyMode::Raw).await;
    let request = RawPutRequest { key: KEY, value: "found".into(), ..Default::default() };
    client.request(KEY, Request::RawPut(request)).await.expect("a put");
    let region = client.regions.locate(&KEY).await;
    // A follower that has just come into being may not know the region or its leader yet.
    for follower in region.meta.peers.iter().filter(|peer| peer.id != region.leader.id) {
        let mut sent = region.clone();
        sent.leader = *follower;
        let names_leader = async {
            while !matches!(
                reaction_to(&mut client, *follower, &sent, KEY).await,
                Reaction::Leader(_)
            ) {}
        };
        let limit = std::time::Duration::from_secs(60);
        tokio::time::timeout(limit, names_leader).await.expect("the follower knows its leader");
    }
    (playground, client, region)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_region_is_corrected() {
    let (_playground, mut client, right) = start().await;
    let follower = *right.meta.peers.iter().find(|peer| peer.id != right.leader.id).expect("three");
    let epoch = right.meta.region_epoch.expect("an epoch");
    let older = RegionEpoch { version: epoch.version - 1, ..epoch };

    let mut wrong_leader = right.clone();
    wrong_leader.leader = follower;
    let mut old_epoch = right.clone();
    old_epoch.meta.region_epoch = Some(older);
    let mut no_region = right.clone();
    no_region.meta.id = 999_999;
    let mut wrong_peer = right.clone();
    wrong_peer.leader.store_id = follower.store_id;

    let looked_up = |reaction: &Reaction| *reaction == Reaction::Replace(Vec::new());
    let replaced = |reaction: &Reaction| match reaction {
        Reaction::Replace(current) => current.iter().any(|region| region.id == right.meta.id),
        _ => false,
    };
    let leader = |reaction: &Reaction| *reaction == Reaction::Leader(right.leader);
    type Expected<'a> = &'a dyn Fn(&Reaction) -> bool;
    let cases: [(&str, CachedRegion, Expected<'_>); 4] = [
        ("a follower", wrong_leader, &leader),
        ("an old epoch", old_epoch, &replaced),
        ("an unknown region", no_region, &looked_up),
        ("a peer that is on another store", wrong_peer, &|_| true),
    ];
    for (case, wrong, expected) in cases {
        client.regions.insert(wrong);
        client.reactions.clear();
        assert_eq!(get(&mut client).await, "found", "{case}");
        let first = client.reactions.first();
        assert!(first.is_some_and(expected), "{case}: {:?}", client.reactions);
        assert!(client.reactions.len() <= 2, "{case}: {:?}", client.reactions);
    }
}

/// The client's reaction to what the leader of `KEY` answers to a read with the region `sent`.
async fn reaction_to(
    client: &mut Client,
    leader: Peer,
    sent: &CachedRegion,
    key: Bytes,
) -> Reaction {
    let address = client.scheduler.store_address(leader.store_id).await;
    let connection = Connection::open(&address, KEEPALIVE_TIME).await.expect("the store listens");
    let mut request = Request::RawGet(RawGetRequest { key, ..Default::default() });
    set_context(&mut request, sent.context());
    let response = connection.request(request).await.expect("an answer");
    reaction(region_error(&response).expect("a region error"), &sent.meta)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_tell_the_client_whether_to_wait_or_to_ask() {
    let (playground, mut client, right) = start().await;
    let leader = right.leader;
    let look_up = Reaction::Replace(Vec::new());

    let mut other_store = right.clone();
    other_store.leader.store_id += 1_000;
    assert_eq!(reaction_to(&mut client, leader, &other_store, KEY).await, look_up);

    let outside = Bytes::from_static(b"zz");
    assert_eq!(reaction_to(&mut client, leader, &right, outside).await, look_up);

    // The store has not executed a split that the client has heard of.
    let mut newer = right;
    newer.meta.region_epoch.as_mut().expect("an epoch").version += 1;
    let wait = Reaction::After(REGION_MISS);
    assert_eq!(reaction_to(&mut client, leader, &newer, KEY).await, wait);
    playground.split(&["middle/0"]);
    client.regions.insert(newer);
    assert_eq!(get(&mut client).await, "found");
}

/// client-go would repeat a refused write for 20 seconds if the error were one to wait for.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_is_too_large_is_refused_at_once() {
    let (_playground, mut client, _) = start().await;
    client.reactions.clear();
    let value = Bytes::from(vec![0; 16 << 20]);
    let request = RawPutRequest { key: KEY, value, ..Default::default() };
    match client.request(KEY, Request::RawPut(request)).await {
        Err(Failure::Refused(_)) => {}
        Ok(answer) => {
            let Response::RawPut(response) = answer.response else { panic!("not a put") };
            assert!(response.error.contains("value"), "{response:?}");
        }
        Err(other) => panic!("{other:?}"),
    }
    assert!(client.reactions.iter().all(|reaction| *reaction == Reaction::GiveUp));
    assert_eq!(get(&mut client).await, "found");
}
