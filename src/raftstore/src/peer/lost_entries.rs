//! A peer that has lost entries which it had acknowledged, or whose leader has lost them.
//!
//! A leader sends a peer no commit index beyond what that peer has acknowledged in this term. If
//! the log ends before it, the peer has lost entries: the disk of its store was put back from an
//! older copy. Entries that it helped to commit may be gone, and votes forgotten. So it takes no
//! part any more: it neither votes nor campaigns nor acknowledges. This is recorded on disk and
//! holds after a restart. Its store reports it like a damaged peer, and the scheduler replaces it
//! by a peer with another id.
//!
//! If such a peer votes before it learns this, a leader without those entries may be elected. A
//! peer that has committed them then gets appends or a snapshot that contradict its log: it has
//! *diverged*. It takes no part either, but it is not replaced, because it may hold the only copy
//! of acknowledged writes. Both cases have one record: its index is beyond the log in the first,
//! and within the log in the second.
//!
//! A single message may be faulty, so the messages of a whole election timeout must agree. A
//! snapshot is believed at once, because it would erase the entries in question.

use engine::{Cf, Engine};
use raft::{Append, LogIndex, MessageError, Term};

use super::{Context, Peer};
use crate::keys::Key;
use crate::ready::ReadyBuilder;
use crate::records::{self, ReadError};

/// Heartbeats with a commit index beyond this peer's log, or appends that contradict it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostEntries {
    /// The tick at which the first of these messages arrived.
    pub(super) since_tick: u64,
    pub(super) commit: LogIndex,
    /// Whether they have arrived for an election timeout, with no other in between.
    pub(super) is_certain: bool,
    /// Whether the loss is recorded on disk, or in a log write.
    pub(super) is_recorded: bool,
}

impl Peer {
    /// The index up to which this peer had acknowledged entries that it or its leader has lost.
    pub(crate) fn lost_entries(&self) -> Option<LogIndex> {
        self.lost_entries.as_ref().filter(|lost| lost.is_certain).map(|lost| lost.commit)
    }

    /// Reads what was recorded before a restart.
    pub(super) fn load_lost_entries(&mut self, engine: &dyn Engine) -> Result<(), ReadError> {
        let recorded = records::read_lost_entries(engine, self.region.id(), self.peer_id())?;
        self.lost_entries = recorded.map(|commit| {
            Box::new(LostEntries { since_tick: 0, commit, is_certain: true, is_recorded: true })
        });
        Ok(())
    }

    pub(super) fn has_unrecorded_loss(&self) -> bool {
        self.lost_entries.as_ref().is_some_and(|lost| lost.is_certain && !lost.is_recorded)
    }

    /// Adds the record of a loss to the log write, once.
    pub(super) fn record_lost_entries(&mut self, out: &mut ReadyBuilder) {
        let peer = self.peer_id();
        if self.has_unrecorded_loss()
            && let Some(lost) = &mut self.lost_entries
        {
            let record = records::encode_lost_entries(peer, lost.commit);
            out.batch.put(Cf::Raft, Key::LostEntries(self.region.id()).encode(), record);
            out.sync = true;
            lost.is_recorded = true;
        }
    }

    /// Notes whether Raft has refused a heartbeat because its commit index is beyond the log.
    pub(super) fn check_lost_entries(
        &mut self,
        outcome: &Result<(), raft::Error>,
        context: &Context<'_>,
    ) {
        let refusal = match outcome {
            Err(raft::Error::MessageRefused { reason, .. }) => Some(reason),
            _ => None,
        };
        match refusal {
            Some(&MessageError::CommitBeyondLog { commit, .. }) => self.note_loss(commit, context),
            _ if self.suspects_divergence() => {}
            _ => self.lost_entries = None,
        }
    }

    /// Refuses an append of the current leader that contradicts the entries committed here. Raft
    /// would acknowledge those without comparing them.
    pub(super) fn check_divergence(
        &mut self,
        append: &Append,
        context: &Context<'_>,
    ) -> Result<(), MessageError> {
        let commit = self.raft.commit_index();
        let Some(index) = self.contradicted_index(append) else {
            // After some refusals a leader probes without entries. One that has the entries
            // committed here goes on from them as soon as they are acknowledged.
            let last_index = append.prev_index.0.saturating_add(append.entries.len() as u64);
            let ends_early = last_index < commit.0;
            match self.suspects_divergence() {
                true if ends_early => self.note_loss(commit, context),
                true => self.lost_entries = None,
                false => {}
            }
            return Ok(());
        };
        self.note_loss(commit, context);
        Err(MessageError::ContradictsCommitted { index, commit })
    }

    /// Terms never decrease along a log. So the term of the last committed entry is enough to
    /// compare, and that is known even after a compaction.
    fn contradicted_index(&self, append: &Append) -> Option<LogIndex> {
        let commit = self.raft.commit_index();
        let entries = append.entries.iter().map(|entry| (entry.index, entry.term));
        let positions = [(append.prev_index, append.prev_term)].into_iter().chain(entries);
        let (index, term) = positions.take_while(|(index, _)| *index <= commit).last()?;
        let commit_term = self.raft.log().term(commit).ok()?;
        (term > commit_term || (index == commit && term != commit_term)).then_some(index)
    }

    /// Compares the committed entries of a snapshot's sender with those committed here. Returns
    /// whether this peer has diverged: a later term had begun there before its last one.
    pub(super) fn notice_divergence(&mut self, term_starts: &[(Term, LogIndex)]) -> bool {
        let commit = self.raft.commit_index();
        let Ok(commit_term) = self.raft.log().term(commit) else { return false };
        let has_diverged = self.is_initialized()
            && term_starts.iter().any(|(term, start)| *start <= commit && *term > commit_term);
        if has_diverged && self.lost_entries().is_none() {
            let lost = LostEntries { since_tick: 0, commit, is_certain: true, is_recorded: false };
            self.lost_entries = Some(Box::new(lost));
        }
        has_diverged
    }

    fn suspects_divergence(&self) -> bool {
        self.lost_entries.as_ref().is_some_and(|lost| lost.commit <= self.raft.last_index())
    }

    fn note_loss(&mut self, commit: LogIndex, context: &Context<'_>) {
        let since_tick = self.lost_entries.as_ref().map_or(context.tick, |lost| lost.since_tick);
        let is_certain =
            context.tick >= since_tick + u64::from(context.config.election_timeout_ticks);
        self.lost_entries =
            Some(Box::new(LostEntries { since_tick, commit, is_certain, is_recorded: false }));
    }
}
