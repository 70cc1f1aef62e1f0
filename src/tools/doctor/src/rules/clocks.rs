//! Rules for clocks. The right time is the median of the clocks of all servers and of this machine.

use admin::text;
use client::timestamp::physical_ms;

use crate::facts::{Cluster, Facts, Interval, Server};
use crate::finding::{Finding, Rule};

const CLOCK_TOLERANCE_MS: u64 = 5000;
/// Every change of the schedulers' leader skips 3 s of timestamps, and a recovery 10 s more.
const TIMESTAMP_TOLERANCE_MS: u64 = 30_000;

/// How far a clock is ahead of this machine's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Offset {
    ms: i128,
    /// Half of the time in which it was read.
    error_ms: u64,
}

impl Offset {
    fn new(read_ms: u64, Interval { from_ms, to_ms }: Interval) -> Offset {
        let ms = i128::from(read_ms) - i128::from(from_ms.midpoint(to_ms));
        Offset { ms, error_ms: to_ms.abs_diff(from_ms) / 2 }
    }

    fn of(server: &Server) -> Option<Offset> {
        // The reading is rounded down to seconds.
        Some(Offset::new(server.metric_ms("clock_seconds")?.saturating_add(500), server.asked))
    }

    /// The lead over `other`, if it is certainly above the tolerance.
    fn ahead_of(self, other: Offset, tolerance_ms: u64) -> Option<u64> {
        let lead_ms = u64::try_from(self.ms - other.ms).ok()?;
        (lead_ms > tolerance_ms + self.error_ms + other.error_ms).then_some(lead_ms)
    }
}

/// The median of all clocks. Of two in the middle, it is the one that is closer to this machine's.
fn median(facts: &Facts) -> Offset {
    let mut all: Vec<_> =
        facts.servers().filter_map(Offset::of).chain([Offset::default()]).collect();
    all.sort();
    std::cmp::min_by_key(all[(all.len() - 1) / 2], all[all.len() / 2], |offset| offset.ms.abs())
}

pub(super) fn wrong_clocks(facts: &Facts) -> impl Iterator<Item = Finding> {
    let right = median(facts);
    facts.servers().filter_map(move |server| {
        let own = Offset::of(server)?;
        let (ms, direction) = match own.ahead_of(right, CLOCK_TOLERANCE_MS) {
            Some(ms) => (ms, "ahead of"),
            None => (right.ahead_of(own, CLOCK_TOLERANCE_MS)?, "behind"),
        };
        let Server { name, address, .. } = server;
        let by = text::duration(ms);
        Some(Finding {
            rule: Rule::Clock,
            store: None,
            what: format!("the clock of {name} at {address} is {by} {direction} the others"),
            age_ms: server.metric_ms("clock_steady_seconds"),
            why: "the cluster's time follows the clocks of most stores: if more of them go wrong, \
                values, locks and old versions may expire early",
            remedy: "set that machine's clock, and keep it right with NTP".to_owned(),
            next: "tso".to_owned(),
        })
    })
}

/// What remains after a scheduler's clock ran ahead and was set back.
pub(super) fn timestamps_ahead(facts: &Facts, cluster: &Cluster) -> Option<Finding> {
    let (timestamp, asked) = cluster.timestamp?;
    let leader = facts.schedulers.iter().find(|server| server.metric("leads") == Some(1))?;
    let clock = Offset::of(leader)?.max(median(facts));
    let ms = Offset::new(physical_ms(timestamp), asked).ahead_of(clock, TIMESTAMP_TOLERANCE_MS)?;
    let steady =
        facts.schedulers.iter().filter_map(|server| server.metric_ms("clock_steady_seconds"));
    Some(Finding {
        rule: Rule::Clock,
        store: None,
        what: format!(
            "timestamps are {} ahead of the clocks: the clock of a scheduler ran ahead earlier",
            text::duration(ms)
        ),
        age_ms: steady.min(),
        why: "timestamps advance at half speed until the clocks catch up: locks and old versions \
            live twice as long, and reads at a time of day see older data",
        remedy: format!(
            "keep the clocks right; it ends by itself in about {}",
            text::duration(ms.saturating_mul(2))
        ),
        next: "tso".to_owned(),
    })
}
