//! The catalogue of a continuous backup: its chains and why they have ended, the wall times of its
//! timestamps, the time that retention does not count, and the names that its cluster has revoked.
//!
//! The file is one line with a checksum, followed by JSON. It changes rarely, and only the backup
//! process writes it. Data can be restored without it.
//!
//! The first line is `FLOTILLA CATALOGUE 1` and the checksum of the rest in eight hex digits. A
//! backup process that finds no catalogue writes a new one, and removes nothing for a whole period
//! of `--keep`.

use client::timestamp::physical_ms;
use serde::{Deserialize, Serialize};

use super::wall_times::WallTimes;
use crate::format::{Gap, GapCause, KeyRange, Revocations, crc};

/// The format of the catalogue that this release writes and reads.
pub const CATALOGUE_FORMAT: u32 = 1;

/// Outages that end within the same interval of this length are recorded as one.
const OUTAGE_RESOLUTION_MS: u64 = 600_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Catalogue {
    /// The oldest chain is first.
    pub(crate) chains: Vec<ChainEntry>,
    /// Retention may have removed the moments before this one.
    pub(crate) kept_from: u64,
    /// The oldest outage is first.
    pub(crate) outages: Vec<Outage>,
    pub(crate) wall_times: WallTimes,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    destroyed: Vec<Destroyed>,
    /// They hold for every moment, because the restore of an earlier one must not admit them again.
    #[serde(flatten)]
    pub(crate) revocations: Revocations,
}

/// Keys that were destroyed while a base or a backlog was copied, which may therefore lack them.
/// The files of the moments in `(after, up_to]` were written before that was known.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Destroyed {
    start: Vec<u8>,
    end: Vec<u8>,
    after: u64,
    up_to: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainEntry {
    pub(crate) id: u64,
    /// The first moment that the chain had when it was entered.
    pub(crate) first: u64,
    /// Whether the moment of the saved base is restorable. It is not if the base has raw data,
    /// which were read later, or if a break has overlapped the save.
    pub(crate) is_base_exact: bool,
    pub(crate) end: Option<End>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct End {
    /// The last moment of the chain.
    pub(crate) last: u64,
    /// Why the chain has ended, as a clause for the user.
    pub(crate) reason: String,
    /// Whether later chains may lack data that nobody has deleted.
    pub(crate) is_loss: bool,
}

/// Time within a chain that the backup process has not covered: the cluster, the backup process or
/// the storage was down, no moment was restorable, or a clock has stepped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    /// The timestamp by which it was over.
    pub(crate) until: u64,
    pub(crate) ms: u64,
}

impl Catalogue {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string_pretty(self).expect("a catalogue is plain data") + "\n";
        format!("{}\n{json}", first_line(&json)).into_bytes()
    }

    /// Returns `None` if the file is damaged, or has another format.
    pub(crate) fn decode(file: &[u8]) -> Option<Catalogue> {
        let (line, json) = str::from_utf8(file).ok()?.split_once('\n')?;
        if line != first_line(json) {
            return None;
        }
        serde_json::from_str(json).ok()
    }

    pub(crate) fn chain(&self, id: u64) -> Option<&ChainEntry> {
        self.chains.iter().find(|chain| chain.id == id)
    }

    pub(crate) fn end_of(&self, id: u64) -> Option<&End> {
        self.chain(id)?.end.as_ref()
    }

    /// Records why the last chain has ended. A known reason stays, except that a loss replaces a
    /// reason that is no loss.
    pub(crate) fn end_last_chain(&mut self, end: End) {
        if let Some(chain) = self.chains.last_mut()
            && chain.end.as_ref().is_none_or(|known| end.is_loss && !known.is_loss)
        {
            chain.end = Some(end);
        }
    }

    /// Records an outage, and joins it with the last one if both end in the same chain and
    /// interval. That moves the last one to a later time, which can only keep moments longer.
    pub(crate) fn add_outage(&mut self, mut outage: Outage) {
        let interval = |outage: &Outage| physical_ms(outage.until) / OUTAGE_RESOLUTION_MS;
        let chain_start = self.chains.last().map_or(0, |chain| chain.id);
        let is_near =
            |last: &mut Outage| last.until > chain_start && interval(last) == interval(&outage);
        if let Some(last) = self.outages.pop_if(is_near) {
            outage.ms = outage.ms.saturating_add(last.ms);
        }
        self.outages.push(outage);
    }

    pub(crate) fn add_destroyed(&mut self, mut gaps: Vec<Gap>) {
        gaps.extend(self.gaps());
        Gap::join_adjacent(&mut gaps);
        let destroyed = |Gap { keys, after, up_to, .. }| Destroyed {
            start: keys.start.into(),
            end: keys.end.into(),
            after,
            up_to,
        };
        self.destroyed = gaps.into_iter().map(destroyed).collect();
    }

    /// The gaps that no file records.
    pub(crate) fn gaps(&self) -> impl Iterator<Item = Gap> {
        self.destroyed.iter().cloned().map(|Destroyed { start, end, after, up_to }| Gap {
            cause: GapCause::DestroyedRange,
            keys: KeyRange { start: start.into(), end: end.into() },
            after,
            up_to,
        })
    }

    /// Drops what concerns only moments before `first`, which have no files any more.
    pub(crate) fn forget_before(&mut self, first: u64) {
        self.chains.retain(|chain| chain.end.as_ref().is_none_or(|end| end.last >= first));
        self.outages.retain(|outage| outage.until >= first);
        self.destroyed.retain(|destroyed| destroyed.up_to >= first);
        self.wall_times.forget_before(physical_ms(first));
    }
}

fn first_line(json: &str) -> String {
    format!("FLOTILLA CATALOGUE {CATALOGUE_FORMAT} {:08x}", crc(0, &[json.as_bytes()]))
}
