//! How the backup process begins a bulk copy, takes it up after a restart, and finishes it.
//!
//! A copy begins with a checkpoint, before any file behind it. Until it is finished, the head stays
//! as it is, the catalogue lacks it, and the backup's barrier holds the versions that the copy
//! needs.

use client::timestamp::physical_ms;
use proto::flotillapb::HistoryResponse;

use super::Follower;
use super::bulk::{BulkCopy, CopyState, Layout};
use super::chain::{Chain, Interruption};
use super::checkpoint::Checkpoint;
use super::gaps::{destroyed_during_copy, ending_break};
use super::raw::RawChanges;
use crate::breaks;
use crate::continuous::catalogue::{Catalogue, ChainEntry, Outage};
use crate::continuous::names::{Name, Part};
use crate::continuous::pieces::{PieceWriter, WrittenPiece};
use crate::error::{Result, unless_damaged};
use crate::format::{Outline, RawState, Summary, Version};
use crate::notice::{ChainEnd, Notice};
use crate::raw_feed::RawFeed;

impl<'a> Follower<'a> {
    /// Begins a new chain, whose base is still to be copied. It begins none if the cluster forgets
    /// the backup meanwhile.
    pub(super) async fn begin_base(&mut self) -> Result {
        // From now on the stores note changed raw keys, and the versions are held.
        let now = self.cluster.timestamp().await?;
        self.prepare_new_chain(now).await?;
        self.registration.begin(now).await?;
        self.host.notice(Notice::SavingBase);

        // Whatever happens to raw keys after their cursors were taken comes as a change.
        let mut feed = self.raw_feed().await?;
        feed.skip_to_present().await?;
        let layout = Layout::read(self.cluster, self.prefix(), self.piece_bytes).await?;
        let raw_tasks = layout.find_raw_tasks(self.cluster).await?;
        let raw_state = RawState { read_after: 0, has_data: !raw_tasks.is_empty() };

        let id = self.cluster.timestamp().await?;
        self.registration.own.read = id;
        let history = self.registration.report(now).await?;
        // The reads above may have waited through a loss. The new chain sees only later ones.
        self.record_loss_after_last_chain(&history)?;
        if let Some(end) = self.registration.check(&history, now) {
            return self.record_end(self.directory.last_file(), &end);
        }

        let base = Part::base(id, id);
        let outline = Outline { raw: Some(raw_state), ..Outline::default() };
        let state = layout.plan_base(base, &outline, raw_tasks);
        let chain = Chain::new(
            self.cluster,
            self.prefix(),
            base,
            RawChanges::new(self.cluster, feed, raw_state, id),
        );
        let checkpoint = Checkpoint { copy: Some(state.clone()), ..chain.checkpoint() };
        self.write_checkpoint(checkpoint, Some(base))?;
        self.take_chain(chain);
        self.take_copy(base, outline, state);
        Ok(())
    }

    /// Leaves the commits that the chain's watch has not read to a copy, and lets the chain go on
    /// from the present.
    pub(super) async fn begin_backlog(
        &mut self,
        period: Part,
    ) -> std::result::Result<(), Interruption> {
        let changed = self
            .cluster
            .changed_ranges(&self.prefix())
            .with_commits(period.after, period.up_to)
            .await?;
        let layout = Layout::read(self.cluster, self.prefix(), self.piece_bytes).await?;
        let piece_number = self.cluster.timestamp().await?;
        let (history, end_by_registration) = self.report_read(period).await?;
        let chain = self.chain.as_ref().expect("only a chain has a backlog");
        let outline = chain.check_backlog(period, &history)?;
        if let Some(end) = end_by_registration {
            return Err(Interruption::Ended(end));
        }

        let mut state = layout.plan_backlog(period, &outline, changed);
        let mut raw_piece =
            PieceWriter::new(&self.host.files, &self.directory.path, period, piece_number);
        chain.raw_versions(period).into_iter().try_for_each(|version| raw_piece.append(version))?;
        state.pieces.extend(raw_piece.publish()?);
        let checkpoint =
            Checkpoint { position: period.up_to, copy: Some(state.clone()), ..chain.checkpoint() };
        self.write_checkpoint(checkpoint, Some(period))?;

        self.host.notice(Notice::ReadingBacklog(period.after));
        self.chain.as_mut().expect("the chain has stayed").skip(period);
        self.take_copy(period, outline, state);
        Ok(())
    }

    fn take_copy(&mut self, period: Part, outline: Outline, state: CopyState) {
        let has_raw_base = period.is_base() && outline.raw.is_some_and(|raw| raw.has_data);
        self.chain.as_mut().expect("a copy belongs to a chain").on_copy_begun(has_raw_base);
        self.registration.held_by_copy = Some(period.after);
        self.copy = Some(BulkCopy::new(
            (self.cluster, self.host),
            &self.directory.path,
            period,
            outline,
            state,
        ));
    }

    /// Goes on with the unfinished copy of the directory, and with the chain behind it, if both are
    /// intact and the cluster allows it. Returns whether they are.
    pub(super) async fn resume_copy(&mut self, history: &HistoryResponse) -> Result<bool> {
        let Some(period) = self.directory.unfinished_copy() else { return Ok(false) };
        let Some(mut checkpoint) = Checkpoint::read(&self.directory)? else { return Ok(false) };
        let Some(state) = checkpoint.copy.take() else { return Ok(false) };
        let Some(outline) = Outline::decode(&state.outline, period) else { return Ok(false) };
        let last_file = self.directory.last_hidden_file(period);
        let last = last_file.unwrap_or(period);
        if checkpoint.position > last.up_to || !self.has_all_before(period, &state) {
            return Ok(false);
        }
        let raw_state = match last_file {
            Some(file) => {
                unless_damaged(self.directory.open_changes(file))?.and_then(|file| file.outline.raw)
            }
            None => outline.raw,
        };
        let Some(raw_state) = raw_state else { return Ok(false) };
        if let Some(end) = self.end_of_copy(history, period, last.up_to).await? {
            self.record_end_during_copy(&end)?;
            return Ok(false);
        }

        let is_listed = |number| state.pieces.iter().any(|written| written.piece.number == number);
        self.directory.remove_pieces_except(period, is_listed)?;
        self.registration.own.read = last.up_to;
        let feed = RawFeed::new(self.cluster, self.prefix()).resume(checkpoint.spans);
        let raw = RawChanges::new(self.cluster, feed, raw_state, last.up_to);
        self.take_chain(Chain::new(self.cluster, self.prefix(), last, raw));
        self.take_copy(period, outline, state);
        let copy = self.copy.as_ref().expect("it was just taken");
        self.host.notice(Notice::CopyResumed(copy.progress()));
        Ok(true)
    }

    /// The files that readers see end the last chain. A chain without a base is none of the
    /// catalogue, so a loss during its base is recorded for the chain before it.
    pub(super) fn record_end_during_copy(&mut self, end: &ChainEnd) -> Result {
        if self.directory.unfinished_copy().is_some_and(Part::is_base) {
            self.host.notice(Notice::BaseGivenUp(end));
        }
        self.record_end(self.directory.last_file(), end)
    }

    /// Whether the directory has the pieces of a copy, and ends where that begins.
    fn has_all_before(&self, period: Part, state: &CopyState) -> bool {
        let directory = &self.directory;
        let has_piece = |written: &WrittenPiece| directory.lists_piece(period, written.piece);
        let is_next = match period.is_base() {
            true => directory.last_file() < period.after,
            false => {
                directory.last_file() == period.after
                    && directory.plan(period.after).is_ok()
                    && directory.catalogue.end_of(period.chain).is_none()
            }
        };
        is_next && state.pieces.iter().all(has_piece)
    }

    /// Why the cluster's state keeps a copy from going on, whose chain has reached `position`.
    async fn end_of_copy(
        &self,
        history: &HistoryResponse,
        period: Part,
        position: u64,
    ) -> Result<Option<ChainEnd>> {
        if let Some(found) = ending_break(history, period.after, &self.prefix()) {
            return Ok(Some(ChainEnd::Break(found.into())));
        }
        let has_expired = self.registration.has_expired(period.after).await?;
        Ok(self
            .registration
            .check(history, position)
            .or(has_expired.then_some(ChainEnd::Collected)))
    }

    /// Makes the copy a part of the backup, and with it the files behind it. `history` was read
    /// after all pieces were, and has no break that ends the chain.
    pub(super) async fn finish_copy(&mut self, history: &HistoryResponse) -> Result {
        let (chain, copy) = self.chain.as_ref().zip(self.copy.as_ref()).expect("a copy is read");
        let period = copy.period;
        let position = chain.position;
        let prefix = self.prefix();
        let is_exact_base = period.is_base()
            && !chain.may_have_raw_data()
            && breaks::after(history, period.up_to, &prefix).is_empty();

        self.directory.change_catalogue(|catalogue| {
            enter_copy(catalogue, period, position, is_exact_base);
            catalogue.add_destroyed(destroyed_during_copy(history, period, &prefix));
        })?;
        let unneeded = self.publish(copy)?;
        let checkpoint = chain.checkpoint();
        self.write_checkpoint(checkpoint, None)?;

        self.copy = None;
        self.registration.held_by_copy = None;
        self.chain.as_mut().expect("the chain has stayed").on_copy_finished();
        unneeded.into_iter().try_for_each(|name| self.directory.remove_file(name))?;
        self.finish_file(position, is_exact_base.then_some(period.up_to)).await
    }

    /// Writes the file of the base or the backlog. Returns the pieces that it does not need.
    fn publish(&self, copy: &BulkCopy<'_>) -> Result<Vec<Name>> {
        let period = copy.period;
        let mut written = copy.state.pieces.clone();
        WrittenPiece::sort(&mut written);
        let pieces = Vec::from_iter(written.iter().map(|written| written.piece));
        if !period.is_base() {
            let largest_entry = written.iter().map(|piece| piece.largest_entry).max().unwrap_or(0);
            let outline = Outline { largest_entry, pieces, ..copy.outline.clone() };
            let no_versions = std::iter::empty::<Result<Version>>();
            return self
                .directory
                .write_changes(period, &outline, no_versions)
                .map(|()| Vec::new());
        }
        let header = self.header(period.up_to);
        let unneeded = self.directory.write_base(&header, &written, copy.state.piece_bytes)?;
        let mut summary = Summary::new(header, pieces.iter().map(|piece| piece.file_bytes).sum());
        for piece in &written {
            summary.totals[piece.section as usize].append(piece.totals());
        }
        self.host.notice(Notice::BaseSaved(&self.directory.path_of(period), &summary));
        Ok(unneeded)
    }
}

/// Enters the chain of a base. No moment up to `position` was restorable so far, so retention does
/// not count that time.
fn enter_copy(catalogue: &mut Catalogue, period: Part, position: u64, is_base_exact: bool) {
    if period.is_base() {
        // An earlier attempt may have entered it.
        catalogue.chains.retain(|entry| entry.id != period.chain);
        catalogue.chains.push(ChainEntry {
            id: period.chain,
            first: period.up_to,
            is_base_exact,
            end: None,
        });
    }
    catalogue.add_outage(Outage { until: position, ms: physical_ms(position - period.after) + 1 });
}
