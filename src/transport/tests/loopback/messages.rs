//! Raft messages: delivery, reconnection, bounds, refusals.

use std::sync::atomic::Ordering;

use proto::eraftpb::{Entry, Message};
use proto::ids::StoreId;
use proto::internalpb::ping::{Kind as PingKind, SlowWrite};
use proto::raft_serverpb::{Brief, RaftMessage};
use raftstore::store::ping_message;
use raftstore::worker::Transport as _;

use crate::harness::{RECEIVER, SENDER, Sender, Server, count, eventually, identity, message};

#[tokio::test]
async fn messages_arrive_in_order_and_in_batches() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    sender.send(0..1000);
    sender.send(1000..1003);
    eventually("all arrive", || server.inbox.regions().len() == 1003).await;
    assert_eq!(server.inbox.regions(), (0..1003).collect::<Vec<_>>());
    let batches = count(&sender.counters, "message_batches_sent");
    assert!(batches <= 2, "what is queued leaves together, not in {batches} batches");
    assert_eq!((sender.dropped(), count(&server.counters, "messages_received")), (0, 1003));
}

#[tokio::test]
async fn a_ping_passes_a_full_mailbox() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    // The link runs on this thread, so it sends nothing before the first `await`.
    sender.send(1..20_000);
    let dropped = sender.dropped();
    assert!(dropped > 0);
    let ping = ping_message(SENDER.into(), RECEIVER.into(), PingKind::SlowWrite(SlowWrite {}));
    sender.transport.send(vec![ping.clone()]);
    assert_eq!(sender.dropped(), dropped);
    eventually("messages arrive", || !server.inbox.regions().is_empty()).await;
    assert_eq!(server.inbox.messages.lock()[0], ping);
}

#[tokio::test]
async fn entries_and_keys_do_not_keep_the_buffer_of_their_batch() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    let entries = vec![Entry { data: "split".into(), ..Entry::default() }];
    let sent = RaftMessage {
        message: Some(Box::new(Message { entries, ..Message::default() })),
        briefs: vec![Brief { commands: vec!["put".into()], ..Brief::default() }],
        start_key: "key".into(),
        ..message(1)
    };
    sender.transport.send(vec![sent.clone()]);
    eventually("it arrives", || server.inbox.regions() == [1]).await;
    let received = server.inbox.messages.lock().remove(0);
    assert_eq!(received, sent);
    assert!(received.message.unwrap().entries[0].data.is_unique());
    assert!(received.briefs[0].commands[0].is_unique());
    assert!(received.start_key.is_unique());
}

#[tokio::test]
async fn a_message_in_the_name_of_its_receiver_is_dropped() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&server);
    let forged = RaftMessage { from_peer: message(1).to_peer, disk_low: true, ..message(1) };
    sender.transport.send(vec![forged, message(2)]);
    eventually("the second arrives", || server.inbox.regions().contains(&2)).await;
    assert_eq!(server.inbox.regions(), [2]);
}

#[tokio::test]
async fn a_store_with_a_new_address_is_found() {
    let first = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&first);
    sender.send(0..1);
    eventually("the first arrives", || first.inbox.regions() == [0]).await;
    drop(first);
    eventually("the loss is noticed", || sender.unreachable.load(Ordering::SeqCst) > 0).await;

    let second = Server::start(identity(7, RECEIVER));
    sender.resolve_to(&second);
    assert_reachable(&sender, &second).await;
}

#[tokio::test]
async fn a_store_is_found_if_its_old_address_accepts_and_stays_silent() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    let old = silent.local_addr().unwrap().to_string();
    sender.transport.learn_addresses([(StoreId::from(RECEIVER), old)]);
    sender.resolve_to(&server);
    assert_reachable(&sender, &server).await;
}

#[tokio::test]
async fn a_restarted_store_is_found_without_the_resolver() {
    let first = Server::start(identity(7, RECEIVER));
    let address = first.address.clone();
    let sender = Sender::start(identity(7, SENDER));
    sender.resolve_to(&first);
    sender.send(0..1);
    eventually("the first arrives", || first.inbox.regions() == [0]).await;
    sender.stop_resolver();
    drop(first);
    eventually("the loss is noticed", || sender.unreachable.load(Ordering::SeqCst) > 0).await;
    assert_reachable(&sender, &Server::start_at(&address, identity(7, RECEIVER))).await;
}

#[tokio::test]
async fn learned_addresses_are_used_without_the_resolver() {
    let server = Server::start(identity(7, RECEIVER));
    let sender = Sender::start(identity(7, SENDER));
    sender.stop_resolver();
    sender.transport.learn_addresses([(StoreId::from(RECEIVER), server.address.clone())]);
    assert_reachable(&sender, &server).await;
}

async fn assert_reachable(sender: &Sender, server: &Server) {
    let mut region = 1;
    eventually("a message arrives", || {
        sender.send(region..region + 1);
        region += 1;
        !server.inbox.regions().is_empty()
    })
    .await;
}

#[tokio::test]
async fn undeliverable_messages_are_dropped_and_counted() {
    let sender = Sender::start(identity(7, SENDER));
    sender.send(0..20_000);
    let at_once = sender.dropped();
    assert!(at_once >= 10_000, "the queue is bounded: only {at_once} were dropped");
    eventually("the rest is dropped when the address is not found", || sender.dropped() == 20_000)
        .await;
    assert!(sender.unreachable.load(Ordering::SeqCst) > 0);
    sender.transport.send(vec![RaftMessage::default()]);
    assert_eq!(sender.dropped(), 20_001, "a message without a receiver");
}

#[tokio::test]
async fn other_clusters_and_wrong_stores_are_refused() {
    for (ours, theirs) in
        [(identity(8, SENDER), identity(7, RECEIVER)), (identity(7, SENDER), identity(7, 3))]
    {
        let server = Server::start(theirs);
        let sender = Sender::start(ours);
        sender.resolve_to(&server);
        sender.send(0..1);
        eventually("the stream is refused", || server.refused() > 0).await;
        eventually("the sender is told", || sender.unreachable.load(Ordering::SeqCst) > 0).await;
        assert_eq!(server.inbox.regions(), [0; 0]);
    }
}
