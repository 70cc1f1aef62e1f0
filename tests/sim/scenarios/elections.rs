//! Scenarios in which several peers campaign at the same time.

use super::script::{ELECTION, Result, Scenario, led_term};
use crate::failure::Failure;
use crate::faults::Keep;
use crate::run::Run;
use proto::eraftpb::MessageType::MsgRequestPreVote;

pub(super) const ALL: &[Scenario] =
    &[Scenario { name: "pre-votes-cross", configure: |_| {}, script: pre_votes_cross }];

/// All stores restart with slow disks, and all ask for pre-votes before any request has arrived.
/// The bound for the first write after such a start leaves time for one election only.
fn pre_votes_cross(run: &mut Run) -> Result {
    let first = led_term(&run.cluster);
    run.cluster.hold(|message| message.is(MsgRequestPreVote));
    for store in 0..3 {
        run.cluster.processes[store].sync_delay = ELECTION.times(3);
        run.restart(store, Keep::All)?;
    }
    run.until("all peers campaign", |cluster| {
        (0..3).all(|store| cluster.is_holding(|message| message.from == store))
    })?;
    run.cluster.stop_holding();
    run.cluster.release(|_| true);
    run.until("a later term has a leader", |cluster| led_term(cluster) > first)?;
    let elections = led_term(&run.cluster) - first;
    if elections > 1 {
        let what = format!("a start with slow disks took {elections} elections");
        return Err(Failure::new("I14 liveness during a fault", what));
    }
    Ok(())
}
