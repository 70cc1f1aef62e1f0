//! The result of a run.

use super::cluster::Counts;
use super::coverage::Coverage;
use super::network::NetworkCounts;
use super::record::CallCounts;
use super::time::Nanos;
use super::txn::history::TxnCounts;
use std::fmt;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    pub seed: u64,
    /// Name of the scenario, if the run is one.
    pub scenario: Option<&'static str>,
    /// Trace hash: equal for equal runs.
    pub hash: u64,
    pub events: u64,
    pub virtual_time: Nanos,
    pub counts: Counts,
    pub network: NetworkCounts,
    /// Coincidences of faults and changes.
    pub coverage: Coverage,
    pub calls: CallCounts,
    pub transactions: TxnCounts,
    pub gateways: super::etcd::Counts,
    pub backups: super::backups::Counts,
    pub guarded: super::guarded::Counts,
    /// The configuration in one line.
    pub config: String,
    pub failure: Option<String>,
    /// Text that selects the timeline's lines, if the failure concerns a single key.
    pub focus: Option<String>,
    pub timeline: Vec<String>,
}

impl Report {
    fn write_transactions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.transactions;
        writeln!(
            f,
            "  txns     {} committed, {} failed ({} conflicts, {} too old), {} unknown; {} reads \
             of all keys saw {} write skews; {} garbage collections, {} ranges destroyed, {} \
             requests of other clients, {} changes watched; clients crashed after {:?}",
            counts.committed,
            counts.failed,
            counts.conflicts,
            counts.too_old,
            counts.unknown,
            counts.surveys,
            counts.skews,
            counts.collections,
            counts.destroyed,
            counts.probes,
            counts.watched,
            counts.crashes,
        )
    }

    fn write_changes(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.counts;
        let changes = &counts.changes;
        writeln!(
            f,
            "  regions  {} splits with {} new regions; merges: {} prepared, {} committed, {} \
             rolled back; {} membership changes, \
             {} peers destroyed, {} became idle, {} consistency checks, {} replicas damaged, \
             {} stores lost",
            changes.splits,
            changes.parts,
            changes.prepared,
            changes.merges,
            changes.rollbacks,
            changes.conf_changes,
            counts.destroyed,
            counts.became_idle,
            changes.hash_checks,
            counts.damaged,
            counts.stores_lost,
        )?;
        writeln!(
            f,
            "  sched.   {} terms, {} instructions, {} batches of timestamps",
            counts.scheduler_terms, counts.instructions, counts.timestamps
        )?;
        write!(f, "  ops     ")?;
        for (kind, count) in &counts.operations {
            write!(f, " {kind:?}×{count}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { seed, hash, events, virtual_time, counts, network, calls, .. } = self;
        writeln!(
            f,
            "seed {seed}  trace {hash:016x}  {events} events  {virtual_time} of virtual time"
        )?;
        writeln!(f, "  config   {}", self.config)?;
        writeln!(
            f,
            "  calls    {} written, {} read, {} unknown, {} failed",
            calls.written, calls.read, calls.unknown, calls.failed
        )?;
        self.write_transactions(f)?;
        writeln!(
            f,
            "  network  {} sent, {} lost, {} duplicated, {} delayed, {} clogged, {} cut",
            network.sent,
            network.lost,
            network.duplicated,
            network.delayed,
            network.clogged,
            network.cut
        )?;
        writeln!(
            f,
            "  stores   {} starts, {} crashes with {} lost batches, {} disk errors, {} leaders, {} \
             compactions, {} prefetches, {} snapshots, {} lease reads, {} read-index reads, {} \
             forwarded reads",
            counts.starts,
            counts.crashes,
            counts.batches_lost,
            counts.syncs_failed,
            counts.leaders,
            counts.compactions,
            counts.prefetches,
            counts.snapshots,
            counts.lease_reads,
            counts.index_reads,
            counts.forwarded_reads
        )?;
        self.write_changes(f)?;
        write!(f, "\n  faults  ")?;
        for (kind, count) in &counts.faults {
            write!(f, " {kind:?}×{count}")?;
        }
        writeln!(f)?;
        for line in &self.timeline {
            writeln!(f, "  | {line}")?;
        }
        match &self.failure {
            Some(failure) => {
                writeln!(f, "FAILED seed {seed}: {failure}")?;
                let scenario = self.scenario.map(|name| format!(" SCENARIO={name}"));
                writeln!(f, "replay: make sim SEED={seed}{}", scenario.unwrap_or_default())
            }
            None => writeln!(f, "ok"),
        }
    }
}
