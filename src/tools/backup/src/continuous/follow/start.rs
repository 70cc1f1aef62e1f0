//! How a backup process gets a chain: it continues the last one of its directory, or prepares a new
//! one.

use admin::text;
use client::timestamp::physical_ms;
use proto::flotillapb::HistoryResponse;

use super::Follower;
use super::chain::Chain;
use super::checkpoint::Checkpoint;
use super::gaps::ending_break;
use super::raw::RawChanges;
use crate::breaks;
use crate::continuous::catalogue::{ChainEntry, End, Outage};
use crate::continuous::coverage::UNKNOWN_END;
use crate::continuous::directory::Directory;
use crate::continuous::names::Part;
use crate::continuous::records::Head;
use crate::error::{Error, Result, unless_damaged};
use crate::format::{KeyRange, RawState, Section};
use crate::notice::{ChainEnd, Notice};
use crate::raw_feed::RawFeed;

impl<'a> Follower<'a> {
    /// Continues the last chain, and returns whether that is possible. Otherwise the catalogue gets
    /// the reason.
    pub(super) async fn resume(&mut self) -> Result<bool> {
        self.read_directory()?;
        if let Some(end) = self.end_during_copy.take() {
            let recorded = self
                .record_end_during_copy(&end)
                .and_then(|()| self.directory.give_up_copy(self.host));
            recorded.inspect_err(|_| self.end_during_copy = Some(end))?;
        }
        let position = self.directory.last_file();
        let history = self.read_history().await?;
        let own = &self.registration.own;
        let has_expired = self.registration.has_expired(position).await?;
        let end_by_registration = match self.registration.check(&history, position) {
            None if has_expired => Some(ChainEnd::Collected),
            end => end,
        };

        // A copy takes a new id, and so leaves its original's registration and barriers alone.
        let is_copy = self.registration.is_id_used_elsewhere(&history);
        let id = if is_copy { self.cluster.timestamp().await? } else { own.id };
        self.directory.write_head(Head { id, last: own.written })?;
        self.registration.own.id = id;
        if !is_copy && self.resume_copy(&history).await? {
            return Ok(true);
        }
        self.directory.give_up_copy(self.host)?;

        let Some(last) = self.directory.parts().find(|part| part.up_to == position) else {
            return Ok(false);
        };
        let raw_state = unless_damaged(self.raw_state_after(last))?;
        if let Some(end) = self.end_by_cluster(&history, position, end_by_registration)? {
            self.record_end(position, &end)?;
        } else if raw_state.is_none() {
            self.record_end(position, &ChainEnd::Damaged)?;
        }
        let Some(raw_state) = raw_state else { return Ok(false) };
        if self.directory.catalogue.end_of(last.chain).is_some() {
            return Ok(false);
        }

        self.registration.own.read = position;
        if is_copy {
            self.registration.begin(position).await?;
        } else {
            self.registration.report(position).await?;
        }
        let fits = |checkpoint: &Checkpoint| {
            checkpoint.chain == last.chain && checkpoint.position <= position
        };
        let feed = match Checkpoint::read(&self.directory)?.filter(fits) {
            Some(checkpoint) => RawFeed::new(self.cluster, self.prefix()).resume(checkpoint.spans),
            None => self.raw_feed().await?,
        };
        let raw = RawChanges::new(self.cluster, feed, raw_state, position);
        self.take_chain(Chain::new(self.cluster, self.prefix(), last, raw));
        Ok(true)
    }

    /// Why the cluster's state keeps the last chain from going on after `position`, if it does.
    /// A break in history takes precedence over what the registration shows.
    fn end_by_cluster(
        &self,
        history: &HistoryResponse,
        position: u64,
        end_by_registration: Option<ChainEnd>,
    ) -> Result<Option<ChainEnd>> {
        // Exactly the backup processes that cover raw data register their backups.
        let follows_raw_data = unless_damaged(self.directory.follows_raw_data_at(position))?;
        let was_registered = follows_raw_data.unwrap_or(false);
        if let Some(found) = ending_break(history, position, &self.prefix()) {
            return Ok(Some(ChainEnd::Break(found.into())));
        }
        match end_by_registration {
            Some(ChainEnd::NotRegistered | ChainEnd::ClusterWentBack) if !was_registered => {
                Ok(Some(ChainEnd::BarrierLost))
            }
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
        let mut has_data = false;
        while !has_data && let Some(block) = reader.next_block()? {
            has_data = block.section != Section::Transactional;
        }
        Ok(RawState { read_after: 0, has_data })
    }

    pub(super) async fn raw_feed(&self) -> Result<RawFeed<'a>> {
        let region_starts = self.cluster.region_starts().await?;
        Ok(RawFeed::new(self.cluster, self.prefix()).split_at(region_starts))
    }

    /// Checks that a chain can begin at the timestamp `now`, and records how the last one has
    /// ended.
    pub(super) async fn prepare_new_chain(&mut self, now: u64) -> Result {
        let last = self.directory.last_file();
        if now <= last {
            let time = text::time(last);
            return Err(Error::Usage(format!(
                "the backup reaches until {time}, which is ahead of the cluster: use a new directory"
            )));
        }
        let history = breaks::read(self.cluster).await?;
        self.record_loss_after_last_chain(&history)?;
        if last > 0 {
            self.host.notice(Notice::NotCovered(last));
        }
        if let Some(open) = ending_break(&history, now, &self.prefix()) {
            let what = breaks::describe(&open);
            return Err(Error::BrokenHistory(format!(
                "no base can be saved, because the cluster has {what}"
            )));
        }
        self.directory.change_catalogue(|catalogue| self.timekeeper.record_wall_time(catalogue))
    }

    /// Records a loss behind the last file as the end of the last chain, in place of any other.
    pub(super) fn record_loss_after_last_chain(&mut self, history: &HistoryResponse) -> Result {
        let last = self.directory.last_file();
        match breaks::loss_after(history, last, &self.prefix()) {
            Some(loss) if last > 0 => self.record_end(last, &ChainEnd::Break(loss.into())),
            _ => Ok(()),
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
    let is_base_exact = chain.is_base_exact(Part::base(id, id)).unwrap_or(false);
    ChainEntry { id, first, is_base_exact, end }
}
