//! Opens and closes breaks.
//!
//! | cause | opened by | closed by |
//! |---|---|---|
//! | a restore | a request, or a mark | the removal of its last mark |
//! | a directory copied back | `store restore` | the next start of that store, or its removal |
//! | any other | a request | a request, or the end of its time to live |
//!
//! A user gives up an operation without marks by removing the barrier with the name of its break,
//! although there is no such barrier.

use std::collections::BTreeSet;

use proto::barriers::{LASTING_SECONDS, MARK_TIMESTAMP, READER_PREFIX, RESTORE_PREFIX};
use proto::flotillapb::HistoryBreak;
use proto::flotillapb::history_break::Cause;
use proto::flotillapb::history_request::OpenBreak;
use proto::ids::StoreId;
use proto::limits::LOGICAL_BITS;

use super::{Draft, ranges};
use crate::core::error::{check_length, refused};
use crate::core::gc::BARRIER_NAME_BYTES_MAX;
use crate::core::{Change, Error, Scheduler};

/// Requests may open this many breaks of one cause at a time.
pub(super) const OPEN_MAX: usize = 128;
/// The name of an import may contain the prefix of its gateway, with escapes.
const NAME_BYTES_MAX: usize = 2048;

/// The name of the break of a mark: `restore/BACKUP` for `restore/BACKUP/KEYS`.
pub(super) fn restore_of_mark(mark: &str) -> Option<&str> {
    let (restore, keys) = mark.rsplit_once('/')?;
    (restore.starts_with(RESTORE_PREFIX) && keys.parse::<u64>().is_ok()).then_some(restore)
}

/// A break over all keys, without its times.
pub(super) fn over_all_keys(cause: Cause, name: &str) -> HistoryBreak {
    HistoryBreak { cause: cause.into(), name: name.to_owned(), ..HistoryBreak::default() }
}

fn copied_back(store: StoreId) -> HistoryBreak {
    over_all_keys(Cause::DirectoryCopiedBack, &format!("store/{store}"))
}

/// Whether `known` is open, and `asked` repeats its request. Except for a restore, an operation may
/// have several breaks, with disjoint ranges.
pub(super) fn is_open_as(known: &HistoryBreak, asked: &HistoryBreak) -> bool {
    known.is_open()
        && known.cause == asked.cause
        && known.name == asked.name
        && (known.cause() == Cause::Restore || known.overlaps(&asked.start_key, &asked.end_key))
}

fn is_empty_range(start: &[u8], end: &[u8]) -> bool {
    !end.is_empty() && start >= end
}

/// The break that a request describes, without its times.
fn parse(request: &OpenBreak) -> Result<HistoryBreak, Error> {
    check_length("name", &request.name, 1..=NAME_BYTES_MAX)?;
    if request.name.contains(char::is_control) {
        return Err(Error::invalid("name", "has a control character"));
    }
    if is_empty_range(&request.start_key, &request.end_key) {
        return Err(Error::invalid("end_key", "must be empty or above start_key"));
    }
    if request.ttl_seconds > LASTING_SECONDS {
        return Err(Error::invalid("ttl_seconds", format!("is above {LASTING_SECONDS}")));
    }
    let name = if request.cause() == Cause::Restore {
        check_length("name", &request.name, 1..=BARRIER_NAME_BYTES_MAX)?;
        if request.ttl_seconds != 0 {
            return Err(Error::invalid("ttl_seconds", "must be 0 for a restore"));
        }
        let restore = restore_of_mark(&request.name);
        restore.ok_or_else(|| Error::invalid("name", "must be restore/BACKUP/KEYS"))?
    } else if [RESTORE_PREFIX, READER_PREFIX].iter().any(|kind| request.name.starts_with(kind)) {
        return Err(Error::invalid("name", "is reserved for barriers"));
    } else {
        &request.name
    };
    let (start_key, end_key) = ranges::shortened(&request.start_key, &request.end_key);
    Ok(HistoryBreak { start_key, end_key, ..over_all_keys(request.cause(), name) })
}

impl Draft {
    pub(super) fn open_as_asked(&mut self, request: &OpenBreak) -> Result<(), Error> {
        let mut asked = parse(request)?;
        if request.ttl_seconds != 0 {
            asked.expires = self.begin + ((request.ttl_seconds * 1000) << LOGICAL_BITS);
        }
        let known = self.open_breaks().find(|known| is_open_as(known, &asked));
        let is_new = known.is_none();
        let adds_keys = known.is_none_or(|known| !ranges::contains(known, &asked));
        // An edit may overlap an unfinished restore, because users delete what that has left.
        if adds_keys && matches!(asked.cause(), Cause::Restore | Cause::Import) {
            self.check_restore_within_prefix(&asked)?;
            self.check_only_writer(&asked)?;
        }
        if is_new && self.open_breaks().filter(|one| one.cause == asked.cause).count() >= OPEN_MAX {
            return refused(format!("{OPEN_MAX} operations of this kind are unfinished already"));
        }
        self.claim_gateway_prefixes(&request.gateway_prefixes)?;
        if is_new && asked.cause() == Cause::Restore {
            self.barriers.check_room(&request.name, self.wall_ms)?;
            self.set_mark(&request.name);
        }
        self.open(asked);
        Ok(())
    }

    pub(super) fn close_as_asked(&mut self, request: &OpenBreak) -> Result<(), Error> {
        let asked = parse(request)?;
        if asked.cause() == Cause::Restore {
            return Err(Error::invalid("close", "a restore ends with the removal of its marks"));
        }
        self.record_closed(&asked);
        Ok(())
    }

    /// Closes a break. If it is not open, it begins now.
    pub(super) fn record_closed(&mut self, asked: &HistoryBreak) {
        self.open(asked.clone());
        self.close_if(|known| is_open_as(known, asked));
    }

    /// Closes the breaks with this name, unless they have marks.
    pub(super) fn give_up(&mut self, name: &str) {
        self.close_if(|one| one.name == name && one.cause() != Cause::Restore);
    }

    /// Opens and closes the breaks of restores according to the marks. A mark does not tell the
    /// range of its restore.
    pub(super) fn follow_marks(&mut self) {
        let marked: BTreeSet<String> =
            self.barriers.marks().filter_map(restore_of_mark).map(str::to_owned).collect();
        self.close_if(|one| one.cause() == Cause::Restore && !marked.contains(&one.name));
        for restore in marked {
            if self.open_breaks().all(|one| one.name != restore) {
                self.open(over_all_keys(Cause::Restore, &restore));
            }
        }
    }

    pub(super) fn set_mark(&mut self, name: &str) {
        self.barriers.set(name, MARK_TIMESTAMP, self.wall_ms + LASTING_SECONDS * 1000);
    }

    /// The marks of the restore whose break has this name.
    pub(super) fn marks_of(&self, restore: &str) -> Vec<String> {
        let marks = self.barriers.marks().filter(|mark| restore_of_mark(mark) == Some(restore));
        marks.map(str::to_owned).collect()
    }

    pub(super) fn open_breaks(&self) -> impl Iterator<Item = &HistoryBreak> {
        self.breaks.breaks.iter().filter(|one| one.is_open())
    }

    /// Refuses a restore or an import while another one has some of its keys.
    fn check_only_writer(&self, asked: &HistoryBreak) -> Result<(), Error> {
        let mut others = self.open_breaks().filter(|other| {
            !other.cause().rewrites_past()
                && !is_open_as(other, asked)
                && other.overlaps(&asked.start_key, &asked.end_key)
        });
        let Some(other) = others.next() else { return Ok(()) };
        refused(match self.marks_of(&other.name).first() {
            Some(mark) => format!(
                "another restore into these keys is unfinished. If it is not running, continue it \
                 with `backup restore PATH --resume`, or give it up with `gc barriers rm {mark}`"
            ),
            None => format!(
                "an import into these keys is unfinished. If it is not running, repeat it, or give \
                 it up with `gc barriers rm {}`",
                other.name
            ),
        })
    }

    /// Opens a break, or renews and widens the one that is open.
    fn open(&mut self, asked: HistoryBreak) {
        let breaks = &mut self.breaks.breaks;
        match breaks.iter_mut().find(|known| is_open_as(known, &asked)) {
            Some(known) => {
                ranges::widen(known, &asked);
                known.expires = asked.expires;
            }
            None => breaks.push(HistoryBreak { begin: self.begin, wall_ms: self.wall_ms, ..asked }),
        }
    }

    fn close_if(&mut self, is_over: impl Fn(&HistoryBreak) -> bool) {
        for one in self.breaks.breaks.iter_mut().filter(|one| one.is_open() && is_over(one)) {
            one.end = self.end;
            one.expires = 0;
        }
    }
}

impl Scheduler {
    /// Opens the break of a store that may now start from an older copy of its directory.
    pub(in crate::core) fn open_break_of_copy(
        &mut self,
        store: StoreId,
        change: &mut Change,
    ) -> Result<(), Error> {
        let mut draft = self.draft(self.latest_time_ms(self.time.unix_ms()));
        draft.open(copied_back(store));
        self.write_draft(&mut draft, change)
    }

    /// Closes the break of [`Self::open_break_of_copy`], if it is open: the store has started.
    pub(in crate::core) fn close_break_of_copy(
        &mut self,
        store: StoreId,
        change: &mut Change,
    ) -> Result<(), Error> {
        let mut draft = self.draft(self.time.unix_ms());
        draft.close_if(|one| is_open_as(one, &copied_back(store)));
        self.write_draft(&mut draft, change)
    }

    /// Closes the breaks that no request will close. It also completes the records of
    /// releases before 0.1.2, which have barriers, but no breaks or registrations.
    pub(super) fn close_finished(&self, draft: &mut Draft) {
        draft.convert_old_barriers();
        draft.follow_marks();
        let now = draft.begin;
        draft.close_if(|one| one.expires != 0 && one.expires <= now);
        draft.close_if(|one| self.is_finished_copy(one));
    }

    /// Whether this is the break of a directory that was copied back, and its store has since
    /// started or been removed.
    fn is_finished_copy(&self, open: &HistoryBreak) -> bool {
        if open.cause() != Cause::DirectoryCopiedBack {
            return false;
        }
        self.stores.iter().any(|store| {
            let has_started = store.meta.incarnation != 0;
            (has_started || store.is_tombstone()) && is_open_as(open, &copied_back(store.id()))
        })
    }
}
