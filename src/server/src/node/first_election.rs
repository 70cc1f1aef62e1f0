//! Elects the leaders of a new cluster without waiting for an election timeout.
//!
//! The first peer of each initial region campaigns as soon as all stores of the region have created
//! their peers. An earlier vote request would create an empty peer there, which needs a snapshot.

use std::sync::Arc;
use std::time::Duration;

use proto::ids::StoreId;
use proto::metapb;
use raftstore::StoreMsg;
use raftstore::worker::Router;

use super::join::pause;
use crate::scheduler_client::SchedulerClient;

/// Queries of one store, after which the election is left to the timeout.
const ATTEMPTS_MAX: u32 = 1000;
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Campaigns in the background for those `regions` whose first peer is on `store`.
pub(super) fn start(
    regions: Vec<metapb::Region>,
    store: StoreId,
    scheduler: &Arc<SchedulerClient>,
    router: &Router,
) {
    for region in regions {
        if region.peers.first().is_some_and(|peer| peer.store_id == store.get()) {
            tokio::spawn(campaign(region, scheduler.clone(), router.clone()));
        }
    }
}

async fn campaign(region: metapb::Region, scheduler: Arc<SchedulerClient>, router: Router) {
    for peer in &region.peers {
        if !wait_for_regions(&scheduler, peer.store_id.into()).await {
            return;
        }
    }
    // A peer that has a leader ignores this, and so does a store that has stopped.
    let _ = router.send(StoreMsg::Campaign { region: region.id.into() });
}

async fn wait_for_regions(scheduler: &SchedulerClient, store: StoreId) -> bool {
    for attempts in 1..=ATTEMPTS_MAX {
        if scheduler.has_regions(store).await.unwrap_or(false) {
            return true;
        }
        tokio::time::sleep(pause(attempts, PAUSE_MAX)).await;
    }
    false
}
