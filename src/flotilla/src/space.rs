//! The three key spaces, and the note that keys which a command has missed are in another one.
//!
//! A cluster keeps raw data and transactional data apart: a key may have a value in each. Verbs do
//! not choose between them. They ask their context for a [`ReadSource`] or a
//! [`WriteTarget`](crate::write_target::WriteTarget), which follows from the open transaction,
//! `--txn` and `--at`. The third space has the keys of etcd's API: see [`EtcdKeys`].
//!
//! The search for a note only reads, and starts no gateway. Without an answer in time, or after any
//! error, there is no note.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Database, ScanOptions, database};
use futures::TryStreamExt;
use futures::future::join_all;
use tokio::time::Instant;

use crate::escape::show;
use crate::etcd_keys::EtcdKeys;
use crate::output::note;
use crate::read_source::ReadSource;

/// Time limit of the search in the other spaces, which may meet a lock or get no timestamp.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(200);

/// Beyond one [`SEARCH_TIMEOUT`], searches take at most this part of the time of a shell or script.
const TIME_DIVISOR: u32 = 10;

/// Keys that the search reads at most.
const SEARCH_KEYS_MAX: usize = 16;

/// The spaces that the stores keep apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Space {
    Raw,
    Transactional,
}

/// The spaces that a command can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeySpace {
    Stored(Space),
    Etcd,
}

/// What a command has looked for.
#[derive(Clone)]
pub(crate) enum Wanted {
    Keys(Vec<Bytes>),
    Range(ScanOptions),
}

/// The searches of one process in the other spaces.
#[derive(Debug)]
pub(crate) struct OtherSpace {
    created: Instant,
    spent: Cell<Duration>,
}

impl OtherSpace {
    pub(crate) fn new() -> OtherSpace {
        OtherSpace { created: Instant::now(), spent: Cell::default() }
    }

    /// Says on stderr which spaces other than `used` have a wanted key.
    pub(crate) async fn note_keys(&self, client: &Client, used: KeySpace, wanted: Wanted) {
        let others = KeySpace::ALL.into_iter().filter(|space| *space != used);
        let search = async |space: KeySpace| {
            let Ok(Some(key)) = space.find(client, wanted.clone()).await else { return };
            note(&format!(
                "note: this command used {}, but {} has the key '{}': {}",
                used.name(),
                space.name(),
                show(&key),
                space.advice(used)
            ));
        };
        self.within_limits(join_all(others.map(search))).await;
    }

    /// Says on stderr if a transactional key that was printed belongs to the gateways.
    pub(crate) async fn note_gateway_data(&self, client: &Client, key: &[u8]) {
        if self.within_limits(is_gateway_data(client, key)).await == Some(true) {
            note(&format!(
                "note: '{}' is a part of the encoded data of etcd's API: --etcd shows its keys",
                show(key)
            ));
        }
    }

    async fn within_limits<T>(&self, search: impl Future<Output = T>) -> Option<T> {
        if self.spent.get() >= SEARCH_TIMEOUT + self.created.elapsed() / TIME_DIVISOR {
            return None;
        }
        let started = Instant::now();
        let found = tokio::time::timeout(SEARCH_TIMEOUT, Box::pin(search)).await;
        self.spent.set(self.spent.get() + started.elapsed());
        found.ok()
    }
}

async fn is_gateway_data(client: &Client, key: &[u8]) -> bool {
    let gateways = etcd::registrations(client).await.unwrap_or_default();
    gateways.iter().any(|gateway| proto::gateway_rows::is_row(&gateway.prefix, key))
}

impl KeySpace {
    const ALL: [KeySpace; 3] =
        [KeySpace::Stored(Space::Raw), KeySpace::Stored(Space::Transactional), KeySpace::Etcd];

    fn name(self) -> &'static str {
        match self {
            KeySpace::Stored(Space::Raw) => "raw data",
            KeySpace::Stored(Space::Transactional) => "transactional data",
            KeySpace::Etcd => "etcd's API",
        }
    }

    /// How a command that has used another space gets to this one.
    fn advice(self, used: KeySpace) -> &'static str {
        match (self, used) {
            (KeySpace::Stored(Space::Raw), KeySpace::Etcd) => "commands work there without --etcd",
            (KeySpace::Stored(Space::Raw), _) => {
                "commands work there outside of a transaction, without --txn and --at"
            }
            (KeySpace::Stored(Space::Transactional), _) => "--txn works there",
            (KeySpace::Etcd, _) => "get, put, del, scan and watch work there with --etcd",
        }
    }

    async fn find(self, client: &Client, wanted: Wanted) -> database::Result<Option<Bytes>> {
        let db = Database::from(client.clone());
        let source = match self {
            KeySpace::Stored(Space::Raw) => ReadSource::Raw(db.raw().clone()),
            KeySpace::Stored(Space::Transactional) => ReadSource::Snapshot(db.snapshot().await?),
            // No node is named, so only gateways that run are called.
            KeySpace::Etcd => ReadSource::Etcd(EtcdKeys::connect(client, &[]).await?),
        };
        let found = match wanted {
            Wanted::Keys(mut keys) => {
                keys.truncate(SEARCH_KEYS_MAX);
                source.batch_get(keys).await?
            }
            Wanted::Range(range) => {
                let first =
                    ScanOptions { limit: Some(1), keys_only: true, reverse: false, ..range };
                source.scan(first).try_next().await?.unwrap_or_default()
            }
        };
        let Some((key, _)) = found.into_iter().next() else { return Ok(None) };
        let is_internal =
            self == KeySpace::Stored(Space::Transactional) && is_gateway_data(client, &key).await;
        Ok((!is_internal).then_some(key))
    }
}
