//! Keeps the applier from waiting for the disk, which would stop all regions for one.
//!
//! Before an entry is executed, the reads that it will make are attempted. If one needs the disk,
//! the region is *parked*: its entries wait while other threads bring the data of all of them into
//! the cache ([`Prefetch`]). The applier then reads again itself. So no result depends on what was
//! prefetched, or on when.
//!
//! The applier does wait for an entry whose data do not stay in the cache, for a full table of
//! sessions, and for the records that the rare changes of regions read.

use engine::{Cf, reads};
use proto::ids::RegionId;

use super::applier::Applier;
use super::error::ApplyError;
use super::prefetch::{Prefetch, Read};
use super::region::{Content, Parked, Parking, RegionApply};
use super::task::ApplyOutput;
use crate::command::{Command, RegionWrite, Request};
use crate::keys::{self, Key};

/// An entry is parked this often. If its data are missing again, the applier waits for them.
const PARKINGS_MAX: u8 = 2;

/// No further entries join a prefetch with this many reads, so that its data stay cached.
const READS_MAX: usize = 512;

/// At most this many entries are decoded for a prefetch.
const ENTRIES_MAX: usize = 512;

impl Applier {
    /// Decides about the next entry, and prepares `parking` for the one after it. If the entry
    /// must be parked, returns how often it will then have been.
    pub(super) fn must_park(
        &mut self,
        region: RegionId,
        content: &Content,
        parking: &mut Parking,
        output: &mut ApplyOutput,
    ) -> Option<u8> {
        let Parking::Allowed(count) = parking else { return None };
        let count = std::mem::take(count);
        if !self.needs_disk(region, content) {
            return None;
        }
        if count == PARKINGS_MAX {
            output.disk_waits += 1;
            return None;
        }
        Some(count + 1)
    }

    /// Errors are left to the execution of the entry.
    fn needs_disk(&mut self, region: RegionId, content: &Content) -> bool {
        let wanted = self.regions[&region].reads_of(content);
        let engine = self.engine.as_ref();
        let attempt = |read: &Read| match read {
            Read::Key(Cf::Raw, key) => drop(self.batch.read(engine, key)),
            other => other.run(engine),
        };
        !wanted.is_empty() && reads::without_waiting(|| wanted.iter().for_each(attempt)).is_err()
    }

    /// The first prefetch of an entry also reads for those behind it, but no large values. The
    /// second reads all that the entry itself needs.
    pub(super) fn park(&mut self, region: RegionId, parked: Parked, output: &mut ApplyOutput) {
        let mut wanted = Vec::new();
        let is_first = parked.count == 1;
        let entries = parked.entries.iter().take(if is_first { ENTRIES_MAX } else { 1 });
        for content in entries.map_while(|entry| Content::decode(region, entry).ok()) {
            wanted.extend(self.regions[&region].reads_of(&content));
            if wanted.len() >= READS_MAX {
                break;
            }
        }
        output.prefetches.push(Prefetch::new(region, wanted, is_first));
        self.parked.insert(region, parked);
    }

    /// Continues a region whose prefetch has ended, unless it was destroyed meanwhile.
    pub(super) fn unpark(
        &mut self,
        region: RegionId,
        output: &mut ApplyOutput,
    ) -> Result<(), ApplyError> {
        let Some(parked) = self.parked.remove(&region) else { return Ok(()) };
        self.run(region, parked.entries, parked.proposals, Parking::Allowed(parked.count), output)
    }

    /// Executes the parked entries of a region that is about to be destroyed: a split among them
    /// gives a part of its data to another region. Returns the merge targets that could go on.
    pub(super) fn finish_parked(
        &mut self,
        region: RegionId,
        output: &mut ApplyOutput,
    ) -> Result<Vec<RegionId>, ApplyError> {
        let Some(parked) = self.parked.remove(&region) else { return Ok(Vec::new()) };
        self.run(region, parked.entries, parked.proposals, Parking::Never, output)?;
        self.resume(output)
    }
}

impl RegionApply {
    /// The reads that the execution of an entry may make.
    fn reads_of(&self, content: &Content) -> Vec<Read> {
        // A frozen region executes nothing, and its target may take it at any time.
        if self.merging.is_some() {
            return Vec::new();
        }
        match content {
            Content::Command(Command::Write { requests, .. }) => {
                requests.iter().flat_map(|request| self.reads_of_request(request)).collect()
            }
            Content::Command(Command::ExpireSessions { .. }) => {
                vec![Read::Range(Cf::Raft, keys::session_range(self.id()))]
            }
            Content::Command(_) | Content::Nothing | Content::ConfChange => Vec::new(),
        }
    }

    fn reads_of_request(&self, request: &Request) -> impl Iterator<Item = Read> {
        let (client, mutations) = match request {
            Request::OpenSession { client } => (Some(*client), &[][..]),
            Request::Mutate { mutations, session } => (session.map(|s| s.client), &mutations[..]),
        };
        let stored = client.filter(|client| !self.sessions.is_in_memory(*client));
        let record = stored.map(|id| Read::Key(Cf::Raft, Key::Session(self.id(), id).encode()));
        record.into_iter().chain(mutations.iter().filter_map(|mutation| self.read_of(mutation)))
    }

    fn read_of(&self, mutation: &RegionWrite) -> Option<Read> {
        match mutation {
            RegionWrite::Append { cf, key, .. }
            | RegionWrite::CompareAndSwap { cf, key, .. }
            | RegionWrite::DeleteExpired { cf, key, .. } => {
                Some(Read::Key(Cf::Raw, keys::raw(*cf, key)))
            }
            // The engine deletes a small range key by key if it has the keys in memory.
            RegionWrite::DeleteRange { cf, start, end } => {
                let (start, end) = cf.bounds(start.max(&self.region().start_key), end);
                Some(Read::FirstKey(cf.cf(), engine::KeyRange::new(start, end)))
            }
            RegionWrite::Put { .. }
            | RegionWrite::PutExpiring { .. }
            | RegionWrite::Delete { .. }
            | RegionWrite::RaiseSafePoint { .. } => None,
        }
    }
}
