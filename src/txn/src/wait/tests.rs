//! Order, deadlines, and the current holder of each lock.

use proto::ids::RegionId;

use super::*;

const LEADERSHIP: Leadership = Leadership { region: RegionId::new(1), term: 5, version: 1 };

fn key(name: &str) -> Key {
    Key::from_user(name.as_bytes())
}

fn waiter(id: u64, start_ts: u64, name: &str, deadline_ms: u64) -> Waiter {
    Waiter {
        id: CommandId(id),
        start_ts: TimeStamp::new(start_ts),
        key: key(name),
        holder: TimeStamp::new(1),
        tag: Bytes::new(),
        leadership: LEADERSHIP,
        deadline: Duration::from_millis(deadline_ms),
    }
}

fn ids(waiters: impl IntoIterator<Item = Waiter>) -> Vec<u64> {
    waiters.into_iter().map(|waiter| waiter.id.0).collect()
}

#[test]
fn the_oldest_transaction_is_next() {
    let mut queue = WaitQueue::default();
    for (id, start_ts, name) in [(1, 30, "a"), (2, 10, "a"), (3, 20, "a"), (4, 5, "b")] {
        queue.push(waiter(id, start_ts, name, 100));
    }
    let turns = std::iter::from_fn(|| queue.pop_oldest(&key("a")));
    assert_eq!(ids(turns), vec![2, 3, 1]);
    assert!(!queue.has_waiters(&key("a")) && queue.has_waiters(&key("b")));
    assert_eq!(ids(queue.pop_oldest(&key("b"))), vec![4]);
    assert!(queue.is_empty());
}

#[test]
fn deadlines_end_waits_in_order() {
    let mut queue = WaitQueue::default();
    for (id, deadline_ms) in [(1, 300), (2, 100), (3, 200)] {
        queue.push(waiter(id, id, "a", deadline_ms));
    }
    assert_eq!(queue.next_deadline(), Some(Duration::from_millis(100)));
    assert_eq!(ids(queue.expired(Duration::from_millis(99))), vec![]);
    assert_eq!(ids(queue.expired(Duration::from_millis(200))), vec![2, 3]);
    assert_eq!(ids(queue.expired(Duration::from_millis(300))), vec![1]);
    assert!(queue.is_empty() && queue.next_deadline().is_none());
}

#[test]
fn waiters_follow_the_new_holder() {
    let mut queue = WaitQueue::default();
    for (id, start_ts) in [(1, 10), (2, 20), (3, 30)] {
        queue.push(waiter(id, start_ts, "a", 100));
    }
    let holder = TimeStamp::new(20);
    let before = queue.set_holder(&key("a"), holder);
    assert!(before.iter().all(|waiter| waiter.holder == TimeStamp::new(1)), "as they were");
    assert_eq!(ids(before), vec![1, 3], "not the holder itself");
    assert_eq!(ids(queue.set_holder(&key("a"), holder)), vec![], "nothing is new");
    assert_eq!(ids(queue.take_own(&key("a"), holder)), vec![2]);
    assert_eq!(
        ids(queue.take_waiting_for(TimeStamp::new(10), TimeStamp::new(1), &key("a"))),
        vec![]
    );
    assert_eq!(ids(queue.take_waiting_for(TimeStamp::new(10), holder, &key("a"))), vec![1]);
}

#[test]
fn waits_are_removed_by_leadership() {
    let mut queue = WaitQueue::default();
    let other = Leadership { term: 6, ..LEADERSHIP };
    queue.push(waiter(1, 1, "a", 100));
    queue.push(Waiter { leadership: other, ..waiter(2, 2, "a", 100) });
    assert_eq!(queue.leaderships(), BTreeSet::from([LEADERSHIP, other]));
    assert_eq!(ids(queue.take_of_leadership(LEADERSHIP)), vec![1]);
    assert_eq!(queue.leaderships(), BTreeSet::from([other]));
    assert_eq!(queue.len(), 1);
}
