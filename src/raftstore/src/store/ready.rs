//! The outputs of a store: what all dirty peers want done, in one [`StoreReady`].

use engine::WriteBatch;
use proto::ids::{RegionId, StoreId};
use proto::internalpb::ping::Kind as PingKind;
use proto::metapb;
use proto::raft_serverpb::RaftMessage;

use super::{Drain, Store};
use crate::apply::ApplyTask;
use crate::log_read::{LogRead, LogReadResult};
use crate::msg::{LogWrite, SplitRequest, StoreReady};
use crate::peer::{Context, Peer};
use crate::ready::{Outbox, ReadyBuilder};
use crate::snapshot::ReceivedSnapshot;
use crate::time::Instant;

/// Outputs of the store for the next `StoreReady`, beside those that its peers keep themselves.
#[derive(Debug, Default)]
pub(super) struct PendingOutput {
    /// Records of peers that are created or destroyed, for the next log write.
    pub(super) records: WriteBatch,
    pub(super) outbox: Outbox,
    pub(super) pings: Vec<(StoreId, PingKind)>,
    pub(super) tasks: Vec<ApplyTask>,
    pub(super) discarded_snapshots: Vec<ReceivedSnapshot>,
    pub(super) split_requests: Vec<SplitRequest>,
    pub(super) split_reports: Vec<Vec<metapb::Region>>,
}

impl PendingOutput {
    /// Takes all but the pings: the beginning of a `StoreReady`, the messages, and the log write.
    pub(super) fn take(&mut self) -> (StoreReady, Outbox, WriteBatch) {
        let output = std::mem::take(self);
        self.pings = output.pings;
        let ready = StoreReady {
            apply: output.tasks,
            discarded_snapshots: output.discarded_snapshots,
            split_requests: output.split_requests,
            split_reports: output.split_reports,
            ..StoreReady::default()
        };
        (ready, output.outbox, output.records)
    }
}

/// No read of old entries begins while those under way may take this much memory. It also limits
/// what one round sends.
const LOG_READS_BYTES_MAX: u64 = 4 << 20;

/// What peers want from the store at the end of a round.
#[derive(Default)]
struct PeerRequests {
    snapshots: Vec<RegionId>,
    /// Merge sources, each with its target.
    merge_sources: Vec<(RegionId, RegionId)>,
}

impl Store {
    /// Takes everything that is to be done now. The call is cheap if there is nothing.
    pub fn ready(&mut self, now: Instant) -> StoreReady {
        self.env.now = self.env.now.max(now);
        if self.poisoned.is_some() {
            return StoreReady { poisoned: self.poisoned.clone(), ..StoreReady::default() };
        }
        self.give_turns();
        self.release_requests();
        let mut out = self.begin_ready();
        let mut requests = PeerRequests::default();
        // Prefetching the memory of the next peers has no measurable effect.
        let dirty = self.agenda.take();
        for &region in &dirty {
            self.collect(region, &mut out, &mut requests, |peer, context, out| {
                peer.collect_ready(context, out);
            });
        }
        self.agenda.reuse(dirty);
        self.send_old_entries(&mut out, &mut requests);
        self.check_unapplied();
        for (source, target) in requests.merge_sources {
            self.schedule_merge_source(source, target);
        }
        self.request_snapshots(&requests.snapshots, &mut out);
        self.start_destroys(&mut out);
        self.finish_ready(out)
    }

    /// Takes only the pings and their responses. A driver sends them while it delays the next
    /// [`Store::ready`], because reads wait for them.
    pub fn ready_pings(&mut self, now: Instant) -> Vec<RaftMessage> {
        self.env.now = self.env.now.max(now);
        if self.poisoned.is_some() {
            return Vec::new();
        }
        self.with_pings(Vec::new())
    }

    /// Puts the pings before other messages, and the store's report into all.
    fn with_pings(&mut self, mut messages: Vec<RaftMessage>) -> Vec<RaftMessage> {
        messages.splice(..0, self.take_pings());
        let report = self.env.report();
        messages.iter_mut().for_each(|message| report.write_to(message));
        self.counters.messages_sent += messages.len() as u64;
        messages
    }

    /// Visits a peer that has something for this `StoreReady`.
    fn collect(
        &mut self,
        region: RegionId,
        out: &mut ReadyBuilder,
        requests: &mut PeerRequests,
        act: impl FnOnce(&mut Peer, &Context<'_>, &mut ReadyBuilder),
    ) {
        let context = self.env.context();
        let Some(slot) = self.peers.slot(region) else { return };
        slot.peer.begin_visit(&context);
        let peer = &mut slot.peer;
        let tasks_before = out.ready.apply.len();
        act(peer, &context, out);
        requests.merge_sources.extend(peer.take_merge_sources().into_iter().map(|s| (s, region)));
        if peer.wants_snapshot() {
            requests.snapshots.push(region);
        }
        let added = slot.unapplied.add(&out.ready.apply[tasks_before..]);
        let kept_bytes = slot.peer.kept_log_bytes(&context);
        let kept_before = std::mem::replace(&mut slot.kept_log_bytes, kept_bytes);
        self.agenda.end_visit(region, slot, &mut self.env);
        self.peers.count_kept_log(kept_before, kept_bytes);
        self.peers.count_unapplied(added, 0);
        if added > 0 {
            self.apply_awaited_since.get_or_insert(self.env.clock.count());
        }
    }

    pub(super) fn on_log_read(&mut self, result: LogReadResult) {
        let region = result.read.region;
        self.log_read_bytes -= result.read.reserved_bytes();
        if let Err(detail) = &result.entries
            && self.peers.get(region).is_some_and(|peer| peer.is_current(&result.read))
        {
            return self.poison(format!("region {region}: Raft log: {detail}"));
        }
        self.old_entries.push(result);
    }

    /// Sends the old entries that were read, and has the next ones read; regions take turns.
    fn send_old_entries(&mut self, out: &mut ReadyBuilder, requests: &mut PeerRequests) {
        for result in std::mem::take(&mut self.old_entries) {
            self.collect(result.read.region, out, requests, |peer, context, out| {
                peer.send_old_entries(result, context, out);
            });
        }
        while self.log_read_bytes < LOG_READS_BYTES_MAX
            && let Some(region) = self.agenda.next_awaiting_reads()
        {
            let reads_before = out.ready.log_reads.len();
            self.collect(region, out, requests, Peer::begin_log_read);
            let begun = out.ready.log_reads.get(reads_before);
            self.log_read_bytes += begun.map_or(0, LogRead::reserved_bytes);
        }
    }

    fn begin_ready(&mut self) -> ReadyBuilder {
        let (ready, outbox, batch) = self.output.take();
        let write_number = self.log_writes.next_number();
        self.destroy_queue.begin_write(write_number);
        let installing = self.installing.len();
        ReadyBuilder {
            ready,
            outbox,
            write_number,
            sync: !batch.is_empty(),
            batch,
            log_writes: std::mem::take(&mut self.log_writes),
            installs_left: self.env.config.snapshot_installs_max.saturating_sub(installing),
        }
    }

    /// Has the applier make snapshots, as many as the limit allows.
    fn request_snapshots(&mut self, wanting: &[RegionId], out: &mut ReadyBuilder) {
        if wanting.is_empty() {
            return;
        }
        let busy = self.busy_regions();
        let open = |region| self.peers.get_mut(region).map_or(0, |peer| peer.open_snapshots());
        let open: usize = busy.into_iter().map(open).sum();
        let used = open + self.sending.len() + out.ready.snapshots.len();
        let mut left = self.env.config.snapshot_sends_max.saturating_sub(used);
        for region in wanting {
            if let Some(peer) = self.peers.get_mut(*region) {
                let requested = peer.request_snapshots(left);
                left -= requested.len();
                out.ready.apply.extend(requested);
            }
        }
    }

    fn finish_ready(&mut self, out: ReadyBuilder) -> StoreReady {
        let ReadyBuilder { mut ready, outbox, write_number, batch, sync, log_writes, .. } = out;
        self.log_writes = log_writes;
        let messages = outbox.into_messages();
        let of_peers = messages.iter().map(|message| message.briefs.len().max(1) as u64);
        self.counters.peer_messages_sent += of_peers.sum::<u64>();
        ready.messages = self.with_pings(messages);
        if sync || !batch.is_empty() || self.log_writes.next_is_awaited() {
            self.counters.log_writes += 1;
            self.counters.log_write_bytes += batch.size_bytes() as u64;
            self.log_writes.begin(write_number, self.env.clock.count());
            ready.log_write = Some(LogWrite { number: write_number, batch, sync });
        } else {
            self.log_writes.skip();
        }
        for send in &ready.snapshots {
            self.sending.insert((send.region, send.to.id.into()));
        }
        self.installing.extend(ready.installs.iter().map(|install| install.region));
        self.counters.snapshots_sent += ready.snapshots.len() as u64;
        self.counters.snapshots_installed += ready.installs.len() as u64;
        if self.drain == Drain::Running
            && self.peers.values().all(|peer| peer.is_drained(&self.env.context()))
        {
            self.drain = Drain::Reported;
            ready.drained = true;
        }
        ready
    }
}
