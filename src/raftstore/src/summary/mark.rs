//! Keeps the summary of a region up to date while its entries are applied.

use bytes::Bytes;
use engine::{Cf, Op};
use prost::Message;
use proto::internalpb;
use raft::LogIndex;

use super::{Garbage, GarbageKind, Summary, UNKNOWN_COMMIT};

/// The context of a mark's entry begins with this.
const CONTEXT_PREFIX: &[u8] = b"scan";

/// The beginning or the end of a scan of a whole region. Both must be proposed in one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanMark {
    pub kind: GarbageKind,
    /// Tells this scan from the earlier ones of its leader.
    pub scan_id: u64,
    /// This is `None` at the beginning. The scan must read only after that mark was applied.
    pub result: Option<ScanResult>,
}

/// What a scan has left in a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanResult {
    pub left: Garbage,
    /// The newest write record that a scan of versions has seen.
    pub newest_commit: u64,
}

impl ScanMark {
    pub(crate) fn encode(self) -> Bytes {
        let mark = internalpb::ScanMark {
            is_for_expiries: self.kind == GarbageKind::Expiries,
            scan_id: self.scan_id,
            left: self.result.map(|result| result.left.into()),
            newest_commit: self.result.map_or(0, |result| result.newest_commit),
        };
        [CONTEXT_PREFIX, &mark.encode_to_vec()].concat().into()
    }

    /// Returns `None` if the context of an entry is no mark.
    pub(crate) fn decode(context: &[u8]) -> Option<ScanMark> {
        let mark = internalpb::ScanMark::decode(context.strip_prefix(CONTEXT_PREFIX)?).ok()?;
        let kind = if mark.is_for_expiries { GarbageKind::Expiries } else { GarbageKind::Versions };
        let newest_commit = mark.newest_commit;
        let result = mark.left.map(|left| ScanResult { left: left.into(), newest_commit });
        Some(ScanMark { kind, scan_id: mark.scan_id, result })
    }
}

/// A scan that has begun, and what was written since.
#[derive(Debug)]
struct OpenScan {
    kind: GarbageKind,
    id: u64,
    written: Summary,
}

/// The applier's side of a region's summary.
#[derive(Debug)]
pub(crate) struct Summarizer {
    pub(crate) summary: Summary,
    /// No later entry has written a lock. This is not stored, so it begins at the applied index.
    pub(crate) last_lock_write: LogIndex,
    /// At most one of each kind. The summary covers them too, so they need not be stored.
    scans: Vec<OpenScan>,
}

impl Summarizer {
    pub(crate) fn new(summary: Summary, applied_index: LogIndex) -> Summarizer {
        Summarizer { summary, last_lock_write: applied_index, scans: Vec::new() }
    }

    /// Accounts for the operations of the entry at `index`.
    pub(crate) fn add(&mut self, index: LogIndex, ops: &[Op]) {
        for op in ops {
            if matches!(op, Op::Put { cf: Cf::Lock, .. }) {
                self.last_lock_write = index;
            }
            self.summary.add(index, op);
            for scan in &mut self.scans {
                scan.written.add(index, op);
            }
        }
    }

    pub(crate) fn on_mark(&mut self, ScanMark { kind, scan_id, result }: ScanMark) {
        let open = self.scans.extract_if(.., |scan| scan.kind == kind).next();
        let Some(result) = result else {
            self.scans.push(OpenScan { kind, id: scan_id, written: Summary::default() });
            return;
        };
        self.scans.shrink_to_fit();
        let Some(OpenScan { written, .. }) = open.filter(|scan| scan.id == scan_id) else { return };
        *self.summary.garbage_mut(kind) = result.left.join(written.garbage(kind));
        if kind == GarbageKind::Versions && self.summary.newest_commit == UNKNOWN_COMMIT {
            self.summary.newest_commit = result.newest_commit.max(written.newest_commit);
        }
    }

    /// For a region that is split off, and whose log begins after `index`.
    pub(crate) fn for_part(&self, index: LogIndex) -> Summarizer {
        Summarizer::new(self.summary.moved_to(index), index)
    }

    /// Takes in the region that the entry at `index` merges. No open scan has covered its keys.
    pub(crate) fn absorb(&mut self, source: &Summarizer, index: LogIndex) {
        *self = Summarizer::new(self.summary.join(source.summary).moved_to(index), index);
    }
}
