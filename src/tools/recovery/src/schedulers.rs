//! Recovery of lost schedulers: collects the inventories of the stores, and writes the records that
//! follow from them to empty schedulers. [`plan_recovery`] decides what they are.
//!
//! All records are written by one request, so an interrupted recovery has done all or nothing.
//!
//! The given schedulers do not show whether the old group is lost: it may work at other addresses,
//! or behind a broken link. So every store is asked whether that group still serves it.

use std::collections::{BTreeMap, BTreeSet};

use admin::recover::Cluster;
use admin::{Error, describe};
use futures::future::join_all;
use proto::flotillapb::{InventoryResponse, RecoverSchedulerRequest};
use proto::metapb::StoreState;
use scheduler::core::{RecoveryPlan, plan_recovery};
use tonic::{Code, Status};

/// What the user asks for.
#[derive(Clone, Debug)]
pub struct Options {
    /// The addresses of one or more stores. Their checkpoints name the others.
    pub stores: Vec<String>,
    /// Whether to go on although some stores do not answer.
    pub allow_missing: bool,
    /// Whether to stop before anything is written.
    pub dry_run: bool,
}

/// How a recovery has ended. Only [`Outcome::Written`] has changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The schedulers serve the stores' cluster already.
    NotNeeded,
    /// Some stores do not answer, and they may know later ids and timestamps.
    StoresMissing,
    /// The schedulers would accept the records.
    DryRun,
    /// The schedulers have committed the records.
    Written,
}

/// What a recovery has found and done.
#[derive(Clone, Debug)]
pub struct Report {
    /// How it has ended.
    pub outcome: Outcome,
    /// The records that follow from the inventories.
    pub plan: RecoveryPlan,
    /// One line for each member of the cluster, and each given address, that does not answer.
    pub missing: Vec<String>,
}

/// Makes empty schedulers those of the stores' cluster.
pub async fn recover(cluster: &dyn Cluster, options: &Options) -> Result<Report, Error> {
    let answers = Answers::collect(cluster, &options.stores).await?;
    let plan = answers.plan()?;
    let trial = RecoverSchedulerRequest { dry_run: true, ..plan.request.clone() };
    let is_needed = !cluster.recover_scheduler(trial).await?;
    if is_needed {
        answers.check_schedulers_lost()?;
    }
    let missing = answers.missing(&plan, &options.stores);
    let outcome = if !is_needed {
        Outcome::NotNeeded
    } else if !missing.is_empty() && !options.allow_missing {
        Outcome::StoresMissing
    } else if options.dry_run {
        Outcome::DryRun
    } else {
        cluster.recover_scheduler(plan.request.clone()).await?;
        Outcome::Written
    };
    Ok(Report { outcome, plan, missing })
}

#[derive(Default)]
pub(crate) struct Answers {
    inventories: Vec<InventoryResponse>,
    /// Why there is no inventory, by address.
    failures: BTreeMap<String, Status>,
}

impl Answers {
    /// Asks the given stores, and all that their checkpoints name. Fails if none answers.
    pub(crate) async fn collect(cluster: &dyn Cluster, given: &[String]) -> Result<Answers, Error> {
        let mut answers = Answers::default();
        let mut next: BTreeSet<String> = given.iter().cloned().collect();
        let mut asked = BTreeSet::new();
        while !next.is_empty() {
            let results = join_all(next.iter().map(|address| cluster.inventory(address))).await;
            for (address, result) in next.iter().zip(results) {
                answers.add(address, result, given.contains(address));
            }
            asked.append(&mut next);
            next = &answers.named_addresses() - &asked;
        }
        if answers.inventories.is_empty() {
            return Err(answers.why_none());
        }
        Ok(answers)
    }

    pub(crate) fn plan(&self) -> Result<RecoveryPlan, Error> {
        plan_recovery(&self.inventories).map_err(Error::from_refusal)
    }

    /// Fails if a leading scheduler still serves any store.
    pub(crate) fn check_schedulers_lost(&self) -> Result<(), Error> {
        let served = self.inventories.iter().filter(|inventory| inventory.has_scheduler);
        let reports = served.filter_map(|inventory| inventory.report.as_ref());
        let addresses: BTreeSet<&str> = reports.map(|report| report.address.as_str()).collect();
        if addresses.is_empty() {
            return Ok(());
        }
        Err(Error::refused(format!(
            "a majority of the schedulers works, and serves the stores at {}; nothing was changed. \
             The given endpoints are cut off from that majority, or are no part of its group: run \
             `flotilla doctor` at another node or scheduler",
            Vec::from_iter(addresses).join(", ")
        )))
    }

    fn add(&mut self, address: &str, result: Result<InventoryResponse, Status>, is_given: bool) {
        let ours = self.inventories.first().and_then(cluster_id);
        let failure = match result {
            Ok(inventory) if is_given || cluster_id(&inventory) == ours => {
                self.inventories.push(inventory);
                return;
            }
            Ok(_) => Status::not_found("a store of another cluster has this address"),
            Err(status) => status,
        };
        self.failures.insert(address.to_owned(), failure);
    }

    /// The addresses of the members that the checkpoints name.
    fn named_addresses(&self) -> BTreeSet<String> {
        self.inventories
            .iter()
            .filter_map(|inventory| inventory.report.as_ref()?.checkpoint.as_ref())
            .flat_map(|checkpoint| &checkpoint.stores)
            .filter(|store| store.state() != StoreState::Tombstone && !store.address.is_empty())
            .map(|store| store.address.clone())
            .collect()
    }

    fn why_none(&self) -> Error {
        let lines = self.failures.iter().map(|(address, status)| failure_line(address, status));
        let lines = lines.collect::<Vec<_>>().join("; ");
        if self.failures.values().any(|status| status.code() == Code::PermissionDenied) {
            return Error::PermissionDenied(lines);
        }
        Error::refused(format!("no store answers ({lines}); start the stores first"))
    }

    /// The lines of [`Report::missing`].
    fn missing(mut self, plan: &RecoveryPlan, given: &[String]) -> Vec<String> {
        let mut lines = Vec::new();
        let stores = plan.request.checkpoint.iter().flat_map(|checkpoint| &checkpoint.stores);
        for store in stores.filter(|store| plan.missing_stores.contains(&store.id)) {
            lines.push(match self.failures.remove(&store.address) {
                Some(status) => {
                    format!("store {} at {}", store.id, failure_line(&store.address, &status))
                }
                None => format!("store {}: its address is not known", store.id),
            });
        }
        self.failures.retain(|address, _| given.contains(address));
        lines.extend(self.failures.iter().map(|(address, status)| failure_line(address, status)));
        lines
    }
}

fn cluster_id(inventory: &InventoryResponse) -> Option<u64> {
    inventory.report.as_ref().map(|report| report.cluster_id)
}

fn failure_line(address: &str, status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => {
            format!("{address}: not a store of a cluster")
        }
        _ => format!("{address}: {}", describe(status)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denial_is_known_by_its_code_and_not_by_its_words() {
        let error = |status| {
            let mut answers = Answers::default();
            answers.add("a:1", Err(status), true);
            answers.why_none()
        };
        let denied = error(Status::permission_denied("no"));
        assert_eq!(denied, Error::PermissionDenied("a:1: no".to_owned()));
        let silent = error(Status::unavailable("permission denied"));
        assert!(matches!(silent, Error::Client(_)), "{silent:?}");
    }
}
