//! `region show`, `region of-key`: one region as the scheduler knows it, and its state on each of
//! its stores.

use admin::Admin;
use doctor::network::store_status;
use futures::future::join_all;
use proto::flotillapb::{PeerState, RaftRole, RegionStatus, RegionView};
use serde_json::{Value, json};

use super::bounds::Bounds;
use super::list;
use crate::context::Context;
use crate::failure::Failure;
use crate::verbs::format;

pub(super) async fn by_id(context: &mut Context, id: u64) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let view = admin.region_by_id(id).await?;
    print(context, &admin, view).await
}

/// Prints the region that contains a key.
pub(super) async fn by_key(context: &mut Context, typed: &str) -> Result<(), Failure> {
    let key = context.key(typed)?;
    let key = if context.options.txn { proto::codec::encode(&key) } else { key };
    let admin = context.admin().await?;
    let view = admin.region_by_key(key).await?;
    print(context, &admin, view).await
}

/// The state of a peer on its store, or why it is unknown.
pub(super) struct PeerStatus {
    pub(super) peer: proto::metapb::Peer,
    pub(super) answer: Result<RegionStatus, String>,
}

/// The columns of [`PeerStatus::cells`].
pub(super) const PEER_COLUMNS: [&str; 9] =
    ["peer", "store", "role", "term", "last", "committed", "applied", "log from", "state"];

/// Asks the stores of a region.
pub(super) async fn peers(admin: &Admin, view: &RegionView) -> Result<Vec<PeerStatus>, Failure> {
    let stores = admin.stores(0).await?;
    let region = view.region.clone().unwrap_or_default();
    let status_of = |peer: &proto::metapb::Peer| {
        let store = stores.iter().filter_map(|view| view.store.as_ref());
        let address = store.filter(|s| s.id == peer.store_id).map(|s| s.address.clone()).next();
        let peer = *peer;
        let id = region.id;
        async move { PeerStatus { peer, answer: region_status(admin, address, id).await } }
    };
    Ok(join_all(region.peers.iter().map(status_of)).await)
}

async fn print(context: &Context, admin: &Admin, view: RegionView) -> Result<(), Failure> {
    let peers = peers(admin, &view).await?;
    let mut json = list::json_of(&view);
    json["on_stores"] = Value::Array(peers.iter().map(PeerStatus::json).collect());
    if context.output.is_json() {
        return context.output.value(&json, "");
    }
    let output = &context.output;
    let bounds = if context.options.txn { Bounds::for_keys(output) } else { Bounds::of(output) };
    output.fields(&fields(&view, bounds), &json)?;
    output.section("peer", &PEER_COLUMNS, peers.iter().map(PeerStatus::cells).collect())
}

pub(super) fn fields(view: &RegionView, bounds: Bounds) -> Vec<(&'static str, String)> {
    let region = view.region.clone().unwrap_or_default();
    let leader = view.leader.filter(|leader| leader.id != 0);
    let rate = |bytes, ops| format!("{}/s in {ops} operations/s", format::size(bytes));
    let mut fields = vec![
        ("region", region.id.to_string()),
        ("from", bounds.whole(&region.start_key)),
        ("to", bounds.whole(&region.end_key)),
        ("epoch", format::epoch(&region)),
        ("leader", leader.map_or("-".to_owned(), |l| format!("store {}", l.store_id))),
        ("size, about", format::size(view.approximate_bytes)),
        ("keys, about", format::count(view.approximate_keys)),
        ("written", rate(view.write_bytes_rate, view.write_ops_rate)),
        ("read", rate(view.read_bytes_rate, view.read_ops_rate)),
        ("last report", format!("{} ago", format::duration(view.heard_ms_ago))),
    ];
    for note in list::notes(view) {
        fields.push(("note", note));
    }
    if let Some(operator) = &view.operator {
        for (number, step) in operator.steps.iter().enumerate() {
            let progress = match number.cmp(&(operator.step as usize)) {
                std::cmp::Ordering::Less => "done",
                std::cmp::Ordering::Equal => "now",
                std::cmp::Ordering::Greater => "next",
            };
            fields.push(("step", format!("{progress}: {step}")));
        }
    }
    fields
}

async fn region_status(
    admin: &Admin,
    address: Option<String>,
    region_id: u64,
) -> Result<RegionStatus, String> {
    let address = address.ok_or("the scheduler does not know this store")?;
    let status = store_status(&address, &admin.security).await?;
    let here = |status: &RegionStatus| status.region.as_ref().is_some_and(|r| r.id == region_id);
    let found = status.regions.into_iter().find(here);
    found.ok_or_else(|| "the store has no peer of this region (yet)".to_owned())
}

impl PeerStatus {
    pub(super) fn cells(&self) -> Vec<String> {
        let who = [self.peer.id.to_string(), format::peer(&self.peer)];
        let rest = match &self.answer {
            Ok(status) => vec![
                role(status).to_owned(),
                status.term.to_string(),
                status.last_index.to_string(),
                status.committed_index.to_string(),
                status.applied_index.to_string(),
                status.first_index.to_string(),
                state(status),
            ],
            Err(reason) => {
                let mut cells = vec!["-".to_owned(); 6];
                cells.push(reason.clone());
                cells
            }
        };
        who.into_iter().chain(rest).collect()
    }

    pub(super) fn json(&self) -> Value {
        let peer = self.peer.id.to_string();
        let store = self.peer.store_id.to_string();
        match &self.answer {
            Ok(status) => json!({
                "peer": peer,
                "store": store,
                "role": role(status),
                "state": state(status),
                "term": status.term.to_string(),
                "first_index": status.first_index.to_string(),
                "last_index": status.last_index.to_string(),
                "committed_index": status.committed_index.to_string(),
                "applied_index": status.applied_index.to_string(),
                "hibernating": status.hibernating,
            }),
            Err(reason) => json!({ "peer": peer, "store": store, "error": reason }),
        }
    }
}

fn role(status: &RegionStatus) -> &'static str {
    match status.role() {
        RaftRole::Follower => "follower",
        RaftRole::PreCandidate | RaftRole::Candidate => "candidate",
        RaftRole::Leader => "leader",
    }
}

fn state(status: &RegionStatus) -> String {
    if let Some(damage) = &status.damage {
        return format::damage(damage);
    }
    if status.lost_index > 0 {
        return doctor::silent_peers::lost_entries(status);
    }
    let state = match status.state() {
        PeerState::Normal => "",
        PeerState::Applying => "takes a snapshot over",
        PeerState::Tombstone => "gone",
        PeerState::Merging => "merging",
    };
    match (state, status.hibernating) {
        ("", true) => "asleep".to_owned(),
        ("", false) => "awake".to_owned(),
        (state, _) => state.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_and_states_of_peers_are_stable() {
        let status = |state: PeerState, hibernating| RegionStatus {
            state: state as i32,
            hibernating,
            ..RegionStatus::default()
        };
        assert_eq!(state(&status(PeerState::Normal, false)), "awake");
        assert_eq!(state(&status(PeerState::Normal, true)), "asleep");
        assert_eq!(state(&status(PeerState::Applying, false)), "takes a snapshot over");
        assert_eq!(state(&status(PeerState::Tombstone, false)), "gone");
        let lost = RegionStatus { lost_index: 9, ..status(PeerState::Normal, false) };
        assert!(state(&lost).contains("older copy"));
        assert_eq!(state(&status(PeerState::Merging, false)), "merging");
        let role_of =
            |raft: RaftRole| role(&RegionStatus { role: raft as i32, ..RegionStatus::default() });
        let all =
            [RaftRole::Follower, RaftRole::PreCandidate, RaftRole::Candidate, RaftRole::Leader];
        assert_eq!(all.map(role_of), ["follower", "candidate", "candidate", "leader"]);
    }
}
