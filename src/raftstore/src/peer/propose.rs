//! From a request to an entry in the log: the checks before, writes, and admin commands.
//!
//! Queued writes are merged into few entries ([`MergedWrites`]). What Raft cannot take now waits;
//! requests that can no longer succeed are answered at once.

use bytes::Bytes;
use proto::limits::ENTRY_BYTES_MAX;
use raft::{Error, LogIndex};

use super::state::{Context, MergedWrites, Peer, entry_bytes};
use crate::command::{Command, LOG_FORMAT, Mutation, RENUMBER_SESSIONS, Request, WriteResult};
use crate::error::RegionError;
use crate::keys::Family;
use crate::msg::{RequestHeader, WriteRequest};
use crate::reply::Reply;
use crate::session::{ClientId, Session};

/// The error for an admin command that cannot be carried out.
pub(crate) fn refused(reason: impl Into<String>) -> RegionError {
    RegionError::Refused { reason: reason.into() }
}

impl Peer {
    /// Checks the header of a request for data. The order decides which error the client sees: the
    /// one that helps it most.
    pub(super) fn check_request(
        &self,
        header: &RequestHeader,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_leadership(header, context)?;
        if self.is_merging() {
            return Err(RegionError::Merging { region: self.region.id() });
        }
        self.region.check_version(header)
    }

    /// Checks the header of an admin command. It was decided for one epoch, of which both numbers
    /// count.
    pub(crate) fn check_admin(
        &self,
        header: &RequestHeader,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        self.check_request(header, context)?;
        if Some(header.epoch) == self.region().region_epoch {
            Ok(())
        } else {
            Err(self.region.epoch_not_match())
        }
    }

    /// Queues a client's write until the next `StoreReady`, or answers it if it cannot succeed.
    pub(crate) fn queue_write(&mut self, write: WriteRequest, context: &Context<'_>) {
        let WriteRequest { header, request, reply } = write;
        let header = header.with_raw_ranges(deleted_raw_ranges(&request));
        let checked = self.check_request(&header, context);
        if let Err(error) = checked.and_then(|()| self.check_keys(&request)) {
            return reply.fail(error);
        }
        let size_bytes = entry_bytes(&request);
        // The upper bound spares all but the largest requests the exact count.
        if size_bytes > ENTRY_BYTES_MAX
            && let encoded = request.encoded_len()
            && encoded > ENTRY_BYTES_MAX
        {
            let (region, entry_bytes) = (self.region.id(), encoded as u64);
            return reply.fail(RegionError::RaftEntryTooLarge { region, entry_bytes });
        }
        if !self.requests.writes.has_room() {
            return reply.fail(RegionError::ServerIsBusy);
        }
        self.stats.load.on_write(&request);
        self.announce_safe_point(&request);
        self.requests.writes.push(self.epoch().version, request, size_bytes, reply);
    }

    /// Marks sessions as used. A write with the sequence number 0 does that and nothing else;
    /// unlike `OpenSession`, it does not bring back a session that was evicted meanwhile.
    pub(super) fn touch_sessions(&mut self, clients: &[ClientId]) {
        if !self.is_leader() || self.is_merging() {
            return;
        }
        for &client in clients {
            let session = Some(Session { client, sequence: 0 });
            let request = Request::Mutate { mutations: Vec::new(), session };
            let (version, size_bytes) = (self.epoch().version, entry_bytes(&request));
            self.requests.writes.push(version, request, size_bytes, Reply::ignored());
        }
    }

    /// Proposes to remove the sessions that were not used after the entry at `index`.
    pub(crate) fn expire_sessions(&mut self, index: LogIndex, context: &Context<'_>) {
        if self.is_leader() && !self.is_merging() && self.all_know_log_format(context) {
            // If it cannot be proposed now, the next round removes them.
            let _ = self.propose_command(Command::ExpireSessions { index }, context);
        }
    }

    /// Whether every peer that will apply the next entry knows [`LOG_FORMAT`]. A peer that is added
    /// after that entry starts from a later snapshot.
    pub(super) fn all_know_log_format(&self, context: &Context<'_>) -> bool {
        let mut reports = self.region.others().map(|peer| context.reports.of(peer.store_id));
        !self.raft.has_pending_conf_change()
            && reports.all(|report| report.log_format >= LOG_FORMAT)
    }

    /// Readers must know a raised safe point before they can see the effect of the write that
    /// raises it, which deletes versions that readers below it need. So they are told when the
    /// write is accepted, though it may still fail.
    fn announce_safe_point(&mut self, request: &Request) {
        let Request::Mutate { mutations, .. } = request else { return };
        let raised = mutations.iter().filter_map(|mutation| match mutation {
            Mutation::RaiseSafePoint { safe_point } => Some(*safe_point),
            _ => None,
        });
        if let Some(safe_point) = raised.max() {
            self.raise_safe_point(safe_point);
        }
    }

    fn check_keys(&self, request: &Request) -> Result<(), RegionError> {
        let Request::Mutate { mutations, .. } = request else { return Ok(()) };
        // Only the first key of a range: the applier clips ranges to the region.
        let mut keys = mutations.iter().filter_map(Mutation::position);
        keys.try_for_each(|key| self.region.check_key(key))
    }

    /// Proposes the queued writes.
    pub(super) fn propose_writes(&mut self, context: &Context<'_>) {
        let epoch = self.epoch();
        let mut stale = Vec::new();
        while let Some(merged) = self.requests.writes.next_entry(epoch, &mut stale) {
            if !self.propose_merged(merged, context) {
                break;
            }
        }
        for reply in stale {
            reply.fail(self.region.epoch_not_match());
        }
    }

    /// Returns whether Raft may take more.
    fn propose_merged(&mut self, merged: MergedWrites, context: &Context<'_>) -> bool {
        // The clone shares the bytes.
        match self.raft.propose(Bytes::new(), merged.data.clone()) {
            Ok(index) => self.on_proposed(index, merged.replies, context),
            Err(Error::UncommittedFull { .. }) => {
                self.requests.writes.put_back(merged);
                return false;
            }
            Err(_) => {
                let error = self.not_leader();
                merged.replies.into_iter().for_each(|reply| reply.fail(error.clone()));
            }
        }
        true
    }

    pub(super) fn on_proposed(
        &mut self,
        index: LogIndex,
        replies: Vec<Reply<WriteResult>>,
        context: &Context<'_>,
    ) {
        self.requests.proposals.push(index, self.raft.term(), context.now, replies);
    }

    /// Proposes a command without a reply.
    pub(super) fn propose_command(
        &mut self,
        command: Command,
        context: &Context<'_>,
    ) -> Result<LogIndex, RegionError> {
        self.propose_with_context(Bytes::new(), command, context)
    }

    /// The same, with a context for the entry.
    pub(super) fn propose_with_context(
        &mut self,
        entry_context: Bytes,
        command: Command,
        context: &Context<'_>,
    ) -> Result<LogIndex, RegionError> {
        match self.raft.propose(entry_context, command.encode()) {
            Ok(index) => {
                self.on_proposed(index, Vec::new(), context);
                Ok(index)
            }
            Err(Error::UncommittedFull { .. }) => {
                Err(refused("too many proposed entries are not committed yet"))
            }
            Err(_) => Err(self.not_leader()),
        }
    }

    /// Proposes a split or a step of a merge.
    ///
    /// Such a command ends this leader's right to serve some of its keys at the moment in which it
    /// is applied on *any* store: the new region may elect another leader there while the applier
    /// of this store lags. So from the proposal until the command is applied here the lease is not
    /// renewed. It ends before a new peer, which waits for an election timeout, can lead. Only one
    /// such command is proposed at a time.
    pub(super) fn propose_boundary_change(
        &mut self,
        command: Command,
        context: &Context<'_>,
    ) -> Result<(), RegionError> {
        let renumber =
            matches!(command, Command::Split { .. }) && self.all_know_log_format(context);
        let mark = if renumber { Bytes::from_static(RENUMBER_SESSIONS) } else { Bytes::new() };
        let index = self.propose_with_context(mark, command, context)?;
        self.requests.proposals.set_boundary_index(index);
        Ok(())
    }

    /// Whether a boundary change was proposed here and is not applied yet.
    pub(super) fn is_changing_boundaries(&self) -> bool {
        self.requests.proposals.boundary_index() > self.apply.applied_index()
    }

    /// Refuses a change of boundaries or members while the boundaries are changing or a snapshot is
    /// installed.
    pub(super) fn check_unchanging(&self) -> Result<(), RegionError> {
        if self.is_changing_boundaries() {
            return Err(refused("a split or merge of the region is under way"));
        }
        if self.snapshot.is_installing() {
            return Err(refused("the region is being restored from a snapshot"));
        }
        Ok(())
    }
}

fn deleted_raw_ranges(request: &Request) -> impl Iterator<Item = (&Bytes, &Bytes)> {
    let mutations = match request {
        Request::Mutate { mutations, .. } => &mutations[..],
        _ => &[],
    };
    mutations.iter().filter_map(|mutation| match mutation {
        Mutation::DeleteRange { cf: Family::Raw(_), start, end } => Some((start, end)),
        _ => None,
    })
}
