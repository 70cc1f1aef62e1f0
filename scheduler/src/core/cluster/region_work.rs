//! What the requests to a region cost its stores. The leader measures it, in the unit of
//! `src/raftstore/src/work.rs`: the cost of writing one byte.

use bytes::Bytes;
use proto::boundary::BOUNDARY_BYTES_MAX;
use proto::internalpb::Work;
use proto::internalpb::work::Focus;
use proto::metapb;

/// The largest accepted work, so that sums cannot overflow. It is that of ten thousand cores.
const WORK_MAX: u64 = 1 << 40;

/// The work of a region in a second.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RegionWork {
    /// The work of each peer, the leader included.
    pub(crate) of_each_peer: u64,
    /// The further work of the leader.
    pub(crate) of_leader: u64,
    /// Where the work lies. It is boxed, because only busy regions have one.
    pub(crate) focus: Option<Box<Focus>>,
    /// Whether the work was measured for the present range of the region.
    pub(crate) is_measured: bool,
}

impl RegionWork {
    /// Takes a measurement from the network. A focus outside of the region is dropped.
    pub(super) fn measured(work: Work, region: &metapb::Region) -> RegionWork {
        let is_inside = |focus: &Focus| match focus {
            Focus::HalvingKey(key) if *key == region.start_key => false,
            Focus::HalvingKey(key) | Focus::HotKey(key) | Focus::MovingKey(key) => {
                key.len() <= BOUNDARY_BYTES_MAX && region.contains(key)
            }
        };
        RegionWork {
            of_each_peer: work.of_each_peer.min(WORK_MAX),
            of_leader: work.of_leader.min(WORK_MAX),
            focus: work.focus.filter(is_inside).map(Box::new),
            is_measured: true,
        }
    }

    /// Averages a measurement with the earlier estimate for the same range, because a moment in
    /// which the clients were stalled says little. Work that has doubled or halved counts at once.
    pub(super) fn average_with(&mut self, earlier: &RegionWork) {
        let less = self.at_leader().min(earlier.at_leader());
        let more = self.at_leader().max(earlier.at_leader());
        if earlier.is_measured && more < 2 * less {
            self.of_each_peer = self.of_each_peer.midpoint(earlier.of_each_peer);
            self.of_leader = self.of_leader.midpoint(earlier.of_leader);
        }
    }

    /// The estimate for a region that takes the place of others. Of the parts of a split, the
    /// first to report gets all the work, so the sums of the stores stay as they were.
    pub(super) fn taken_over<'a>(replaced: impl Iterator<Item = &'a RegionWork>) -> RegionWork {
        let mut sum = RegionWork::default();
        for work in replaced {
            sum.of_each_peer = (sum.of_each_peer + work.of_each_peer).min(WORK_MAX);
            sum.of_leader = (sum.of_leader + work.of_leader).min(WORK_MAX);
        }
        sum
    }

    /// The boundary at which a split would divide the work about equally.
    pub(crate) fn halving_key(&self) -> Option<&Bytes> {
        match self.focus.as_deref()? {
            Focus::HalvingKey(key) => Some(key),
            Focus::HotKey(_) | Focus::MovingKey(_) => None,
        }
    }

    /// All that the leader's store does for the region.
    pub(crate) fn at_leader(&self) -> u64 {
        self.of_each_peer + self.of_leader
    }
}
