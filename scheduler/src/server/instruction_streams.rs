//! The open region heartbeat streams, on which stores receive their instructions.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use proto::ids::StoreId;
use proto::pdpb;
use tokio::sync::mpsc;
use tonic::Status;

/// The sending end of one store's stream.
pub(super) type InstructionStream = mpsc::Sender<Result<pdpb::RegionHeartbeatResponse, Status>>;

/// The streams of all connected stores.
#[derive(Default)]
pub(super) struct InstructionStreams {
    streams: Mutex<BTreeMap<StoreId, InstructionStream>>,
}

impl InstructionStreams {
    /// Sends each instruction to the store of its target peer, if it is connected.
    pub(super) fn send(&self, instructions: Vec<pdpb::RegionHeartbeatResponse>, cluster_id: u64) {
        let streams = self.streams.lock();
        for instruction in instructions {
            let to = instruction.target_peer.as_ref().map_or(0, |peer| peer.store_id);
            if let Some(stream) = streams.get(&StoreId::new(to)) {
                // If the queue is full or the store has gone, the instruction is sent again later.
                let _ = stream.try_send(Ok(with_header(instruction, cluster_id)));
            }
        }
    }

    /// Registers a store's stream; the newest one is used.
    pub(super) fn open(&self, store: StoreId, stream: &InstructionStream) {
        self.streams.lock().insert(store, stream.clone());
    }

    pub(super) fn close(&self, stream: &InstructionStream) {
        self.streams.lock().retain(|_, open| !open.same_channel(stream));
    }

    /// Number of connected stores.
    pub(super) fn len(&self) -> usize {
        self.streams.lock().len()
    }
}

/// Adds a response header.
pub(super) fn with_header(
    response: pdpb::RegionHeartbeatResponse,
    cluster_id: u64,
) -> pdpb::RegionHeartbeatResponse {
    let header = Some(pdpb::ResponseHeader { cluster_id, error: None });
    pdpb::RegionHeartbeatResponse { header, ..response }
}
