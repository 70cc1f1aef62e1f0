//! Pessimistic locks: waiting, timeouts and deadlocks. No wait ends by a timeout unless the test
//! moves the clock.

use super::*;

pub(super) async fn release(store: &Store, start_version: u64, name: &str) {
    let request = PessimisticRollbackRequest {
        start_version,
        for_update_ts: start_version,
        keys: keys(&[name]),
        ..Default::default()
    };
    let response = store.service.kv_pessimistic_rollback(Request::new(request)).await.unwrap();
    assert_eq!(response.into_inner(), PessimisticRollbackResponse::default());
}

/// Starts a request and returns when it waits for a lock, as the only one or with others.
pub(super) async fn start_waiting(
    store: &Store,
    request: PessimisticLockRequest,
) -> tokio::task::JoinHandle<PessimisticLockResponse> {
    let service = store.service.clone();
    let before = store.handlers.txn_runner.waiting_len();
    let call = tokio::spawn(async move {
        service.kv_pessimistic_lock(Request::new(request)).await.unwrap().into_inner()
    });
    while store.handlers.txn_runner.waiting_len() == before {
        assert!(!call.is_finished(), "it did not wait");
        tokio::task::yield_now().await;
    }
    call
}

#[tokio::test]
async fn a_pessimistic_lock_can_return_the_value() {
    let store = Store::new();
    store.write(at(1), at(2), &[("a", "1")]).await;
    let request = PessimisticLockRequest { return_values: true, ..lock_request(at(5), "a", 0) };
    let response = store.lock(request).await;
    assert_eq!((response.values, response.not_founds), (keys(&["1"]), vec![false]));
    let request = PessimisticLockRequest { check_existence: true, ..lock_request(at(5), "b", 0) };
    assert_eq!(store.lock(request).await.not_founds, vec![true]);
    assert_eq!(
        store.value("a", at(6)).await.as_deref(),
        Some("1"),
        "reads ignore pessimistic locks"
    );
    let mut request = prewrite(at(5), vec![put("a", "2")]);
    request.for_update_ts = at(5);
    request.pessimistic_actions = vec![1, 1, 1];
    assert_eq!(store.prewrite(request).await, PrewriteResponse::default());
    store.commit(commit(at(5), at(7), &["a"])).await;
    assert_eq!(store.value("a", at(7)).await.as_deref(), Some("2"));
}

#[tokio::test]
async fn a_lock_request_fails_at_once_or_at_its_wait_timeout() {
    let store = Store::new();
    store.lock(lock_request(at(5), "a", 0)).await;
    let at_once = store.lock(lock_request(at(6), "a", -1)).await;
    assert!(at_once.errors[0].locked.is_some());
    let waiting = start_waiting(&store, lock_request(at(6), "a", 150)).await;
    store.wait_clock_ms.fetch_add(150, Ordering::Relaxed);
    let timed_out = waiting.await.unwrap();
    assert!(timed_out.errors[0].locked.as_ref().is_some_and(|lock| lock.lock_version == at(5)));
}

#[tokio::test]
async fn a_released_lock_goes_to_the_oldest_waiting_transaction() {
    let store = Store::new();
    store.lock(lock_request(at(5), "a", 0)).await;
    let young = start_waiting(&store, lock_request(at(9), "a", 0)).await;
    let old = start_waiting(&store, lock_request(at(7), "a", 0)).await;
    release(&store, at(5), "a").await;
    assert_eq!(old.await.unwrap(), PessimisticLockResponse::default());
    assert_eq!(store.handlers.txn_runner.waiting_len(), 1, "the younger one still waits");
    release(&store, at(7), "a").await;
    assert_eq!(young.await.unwrap(), PessimisticLockResponse::default());
}

#[tokio::test]
async fn the_transaction_that_closes_a_deadlock_fails_and_the_other_continues() {
    let store = Store::new();
    store.lock(lock_request(at(5), "a", 0)).await;
    store.lock(lock_request(at(6), "b", 0)).await;
    let first = start_waiting(&store, lock_request(at(5), "b", 0)).await;
    let closed = store.lock(lock_request(at(6), "a", 0)).await;
    let deadlock = closed.errors[0].deadlock.clone().expect("a deadlock of two transactions");
    assert_eq!((deadlock.lock_ts, text(&deadlock.lock_key)), (at(5), "a".to_owned()));
    assert_eq!(deadlock.deadlock_key_hash, 0xa3b2_6021_5ec8_f116, "client-go's hash of b");
    release(&store, at(6), "b").await;
    assert_eq!(first.await.unwrap(), PessimisticLockResponse::default());
}

#[tokio::test]
async fn a_deadlock_names_the_held_key_and_the_tags_that_are_not_too_long() {
    let tagged = |start_ts, name, tag: &str| {
        let context = Some(Context { resource_group_tag: bytes(tag), ..Context::default() });
        PessimisticLockRequest { context, ..lock_request(at(start_ts), name, 0) }
    };
    let longest = "t".repeat(256);
    let too_long = "t".repeat(257);
    let store = Store::new();
    for (start_ts, name) in [(5, "a"), (6, "b"), (7, "c")] {
        store.lock(tagged(start_ts, name, "granted")).await;
    }
    start_waiting(&store, tagged(5, "b", &longest)).await;
    start_waiting(&store, tagged(6, "c", &too_long)).await;
    let closed = store.lock(tagged(7, "a", "last")).await;
    let deadlock = closed.errors[0].deadlock.clone().expect("a deadlock of three transactions");
    let tags: Vec<_> = deadlock.wait_chain.iter().map(|w| text(&w.resource_group_tag)).collect();
    assert_eq!(tags, [longest.as_str(), "", "last"]);
    assert_eq!(deadlock.deadlock_key, "c");
    assert_eq!(deadlock.deadlock_key_hash, ::txn::deadlock::key_hash(b"c"));
}
