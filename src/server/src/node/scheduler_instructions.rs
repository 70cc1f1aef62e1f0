//! Passes the scheduler's instructions for a region to the store.
//!
//! Each instruction names the epoch it was decided for; the store rejects it for any other. A
//! rejection is only logged: the next heartbeat shows the scheduler the region's state, and it
//! decides again.

use proto::pdpb::RegionHeartbeatResponse;
use raftstore::worker::Router;
use raftstore::{Instruction, RegionError, Reply};

pub(super) fn handle_instruction(
    response: RegionHeartbeatResponse,
    router: &Router,
    log: &slog::Logger,
) {
    let region_id = response.region_id;
    let header = Instruction::header(&response);
    let Some(instruction) = Instruction::parse(response) else {
        slog::warn!(log, "unknown instruction from the scheduler"; "region_id" => region_id);
        return;
    };
    slog::debug!(log, "instruction from the scheduler";
        "region_id" => region_id, "instruction" => format!("{instruction:?}"));
    let log = log.clone();
    let reply = Reply::new(move |outcome: Result<(), RegionError>| match outcome {
        Ok(()) => slog::info!(log, "instruction accepted"; "region_id" => region_id),
        Err(error) => {
            // Often too early; the scheduler repeats unfinished instructions.
            slog::debug!(log, "instruction rejected"; "region_id" => region_id, "reason" => %error);
        }
    });
    // If the store has stopped, the reply has been answered.
    let _ = router.send(instruction.into_message(header, reply));
}
