//! Which moments of a continuous backup are restorable, and whether all its files are there.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use admin::text;

use super::directory::{Directory, following};
use super::names::{CATALOGUE, Part};
use crate::error::{Error, Result, unless_damaged};
use crate::format::{Gap, GapCause, KeyRange, STEP_MAX, Section};
use crate::host::Host;
use crate::notice::Notice;

/// The reason for the end of a chain that was written without a catalogue.
pub(super) const UNKNOWN_END: &str = "the backup process needed a new base";

/// A time without gaps, except for the steps between the moments of its raw data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The timestamps of the moments.
    pub moments: RangeInclusive<u64>,
    /// Their wall times, in Unix milliseconds.
    pub wall_ms: RangeInclusive<u64>,
    /// Why the next moment is not restorable; `None` at the end of the backup.
    pub end: Option<String>,
}

impl Directory {
    /// The gaps that a moment lies in.
    pub(crate) fn gaps_at(&self, at: u64, keys: &KeyRange) -> Result<Vec<Gap>> {
        let mut gaps = self.gaps_of(self.parts().filter(|part| part.has_moment(at)), keys)?;
        gaps.retain(|gap| gap.contains(at));
        Ok(gaps)
    }

    /// The moment before the step in which `at` lies, or else `at` itself.
    pub(crate) fn before_step(&self, at: u64, keys: &KeyRange) -> Result<u64> {
        if !self.gaps_at(at, keys)?.iter().any(Gap::may_be_step) {
            return Ok(at);
        }
        let is_near = |part: &Part| {
            part.after <= at.saturating_add(STEP_MAX) && part.up_to >= at.saturating_sub(STEP_MAX)
        };
        let (steps, _) = self.separate_steps(self.gaps_of(self.parts().filter(is_near), keys)?);
        Ok(steps.iter().find(|step| step.contains(at)).map_or(at, |step| step.after))
    }

    /// Whether a transaction has changed a key with this prefix in `(after, up_to]`.
    pub(crate) fn has_commits(&self, after: u64, up_to: u64, prefix: &[u8]) -> Result<bool> {
        let changes = self.parts().filter(|part| part.after < part.up_to);
        for part in changes.filter(|part| part.after < up_to && after < part.up_to) {
            for version in self.open_changes(part)?.versions()? {
                let version = version?;
                if version.section != Section::Transactional {
                    break;
                }
                let is_between = after < version.timestamp && version.timestamp <= up_to;
                if is_between && version.key.starts_with(prefix) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the steps, and the other gaps. A step has a restorable moment on either side.
    fn separate_steps(&self, mut gaps: Vec<Gap>) -> (Vec<Gap>, Vec<Gap>) {
        Gap::join_adjacent(&mut gaps);
        let mut others = gaps.clone();
        others.retain(|gap| gap.cause != GapCause::RawDataNotRead);
        let spans = self.spans();
        gaps.into_iter().partition(|gap| {
            let has_files =
                |span: &RangeInclusive<u64>| *span.start() <= gap.after && gap.up_to < *span.end();
            let touches = |other: &Gap| other.after <= gap.up_to && gap.after <= other.up_to;
            gap.may_be_step() && spans.iter().any(has_files) && !others.iter().any(touches)
        })
    }

    fn gaps_of(&self, parts: impl Iterator<Item = Part>, keys: &KeyRange) -> Result<Vec<Gap>> {
        let mut gaps = Vec::from_iter(self.catalogue.gaps());
        for part in parts {
            if !part.is_base() {
                gaps.append(&mut self.open_changes(part)?.outline.gaps);
            } else if !self.is_base_exact(part)? {
                let cause = GapCause::BaseNotExact;
                let after = part.up_to.saturating_sub(1);
                gaps.push(Gap { cause, keys: KeyRange::default(), after, up_to: part.up_to });
            }
        }
        gaps.retain(|gap| gap.keys.overlaps(keys));
        Ok(gaps)
    }

    /// Whether the moment of a base has no raw data from later. Without the catalogue, the file
    /// that follows a saved base tells whether it may have any.
    pub(super) fn is_base_exact(&self, base: Part) -> Result<bool> {
        if let Some(entry) = self.catalogue.chain(base.up_to) {
            return Ok(entry.is_base_exact);
        }
        match following(self.parts(), base).next() {
            Some(next) if base.up_to == base.chain => {
                let raw = unless_damaged(self.open_changes(next))?.map(|file| file.outline.raw);
                Ok(raw.is_some_and(|raw| raw.is_none_or(|raw| !raw.has_data)))
            }
            _ => Ok(true),
        }
    }

    /// Whether the backup process of this moment has covered raw data, as all since version 0.1.2
    /// do.
    pub(crate) fn follows_raw_data_at(&self, at: u64) -> Result<bool> {
        match self.parts().find(|part| part.contains(at)) {
            Some(part) => Ok(self.open_changes(part)?.covers_raw_data()),
            None => Ok(false),
        }
    }

    /// The last moment up to `at` at which these keys are restorable.
    pub(crate) fn last_restorable(&self, mut at: u64, keys: &KeyRange) -> Result<Option<u64>> {
        let spans = self.spans();
        while let Some(span) = spans.iter().rfind(|span| *span.start() <= at) {
            at = at.min(*span.end());
            match self.gaps_at(at, keys)?.iter().map(|gap| gap.after).min() {
                Some(before_gaps) => at = before_gaps,
                None => return Ok(Some(at)),
            }
        }
        Ok(None)
    }

    /// All moments at which these keys are restorable, the oldest first. A file whose header cannot
    /// be read counts as missing.
    pub(crate) fn restorable_spans(&mut self, host: &Host, keys: &KeyRange) -> Result<Vec<Span>> {
        let gaps = match self.retrying(|listing| listing.read_headers(listing.parts(), keys)) {
            Err(Error::Unreadable(_)) => self.leave_out_damaged_files(host, keys)?,
            gaps => gaps?,
        };
        if self.has_lost_catalogue().unwrap_or(false) {
            host.notice(Notice::CatalogueLost);
        }
        let (_, mut gaps) = self.separate_steps(gaps);
        gaps.sort_by_key(|gap| gap.after);
        let mut restorable = Vec::new();
        for files in self.spans() {
            restorable.append(&mut self.between_gaps(files, &gaps));
        }
        Ok(restorable)
    }

    /// Works like [`Directory::gaps_of`], and also opens the bases.
    fn read_headers(&self, parts: impl Iterator<Item = Part>, keys: &KeyRange) -> Result<Vec<Gap>> {
        let parts: Vec<Part> = parts.collect();
        for base in parts.iter().filter(|part| part.is_base()) {
            self.open_base(*base)?;
        }
        self.gaps_of(parts.into_iter(), keys)
    }

    /// Removes the files with unreadable headers from the listing. Returns the gaps of the others.
    fn leave_out_damaged_files(&mut self, host: &Host, keys: &KeyRange) -> Result<Vec<Gap>> {
        let mut gaps = Vec::new();
        for part in Vec::from_iter(self.parts()) {
            match self.read_headers([part].into_iter(), keys) {
                Err(error @ Error::Unreadable(_)) => {
                    host.notice(Notice::FileLeftOut(&error));
                    self.remove_from_listing(part);
                }
                found => gaps.append(&mut found?),
            }
        }
        Ok(gaps)
    }

    /// Splits the moments of consecutive files at `gaps`, which are sorted by their start.
    fn between_gaps(&self, files: RangeInclusive<u64>, gaps: &[Gap]) -> Vec<Span> {
        let span = |first, last, end| Span {
            moments: first..=last,
            wall_ms: self.wall_ms(first)..=self.wall_ms(last),
            end,
        };
        let (mut first, last) = files.into_inner();
        let mut spans = Vec::new();
        for gap in gaps.iter().take_while(|gap| gap.after < last) {
            if first <= gap.after {
                spans.push(span(first, gap.after, Some(gap.to_string())));
            }
            first = first.max(gap.up_to.saturating_add(1));
        }
        let end_of_files = self.why_files_end_at(last);
        if first <= last {
            spans.push(span(first, last, end_of_files));
        } else if let Some(Span { end: Some(reason), .. }) = spans.last_mut()
            && let Some(end_of_files) = end_of_files
        {
            *reason += &format!(", and then {end_of_files}");
        }
        spans
    }

    fn why_files_end_at(&self, last: u64) -> Option<String> {
        let chain = self.parts().find(|part| part.up_to == last)?.chain;
        if last < self.expected_end_of(chain) {
            return Some("a file is missing or damaged".to_owned());
        }
        match self.catalogue.end_of(chain) {
            Some(end) => Some(end.reason.clone()),
            None if last < self.last_file() => Some(UNKNOWN_END.to_owned()),
            None => None,
        }
    }

    /// The last moment of a chain, as far as its files, the catalogue and the head tell.
    fn expected_end_of(&self, chain: u64) -> u64 {
        let parts = self.parts().filter(|part| part.chain == chain);
        let mut last = parts.map(|part| part.up_to).max().unwrap_or(0);
        if let Some(end) = self.catalogue.end_of(chain) {
            last = last.max(end.last);
        }
        let is_newest = self.parts().all(|part| part.chain <= chain);
        if is_newest && let Some(head) = self.head {
            last = last.max(head.last);
        }
        last
    }

    /// Whether the catalogue is missing or damaged, although this backup has had one.
    pub(crate) fn has_lost_catalogue(&self) -> Result<bool> {
        Ok(!self.has_catalogue && self.follows_raw_data_at(self.last_file())?)
    }

    /// Reads all files that are not in `checked`, and adds them to it. Fails with a list of all
    /// that are damaged or missing.
    pub(crate) fn check_all(&self, host: &Host, checked: &mut BTreeSet<Part>) -> Result {
        self.warn_of_removed_chains(host);
        let mut problems = self.missing_files();
        if self.has_lost_catalogue()? {
            problems.push(format!("{CATALOGUE} is missing or damaged"));
        }
        let unchecked: Vec<Part> = self.parts().filter(|part| !checked.contains(part)).collect();
        let progress = host.observer.progress("verifying", unchecked.len() as u64);
        for (count, part) in (1..).zip(unchecked) {
            match self.check_file(part) {
                Ok(()) => {
                    checked.insert(part);
                }
                Err(Error::Unreadable(problem)) => problems.push(problem),
                Err(error) => return Err(error),
            }
            progress.set(count, 0);
        }
        if problems.is_empty() {
            return Ok(());
        }
        Err(Error::Unreadable(format!(
            "{}: the last moment is intact, but the backup is not:\n  {}",
            text::path(&self.path),
            problems.join("\n  ")
        )))
    }

    fn check_file(&self, part: Part) -> Result {
        if part.is_base() {
            return self.open_base(part)?.check();
        }
        self.open_changes(part)?.versions()?.try_for_each(|version| version.map(drop))
    }

    /// Warns of ended chains that have not expired, but have no files. That is no error, because
    /// removing a whole chain is how an operator gives it up.
    fn warn_of_removed_chains(&self, host: &Host) {
        for entry in &self.catalogue.chains {
            let Some(end) = &entry.end else { continue };
            let has_files = self.parts().any(|part| part.chain == entry.id);
            if end.last >= self.catalogue.kept_from && !has_files {
                host.notice(Notice::ChainRemoved(&self.describe(entry.first)));
            }
        }
    }

    /// Describes the chains that do not have all the moments that they should.
    fn missing_files(&self) -> Vec<String> {
        let kept_from = self.catalogue.kept_from;
        let mut problems = Vec::new();
        for (id, chain) in self.chains() {
            let in_catalogue = self.catalogue.chain(id).map(|entry| entry.first);
            let first_base = chain.bases().next().map(|base| base.up_to);
            let first = in_catalogue.or(first_base).unwrap_or(id).max(kept_from);
            let last = self.expected_end_of(id);
            let reach = chain.spans().into_iter().find(|span| span.contains(&first));
            let first_missing = reach.map_or(first, |span| span.end().saturating_add(1));
            if first_missing <= last {
                problems.push(format!("a file of {} is missing", self.describe(first_missing)));
            }
        }
        problems
    }
}
