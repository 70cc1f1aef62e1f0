//! Converts region heartbeats to the scheduler's protocol, and its instructions to messages for the
//! store. The server and the simulator share these conversions.

use proto::internalpb::RegionReport;
use proto::pdpb::{
    ChangePeerV2, PeerStats, RegionHeartbeatRequest, RegionHeartbeatResponse, TimeInterval,
};

use crate::msg::{AdminCommand, AdminRequest, Flow, RegionHeartbeat, StoreMsg};
use crate::reply::Reply;
use crate::request_header::RequestHeader;

impl RegionHeartbeat {
    /// Returns the report without its header. The flow's interval ends at `unix_seconds`.
    pub fn into_report(self, unix_seconds: u64) -> RegionReport {
        // The scheduler takes the flow for the current rates.
        let flow = if self.idle { Flow::default() } else { self.flow };
        let down = |(peer, down_seconds)| PeerStats { peer: Some(peer), down_seconds };
        let start_timestamp = unix_seconds.saturating_sub(flow.interval_ms.div_ceil(1000));
        let heartbeat = RegionHeartbeatRequest {
            region: Some((*self.region).clone()),
            leader: Some(self.leader),
            term: self.term.0,
            down_peers: self.down_peers.into_iter().map(down).collect(),
            pending_peers: self.pending_peers,
            bytes_written: flow.bytes_written,
            bytes_read: flow.bytes_read,
            keys_written: flow.keys_written,
            keys_read: flow.keys_read,
            approximate_size: self.approximate_bytes,
            unmeasured_size: self.unmeasured_bytes,
            size_unknown: self.size_unknown,
            approximate_keys: self.approximate_keys,
            interval: Some(TimeInterval { start_timestamp, end_timestamp: unix_seconds }),
            ..RegionHeartbeatRequest::default()
        };
        RegionReport { heartbeat: Some(heartbeat), work: self.work, machine: None }
    }
}

/// What the scheduler asks of a region's leader in its response to a heartbeat.
#[derive(Debug, PartialEq)]
pub enum Instruction {
    TransferLeader { to: u64 },
    Admin(AdminCommand),
}

impl Instruction {
    /// Returns the addressee of the instruction in `response`.
    pub fn header(response: &RegionHeartbeatResponse) -> RequestHeader {
        let epoch = response.region_epoch.unwrap_or_default();
        // Another peer on this store must not act for the leader that the scheduler knew.
        let peer = response.target_peer.filter(|peer| peer.id != 0).map(|peer| peer.id.into());
        RequestHeader { peer, ..RequestHeader::new(response.region_id.into(), epoch) }
    }

    /// Returns `None` for an incomplete instruction, or one that this version does not know.
    pub fn parse(response: RegionHeartbeatResponse) -> Option<Instruction> {
        if let Some(ChangePeerV2 { changes }) = response.change_peer_v2 {
            return Some(Instruction::Admin(AdminCommand::ChangePeers(changes)));
        }
        if let Some(change) = response.change_peer {
            return Some(Instruction::Admin(AdminCommand::ChangePeers(vec![change])));
        }
        if let Some(transfer) = response.transfer_leader {
            let to = transfer.peer.or_else(|| transfer.peers.first().copied())?;
            return Some(Instruction::TransferLeader { to: to.id });
        }
        if let Some(merge) = response.merge {
            return Some(Instruction::Admin(AdminCommand::Merge { target: merge.target? }));
        }
        let mut keys = response.split_region?.keys;
        keys.sort_unstable();
        Some(Instruction::Admin(AdminCommand::Split { keys }))
    }

    pub fn into_message(self, header: RequestHeader, reply: Reply<()>) -> StoreMsg {
        match self {
            Instruction::TransferLeader { to } => {
                StoreMsg::TransferLeader { header, to: to.into(), reply }
            }
            Instruction::Admin(command) => StoreMsg::Admin(AdminRequest { header, command, reply }),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proto::eraftpb::ConfChangeType;
    use proto::metapb::{Peer, Region};
    use proto::pdpb::{ChangePeer, Merge, SplitRegion, TransferLeader};

    use super::*;

    fn response() -> RegionHeartbeatResponse {
        RegionHeartbeatResponse { region_id: 7, ..RegionHeartbeatResponse::default() }
    }

    #[test]
    fn every_instruction_becomes_its_command() {
        let peer = Peer { id: 3, store_id: 2, ..Peer::default() };
        let change =
            ChangePeer { peer: Some(peer), change_type: ConfChangeType::AddLearnerNode as i32 };
        let one = RegionHeartbeatResponse { change_peer: Some(change), ..response() };
        assert_eq!(
            Instruction::parse(one),
            Some(Instruction::Admin(AdminCommand::ChangePeers(vec![change])))
        );
        let changes = vec![change, change];
        let joint = Some(ChangePeerV2 { changes: changes.clone() });
        let joint = RegionHeartbeatResponse { change_peer_v2: joint, ..response() };
        assert_eq!(
            Instruction::parse(joint),
            Some(Instruction::Admin(AdminCommand::ChangePeers(changes)))
        );
        let leave = Some(ChangePeerV2::default());
        let leave = RegionHeartbeatResponse { change_peer_v2: leave, ..response() };
        assert_eq!(
            Instruction::parse(leave),
            Some(Instruction::Admin(AdminCommand::ChangePeers(vec![])))
        );
        let transfer = Some(TransferLeader { peer: Some(peer), peers: vec![] });
        let transfer = RegionHeartbeatResponse { transfer_leader: transfer, ..response() };
        assert_eq!(Instruction::parse(transfer), Some(Instruction::TransferLeader { to: 3 }));
        let target = Region { id: 8, ..Region::default() };
        let merge = Some(Merge { target: Some(target.clone()) });
        let merge = RegionHeartbeatResponse { merge, ..response() };
        assert_eq!(
            Instruction::parse(merge),
            Some(Instruction::Admin(AdminCommand::Merge { target }))
        );
        let m = Bytes::from_static(b"m");
        let z = Bytes::from_static(b"z");
        let split = SplitRegion { keys: vec![z.clone(), m.clone()], ..SplitRegion::default() };
        let split = RegionHeartbeatResponse { split_region: Some(split), ..response() };
        assert_eq!(
            Instruction::parse(split),
            Some(Instruction::Admin(AdminCommand::Split { keys: vec![m, z] }))
        );
    }

    #[test]
    fn incomplete_and_unknown_instructions_are_ignored() {
        assert_eq!(Instruction::parse(response()), None);
        let merge = RegionHeartbeatResponse { merge: Some(Merge::default()), ..response() };
        assert_eq!(Instruction::parse(merge), None);
        let transfer = Some(TransferLeader::default());
        let transfer = RegionHeartbeatResponse { transfer_leader: transfer, ..response() };
        assert_eq!(Instruction::parse(transfer), None);
    }
}
