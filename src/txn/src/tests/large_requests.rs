//! Requests whose changes are much larger than they are: each batch fits a log entry.

use proto::limits::{KEY_BYTES_MAX, LOCK_BYTES_MAX, WRITE_BYTES_MAX};

use super::*;

/// Prewrites keys of the largest size, together [`WRITE_BYTES_MAX`], with long values. The last
/// one is the primary.
fn locked() -> (Store, Vec<Key>) {
    let names = (0..WRITE_BYTES_MAX / KEY_BYTES_MAX).map(|n| format!("{n:0KEY_BYTES_MAX$}"));
    let store = Store::new();
    let names = names.collect::<Vec<_>>();
    for part in names.chunks(256) {
        let changes: Vec<_> = part.iter().map(|name| (&**name, put(&"v".repeat(256)))).collect();
        store.prewrite(prewrite_of(&names[names.len() - 1], &changes, 10)).unwrap();
    }
    (store, names.iter().map(|name| k(name)).collect())
}

#[test]
fn locks_end_in_batches_and_the_primary_is_committed_in_the_first() {
    let commands: [fn(Vec<Key>) -> Command; 3] = [
        |keys| Command::Commit(Commit { keys, start_ts: 10.into(), commit_ts: 20.into() }),
        |keys| {
            let txn_status = BTreeMap::from([(10.into(), 20.into())]);
            Command::ResolveLock(ResolveLock { txn_status, step: ResolveStep::Keys(keys) })
        },
        |keys| Command::BatchRollback(BatchRollback { keys, start_ts: 10.into() }),
    ];
    for command in commands {
        let (store, keys) = locked();
        let mut next = Some(command(keys.clone()));
        let mut batches = 0;
        while let Some(command) = next.take() {
            let Outcome::Done(done) = store.decide(&command) else { panic!("it waits") };
            assert!(done.modifies.payload_bytes() < WRITE_BYTES_MAX + 8 * KEY_BYTES_MAX);
            if batches == 0 && !matches!(command, Command::BatchRollback(_)) {
                assert!(done.released.iter().any(|lock| Some(&lock.key) == keys.last()));
            }
            if let Next::Continue(batch) = store.apply(&command, done) {
                next = Some(batch.into());
            }
            batches += 1;
        }
        assert_eq!((store.locks(99).len(), store.released.borrow().len()), (0, keys.len()));
    }
}

#[test]
fn a_rollback_that_fails_in_its_last_batch_changes_nothing() {
    let (store, keys) = locked();
    store.commit(&[&text(&keys[keys.len() - 1].to_user())], 10, 20).unwrap();
    let rollback = BatchRollback { keys: keys.clone(), start_ts: 10.into() };
    assert!(matches!(store.run(Command::BatchRollback(rollback)), Reply::BatchRollback(Err(_))));
    assert_eq!(store.locks(99).len(), keys.len() - 1);
}

#[test]
fn the_copies_of_a_long_primary_key_count_to_the_byte() {
    // Each lock has 8 KiB; one byte more with the longer primary.
    let names: Vec<_> = (0..LOCK_BYTES_MAX / 8192).map(|n| format!("{n:09}")).collect();
    let changes: Vec<_> = names.iter().map(|name| (&**name, MutationOp::Delete)).collect();
    for (primary_bytes, fits) in [(8192 - 9, true), (8192 - 8, false)] {
        let primary = "p".repeat(primary_bytes);
        let keys = names.iter().map(|name| (k(name), false)).collect();
        let lock = PessimisticLock { keys, ..pessimistic_lock(&primary, 10, 10) };
        for errors in [
            Store::new().prewrite(prewrite_of(&primary, &changes, 10)).err(),
            Store::new().lock_pessimistically(lock).err(),
        ] {
            assert_eq!(errors.is_none(), fits);
            assert_eq!(format!("{errors:?}").contains("the limit is 16777216"), !fits);
        }
    }
}

/// Grants this many bytes to a reply.
struct Granted(usize);

impl crate::ReplyMemory for Granted {
    fn grow_to(&self, bytes: usize) -> bool {
        bytes <= self.0
    }
}

#[test]
fn a_reply_that_is_larger_than_its_request_needs_memory() {
    let store = Store::new();
    let long = "x".repeat(1000);
    store.prewrite(prewrite_of("v", &[("v", put(&long))], 1)).unwrap();
    store.commit(&["v"], 1, 2).unwrap();
    store.prewrite(prewrite_of(&long, &[("a", put("")), ("b", put(""))], 10)).unwrap();
    let keys = vec![(k("v"), false); 2];
    let report = Report::Values;
    for command in [
        Command::PessimisticLock(PessimisticLock { keys, report, ..pessimistic_lock("v", 20, 20) }),
        Command::Prewrite(prewrite_of("a", &[("a", put("")), ("b", put(""))], 20)),
        Command::CheckSecondaryLocks(CheckSecondaryLocks {
            keys: vec![k("a"); 2],
            start_ts: 10.into(),
        }),
    ] {
        let process = |bytes| {
            let snapshot = store.snapshot().with_reply_memory(Arc::new(Granted(bytes)));
            command.process(&snapshot, &store.concurrency)
        };
        assert_eq!(process(1999), Err(crate::Error::NoMemory), "{}", command.name());
        assert_eq!(process(3000), Ok(store.decide(&command)));
    }
}
