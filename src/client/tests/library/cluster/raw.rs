//! How a region of the simulated cluster serves raw keys and write sessions.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::core::{Attempt, Pair, Payload, RawWrite, Reply, Request};
use proto::errorpb;

use super::{Cluster, contains, region_error};

/// The state of a session in a region.
#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) sequence: u64,
    reply: Reply,
    used: u64,
}

impl Cluster {
    /// Serves a message that has reached the leader of region `at` with the right epoch.
    pub(super) fn serve_raw(&mut self, at: usize, body: &Payload) -> Attempt {
        if !self.in_range(at, body) {
            let key_not_in_region = Some(errorpb::KeyNotInRegion::default());
            return region_error(errorpb::Error { key_not_in_region, ..Default::default() });
        }
        match body {
            Payload::OpenSession { client_id } => {
                let sequence =
                    self.regions[at].sessions.get(client_id).map_or(0, |known| known.sequence);
                self.store_session(at, *client_id, (sequence, Reply::Written));
                Attempt::Ok(Reply::Written)
            }
            Payload::Request { request, session } => self.request(at, request, *session),
        }
    }

    fn in_range(&self, at: usize, body: &Payload) -> bool {
        let region = &self.regions[at].region;
        let Payload::Request { request, .. } = body else { return true };
        let range_fits = |start: &Bytes, end: &Bytes| {
            let end_fits = region.end_key.is_empty() || (!end.is_empty() && *end <= region.end_key);
            *start >= region.start_key && end_fits
        };
        match &**request {
            Request::Get { key } | Request::GetTtl { key } => contains(region, key),
            Request::BatchGet { keys } => keys.iter().all(|key| contains(region, key)),
            Request::Scan(page) => range_fits(&page.start, &page.end),
            Request::Write(mutations) => mutations.iter().all(|mutation| match mutation {
                RawWrite::DeleteRange { start, end } => range_fits(start, end),
                other => contains(region, other.key()),
            }),
            Request::Txn(_) => unreachable!("a command is no raw request"),
        }
    }

    fn request(&mut self, at: usize, request: &Request, session: Option<(u64, u64)>) -> Attempt {
        let Request::Write(mutations) = request else {
            return Attempt::Ok(self.read(request));
        };
        let Some((client, sequence)) = session else {
            return Attempt::Ok(write(&mut self.data, mutations));
        };
        let Some(known) = self.regions[at].sessions.get(&client).cloned() else {
            return Attempt::SessionExpired;
        };
        if sequence < known.sequence {
            return Attempt::StaleSequence;
        }
        if sequence == known.sequence {
            return Attempt::Ok(known.reply);
        }
        let reply = write(&mut self.data, mutations);
        self.store_session(at, client, (sequence, reply.clone()));
        Attempt::Ok(reply)
    }

    fn store_session(&mut self, at: usize, client: u64, (sequence, reply): (u64, Reply)) {
        let used = self.id();
        let opened = self.regions[at].sessions.get(&client).is_some_and(|s| s.sequence == sequence);
        let session = self.regions[at].sessions.entry(client).or_insert(Session {
            sequence,
            reply: reply.clone(),
            used,
        });
        if !opened {
            session.sequence = sequence;
            session.reply = reply;
        }
        session.used = used;
        self.forget(at);
    }

    pub(super) fn forget(&mut self, at: usize) {
        let sessions = &mut self.regions[at].sessions;
        while sessions.len() > self.faults.sessions_max {
            let oldest = sessions.iter().min_by_key(|(_, session)| session.used);
            let oldest = *oldest.expect("it is not empty").0;
            sessions.remove(&oldest);
        }
    }

    fn read(&self, request: &Request) -> Reply {
        match request {
            Request::Get { key } => Reply::Value(self.data.get(key).cloned()),
            Request::GetTtl { key } => Reply::Ttl(self.data.get(key).map(|_| 0)),
            Request::BatchGet { keys } => {
                let found =
                    keys.iter().filter_map(|key| Some((key.clone(), self.data.get(key)?.clone())));
                Reply::Pairs(found.collect())
            }
            Request::Scan(page) => {
                let limit = (page.limit as usize).min(3);
                Reply::Pairs(range(&self.data, &page.start, &page.end, page.reverse, limit))
            }
            Request::Write(_) | Request::Txn(_) => unreachable!("{request:?} is no raw read"),
        }
    }
}

/// The pairs in [start, end), in scan order.
pub(crate) fn range(
    data: &BTreeMap<Bytes, Bytes>,
    start: &Bytes,
    end: &Bytes,
    reverse: bool,
    limit: usize,
) -> Vec<Pair> {
    let inside = |key: &Bytes| *key >= *start && (end.is_empty() || *key < *end);
    let pairs = data.iter().filter(|(key, _)| inside(key));
    let mut pairs: Vec<Pair> = pairs.map(|(key, value)| (key.clone(), value.clone())).collect();
    if reverse {
        pairs.reverse();
    }
    pairs.truncate(limit);
    pairs
}

/// Applies mutations in order.
pub(crate) fn write(data: &mut BTreeMap<Bytes, Bytes>, mutations: &[RawWrite]) -> Reply {
    let mut reply = Reply::Written;
    for mutation in mutations {
        match mutation {
            RawWrite::Put { key, value } | RawWrite::PutFor { key, value, .. } => {
                data.insert(key.clone(), value.clone());
            }
            RawWrite::CompareAndSwap { key, expected, value, .. } => {
                let previous = data.get(key).cloned();
                let swapped = previous == *expected;
                reply = Reply::Swapped { swapped, previous };
                if swapped {
                    data.insert(key.clone(), value.clone());
                }
            }
            RawWrite::Delete { key } => {
                data.remove(key);
            }
            RawWrite::Append { key, suffix } => {
                let old = data.get(key).cloned().unwrap_or_default();
                let value = Bytes::from([&old[..], &suffix[..]].concat());
                reply = Reply::Appended { length_bytes: value.len() as u64 };
                data.insert(key.clone(), value);
            }
            RawWrite::DeleteRange { start, end } => {
                data.retain(|key, _| key < start || (!end.is_empty() && key >= end));
            }
        }
    }
    reply
}
