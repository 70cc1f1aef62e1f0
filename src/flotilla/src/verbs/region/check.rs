//! `region check`: the peers of a region hash their data at the same log index and compare the
//! hashes. A peer that differs from the majority stops serving and is replaced.

use std::time::Duration;

use admin::text::counted;
use admin::{Admin, connect_lazily, describe};
use doctor::silent_peers::silent_peers;
use futures::stream::{self, StreamExt};
use proto::flotillapb::diagnostics_client::DiagnosticsClient;
use proto::flotillapb::{
    CheckConsistencyRequest, CheckConsistencyResponse, ListRegionsRequest, RegionView,
};
use proto::kvrpcpb;
use proto::metapb::{Peer, PeerRole};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::Record;
use crate::progress;
use crate::verbs::format;

/// Time limit of one check, in which each peer reads all data of the region.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// Attempts per region. Each looks up the leader again, which may have changed.
const ATTEMPTS: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// Regions checked concurrently. Low, because each check reads all data of its region.
const CONCURRENCY: usize = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Region ids
    #[arg(required_unless_present = "all")]
    regions: Vec<u64>,
    /// Check all regions
    #[arg(long, conflicts_with = "regions")]
    all: bool,
}

/// Prints the compared index and hash of each region; exit code 7 if a region could not be checked,
/// if one of its voters could not be compared, or if a peer has wrong data.
pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let ids: Vec<u64> = if args.all {
        let all = admin.regions(ListRegionsRequest::default()).await?;
        all.iter().filter_map(|view| view.region.as_ref()).map(|region| region.id).collect()
    } else {
        args.regions
    };
    let bar = progress::steps(ids.len() as u64);
    let checks = stream::iter(ids).map(|id| {
        let admin = admin.clone();
        let bar = bar.clone();
        async move {
            let outcome = check(&admin, id).await;
            bar.inc(1);
            outcome.map(|outcome| (id, outcome))
        }
    });
    let outcomes: Vec<_> = checks.buffered(CONCURRENCY).collect().await;
    bar.finish_and_clear();
    let outcomes = outcomes.into_iter().collect::<Result<Vec<_>, Failure>>()?;
    let failed = outcomes.iter().filter(|(_, outcome)| !is_complete(outcome)).count();
    let differs = |answer: &CheckConsistencyResponse| !answer.damaged_peers.is_empty();
    let damaged =
        outcomes.iter().filter(|(_, outcome)| outcome.as_ref().is_ok_and(differs)).count();
    let records = outcomes.into_iter().map(|(id, outcome)| record(id, outcome)).collect();
    context.output.records(&["region", "outcome", "at index", "hash"], records)?;
    match (failed, damaged) {
        (0, 0) => Ok(()),
        (0, count) => Err(Failure::Unhealthy(format!(
            "a peer has wrong data in {}, see above",
            counted(count, "region")
        ))),
        (count, _) => Err(Failure::Unhealthy(format!(
            "{} could not be checked, see above",
            counted(count, "region")
        ))),
    }
}

/// Whether all voters were compared. A learner may still wait for its data.
fn is_complete(outcome: &Result<CheckConsistencyResponse, String>) -> bool {
    outcome
        .as_ref()
        .is_ok_and(|answer| answer.silent_peers.iter().all(|peer| peer.role() == PeerRole::Learner))
}

fn record(id: u64, outcome: Result<CheckConsistencyResponse, String>) -> Record {
    match outcome {
        Ok(answer) => Record {
            cells: vec![
                id.to_string(),
                summary(&answer),
                answer.index.to_string(),
                format!("{:016x}", answer.hash),
            ],
            json: json!({
                "region": id.to_string(),
                "index": answer.index.to_string(),
                "hash": format!("{:016x}", answer.hash),
                "wrong_data_on_stores": stores(&answer.damaged_peers),
                "not_compared_on_stores": stores(&answer.silent_peers),
            }),
        },
        Err(reason) => Record {
            cells: vec![id.to_string(), reason.clone(), "-".to_owned(), "-".to_owned()],
            json: json!({ "region": id.to_string(), "error": reason }),
        },
    }
}

fn stores(peers: &[Peer]) -> Vec<String> {
    peers.iter().map(|peer| peer.store_id.to_string()).collect()
}

/// Returns "compared", with the stores that differ from the majority or have sent no hash.
fn summary(answer: &CheckConsistencyResponse) -> String {
    let mut summary = "compared".to_owned();
    if !answer.damaged_peers.is_empty() {
        summary += &format!("; wrong data on store {}", stores(&answer.damaged_peers).join(", "));
    }
    if !answer.silent_peers.is_empty() {
        summary += &format!("; no answer of store {}", stores(&answer.silent_peers).join(", "));
    }
    summary
}

/// Checks one region. The inner error concerns this region only; the check of others continues.
async fn check(
    admin: &Admin,
    id: u64,
) -> Result<Result<CheckConsistencyResponse, String>, Failure> {
    let mut last = String::new();
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        let view = admin.region_by_id(id).await?;
        match check_at_leader(admin, &view).await? {
            Ok(CheckConsistencyResponse { region_error: Some(error), .. }) => last = error.message,
            // A peer may have joined during the check.
            Ok(answer)
                if attempt == 0
                    && answer.damaged_peers.is_empty()
                    && !answer.silent_peers.is_empty() => {}
            Ok(answer) => {
                let silent: Vec<_> = silent_peers(&view).map(silent_peer).collect();
                return Ok(if silent.is_empty() { Ok(answer) } else { Err(silent.join("; ")) });
            }
            Err(reason) => last = reason,
        }
    }
    Ok(Err(last))
}

fn silent_peer((peer, seconds): (Peer, u64)) -> String {
    let id = peer.id;
    let store = peer.store_id;
    let since = format::duration(seconds * 1000);
    format!("not compared: peer {id} on store {store} has not followed for {since}")
}

async fn check_at_leader(
    admin: &Admin,
    view: &RegionView,
) -> Result<Result<CheckConsistencyResponse, String>, Failure> {
    let Some(leader) = view.leader.filter(|leader| leader.id != 0) else {
        return Ok(Err("the region has no leader".to_owned()));
    };
    let stores = admin.stores(leader.store_id).await?;
    let Some(store) = stores.into_iter().filter_map(|view| view.store).next() else {
        return Ok(Err(format!("the scheduler does not know store {}", leader.store_id)));
    };
    let region = view.region.clone().unwrap_or_default();
    let context = kvrpcpb::Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer: Some(leader),
        ..kvrpcpb::Context::default()
    };
    let mut client = match connect_lazily(&store.address, &admin.security) {
        Ok(channel) => DiagnosticsClient::new(channel),
        Err(reason) => return Ok(Err(reason)),
    };
    let request = CheckConsistencyRequest { context: Some(context) };
    let check =
        client.check_consistency(proto::addressee::addressed(request, admin.cluster_id, store.id));
    Ok(match tokio::time::timeout(CHECK_TIMEOUT, check).await {
        Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => {
            return Err(Failure::refused(describe(&status)));
        }
        Ok(answer) => answer.map(tonic::Response::into_inner).map_err(|status| describe(&status)),
        Err(_) => Err(format!("no answer within {CHECK_TIMEOUT:?}")),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_without_all_peers_fails() {
        let mut answer = CheckConsistencyResponse::default();
        assert!(is_complete(&Ok(answer.clone())));
        answer.silent_peers = vec![Peer { role: PeerRole::Learner.into(), ..Peer::default() }];
        assert!(is_complete(&Ok(answer.clone())));
        answer.silent_peers = vec![Peer::default()];
        assert!(!is_complete(&Ok(answer)));
    }

    #[test]
    fn the_outcome_names_stores_that_differ_or_are_silent() {
        let peer = |store_id| Peer { store_id, ..Peer::default() };
        let mut answer = CheckConsistencyResponse::default();
        assert_eq!(summary(&answer), "compared");
        answer.damaged_peers = vec![peer(3)];
        answer.silent_peers = vec![peer(4), peer(5)];
        let both = "compared; wrong data on store 3; no answer of store 4, 5";
        assert_eq!(summary(&answer), both);
    }
}
