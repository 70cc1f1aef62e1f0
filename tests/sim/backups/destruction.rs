//! Destroys ranges in which clients commit: repeatedly, and several at once.
//!
//! The deletion is the real command. A real store opens a break for each request that it gets;
//! here the caller opens one for all its attempts.

use std::time::Duration;

use bytes::Bytes;
use client::txn::Command;
use futures::future::join_all;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use proto::kvrpcpb::DeleteRangeRequest;

use super::pairs::Operation;
use super::source::Source;

/// The bounds of the ranges. There are few, so that many ranges overlap.
const BOUNDS: [&str; 6] = ["a", "ac", "am", "at", "hc", "hz"];
/// A call that is answered within this time has had no attempt whose outcome is unknown.
const PROMPT_ANSWER: Duration = Duration::from_millis(300);

pub(super) async fn destroy_ranges(source: &Source, operation: Operation) {
    let world = &source.world;
    let destroy = async |number| {
        world.sleep_ms(0, 6000).await;
        let last = BOUNDS.len() as u64 - 1;
        let start = world.between(0, last - 1);
        let destroyed = OpenBreak {
            name: format!("destroy/{operation:?}/{number}"),
            cause: Cause::DestroyedRange.into(),
            start_key: BOUNDS[start as usize].into(),
            end_key: BOUNDS[world.between(start + 1, last) as usize].into(),
            ..OpenBreak::default()
        };
        source.open_break(&destroyed).await;
        delete_versions(source, destroyed.start_key.clone(), &destroyed.end_key).await;
        if operation == Operation::UnclosedDestruction {
            source.open_break(&OpenBreak { ttl_seconds: world.between(1, 8), ..destroyed }).await;
        } else {
            source.close_break(&destroyed).await;
        }
    };
    join_all((0..world.between(1, 4)).map(destroy)).await;
}

/// Deletes all versions and locks of a range, and waits for late copies of its requests.
pub(super) async fn delete_versions(source: &Source, mut start: Bytes, end: &Bytes) {
    let Source { world, client, .. } = source;
    world.cluster.borrow_mut().note_destroyed(start.clone()..end.clone());
    let began = world.clock.now();
    while start < *end {
        let request =
            DeleteRangeRequest { start_key: start, end_key: end.clone(), ..Default::default() };
        let delete = async || client.client.execute(Command::DeleteRange(request.clone())).await;
        let Some((Command::DeleteRange(done), _)) = world.insist(delete).await.pop() else {
            panic!("a deletion has got another answer");
        };
        world.log.add(format_args!("{:?} to {:?} is destroyed", done.start_key, done.end_key));
        start = done.end_key;
    }
    if world.clock.now() - began > PROMPT_ANSWER {
        world.wait_for_late_requests().await;
    }
}
