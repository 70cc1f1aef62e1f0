//! How a follower gets a chain: it continues the last one of its directory, or saves a base.

use std::time::Duration;

use admin::text;
use client::ScanOptions;
use client::core::txn::physical_ms;
use proto::barriers::FollowerBarrier;
use proto::flotillapb::HistoryResponse;

use super::Follower;
use super::chain::Chain;
use super::gaps::ending_break;
use super::raw::RawChanges;
use crate::continuous::catalogue::{ChainEntry, End, Outage};
use crate::continuous::coverage::UNKNOWN_END;
use crate::continuous::directory::{Directory, Head, Part};
use crate::error::{Error, Result, unless_damaged};
use crate::format::{KeyRange, RawState, Section};
use crate::notice::{ChainEnd, Notice};
use crate::raw_feed::RawFeed;
use crate::save::{Save, Saved};
use crate::{barriers, breaks};

/// The interval of the reports during a save, which keep the stores noting raw keys.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

impl<'a> Follower<'a> {
    /// Continues the last chain. If that is not possible, the catalogue gets the reason.
    pub(super) async fn resume(&mut self) -> Result<Option<Chain<'a>>> {
        self.read_directory()?;
        let position = self.directory.last_file();
        let history = self.read_history().await?;
        let earlier_barriers = self.registration.earlier_barriers().await?;
        let own = &self.registration.own;
        // A follower before version 0.1.2 has left a barrier in place of a registration.
        let is_upgrade =
            earlier_barriers.contains(&FollowerBarrier::new(own.id, position, &own.prefix));
        let has_expired = self.registration.has_expired(position).await?;
        let end_by_registration = match self.registration.check(&history, position) {
            _ if is_upgrade => None,
            None if has_expired => Some(ChainEnd::Collected),
            end => end,
        };

        // A copy takes a new id, and so leaves its original's registration and barriers alone.
        let is_copy = self.is_copied_directory(&history, &earlier_barriers);
        let id = if is_copy { self.cluster.timestamp().await? } else { own.id };
        self.directory.write_head(Head { id, last: own.written })?;
        self.registration.own.id = id;

        let Some(last) = self.directory.parts().find(|part| part.up_to == position) else {
            return Ok(None);
        };
        let raw_state = unless_damaged(self.raw_state_after(last))?;
        if let Some(end) = self.end_by_cluster(&history, position, end_by_registration)? {
            self.record_end(position, &end)?;
        } else if raw_state.is_none() {
            self.record_end(position, &ChainEnd::Damaged)?;
        }
        let Some(raw_state) = raw_state else { return Ok(None) };
        if self.directory.catalogue.end_of(last.chain).is_some() {
            return Ok(None);
        }

        self.registration.own.read = position;
        if is_copy || is_upgrade {
            self.register(position).await?;
        } else {
            self.registration.report(position).await?;
        }
        let raw = RawChanges::new(self.cluster, self.raw_feed().await?, raw_state);
        Ok(Some(Chain::new(self.cluster, self.prefix(), last, raw)))
    }

    /// Whether the cluster knows this backup's id from another directory, of which this is a copy.
    fn is_copied_directory(
        &self,
        history: &HistoryResponse,
        earlier_barriers: &[FollowerBarrier],
    ) -> bool {
        let written = self.registration.own.written;
        let oldest_barrier = earlier_barriers.iter().map(|barrier| barrier.timestamp).min();
        let are_barriers_ahead = oldest_barrier.is_some_and(|oldest| oldest > written);
        self.registration.is_id_used_elsewhere(history) || are_barriers_ahead
    }

    /// Why the cluster's state keeps the last chain from going on after `position`, if it does.
    /// A break in history takes precedence over what the registration shows.
    fn end_by_cluster(
        &self,
        history: &HistoryResponse,
        position: u64,
        end_by_registration: Option<ChainEnd>,
    ) -> Result<Option<ChainEnd>> {
        // Exactly the followers that cover raw data register their backups.
        let follows_raw_data = unless_damaged(self.directory.follows_raw_data_at(position))?;
        let was_registered = follows_raw_data.unwrap_or(false);
        if let Some(found) = ending_break(history, position, &self.prefix()) {
            return Ok(Some(ChainEnd::Break(found.into())));
        }
        match end_by_registration {
            Some(ChainEnd::NotRegistered) if !was_registered => Ok(Some(ChainEnd::BarrierLost)),
            end => Ok(end),
        }
    }

    /// Lists the directory, and makes the catalogue and the next report agree with it.
    fn read_directory(&mut self) -> Result {
        let mut directory = Directory::read(&self.host.files, &self.directory.path)?;
        let last = directory.last_file();
        let is_lost = unless_damaged(directory.has_lost_catalogue())?.unwrap_or(true);
        let entries = directory.chains().map(|(id, chain)| entry_of(id, &chain, last)).collect();
        directory.change_catalogue(|catalogue| {
            // This also drops a chain whose base was not finished.
            catalogue.chains = entries;
            if is_lost {
                // Nothing tells any more which time was covered.
                catalogue.add_outage(Outage { until: last, ms: physical_ms(last) });
            }
        })?;
        if is_lost {
            self.host.notice(Notice::CatalogueLost);
        }
        let restorable =
            directory.retrying(|listing| listing.last_restorable(last, &KeyRange::default()));
        self.registration.own.restorable = unless_damaged(restorable)?.flatten().unwrap_or(0);
        self.registration.own.written = last.max(directory.head.map_or(0, |head| head.last));
        self.directory = directory;
        Ok(())
    }

    async fn read_history(&mut self) -> Result<HistoryResponse> {
        let history = breaks::read(self.cluster).await?;
        if history.timestamp_ms == 0 {
            let reason =
                "the schedulers keep no record of breaks: upgrade them before the follower";
            return Err(admin::Error::refused(reason).into());
        }
        self.timekeeper.observe(&*self.host.clock, &history, &self.directory.catalogue.wall_times);
        Ok(history)
    }

    /// The state of the raw data behind the last file.
    fn raw_state_after(&self, last: Part) -> Result<RawState> {
        let base = self.directory.plan(last.up_to)?.base;
        if !last.is_base()
            && let Some(state) = self.directory.open_changes(last)?.outline.raw
        {
            return Ok(state);
        }
        // No file has followed raw data yet, so the chain has those of its base.
        let mut reader = self.directory.open_base(base)?.read()?;
        while let Some(block) = reader.next_block()? {
            if block.section != Section::Transactional {
                break;
            }
        }
        Ok(RawState { read_after: 0, has_data: reader.base_so_far().has_raw_data() })
    }

    async fn has_raw_data(&self) -> Result<bool> {
        for cf in Section::ALL.into_iter().filter_map(Section::raw_cf) {
            let first_key = ScanOptions {
                limit: Some(1),
                keys_only: true,
                ..ScanOptions::prefix(self.prefix())
            };
            if self.cluster.scan_raw(cf, first_key).next().await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn raw_feed(&self) -> Result<RawFeed<'a>> {
        let region_starts = self.cluster.region_starts().await?;
        Ok(RawFeed::new(self.cluster, self.prefix()).split_at(region_starts))
    }

    /// Registers the backup, and then removes the barriers of an earlier version's follower.
    async fn register(&mut self, position: u64) -> Result {
        self.registration.begin(position).await?;
        for barrier in self.registration.earlier_barriers().await? {
            barriers::remove(self.cluster, barrier.name()).await?;
        }
        Ok(())
    }

    /// Begins a new chain, after [`Follower::resume`] has found none.
    pub(super) async fn begin_chain(&mut self) -> Result<Chain<'a>> {
        // Raw keys that the base's moment has may all be deleted before the save reads them.
        let had_data = self.has_raw_data().await?;
        let id = self.cluster.timestamp().await?;
        self.enter_chain(id).await?;
        self.register(id).await?;
        self.host.notice(Notice::SavingBase);

        // The first pass then reads only the raw keys that have changed since before the save.
        let mut feed = self.raw_feed().await?;
        feed.skip_to_present().await?;
        let base = Part::base(id, id);
        let saved = self.save_base(base).await?;
        self.host.notice(Notice::BaseSaved(&saved.path, &saved.summary));

        let has_data = had_data || saved.summary.has_raw_data();
        let history = self.registration.report(id).await?;
        let is_unbroken = breaks::after(&history, id, &self.prefix()).is_empty()
            && self.registration.check(&history, id).is_none();
        let is_exact = is_unbroken && !has_data;
        self.directory.change_catalogue(|catalogue| {
            catalogue.chains.last_mut().expect("the chain was entered").is_base_exact = is_exact;
        })?;
        self.finish_file(id, is_exact.then_some(id)).await?;

        let raw = RawChanges::new(self.cluster, feed, RawState { read_after: 0, has_data });
        Ok(Chain::new(self.cluster, self.prefix(), base, raw))
    }

    /// Adds a chain to the catalogue.
    async fn enter_chain(&mut self, id: u64) -> Result {
        let last = self.directory.last_file();
        if id <= last {
            let time = text::time(last);
            return Err(Error::Usage(format!(
                "the backup reaches until {time}, which is ahead of the cluster: use a new directory"
            )));
        }
        if last > 0 {
            // A loss may have followed whatever has ended the last chain.
            let history = breaks::read(self.cluster).await?;
            if let Some(loss) = breaks::loss_after(&history, last, &self.prefix()) {
                self.record_end(last, &ChainEnd::Break(loss.into()))?;
            }
            self.host.notice(Notice::NotCovered(last));
        }
        self.directory.change_catalogue(|catalogue| {
            self.timekeeper.record_wall_time(catalogue);
            catalogue.chains.push(ChainEntry { id, first: id, is_base_exact: false, end: None });
        })
    }

    async fn save_base(&self, base: Part) -> Result<Saved> {
        let path = self.directory.path_of(base);
        let save = Save { cluster: self.cluster, host: self.host };
        let keep_reporting = async {
            loop {
                self.host.clock.sleep(REPORT_INTERVAL).await;
                // A failed report costs at most one more scan of the raw data.
                let _ = self.registration.report(base.up_to).await;
            }
        };
        tokio::select! {
            biased;
            saved = save.to_base(&path, self.header(base.up_to)) => saved,
            never = keep_reporting => never,
        }
    }
}

/// The entry of a chain that has files. If the catalogue has none, it is derived from the files.
fn entry_of(id: u64, chain: &Directory, last_of_all: u64) -> ChainEntry {
    if let Some(entry) = chain.catalogue.chain(id) {
        return entry.clone();
    }
    let first = chain.bases().next().map_or(id, |base| base.up_to);
    let last = chain.last_file();
    let end = if last < last_of_all {
        Some(End { last, reason: UNKNOWN_END.to_owned(), is_loss: false })
    } else {
        None
    };
    ChainEntry { id, first, is_base_exact: true, end }
}
