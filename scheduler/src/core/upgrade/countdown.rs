//! The time since the last old server has gone, after which an upgrade finishes by itself.
//!
//! It outlasts restarts, in the record of the settings. Older leaders leave it there while the
//! cluster has gone back, so a cluster could finish as soon as it is upgraded again. Therefore each
//! leader writes its term into it, and continues only the countdown of the leader just before it.

use proto::cluster_version::PREVIOUS_RELEASE;
use proto::flotillapb::version_record::Countdown;
use proto::internalpb::UpgradeStatus;
use proto::upgrade::Stage;

use crate::core::Scheduler;

impl Scheduler {
    pub(super) fn recorded_countdown(&self) -> Option<Countdown> {
        self.settings_record.version.as_ref()?.countdown
    }

    /// The countdown of an older cluster is that of its upgrade to the previous release.
    fn running_countdown(&self) -> Option<Countdown> {
        let is_of_this_upgrade = self.cluster_version().active >= PREVIOUS_RELEASE;
        let recorded = self.recorded_countdown().filter(|_| is_of_this_upgrade);
        recorded.filter(|countdown| self.reports.is_own_or_previous_term(countdown.term))
    }

    /// The Unix time at which the upgrade finishes by itself, if it does.
    pub(super) fn finish_at_ms(&self) -> Option<u64> {
        let delay_ms = Some(self.settings.upgrade_finish_after_ms).filter(|ms| *ms > 0)?;
        Some(self.running_countdown()?.since_ms.saturating_add(delay_ms))
    }

    /// The countdown that should be recorded. A server of an unknown version keeps it from
    /// starting, but does not end it, because a new leader knows few versions at first.
    pub(super) fn next_countdown(&self, status: &UpgradeStatus, unix_ms: u64) -> Option<Countdown> {
        let since_ms = match self.running_countdown() {
            _ if status.has_old_server() => return None,
            Some(running) => running.since_ms,
            None if status.stage() == Stage::Unfinished => self.latest_time_ms(unix_ms),
            None => return None,
        };
        Some(Countdown { since_ms, term: self.reports.term() })
    }
}
