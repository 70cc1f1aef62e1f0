//! `region split|merge|move|transfer-leader|scatter`: requests operators from the scheduler.

use admin::Admin;
use bytes::Bytes;
use proto::flotillapb::add_operator_request as request;
use proto::flotillapb::add_operator_request::Wish as OperatorRequest;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::note;
use crate::verbs::wait;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Split a region in two
    Split(Split),
    /// Merge two adjacent regions
    Merge {
        /// Region id
        region: u64,
        /// Id of an adjacent region. The left one of the two absorbs the right one
        neighbour: u64,
        #[command(flatten)]
        wait: wait::Args,
    },
    /// Move a peer of a region from one store to another
    Move {
        /// Region id
        region: u64,
        /// Store that loses its peer of the region
        #[arg(long, value_name = "STORE")]
        from: u64,
        /// Store that gets a new peer
        #[arg(long, value_name = "STORE")]
        to: u64,
        #[command(flatten)]
        wait: wait::Args,
    },
    /// Transfer the leadership of a region to the peer on another store
    TransferLeader {
        /// Region id
        region: u64,
        /// Store whose peer becomes leader
        store: u64,
        #[command(flatten)]
        wait: wait::Args,
    },
    /// Distribute regions and their leaders over the stores
    Scatter {
        /// Region ids
        #[arg(required = true)]
        regions: Vec<u64>,
        #[command(flatten)]
        wait: wait::Args,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Split {
    /// Split at this key: it becomes the first of the right region
    #[arg(required_unless_present_any = ["at", "region"], conflicts_with_all = ["at", "region"])]
    key: Option<String>,
    /// KEY is a transactional key: split at its memcomparable encoding
    #[arg(long, conflicts_with_all = ["at", "region"])]
    txn: bool,
    /// Split at this boundary, with escapes as `region ls -o plain` prints it; may be repeated,
    /// for boundaries in any regions
    #[arg(long, value_name = "BOUNDARY", conflicts_with = "region")]
    at: Vec<String>,
    /// Split this region into halves of equal size
    #[arg(long, value_name = "ID")]
    region: Option<u64>,
    #[command(flatten)]
    wait: wait::Args,
}

pub(super) async fn run(context: &mut Context, verb: Verb) -> Result<(), Failure> {
    let admin = context.admin().await?;
    let (wish, wait) = match verb {
        Verb::Split(args) => return split(context, &admin, &args).await,
        Verb::Merge { region: region_id, neighbour: neighbour_region_id, wait } => {
            (OperatorRequest::Merge(request::Merge { region_id, neighbour_region_id }), wait)
        }
        Verb::Move { region: region_id, from: from_store_id, to: to_store_id, wait } => {
            let move_peer = request::MovePeer { region_id, from_store_id, to_store_id };
            (OperatorRequest::MovePeer(move_peer), wait)
        }
        Verb::TransferLeader { region: region_id, store: to_store_id, wait } => {
            let transfer = request::TransferLeader { region_id, to_store_id };
            (OperatorRequest::TransferLeader(transfer), wait)
        }
        Verb::Scatter { regions: region_ids, wait } => {
            for id in &region_ids {
                // An unknown region is reported before any region moves.
                admin.region_by_id(*id).await?;
            }
            (OperatorRequest::Scatter(request::Scatter { region_ids }), wait)
        }
    };
    let operators = admin.add_operator(wish).await?;
    if operators.is_empty() {
        note("nothing to do");
    }
    wait::wait_for_operators(context, operators, &wait).await
}

async fn split(context: &mut Context, admin: &Admin, args: &Split) -> Result<(), Failure> {
    let key = args.key.iter().map(|key| context.key(key));
    let boundaries = args.at.iter().map(|boundary| context.boundary(boundary));
    let mut keys = key.chain(boundaries).collect::<Result<Vec<_>, _>>()?;
    if (args.txn || context.options.txn) && args.at.is_empty() {
        keys = keys.iter().map(|key| proto::codec::encode(key)).collect();
    }
    keys.sort_unstable();
    keys.dedup();
    let splits = match args.region {
        Some(region_id) => vec![request::Split { region_id, keys: Vec::new() }],
        None => splits_at(admin, &keys).await?,
    };

    // If one region refuses, the splits that have begun are still shown.
    let mut operators = Vec::new();
    let mut outcome = Ok(());
    for split in splits {
        match admin.add_operator(OperatorRequest::Split(split)).await {
            Ok(mut started) => operators.append(&mut started),
            Err(error) if operators.is_empty() => return Err(error.into()),
            Err(error) => {
                outcome = Err(error.into());
                break;
            }
        }
    }
    wait::wait_for_operators(context, operators, &args.wait).await.and(outcome)
}

/// One request for each region that contains some of these ascending keys. Boundaries that exist
/// are left out, so that a command which has partly failed can be repeated. If all exist, the
/// request of the first remains, and the scheduler refuses it.
async fn splits_at(admin: &Admin, mut keys: &[Bytes]) -> Result<Vec<request::Split>, Failure> {
    let mut splits = Vec::new();
    let mut first_existing = None;
    while let Some(first) = keys.first() {
        let region = admin.region_by_key(first.clone()).await?.region.unwrap_or_default();
        let (mut within, later) =
            keys.split_at(1 + keys[1..].partition_point(|key| region.contains(key)));
        keys = later;
        if region.start_key == first {
            first_existing
                .get_or_insert(request::Split { region_id: region.id, keys: vec![first.clone()] });
            within = &within[1..];
        }
        if !within.is_empty() {
            splits.push(request::Split { region_id: region.id, keys: within.to_vec() });
        }
    }
    Ok(if splits.is_empty() { Vec::from_iter(first_existing) } else { splits })
}
