//! A peer that has lost entries which it had acknowledged.
//!
//! A leader sends a peer no commit index beyond what that peer has acknowledged in this term. If
//! the log ends before it, the peer has lost entries: the disk of its store was put back from an
//! older copy. Entries that it helped to commit may be gone, and votes forgotten. So it takes no
//! part any more: it neither votes nor campaigns nor acknowledges. This is recorded on disk and
//! holds after a restart. Its store reports it like a damaged peer, and the scheduler replaces it
//! by a peer with another id.
//!
//! A single message may be faulty, so the heartbeats of a whole election timeout must agree.

use engine::{Cf, Engine};
use raft::{LogIndex, MessageError};

use super::{Context, Peer};
use crate::keys::Key;
use crate::ready::ReadyBuilder;
use crate::records::{self, ReadError};

/// Heartbeats with a commit index beyond this peer's log.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostEntries {
    /// The tick at which the first of these heartbeats arrived.
    pub(super) since_tick: u64,
    pub(super) commit: LogIndex,
    /// Whether they have arrived for an election timeout, with no other in between.
    pub(super) is_certain: bool,
    /// Whether the loss is recorded on disk, or in a log write.
    pub(super) is_recorded: bool,
}

impl Peer {
    /// The index up to which this peer had acknowledged entries that it has lost.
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
        let Some(&MessageError::CommitBeyondLog { commit, .. }) = refusal else {
            self.lost_entries = None;
            return;
        };
        let since_tick = self.lost_entries.as_ref().map_or(context.tick, |lost| lost.since_tick);
        let is_certain =
            context.tick >= since_tick + u64::from(context.config.election_timeout_ticks);
        self.lost_entries =
            Some(Box::new(LostEntries { since_tick, commit, is_certain, is_recorded: false }));
    }
}
