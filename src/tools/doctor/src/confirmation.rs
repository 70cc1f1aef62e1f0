//! Decides from successive collections whether findings last, or an election or a start causes
//! them.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::collect::Collector;
use crate::facts::Facts;
use crate::finding::Finding;
use crate::report::Report;
use crate::rules;

/// How long a transient finding must last: longer than two elections.
const CONFIRM_TIME: Duration = Duration::from_secs(3);
/// The pause between two collections while findings are not confirmed.
const CONFIRM_PAUSE: Duration = Duration::from_millis(750);

impl Collector<'_> {
    /// Collects facts until their findings are confirmed. Locks, operators and automatic work count
    /// as stuck from the age `stuck_after`.
    pub async fn examine(&self, stuck_after: Duration) -> Report {
        let stuck_ms = stuck_after.as_millis() as u64;
        let mut confirmation = Confirmation::default();
        loop {
            let started = self.clock.now();
            let mut facts = self.collect().await;
            let (findings, is_confirmed) = confirmation.judge(&mut facts, started, stuck_ms);
            if is_confirmed {
                return Report::new(&facts, findings);
            }
            self.clock.sleep(CONFIRM_PAUSE).await;
        }
    }
}

#[derive(Default)]
pub(crate) struct Confirmation {
    /// The start of the first of the collections in a row that had transient findings.
    since: Option<Duration>,
    /// The regions without a leader in the last collection; until the findings are confirmed, in
    /// all of the row. In a busy cluster, some region is always between two leaders.
    leaderless: Option<BTreeSet<u64>>,
}

impl Confirmation {
    /// The findings of a collection that began at `started` by [`admin::Clock::now`], and whether
    /// they are confirmed.
    pub(crate) fn judge(
        &mut self,
        facts: &mut Facts,
        started: Duration,
        stuck_ms: u64,
    ) -> (Vec<Finding>, bool) {
        let has_lasted = self.since.is_some_and(|since| started >= since + CONFIRM_TIME);
        let earlier = self.leaderless.take().filter(|_| self.since.is_some());
        if let Ok(cluster) = &mut facts.cluster {
            let all = cluster.leaderless.clone();
            cluster
                .leaderless
                .retain(|id| earlier.as_ref().is_none_or(|before| before.contains(id)));
            self.leaderless = Some(if has_lasted { all } else { cluster.leaderless.clone() });
        }
        let findings = rules::findings(facts, stuck_ms);
        let has_transient = findings.iter().any(|finding| finding.rule.may_be_transient());
        self.since = has_transient.then(|| self.since.unwrap_or(started));
        (findings, has_lasted || !has_transient)
    }
}
