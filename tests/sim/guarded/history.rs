//! What nodes have sent and replied, and its comparison with all versions that stores have applied.
//!
//! # What is checked
//! 1. At most one attempt of a request has taken effect, at one timestamp above its start.
//! 2. Each copy that succeeded has reported that timestamp.
//! 3. A request has not taken effect if one of its copies was refused for good, and the reason of
//!    the refusal is true. No attempt of a copy that failed has taken effect.
//! 4. A timestamp that is requested after a reply is at or above the commit of that reply.
//! 5. A scan has returned the newest values at its snapshot, with their versions.
//! 6. A watch has delivered all versions up to its cursor, once and in their order.
//!
//! [`super::replay`] checks what the requests did.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

use bytes::Bytes;
use client::KeyRange;
use client::txn::request::Request;
use proto::keyspb::Row;

use super::replay::{self, Applied};
use crate::checkers::replay::{Change, Versions};
use crate::failure::Failure;

const ONCE: &str = "a request takes effect at most once";
const REPLIES: &str = "a reply tells the outcome of its request";
const ORDER: &str = "a new timestamp is at or above every acknowledged commit";
const SCANS: &str = "a scan returns the versions of its snapshot";
const WATCHES: &str = "a watch delivers every change once and in order";

/// What a run has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Equal for equal runs.
    pub hash: u64,
    pub committed: u64,
    /// Requests that were committed with reads or conditions.
    pub checked: u64,
    /// Copies that reported the commit of another copy.
    pub found_commits: u64,
    pub conflicts: u64,
    pub false_conditions: u64,
    /// Copies that took effect without reporting it.
    pub unreported: u64,
    pub scanned_rows: u64,
    pub watched_rows: u64,
}

impl Counts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Counts) {
        self.hash ^= other.hash;
        self.committed += other.committed;
        self.checked += other.checked;
        self.found_commits += other.found_commits;
        self.conflicts += other.conflicts;
        self.false_conditions += other.false_conditions;
        self.unreported += other.unreported;
        self.scanned_rows += other.scanned_rows;
        self.watched_rows += other.watched_rows;
    }
}

#[derive(Clone, Debug)]
pub(super) enum Reply {
    Committed(u64),
    /// A key has this version, which was not read. No copy of the request takes effect.
    Conflict(Bytes, u64),
    /// A key has this version against a condition. No copy of the request takes effect.
    FalseCondition(Bytes, u64),
    /// This copy has not taken effect.
    Failed,
    /// This error has no reason in a simulated cluster.
    Unexpected(#[expect(dead_code, reason = "a failure shows it")] String),
    /// The outcome is undetermined, or the node has crashed.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CopyId {
    request: usize,
    copy: usize,
}

impl CopyId {
    /// The address of the caller, which all requests of the copy carry to the stores.
    pub(super) fn address(self) -> IpAddr {
        Ipv6Addr::from_bits((self.request as u128) << 64 | self.copy as u128).into()
    }

    pub(super) fn of_address(address: IpAddr) -> CopyId {
        let IpAddr::V6(address) = address else { panic!("{address} is not that of a copy") };
        let bits = address.to_bits();
        CopyId { request: (bits >> 64) as usize, copy: bits as u64 as usize }
    }
}

#[derive(Debug)]
struct SentCopy {
    /// The start timestamps of its attempts.
    attempts: BTreeSet<u64>,
    reply: Reply,
}

#[derive(Debug)]
struct Sent {
    request: Request,
    is_ordinary: bool,
    copies: Vec<SentCopy>,
}

#[derive(Debug)]
pub(super) struct Scan {
    pub(super) range: KeyRange,
    pub(super) at: u64,
    pub(super) rows: Vec<Row>,
}

/// What a watch of all keys has delivered from one start on, over all its resumptions.
#[derive(Debug)]
pub(super) struct Watched {
    pub(super) after: u64,
    pub(super) cursor: u64,
    pub(super) changes: Vec<Row>,
}

#[derive(Default)]
pub(super) struct History {
    requests: Vec<Sent>,
    pub(super) scans: Vec<Scan>,
    pub(super) watches: Vec<Watched>,
    /// The highest version that a node has reported.
    pub(super) acknowledged: u64,
    /// The first violation that was found while the run goes on.
    pub(super) violation: Option<Failure>,
}

impl History {
    pub(super) fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Returns the number of the request.
    pub(super) fn add_request(&mut self, request: Request, is_ordinary: bool) -> usize {
        self.requests.push(Sent { request, is_ordinary, copies: Vec::new() });
        self.requests.len() - 1
    }

    /// Also returns the request, and whether it is an ordinary transaction.
    pub(super) fn add_copy(&mut self, request: usize) -> (CopyId, Request, bool) {
        let sent = &mut self.requests[request];
        sent.copies.push(SentCopy { attempts: BTreeSet::new(), reply: Reply::Unknown });
        (CopyId { request, copy: sent.copies.len() - 1 }, sent.request.clone(), sent.is_ordinary)
    }

    pub(super) fn add_attempt(&mut self, id: CopyId, start_ts: u64) {
        self.requests[id.request].copies[id.copy].attempts.insert(start_ts);
    }

    /// The attempts of all copies of a request.
    pub(super) fn attempt_count(&self, request: usize) -> usize {
        self.requests[request].copies.iter().map(|copy| copy.attempts.len()).sum()
    }

    pub(super) fn end_copy(&mut self, id: CopyId, reply: Reply) {
        if let Reply::Committed(version) = reply {
            self.acknowledged = self.acknowledged.max(version);
        }
        self.requests[id.request].copies[id.copy].reply = reply;
    }

    /// `acknowledged` is the highest version that was reported before the timestamp was requested.
    pub(super) fn check_timestamp(&mut self, timestamp: u64, acknowledged: u64) {
        if timestamp < acknowledged {
            let what = format!("{timestamp} was requested after the commit at {acknowledged}");
            self.violation.get_or_insert(Failure::new(ORDER, what));
        }
    }

    pub(super) fn check(&self, versions: &Versions) -> Result<Counts, Failure> {
        let commits = commits(versions)?;
        let mut counts = Counts::default();
        let mut applied = Vec::new();
        for sent in &self.requests {
            let attempts = sent.copies.iter().flat_map(|copy| &copy.attempts);
            let committed = attempts.filter_map(|start_ts| commits.get_key_value(start_ts));
            let commit = match Vec::from_iter(committed)[..] {
                [] => None,
                [(&start_ts, &commit_ts)] => Some((start_ts, commit_ts)),
                ref all => return Err(Failure::new(ONCE, format!("{all:?} are of {sent:?}"))),
            };
            for copy in &sent.copies {
                if !copy.is_true(&sent.request, commit, versions) {
                    let what = format!("{copy:?}, but the commit is {commit:?}, of {sent:?}");
                    return Err(Failure::new(REPLIES, what));
                }
                copy.count(commit, &mut counts);
            }
            if let Some((start_ts, commit_ts)) = commit {
                let request = &sent.request;
                counts.committed += 1;
                counts.checked += u64::from(request.reads.len() + request.conditions.len() > 0);
                applied.push(Applied { request, start_ts, commit_ts });
            }
        }
        replay::check(applied, versions)?;
        for scan in &self.scans {
            scan.check(versions)?;
            counts.scanned_rows += scan.rows.len() as u64;
        }
        for watched in &self.watches {
            watched.check(versions)?;
            counts.watched_rows += watched.changes.len() as u64;
        }
        Ok(counts)
    }
}

/// The commit timestamp of each attempt that has taken effect, by its start timestamp.
fn commits(versions: &Versions) -> Result<BTreeMap<u64, u64>, Failure> {
    let mut commits = BTreeMap::new();
    for (&commit_ts, version) in versions.values().flatten() {
        let start_ts = version.start_ts;
        let first = *commits.entry(start_ts).or_insert(commit_ts);
        if first != commit_ts || commit_ts <= start_ts {
            let what = format!("the attempt {start_ts} has records at {first} and {commit_ts}");
            return Err(Failure::new(ONCE, what));
        }
    }
    Ok(commits)
}

impl SentCopy {
    fn has_committed(&self, commit: Option<(u64, u64)>) -> bool {
        commit.is_some_and(|(start_ts, _)| self.attempts.contains(&start_ts))
    }

    /// `commit` has the start and commit timestamps of the attempt that has taken effect.
    fn is_true(&self, request: &Request, commit: Option<(u64, u64)>, versions: &Versions) -> bool {
        match &self.reply {
            Reply::Committed(version) => commit.is_some_and(|(_, actual)| actual == *version),
            Reply::Conflict(key, version) => {
                commit.is_none() && is_conflict(request, key, *version, versions)
            }
            Reply::FalseCondition(key, version) => {
                commit.is_none() && is_false_condition(request, key, *version, versions)
            }
            Reply::Failed => !self.has_committed(commit),
            Reply::Unexpected(_) => false,
            Reply::Unknown => true,
        }
    }

    fn count(&self, commit: Option<(u64, u64)>, counts: &mut Counts) {
        let is_own = self.has_committed(commit);
        match self.reply {
            Reply::Committed(_) => counts.found_commits += u64::from(!is_own),
            Reply::Conflict(..) => counts.conflicts += 1,
            Reply::FalseCondition(..) => counts.false_conditions += 1,
            Reply::Failed | Reply::Unexpected(_) | Reply::Unknown => {
                counts.unreported += u64::from(is_own)
            }
        }
    }
}

fn change_at<'a>(versions: &'a Versions, key: &Bytes, commit_ts: u64) -> Option<&'a Change> {
    Some(&versions.get(key)?.get(&commit_ts)?.change)
}

/// Whether the version exists, and is one that the request's snapshot does not allow.
fn is_conflict(request: &Request, key: &Bytes, version: u64, versions: &Versions) -> bool {
    let is_read = request.reads.iter().any(|range| range.contains(key));
    let must_be_absent = request.conditions.contains(&(key.clone(), 0));
    (is_read || (must_be_absent && request.identity.is_some()))
        && Some(version) > request.at
        && change_at(versions, key, version).is_some_and(|change| *change != Change::Lock)
}

/// Whether the version exists, and is one that a condition of the request does not allow.
fn is_false_condition(request: &Request, key: &Bytes, version: u64, versions: &Versions) -> bool {
    request.conditions.iter().any(|(named, wanted)| named == key && *wanted != version)
        && (version == 0 || matches!(change_at(versions, key, version), Some(Change::Put(_))))
}

impl Watched {
    fn check(&self, versions: &Versions) -> Result<(), Failure> {
        let mut expected = BTreeMap::new();
        for (key, history) in versions {
            for (&version, stored) in history.range(self.after + 1..self.cursor + 1) {
                let value = match &stored.change {
                    Change::Put(value) => Some(value.clone()),
                    Change::Delete => None,
                    Change::Lock => continue,
                };
                let row = Row { key: key.clone(), value, version };
                expected.insert((version, stored.start_ts, key), row);
            }
        }
        let expected = Vec::from_iter(expected.into_values());
        let differs = |at: &usize| expected.get(*at) != self.changes.get(*at);
        match (0..expected.len().max(self.changes.len())).find(differs) {
            None => Ok(()),
            Some(at) => {
                let what = format!("{:?} in place of {:?}", self.changes.get(at), expected.get(at));
                Err(Failure::new(WATCHES, what))
            }
        }
    }
}

impl Scan {
    fn check(&self, versions: &Versions) -> Result<(), Failure> {
        let mut expected = Vec::new();
        for (key, history) in versions.iter().filter(|(key, _)| self.range.contains(key)) {
            let mut visible = history.range(..=self.at).map(|(ts, version)| (*ts, &version.change));
            if let Some((commit_ts, Change::Put(value))) =
                visible.rfind(|(_, change)| **change != Change::Lock)
            {
                expected.push(Row {
                    key: key.clone(),
                    value: Some(value.clone()),
                    version: commit_ts,
                });
            }
        }
        match self.rows == expected {
            true => Ok(()),
            false => Err(Failure::new(SCANS, format!("{self:?} should have {expected:?}"))),
        }
    }
}
