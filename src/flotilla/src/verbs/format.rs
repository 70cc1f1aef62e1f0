//! Formats ids, keys, sizes and durations of the cluster for tables and JSON.
//!
//! In JSON, ids and counters are strings, because a JSON number may lose the low bits of a u64;
//! keys have the escapes that `--escaped` decodes; sizes are in bytes.
//!
//! Scripts compare names and states, such as `asleep` for an idle region, so these stay as
//! they are. Sentences that explain something may be improved.

pub(super) use admin::text::{count, damage, duration, line, size, time_ago, unix_time as time};
use proto::flotillapb::{Operator, OperatorState, StoreLife};
use proto::metapb::{Peer, PeerRole, Region, StoreLabel};
use scheduler::overview::Event;
use serde_json::{Value, json};

use crate::output::Record;

/// The store id of a peer, with a suffix unless it is a voter: `4l` a learner, `4+` and `4-` a
/// voter that a joint configuration adds or removes.
pub(super) fn peer(peer: &Peer) -> String {
    let suffix = match peer.role() {
        PeerRole::Voter => "",
        PeerRole::Learner => "l",
        PeerRole::IncomingVoter => "+",
        PeerRole::DemotingVoter => "-",
    };
    format!("{}{suffix}", peer.store_id)
}

pub(super) fn peers(region: &Region) -> String {
    region.peers.iter().map(peer).collect::<Vec<_>>().join(" ")
}

/// `conf_ver.version`.
pub(super) fn epoch(region: &Region) -> String {
    let epoch = region.region_epoch.unwrap_or_default();
    format!("{}.{}", epoch.conf_ver, epoch.version)
}

/// Labels as `--labels` takes them.
pub(super) fn labels(labels: &[StoreLabel]) -> String {
    labels.iter().map(|l| format!("{}={}", l.key, l.value)).collect::<Vec<_>>().join(",")
}

pub(super) fn store_state(state: StoreLife) -> &'static str {
    match state {
        StoreLife::Up => "up",
        StoreLife::Disconnected => "disconnected",
        StoreLife::Down => "down",
        StoreLife::Draining => "draining",
        StoreLife::Offline => "offline",
        StoreLife::Tombstone => "tombstone",
    }
}

pub(super) fn operator_state(state: OperatorState) -> &'static str {
    match state {
        OperatorState::Running => "running",
        OperatorState::Finished => "finished",
        OperatorState::Cancelled => "cancelled",
        OperatorState::TimedOut => "timed out",
        OperatorState::Overtaken => "overtaken",
    }
}

/// The columns of [`operator`].
pub(super) const OPERATOR_COLUMNS: [&str; 8] =
    ["id", "region", "what", "by", "step", "state", "age", "reason"];

pub(super) fn operator(operator: &Operator) -> Record {
    let steps = operator.steps.len();
    let cells = vec![
        operator.operator_id.to_string(),
        operator.region_id.to_string(),
        operator.description.clone(),
        operator.origin.clone(),
        format!("{}/{steps}", steps.min(operator.step as usize)),
        operator_state(operator.state()).to_owned(),
        duration(operator.age_ms),
        operator.reason.clone(),
    ];
    Record { cells, json: operator_json(operator) }
}

pub(super) fn operator_json(operator: &Operator) -> Value {
    json!({
        "id": operator.operator_id.to_string(),
        "region": operator.region_id.to_string(),
        "origin": operator.origin,
        "description": operator.description,
        "steps": operator.steps,
        "step": operator.step,
        "state": operator_state(operator.state()),
        "reason": operator.reason,
        "age_ms": operator.age_ms.to_string(),
    })
}

pub(super) fn event_json(event: &Event) -> Value {
    json!({
        "time": time(event.time_ms),
        "kind": event.kind,
        "region": event.region.map(|id| id.to_string()),
        "store": event.store.map(|id| id.to_string()),
        "text": event.text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_learner_has_a_suffix() {
        let mut shown = Peer { store_id: 4, ..Peer::default() };
        assert_eq!(peer(&shown), "4");
        shown.set_role(PeerRole::Learner);
        assert_eq!(peer(&shown), "4l");
    }

    #[test]
    fn an_operator_has_a_cell_for_each_column() {
        let shown = operator(&Operator { step: 1, steps: vec!["a".into()], ..Operator::default() });
        assert_eq!(shown.cells.len(), OPERATOR_COLUMNS.len());
        assert_eq!(shown.cells[4], "1/1");
        assert_eq!(shown.json["id"], "0");
    }
}
