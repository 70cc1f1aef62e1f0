//! Chained commits, whose client goes on sending while their region changes.
//!
//! No checker knows of chains, so this script compares them with the applied versions itself.

use super::boundaries::{request_merge, request_split};
use super::script::{ELECTION, NOT_REACHED, RIGHT, Result, Scenario, TICK};
use crate::failure::Failure;
use crate::faults::{Fault, Keep};
use crate::run::Run;
use crate::time::Nanos;
use crate::txn::wire::RequestBody;
use client::ChainedCommit;
use client::core::txn::Command;
use proto::chain::{Chain, TxnName};

pub(super) const ALL: &[Scenario] =
    &[Scenario { name: "chains-under-faults", configure: |_| {}, script: chains_under_faults }];

const ROUNDS: usize = 8;
const CHAIN_LENGTH: usize = 10;

fn chains_under_faults(run: &mut Run) -> Result {
    let mut longest = 0;
    for _ in 0..ROUNDS {
        let names = (0..CHAIN_LENGTH).map(|_| new_name(run)).collect::<Result<Vec<_>>>()?;
        // The first one-phase commit of a leader waits for a timestamp.
        send(run, &names, 0);
        run.settle()?;
        let fault_at = run.cluster.process_rng.between(2, CHAIN_LENGTH as u64 - 2) as usize;
        for index in 1..CHAIN_LENGTH {
            if index == fault_at {
                inject_fault(run)?;
            }
            send(run, &names, index);
            let pause = run.cluster.process_rng.span(Nanos::micros(300), Nanos::millis(1));
            run.run_for(pause)?;
        }
        run.run_for(ELECTION.times(3))?;
        run.cluster.clear_network();
        run.settle()?;
        run.transfer_leader(run.region_of(RIGHT).id, 0)?;
        // Late copies arrive in reverse, so each finds the previous commit as the fault left it.
        for index in (1..CHAIN_LENGTH).rev() {
            send(run, &names, index);
            run.run_for(TICK)?;
            // A later copy could fill a gap.
            check_prefix(run, &names)?;
        }
        run.settle()?;
        longest = longest.max(check_prefix(run, &names)?);
    }
    if longest < 3 {
        return Err(Failure::new(NOT_REACHED, "no chain has three commits"));
    }
    Ok(())
}

/// A transaction whose key sorts after all keys of the clients.
fn new_name(run: &mut Run) -> Result<TxnName> {
    let start_ts = run.timestamp()?;
    Ok(TxnName { primary: format!("zz{start_ts}").into(), start_ts })
}

/// Sends one commit of a chain to store 0, without waiting for the reply.
fn send(run: &mut Run, names: &[TxnName], index: usize) {
    let TxnName { primary, start_ts } = names[index].clone();
    let chain = names[..index].last().cloned().map_or(Chain::First, Chain::After);
    let pairs = vec![(primary, "chained".into())];
    let commit = ChainedCommit { pairs, start_ts, commit_ts_min: 0, chain };
    let body = RequestBody::Command(Box::new(Command::Prewrite(commit.into_prewrite())));
    run.cluster.send_scripted(0, &run.region_of(RIGHT), body);
}

fn inject_fault(run: &mut Run) -> Result {
    match run.cluster.process_rng.below(5) {
        0 => run.cluster.inject(Fault::Transfer(run.region_of(RIGHT).id, 1)),
        1 => run.restart(0, Keep::None),
        2 => run.cluster.inject(Fault::Cut(vec![(0, 1), (0, 2)])),
        _ if run.cluster.regions().len() == 1 => request_split(run),
        _ => request_merge(run),
    }
}

/// Every snapshot must have a prefix of the chain. Returns the number of its applied commits.
fn check_prefix(run: &Run, names: &[TxnName]) -> Result<usize> {
    let versions = run.cluster.model().versions().for_checker();
    let commit_ts = |name: &TxnName| versions.get(&name.primary)?.keys().next().copied();
    let timestamps: Vec<Option<u64>> = names.iter().map(commit_ts).collect();
    if !timestamps.is_sorted_by_key(|timestamp| timestamp.unwrap_or(u64::MAX)) {
        let what = format!("the commits of a chain have the timestamps {timestamps:?}");
        return Err(Failure::new("chained commits", what));
    }
    Ok(timestamps.iter().flatten().count())
}
