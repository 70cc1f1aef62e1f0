//! The time since the last old server has gone, after which an upgrade finishes by itself.
//!
//! It outlasts restarts, as an item of the settings that the previous release ignores. That release
//! does not remove the item either, so a cluster that has gone back for a month would finish as
//! soon as it is upgraded again. Therefore each leader writes its term into the item, and continues
//! only the countdown of the leader just before it.

use proto::flotillapb::{ConfigItem, Settings};
use proto::internalpb::UpgradeStatus;
use proto::upgrade::Stage;

use crate::core::Scheduler;

const ITEM: &str = "version.countdown";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Countdown {
    /// The Unix time since which all servers have been new.
    since_ms: u64,
    /// The term of the last leader that has confirmed this.
    term: u64,
}

impl Countdown {
    pub(super) fn recorded_in(settings: &Settings) -> Option<Countdown> {
        let item = settings.items.iter().find(|item| item.name == ITEM)?;
        let (since_ms, term) = item.value.split_once(' ')?;
        Some(Countdown { since_ms: since_ms.parse().ok()?, term: term.parse().ok()? })
    }

    pub(super) fn item(self) -> ConfigItem {
        let value = format!("{} {}", self.since_ms, self.term);
        ConfigItem { name: ITEM.to_owned(), value, ..ConfigItem::default() }
    }
}

impl Scheduler {
    fn running_countdown(&self) -> Option<Countdown> {
        let recorded = Countdown::recorded_in(&self.settings_record);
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
