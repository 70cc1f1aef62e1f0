//! What this leader has seen: recent events, and the load of the last two minutes. It is kept in
//! memory, and no decision depends on it.
//!
//! Events of stores have a list of their own, because a lost store causes thousands of elections.
//! The lists are merged by monotonic time, so a clock that is set back does not reorder them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use proto::ids::{RegionId, StoreId};
use proto::metapb::PeerRole;

use crate::core::cluster::region_info::RegionInfo;
use crate::core::cluster::store::{HEARTBEAT_GRACE_MS, StoreCondition, StoreInfo};
use crate::core::cluster::stores::Stores;
use crate::core::monotonic_time::MonotonicTime;
use crate::core::settings::Settings;
use crate::overview::{Event, EventGroup, Sample};

const REGION_EVENTS_KEPT: usize = 4096;
const REGION_EVENTS_LISTED: usize = 50;
const STORE_EVENTS_KEPT: usize = 50;
const SAMPLES_KEPT: usize = 120;

#[derive(Clone, Copy, Debug, PartialEq)]
struct Entry {
    monotonic_ms: u64,
    unix_ms: u64,
    region: RegionId,
    event: RegionEvent,
}

impl Entry {
    fn describe(&self) -> Event {
        let Entry { unix_ms: time_ms, region, event, .. } = *self;
        let (store, what) = event.describe();
        let kind = event.kind().to_owned();
        Event {
            time_ms,
            kind,
            region: Some(region.get()),
            store,
            text: format!("region {region} {what}"),
        }
    }
}

/// A store at the last tick.
#[derive(Clone, Copy, Debug)]
struct Seen {
    condition: StoreCondition,
    is_silent: bool,
    heartbeat_ms: u64,
    /// See [`History::paused_ms`].
    paused_ms: u64,
    start_time: Option<u32>,
}

#[derive(Debug, Default)]
pub(crate) struct History {
    pub(crate) since_ms: u64,
    pub(super) samples: VecDeque<Sample>,
    of_regions: VecDeque<Entry>,
    last_leader_changes: BTreeMap<RegionId, Entry>,
    /// The events of stores, each with its monotonic time.
    of_stores: VecDeque<(u64, Event)>,
    stores: BTreeMap<StoreId, Seen>,
    /// Monotonic time of the last tick.
    tick_ms: u64,
}

fn push<T>(list: &mut VecDeque<T>, item: T, most: usize) {
    if list.len() == most {
        list.pop_front();
    }
    list.push_back(item);
}

impl History {
    /// Begins a leadership with the stores in the records.
    pub(crate) fn begin(&mut self, stores: &Stores, settings: &Settings, now_ms: u64) {
        self.since_ms = now_ms;
        self.tick_ms = now_ms;
        self.stores = stores.iter().map(|s| (s.id(), self.observe(s, settings, now_ms))).collect();
        let event = Event {
            time_ms: now_ms,
            kind: "scheduler_leader".to_owned(),
            text: "the schedulers elected a leader; its events begin here".to_owned(),
            ..Event::default()
        };
        self.of_stores.push_back((now_ms, event));
    }

    /// Moves the start of the leadership and the events of stores along with a jump of the time.
    pub(crate) fn shift_start(&mut self, jump_ms: i64) {
        self.since_ms = self.since_ms.saturating_add_signed(jump_ms);
        for (_, event) in &mut self.of_stores {
            event.time_ms = event.time_ms.saturating_add_signed(jump_ms);
        }
    }

    pub(crate) fn record(&mut self, time: MonotonicTime, region: RegionId, event: RegionEvent) {
        let entry = Entry { monotonic_ms: time.now_ms(), unix_ms: time.unix_ms(), region, event };
        if let RegionEvent::Election { .. } | RegionEvent::Transfer { .. } = event {
            self.last_leader_changes.insert(region, entry);
        } else if let RegionEvent::Merge { source } = event {
            self.last_leader_changes.remove(&source);
        }
        push(&mut self.of_regions, entry, REGION_EVENTS_KEPT);
    }

    /// The time since a store's last heartbeat that lies in long gaps between ticks. In such a gap
    /// the clock has jumped, or this process was paused while heartbeats waited in their sockets.
    fn paused_ms(&self, store: &StoreInfo, now_ms: u64) -> u64 {
        let seen = self.stores.get(&store.id());
        let seen = seen.filter(|seen| seen.heartbeat_ms == store.last_heartbeat_ms);
        let gap_ms = now_ms.saturating_sub(self.tick_ms);
        let pause_ms = if gap_ms > HEARTBEAT_GRACE_MS { gap_ms } else { 0 };
        seen.map_or(0, |seen| seen.paused_ms) + pause_ms.min(store.heartbeat_age_ms(now_ms))
    }

    /// Time until a store's next heartbeat is overdue; 0 if it is.
    pub(crate) fn overdue_in_ms(&self, store: &StoreInfo, settings: &Settings, now_ms: u64) -> u64 {
        store.overdue_in_ms(settings, now_ms, self.paused_ms(store, now_ms))
    }

    fn observe(&self, store: &StoreInfo, settings: &Settings, now_ms: u64) -> Seen {
        Seen {
            condition: store.condition(settings, now_ms),
            is_silent: self.overdue_in_ms(store, settings, now_ms) == 0,
            heartbeat_ms: store.last_heartbeat_ms,
            paused_ms: self.paused_ms(store, now_ms),
            start_time: store.stats.as_ref().map(|stats| stats.start_time),
        }
    }

    /// Records changes of stores, and one sample per second.
    pub(crate) fn tick(&mut self, stores: &Stores, settings: &Settings, time_ms: u64, now_ms: u64) {
        let mut sample = Sample { time_ms, ..Sample::default() };
        for store in stores.iter() {
            let id = store.id();
            let now = self.observe(store, settings, now_ms);
            // A store is back with its first heartbeat, which follows its registration.
            let was_silent = self.stores.get(&id).is_some_and(|before| before.is_silent);
            if was_silent && !now.is_silent && store.last_heartbeat_ms == store.registered_ms {
                continue;
            }
            if !now.is_silent {
                store.add_to(&mut sample);
            }
            let before = self.stores.insert(id, now);
            if let Some((kind, what)) = now.change_from(before) {
                let kind = kind.to_owned();
                let text = format!("store {id} {what}");
                // A loss is dated at the last heartbeat: before the elections that it causes.
                let age_ms = if kind == "store_lost" { store.heartbeat_age_ms(now_ms) } else { 0 };
                let time_ms = time_ms.saturating_sub(age_ms);
                let event = Event { time_ms, kind, region: None, store: Some(id.get()), text };
                push(&mut self.of_stores, (now_ms - age_ms, event), STORE_EVENTS_KEPT);
            }
        }
        self.tick_ms = now_ms;
        if self.samples.back().is_none_or(|last| last.time_ms / 1000 != time_ms / 1000) {
            // The clock may have been set back.
            self.samples.retain(|earlier| earlier.time_ms < time_ms);
            push(&mut self.samples, sample, SAMPLES_KEPT);
        }
    }

    /// Returns events from the newest on. The events of one region include its last change of
    /// leader, however old.
    pub(crate) fn events(&self, of: Option<RegionId>) -> Vec<Event> {
        let is_wanted = |entry: &&Entry| match of {
            Some(region) => entry.region == region || entry.event.other_region() == Some(region),
            None => true,
        };
        let mut entries: Vec<_> =
            self.of_regions.iter().rev().filter(is_wanted).take(REGION_EVENTS_LISTED).collect();
        if let Some(region) = of {
            if let Some(last_change) = self.last_leader_changes.get(&region)
                && !entries.contains(&last_change)
            {
                entries.push(last_change);
            }
            return entries.into_iter().map(Entry::describe).collect();
        }
        let with_time = |entry: &Entry| (entry.monotonic_ms, entry.describe());
        let mut events: Vec<_> = entries.into_iter().map(with_time).collect();
        events.extend(self.of_stores.iter().rev().cloned());
        events.sort_by_key(|(monotonic_ms, _)| Reverse(*monotonic_ms));
        events.into_iter().map(|(_, event)| event).collect()
    }

    /// Groups all events that are kept, from the newest on.
    pub(super) fn event_groups(&self) -> Vec<EventGroup> {
        let mut of_stores: Vec<_> = self.of_stores.iter().collect();
        of_stores.sort_by_key(|(monotonic_ms, _)| *monotonic_ms);
        let mut groups = EventGroups::default();
        for entry in self.of_regions.iter().rev() {
            while let Some((ms, event)) = of_stores.pop_if(|(ms, _)| *ms > entry.monotonic_ms) {
                groups.add_store_event(*ms, event);
            }
            groups.add(entry.event.kind(), entry.monotonic_ms, entry.unix_ms, || entry.describe());
        }
        for (monotonic_ms, event) in of_stores.into_iter().rev() {
            groups.add_store_event(*monotonic_ms, event);
        }
        groups.finish()
    }
}

impl Seen {
    /// Returns the kind of the store's event, and its text without the leading "store N".
    fn change_from(self, before: Option<Seen>) -> Option<(&'static str, String)> {
        let Some(before) = before else { return Some(("store_joined", "joined".to_owned())) };
        let has_restarted = before.start_time.is_some() && before.start_time != self.start_time;
        let new_condition = (before.condition != self.condition).then_some(self.condition);
        let (kind, what) = match new_condition {
            Some(StoreCondition::Tombstone) => ("store_state", "was removed"),
            Some(StoreCondition::Draining) => ("store_state", "is being drained"),
            Some(StoreCondition::Offline) => ("store_state", "was given up or replaced"),
            _ if self.is_silent && !before.is_silent => match self.start_time {
                Some(_) => ("store_lost", "stopped sending heartbeats"),
                None => ("store_lost", "has sent no heartbeat to this leader"),
            },
            _ if before.is_silent && !self.is_silent => {
                let seconds = self.heartbeat_ms.saturating_sub(before.heartbeat_ms).div_ceil(1000);
                return Some(("store_back", format!("is back after {seconds} s")));
            }
            Some(StoreCondition::Down) => ("store_state", "is down: its copies are to be replaced"),
            Some(StoreCondition::Up) => ("store_state", "is in service again"),
            _ if has_restarted => ("store_restarted", "was restarted"),
            _ => return None,
        };
        Some((kind, what.to_owned()))
    }
}

/// A longer pause between two events of a kind ends their group.
const PAUSE_MS_MAX: u64 = 10_000;
const GROUPS_MAX: usize = 30;
const EVENTS_LISTED: usize = 5;

/// Groups events of one kind, so that a burst of elections or splits takes one line of a list. It
/// takes them from the newest to the oldest.
///
/// No group spans the loss, the return or another change of a store: that separates its effects
/// from what happened before.
#[derive(Default)]
struct EventGroups<'a> {
    groups: Vec<EventGroup>,
    open: Vec<OpenGroup<'a>>,
}

/// A group that may still grow. There is at most one of each kind.
struct OpenGroup<'a> {
    kind: &'a str,
    /// The position in [`EventGroups::groups`].
    index: usize,
    /// The monotonic time of the group's oldest event.
    oldest_ms: u64,
}

impl<'a> EventGroups<'a> {
    /// Drops the event if there are too many groups. `describe` is called only if it is listed.
    fn add(
        &mut self,
        kind: &'a str,
        monotonic_ms: u64,
        unix_ms: u64,
        describe: impl FnOnce() -> Event,
    ) {
        self.open.retain(|open| open.oldest_ms.abs_diff(monotonic_ms) <= PAUSE_MS_MAX);
        if let Some(open) = self.open.iter_mut().find(|open| open.kind == kind) {
            open.oldest_ms = monotonic_ms;
            let group = &mut self.groups[open.index];
            group.count += 1;
            group.since_ms = unix_ms;
            if group.count <= EVENTS_LISTED {
                group.events.push(describe());
            }
        } else if self.groups.len() < GROUPS_MAX {
            self.open.push(OpenGroup { kind, index: self.groups.len(), oldest_ms: monotonic_ms });
            self.push(describe());
        }
    }

    /// Stores that join are grouped. Other events of stores are always listed, each by itself.
    fn add_store_event(&mut self, monotonic_ms: u64, event: &'a Event) {
        if event.kind == "store_joined" && self.groups.len() < GROUPS_MAX {
            return self.add(&event.kind, monotonic_ms, event.time_ms, || event.clone());
        }
        self.open.clear();
        self.push(event.clone());
    }

    fn push(&mut self, event: Event) {
        self.groups.push(EventGroup { count: 1, since_ms: event.time_ms, events: vec![event] });
    }

    fn finish(self) -> Vec<EventGroup> {
        self.groups
    }
}

/// A change between two consecutive reports of a range. `from`, `to` and `store` are store ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegionEvent {
    Election { from: u64, to: u64, term: u64 },
    Transfer { from: u64, to: u64 },
    Split { parent: RegionId },
    Merge { source: RegionId },
    Move { from: u64, to: u64 },
    PeerAdded { store: u64 },
    PeerRemoved { store: u64 },
}

impl RegionEvent {
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Election { .. } => "election",
            Self::Transfer { .. } => "transfer",
            Self::Split { .. } => "split",
            Self::Merge { .. } => "merge",
            Self::Move { .. } => "move",
            Self::PeerAdded { .. } => "peer_added",
            Self::PeerRemoved { .. } => "peer_removed",
        }
    }

    /// Returns the store that the event is about, and its text without the leading "region N".
    pub(super) fn describe(self) -> (Option<u64>, String) {
        match self {
            Self::Election { from, to, term } => {
                let was = if from == to { "again".into() } else { format!("after store {from}") };
                (Some(to), format!("elected store {to} {was}, term {term}"))
            }
            Self::Transfer { from, to } => {
                (Some(to), format!("passed leadership from store {from} to store {to}"))
            }
            Self::Split { parent } => (None, format!("split off from region {parent}")),
            Self::Merge { source } => (None, format!("absorbed region {source}")),
            Self::Move { from, to } => {
                (Some(to), format!("moved a copy from store {from} to store {to}"))
            }
            Self::PeerAdded { store } => (Some(store), format!("got a copy on store {store}")),
            Self::PeerRemoved { store } => {
                (Some(store), format!("dropped its copy on store {store}"))
            }
        }
    }

    /// The other region that takes part.
    pub(super) fn other_region(self) -> Option<RegionId> {
        match self {
            Self::Split { parent: other } | Self::Merge { source: other } => Some(other),
            _ => None,
        }
    }
}

/// Derives the events from two consecutive reports of a range. `before` covered the start key of
/// `now`, which neither a split nor a merge changes. Merges are known only once the report is
/// applied.
pub(super) fn events_between(
    before: &RegionInfo,
    now: &RegionInfo,
    transfers: bool,
) -> Vec<RegionEvent> {
    if before.id() != now.id() {
        return vec![RegionEvent::Split { parent: before.id() }];
    }
    let mut events = Vec::new();
    // Without a term the leader was only assumed.
    if let Some((old, new)) = before.leader.zip(now.leader)
        && before.term > 0
        && before.term < now.term
    {
        let from = old.store_id;
        let to = new.store_id;
        events.push(match transfers && from != to {
            true => RegionEvent::Transfer { from, to },
            false => RegionEvent::Election { from, to, term: now.term },
        });
    }
    let mut removed = voters_only_in(before, now);
    let mut added = voters_only_in(now, before);
    loop {
        events.push(match (removed.next(), added.next()) {
            (Some(from), Some(to)) => RegionEvent::Move { from, to },
            (Some(store), None) => RegionEvent::PeerRemoved { store },
            (None, Some(store)) => RegionEvent::PeerAdded { store },
            (None, None) => return events,
        });
    }
}

fn voters_only_in(info: &RegionInfo, other: &RegionInfo) -> impl Iterator<Item = u64> {
    voting_stores(info).filter(|store| voting_stores(other).all(|known| known != *store))
}

/// The stores that vote once a joint membership is left.
fn voting_stores(info: &RegionInfo) -> impl Iterator<Item = u64> {
    let peers = info.meta.peers.iter();
    let voters = peers.filter(|p| matches!(p.role(), PeerRole::Voter | PeerRole::IncomingVoter));
    voters.map(|peer| peer.store_id)
}
