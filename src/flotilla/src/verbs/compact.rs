//! `compact [START [END]]`: every store removes the deleted and overwritten data of a range from
//! its files. The stores work at the same time, each in parts, so Ctrl-C ends the work soon.

use std::time::Duration;

use admin::{connect_lazily, describe};
use futures::future::join_all;
use indicatif::ProgressBar;
use proto::flotillapb::compaction_client::CompactionClient;
use proto::flotillapb::{CompactRequest, StoreLife};
use proto::metapb::Store;
use security::Security;
use serde_json::json;
use tonic::{Code, Status};

use super::format;
use super::scan::Range;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::Record;
use crate::progress;

/// Time limit of one part, which is about as large as the memory of the store's engine.
const PART_TIMEOUT: Duration = Duration::from_secs(600);

/// The progress of one store counts up to this.
const STEPS: u64 = 100;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    range: Range,
}

/// The size of a store's files.
struct Sizes {
    before: u64,
    after: u64,
}

/// Prints the disk use of each store before and after; exit code 7 if one was not compacted.
pub(super) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let range = args.range.options(context)?;
    if !range.end.is_empty() && range.start > range.end {
        return Err(Failure::Usage("END is before START".to_owned()));
    }
    let admin = context.admin().await?;
    let views =
        admin.stores(0).await?.into_iter().filter(|view| view.life() != StoreLife::Tombstone);
    let stores: Vec<Store> = views.filter_map(|view| view.store).collect();
    let cluster_id = admin.cluster_id;
    let start_key = range.start;
    let end_key = range.end;
    let request = CompactRequest { cluster_id, start_key, end_key, resume: None };
    let bar = progress::steps(STEPS * stores.len() as u64).with_message("compacting");
    let all = stores.iter().map(|store| compact(store, &admin.security, request.clone(), &bar));
    let outcomes = join_all(all).await;
    bar.finish_and_clear();
    let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    if let Some(denied) = errors.find(|status| status.code() == Code::PermissionDenied) {
        return Err(Failure::refused(describe(denied)));
    }
    let records = stores.iter().zip(&outcomes).map(|(store, outcome)| record(store, outcome));
    context
        .output
        .records(&["store", "address", "before", "after", "outcome"], records.collect())?;
    match outcomes.iter().filter(|outcome| outcome.is_err()).count() {
        0 => Ok(()),
        failed => Err(Failure::Unhealthy(format!(
            "{failed} of {} stores were not compacted, see above",
            stores.len()
        ))),
    }
}

async fn compact(
    store: &Store,
    security: &Security,
    mut request: CompactRequest,
    bar: &ProgressBar,
) -> Result<Sizes, Status> {
    let channel = connect_lazily(&store.address, security).map_err(Status::unavailable)?;
    let mut client = CompactionClient::new(channel);
    let mut before = None;
    let mut total_bytes = 0;
    let mut shown = 0;
    loop {
        let addressed = proto::addressee::addressed(request.clone(), request.cluster_id, store.id);
        let part = tokio::time::timeout(PART_TIMEOUT, client.compact(addressed)).await;
        let part = part.map_err(|_| Status::deadline_exceeded("no answer in time"))??.into_inner();
        let before = *before.get_or_insert(part.disk_bytes_before);
        total_bytes = part.remaining_bytes.max(total_bytes);
        let done = STEPS - (STEPS * part.remaining_bytes).checked_div(total_bytes).unwrap_or(0);
        bar.inc(done.saturating_sub(shown));
        shown = done.max(shown);
        request.resume = part.resume;
        if request.resume.is_none() {
            return Ok(Sizes { before, after: part.disk_bytes_after });
        }
    }
}

fn record(store: &Store, outcome: &Result<Sizes, Status>) -> Record {
    let mut json = json!({ "store": store.id.to_string(), "address": store.address });
    let mut cells = vec![store.id.to_string(), store.address.clone()];
    match outcome {
        Ok(Sizes { before, after }) => {
            json["bytes_before"] = json!(before);
            json["bytes_after"] = json!(after);
            cells.extend([format::size(*before), format::size(*after), "compacted".to_owned()]);
        }
        Err(status) => {
            let reason = match status.code() {
                Code::Unavailable => format!("unreachable: {}", describe(status)),
                _ => describe(status),
            };
            json["error"] = json!(reason);
            cells.extend(["-".to_owned(), "-".to_owned(), reason]);
        }
    }
    Record { cells, json }
}
