//! Relations inside a Raft node (Raft thesis §3.5): applied ≤ commit ≤ last index; no gap between
//! the applied entries and the log; and `matched < next` for each member, on a leader.

use super::Failure;
use raft::{Role, Status};

pub fn check(store: usize, region: u64, status: &Status) -> Result<(), Failure> {
    let fail = |what: String| {
        let what = format!("store {} region {region}: {what}", store + 1);
        Err(Failure::new("indexes of a Raft node", what))
    };
    let Status { commit, applied, persisted, first_index, last_index, .. } = *status;
    if applied > commit || commit > last_index || persisted > last_index {
        return fail(format!(
            "applied {applied}, commit {commit}, persisted {persisted}, last {last_index}"
        ));
    }
    if first_index.0 > commit.0 + 1 {
        return fail(format!("the log begins at {first_index}, beyond commit {commit}"));
    }
    if status.role != Role::Leader {
        return Ok(());
    }
    if let Some(member) = status.progress.iter().find(|member| member.next <= member.matched) {
        return fail(format!(
            "member {} has matched index {} but next index {}",
            member.id, member.matched, member.next
        ));
    }
    Ok(())
}
