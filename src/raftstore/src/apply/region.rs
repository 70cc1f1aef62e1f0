//! The state machine of one region. Executes entries into a batch that several regions share.

use std::collections::VecDeque;

use engine::Engine;
use proto::flotillapb::PeerState;
use proto::flotillapb::admin::OutvotedPeer;
use proto::ids::{PeerId, RegionId};
use proto::metapb;
use raft::{Entry, EntryKind, LogIndex, Term};

use super::batch::ApplyBatch;
use super::error::ApplyError;
use super::hash::StateHash;
use super::session::{RequestCheck, Sessions};
use super::task::{Effect, Growth, Proposal, ReplyWithResult};
use crate::apply_state::ApplyState;
use crate::command::{
    BY_MAJORITY, CLOSE_SESSIONS, Command, Epoch, RENUMBER_SESSIONS, RegionWrite, Request,
    WriteResult,
};
use crate::error::RegionError;
use crate::keys::Key;
use crate::records::{Damage, MergeState, RegionRecord};
use crate::reply::Reply;
use crate::session::Session;
use crate::summary::{AppliedRegion, ScanMark, Summarizer};

/// A region remembers where this many terms began.
const TERM_STARTS_MAX: usize = 16;

/// What execution needs beside the region.
pub(super) struct Context<'a> {
    /// The engine, which holds all changes before those of `batch`.
    pub(super) engine: &'a dyn Engine,
    /// Changes that are not written yet.
    pub(super) batch: &'a mut ApplyBatch,
    /// Replies to send once the batch is written.
    pub(super) replies: &'a mut Vec<ReplyWithResult>,
    /// The region that a `CommitMerge` merges into this one.
    pub(super) source: Option<RegionApply>,
}

/// The decoded content of an entry.
#[derive(Debug)]
pub(super) enum Content {
    /// The empty first entry of a new leader.
    Nothing,
    Command(Command),
    ConfChange,
}

impl Content {
    pub(super) fn decode(region: RegionId, entry: &Entry) -> Result<Content, ApplyError> {
        match entry.kind {
            EntryKind::Normal if entry.data.is_empty() => Ok(Content::Nothing),
            EntryKind::Normal => {
                let index = entry.index;
                let unknown = |source| ApplyError::UnknownEntry { region, index, source };
                Command::decode(entry.data.clone()).map(Content::Command).map_err(unknown)
            }
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => Ok(Content::ConfChange),
        }
    }

    /// Whether it reads or changes records of other regions. Those must be in the engine.
    pub(super) fn concerns_other_regions(&self) -> bool {
        matches!(self, Content::Command(Command::Split { .. } | Command::CommitMerge { .. }))
    }
}

/// What an entry needs from another region before it can be executed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The entry merges no region, or has no effect.
    None,
    /// The source is ready to be merged.
    Ready(RegionId),
    /// The source has not applied its `PrepareMerge` at `index`, or is not known yet.
    Behind { source: RegionId, index: LogIndex, term: Term },
}

/// A merge target whose next entry is a `CommitMerge`, and whose source has not applied its
/// `PrepareMerge` on this store.
#[derive(Debug)]
pub(super) struct Blocked {
    pub(super) source: RegionId,
    /// Index of the source's `PrepareMerge`.
    pub(super) index: LogIndex,
    /// The `CommitMerge` and all entries committed after it.
    pub(super) entries: VecDeque<Entry>,
    pub(super) proposals: Vec<Proposal>,
}

/// Whether the next entry of a region may be parked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parking {
    /// It was parked this often before.
    Allowed(u8),
    /// Neither this entry nor a later one is parked.
    Never,
}

/// The entries of a region that wait for a prefetch.
#[derive(Debug)]
pub(super) struct Parked {
    pub(super) entries: VecDeque<Entry>,
    pub(super) proposals: Vec<Proposal>,
    /// How often the first entry was parked.
    pub(super) count: u8,
}

#[derive(Debug)]
pub(super) struct RegionApply {
    id: RegionId,
    region: metapb::Region,
    /// The other regions that the last split created from this one.
    pub(super) siblings: Vec<metapb::Region>,
    pub(super) peer: PeerId,
    /// Position of the entry that removed this store's peer, if there was one.
    pub(super) removed_at: Option<(LogIndex, Term)>,
    /// The region's epoch when its state last came by a snapshot.
    pub(super) snapshot_epoch: Option<metapb::RegionEpoch>,
    /// The damage of this peer's data, if any is known.
    pub(super) damage: Option<Damage>,
    pub(super) state: ApplyState,
    /// For the last terms, the first entry that is known to have each. It is not stored.
    pub(super) term_starts: Vec<(Term, LogIndex)>,
    pub(super) sessions: Sessions,
    pub(super) summarizer: Summarizer,
    /// The merge of which the region is the source, if any.
    pub(super) merging: Option<MergeState>,
    /// The entries that wait while the region is a merge target and its source is behind.
    pub(super) blocked: Option<Blocked>,
    /// Effects not yet reported.
    pub(super) effects: Vec<Effect>,
    /// Whether the last entry asks for a hash of the data.
    pub(super) hash_due: bool,
    /// Changes of the amount of data not yet reported.
    pub(super) growth: Growth,
}

impl RegionApply {
    pub(super) fn new(
        region: metapb::Region,
        peer: PeerId,
        state: ApplyState,
        sessions: Sessions,
        summarizer: Summarizer,
    ) -> RegionApply {
        let id = region.id.into();
        RegionApply {
            id,
            region,
            siblings: Vec::new(),
            peer,
            removed_at: None,
            snapshot_epoch: None,
            damage: None,
            state,
            term_starts: vec![(state.truncated_term, state.truncated_index)],
            sessions,
            summarizer,
            merging: None,
            blocked: None,
            effects: Vec::new(),
            hash_due: false,
            growth: Growth::default(),
        }
    }

    pub(super) fn id(&self) -> RegionId {
        self.id
    }

    pub(super) fn region(&self) -> &metapb::Region {
        &self.region
    }

    pub(super) fn epoch(&self) -> Epoch {
        Epoch::from(&self.region.region_epoch.unwrap_or_default())
    }

    pub(super) fn for_change_index(&self) -> AppliedRegion {
        let Summarizer { summary, last_lock_write, .. } = self.summarizer;
        AppliedRegion { summary, last_lock_write, gc_safe_point: self.state.gc_safe_point }
    }

    /// Replaces the region's description and adds its record to the batch.
    pub(super) fn set_region(&mut self, region: metapb::Region, context: &mut Context<'_>) {
        let me = region.peers.iter().find(|peer| peer.id == self.peer.get()).copied();
        // A peer that was removed from the region is recorded by its id only.
        let me = me.unwrap_or_else(|| metapb::Peer { id: self.peer.get(), ..Default::default() });
        let mut record = RegionRecord::normal(region.clone(), Some(me));
        record.removed_at = self.removed_at;
        record.snapshot_epoch = self.snapshot_epoch;
        record.damage = self.damage;
        if let Some(merging) = &self.merging {
            record.state = PeerState::Merging;
            record.merging = Some(merging.clone());
        }
        context.batch.put_local(Key::RegionState(self.id).encode(), record.encode().to_vec());
        self.region = region;
    }

    /// The initial state hash of a region that is split from this one.
    pub(super) fn hash_of_part(&self, part: RegionId) -> u64 {
        let mut hash = StateHash(self.state.state_hash);
        hash.number(part.get());
        hash.0
    }

    /// Executes the next entry. `replies` belong to its requests, in order, or are empty. Returns
    /// the regions that the entry created.
    pub(super) fn apply(
        &mut self,
        entry: Entry,
        content: Content,
        replies: Vec<Reply<WriteResult>>,
        context: &mut Context<'_>,
    ) -> Result<Vec<RegionApply>, ApplyError> {
        let index = entry.index;
        let term = entry.term;
        assert_eq!(index, self.state.applied_index.next(), "entries are applied once, in order");
        assert!(term >= self.state.applied_term, "terms never decrease along the log");
        let mut hash = StateHash(self.state.state_hash);
        hash.entry(index, term);
        let mut created = Vec::new();
        let frozen = self.merging.is_some();
        match content {
            Content::Nothing => {}
            Content::Command(Command::Write { epoch, requests }) => {
                let at = Position { index, epoch, mark: ScanMark::decode(&entry.context) };
                self.write(at, requests, replies, &mut hash, context)?;
            }
            Content::Command(Command::CompactLog { index, term }) => {
                self.compact_log(index, term)?
            }
            Content::Command(Command::Split { epoch, keys, regions }) => {
                let renumber = entry.context == RENUMBER_SESSIONS;
                created = self.split(epoch, &keys, &regions, renumber, context)?;
                hash.number(self.epoch().version);
            }
            Content::Command(Command::PrepareMerge { epoch, target }) => {
                let merging = MergeState { target, index, term };
                self.prepare_merge(epoch, merging, context)?;
                hash.number(self.epoch().version);
            }
            Content::Command(Command::CommitMerge { .. }) => {
                let theirs = context.source.as_ref().map(|source| source.state.state_hash);
                self.commit_merge(index, entry.context == CLOSE_SESSIONS, context)?;
                hash.number(theirs.unwrap_or_default());
                hash.number(self.epoch().version);
            }
            Content::Command(Command::RollbackMerge { index }) => {
                self.rollback_merge(index, context);
                hash.number(self.epoch().version);
            }
            Content::Command(Command::AbandonMerge { epoch, .. }) => {
                self.abandon_merge(epoch, context);
                hash.number(self.epoch().version);
            }
            // A merge takes its source at any entry after the `PrepareMerge`.
            Content::Command(Command::ExpireSessions { .. }) if frozen => {}
            Content::Command(Command::ExpireSessions { index: unused_since }) => {
                self.sessions.expire(unused_since, index, context.engine, context.batch)?;
            }
            Content::Command(Command::ComputeHash) => self.hash_due = true,
            Content::Command(Command::VerifyHash { index, hash, outvoted }) => {
                self.record_verdict(index, hash, &outvoted, context);
                let by_majority = entry.context == BY_MAJORITY;
                self.effects.push(Effect::VerifyHash { index, hash, by_majority });
            }
            Content::ConfChange => {
                self.change_peers(entry, context)?;
                hash.number(self.epoch().conf_ver);
            }
        }
        self.note_term(term, index);
        self.state.applied_index = index;
        self.state.applied_term = term;
        if !(frozen && self.merging.is_some()) {
            self.state.state_hash = hash.0;
        }
        Ok(created)
    }

    fn note_term(&mut self, term: Term, index: LogIndex) {
        if self.term_starts.last().is_none_or(|(last, _)| *last < term) {
            self.term_starts.drain(..self.term_starts.len().saturating_sub(TERM_STARTS_MAX - 1));
            self.term_starts.push((term, index));
        }
    }

    fn write(
        &mut self,
        at: Position,
        requests: Vec<Request>,
        replies: Vec<Reply<WriteResult>>,
        hash: &mut StateHash,
        context: &mut Context<'_>,
    ) -> Result<(), ApplyError> {
        let awaited = !replies.is_empty();
        assert!(!awaited || replies.len() == requests.len(), "one reply for each request");
        let mut replies = replies.into_iter();
        let version = self.region.region_epoch.as_ref().map_or(0, |epoch| epoch.version);
        if at.epoch.version != version {
            let error = self.epoch_not_match();
            context.replies.extend(replies.map(|reply| (reply, Err(error.clone()))));
            return Ok(());
        }
        if let Some(mark) = at.mark {
            self.summarizer.on_mark(mark);
        }
        for request in requests {
            let result = self.request(at.index, request, hash, context)?;
            hash.result(&result);
            if let Some(reply) = replies.next() {
                context.replies.push((reply, Ok(result)));
            }
        }
        Ok(())
    }

    /// Names all regions of the last split, so that the client need not ask the scheduler.
    fn epoch_not_match(&self) -> RegionError {
        let current = std::iter::once(&self.region).chain(&self.siblings).cloned();
        RegionError::EpochNotMatch { current: current.collect() }
    }

    fn request(
        &mut self,
        index: LogIndex,
        request: Request,
        hash: &mut StateHash,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, ApplyError> {
        match request {
            Request::OpenSession { client } => {
                let clients = self.sessions.open(client, index, context.engine, context.batch)?;
                if !clients.is_empty() {
                    self.effects.push(Effect::InheritedSessions { clients });
                }
                Ok(WriteResult::Applied)
            }
            Request::Mutate { mutations, session: None } => self.mutate(mutations, hash, context),
            Request::Mutate { mutations, session: Some(session) } => {
                self.mutate_once(index, session, mutations, hash, context)
            }
        }
    }

    fn mutate_once(
        &mut self,
        index: LogIndex,
        session: Session,
        mutations: Vec<RegionWrite>,
        hash: &mut StateHash,
        context: &mut Context<'_>,
    ) -> Result<WriteResult, ApplyError> {
        match self.sessions.check(session, context.engine)? {
            RequestCheck::New => {
                let result = self.mutate(mutations, hash, context)?;
                self.sessions.record(session, kept(&result), index, context.batch);
                Ok(result)
            }
            RequestCheck::Repeated(result) => {
                self.sessions.touch(session.client, index, context.engine, context.batch)?;
                Ok(repeated(result, mutations))
            }
            RequestCheck::Refused(result) => {
                self.sessions.touch(session.client, index, context.engine, context.batch)?;
                Ok(result)
            }
        }
    }

    /// Records the damage in the batch of the entry that names this peer, so that no restart
    /// loses it.
    fn record_verdict(
        &mut self,
        index: LogIndex,
        majority_hash: u64,
        outvoted: &[OutvotedPeer],
        context: &mut Context<'_>,
    ) {
        if let Some(me) = outvoted.iter().find(|peer| peer.peer_id == self.peer.get())
            && self.damage.is_none()
        {
            self.damage =
                Some(Damage { index, hash: me.hash, majority_hash, since_ms: me.since_ms });
            self.set_region(self.region.clone(), context);
        }
    }

    /// The error for the entry that is being applied.
    #[cold]
    pub(super) fn invalid_entry(&self, reason: &str) -> ApplyError {
        let index = self.state.applied_index.next();
        ApplyError::InvalidEntry { region: self.id, index, reason: reason.to_owned() }
    }

    fn compact_log(&mut self, index: LogIndex, term: Term) -> Result<(), ApplyError> {
        // Two leaders may each have proposed a compaction, the later one with the lower index.
        if index <= self.state.truncated_index {
            return Ok(());
        }
        if index > self.state.applied_index || term > self.state.applied_term {
            return Err(self.invalid_entry("it compacts entries that are not applied"));
        }
        self.state.truncated_index = index;
        self.state.truncated_term = term;
        self.effects.push(Effect::CompactLog { index, term });
        Ok(())
    }
}

/// Index of a write command, the epoch for which it was proposed, and the mark in its entry.
#[derive(Clone, Copy)]
struct Position {
    index: LogIndex,
    epoch: Epoch,
    mark: Option<ScanMark>,
}

/// Largest previous value of a compare-and-swap that a session remembers.
const KEPT_VALUE_BYTES_MAX: usize = 4 << 10;

/// The result that a session remembers. It holds no large values, because there are many sessions.
/// The previous value of a successful swap equals the expected one, which a retry contains again.
fn kept(result: &WriteResult) -> WriteResult {
    match result {
        WriteResult::Swapped { swapped, previous: Some(value) }
            if value.len() > KEPT_VALUE_BYTES_MAX =>
        {
            if *swapped {
                return WriteResult::Swapped { swapped: true, previous: None };
            }
            // Sessions store this text, and the state hash depends on it: never change it.
            let reason = "another value was there and nothing was changed; \
                          it is too large to be told twice";
            WriteResult::Refused { reason: reason.to_owned() }
        }
        other => other.clone(),
    }
}

/// The result for a retry, from what the session remembers of the first attempt.
fn repeated(kept: WriteResult, mutations: Vec<RegionWrite>) -> WriteResult {
    let WriteResult::Swapped { swapped: true, previous: None } = kept else { return kept };
    let large = mutations.into_iter().rev().find_map(|mutation| match mutation {
        RegionWrite::CompareAndSwap { expected, .. } => expected,
        _ => None,
    });
    let previous = large.filter(|value| value.len() > KEPT_VALUE_BYTES_MAX);
    WriteResult::Swapped { swapped: true, previous }
}
