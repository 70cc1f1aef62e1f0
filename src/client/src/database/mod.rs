//! [`Database`], the entry point for programs, and the types of its calls.
//!
//! This module converts arguments and results, and decides nothing: [`Client`] routes, retries and
//! commits. Keys and values are borrowed from anything that is `AsRef<[u8]>`, such as `&str`.
//!
//! Tests: the examples here, `tests/library/database.rs` and `tests/processes/database.rs`.

mod batch;
mod moment;
mod raw;
mod results;
mod scan;
mod watch;
mod writes;

use std::time::Duration;

use security::{Security, SecurityConfig};

pub use self::batch::Batch;
pub use self::moment::Moment;
pub use self::raw::{Expiry, Raw, RawEntry, Swap};
pub use self::results::Results;
pub use self::scan::Scan;
pub use self::watch::{Commits, RawChange};
pub use self::writes::Writes;
use crate::client::Client;
use crate::core::Settings;
pub use crate::error::{Error, ErrorKind, Result};
pub use crate::key_range::KeyRange;
pub use crate::key_value::{KeyValue, Row};
use crate::txn::attempts::Attempts;
pub use crate::txn::snapshot::Snapshot;
pub use crate::txn::transaction::{Mode, Transaction};
use crate::txn::transaction::{TxnOptions, note_waiting};

/// A connection to a cluster. Clones are cheap, share the connections, and may be used by many
/// tasks at once.
///
/// A cluster holds two separate sets of keys. [`Database::raw`] leads to the raw keys. All other
/// calls use the transactional keys.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
/// # let address = cluster.endpoint();
/// let db = client::Database::connect([address]).await?;
///
/// db.raw().put("greeting", "hello").await?;
/// assert_eq!(db.raw().get("greeting").await?, Some("hello".into()));
///
/// db.transact(async |txn| txn.put("stock/apples", "3").await).await?;
/// assert_eq!(db.snapshot().await?.get("stock/apples").await?, Some("3".into()));
///
/// db.close().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Database {
    raw: Raw,
}

/// The options of a connection; see [`Database::builder`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Builder {
    settings: Settings,
    security: SecurityConfig,
}

impl Builder {
    /// Sets the time that one call may take, with all its retries. The default is ten seconds.
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.settings.budget = timeout;
        self
    }

    /// Uses mutual TLS, with the files of [`SecurityConfig::new`].
    pub fn tls(mut self, files: SecurityConfig) -> Builder {
        self.security = files;
        self
    }

    /// Connects like [`Database::connect`].
    pub fn connect(
        self,
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<Database>> + Send {
        let addresses: Vec<String> = addresses.into_iter().map(|one| one.as_ref().into()).collect();
        async move {
            if addresses.is_empty() {
                return Err(Error::invalid("addresses", "the list is empty"));
            }
            let security = Security::load(self.security)
                .map_err(|error| Error::invalid("TLS files", error))?;
            let client = Client::connect_with(&addresses, self.settings, &security).await?;
            Ok(Database::from(client))
        }
    }
}

impl Database {
    /// Connects to the first scheduler or node that answers, and learns the others from it. An
    /// address has the form `host:port`.
    pub fn connect(
        addresses: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> impl Future<Output = Result<Database>> + Send {
        Database::builder().connect(addresses)
    }

    /// Prepares a connection with TLS, or with another timeout.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Returns a clone whose calls have another timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Database {
        let settings = Settings { budget: timeout, ..self.client().settings() };
        Database::from(self.client().with_settings(settings))
    }

    /// The time that one call may take, with all its retries.
    pub fn timeout(&self) -> Duration {
        self.client().settings().budget
    }

    /// The id of the cluster. Keep it with a saved [cursor](Commits::cursor), which has no meaning
    /// in another cluster.
    pub fn cluster_id(&self) -> u64 {
        self.client().cluster_id()
    }

    /// Gets a new timestamp of the cluster, for example to [watch](Database::watch) from now on.
    pub async fn timestamp(&self) -> Result<u64> {
        self.client().timestamp().await
    }

    /// The raw keys, which transactions do not see.
    pub fn raw(&self) -> &Raw {
        &self.raw
    }

    /// Runs `body` in a [serializable](Mode::Serializable) transaction, commits it, and returns
    /// the result of `body`. If `body` returns an error, nothing is written.
    ///
    /// After a conflict, a fresh clone of `body` runs in a new transaction. So `body` should have
    /// no effect outside of the transaction: let it return what it has found. A commit with an
    /// [unknown outcome](ErrorKind::Undetermined) is never repeated.
    ///
    /// The [timeout](Database::with_timeout) bounds the whole call, with all attempts and all that
    /// `body` waits for. If the caller drops the future instead, the outcome is unknown: a commit
    /// that has begun goes on in the background, and may succeed.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
    /// # let db = client::Database::connect(cluster.endpoints()).await?;
    /// let key = String::from("visits");
    /// let task = tokio::spawn(async move {
    ///     db.transact(async |txn| {
    ///         let visits = txn.get(&key).await?.map_or(0, |value| value[0]) + 1;
    ///         txn.put(&key, [visits]).await?;
    ///         Ok(visits)
    ///     })
    ///     .await
    /// });
    /// assert_eq!(task.await??, 1);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transact<T>(
        &self,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
    ) -> Result<T> {
        self.transact_with(Mode::default(), body).await
    }

    /// Like [`Database::transact`], in any [`Mode`], or with all [`TxnOptions`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
    /// # let db = client::Database::connect(cluster.endpoints()).await?;
    /// use client::database::Mode;
    ///
    /// // One of two servers may be drained, but never both.
    /// let drain = async |this: &str, other: &str| {
    ///     db.transact_with(Mode::Pessimistic, async |txn| {
    ///         let is_allowed = txn.get(other).await?.is_none();
    ///         if is_allowed {
    ///             txn.put(this, "drained").await?;
    ///         }
    ///         Ok(is_allowed)
    ///     })
    ///     .await
    /// };
    /// let (east, west) = tokio::try_join!(drain("east", "west"), drain("west", "east"))?;
    /// assert_ne!(east, west);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transact_with<T>(
        &self,
        mode: impl Into<TxnOptions>,
        body: impl AsyncFnOnce(&mut Transaction) -> Result<T> + Clone,
    ) -> Result<T> {
        // With the bound `AsyncFnMut`, the compiler could not prove that this future is `Send` for
        // a closure that borrows.
        let options = mode.into();
        let mut attempts = Attempts::new(self.client());
        loop {
            let beginning = self.client().begin(options);
            let mut txn = attempts.bound("the start of the transaction", beginning).await?;
            txn.end_calls_at(attempts.deadline());
            let attempt = attempts.bound("the body of the transaction", body.clone()(&mut txn));
            let returned = note_waiting(Box::pin(attempt)).await;
            let outcome = txn.end_attempt(returned).await;
            if !(outcome.has_conflicted && attempts.pause().await) {
                return outcome.result;
            }
        }
    }

    /// Reads the newest value of a key with its version.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Row>> {
        self.snapshot().await?.get_row(key).await
    }

    /// Applies all of `writes` or none, and returns their version, which is the timestamp of the
    /// commit. Within one region that takes one write. A false condition is an error of the kind
    /// [`ErrorKind::ConditionFailed`].
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
    /// # let db = client::Database::connect(cluster.endpoints()).await?;
    /// use client::database::{ErrorKind, Writes};
    ///
    /// let mut order = Writes::new();
    /// order.if_version("order/7", 0).put("order/7", "pears").add("orders", 1);
    /// let version = db.commit(&order).await?;
    /// assert_eq!(db.commit(&order).await.unwrap_err().kind(), ErrorKind::ConditionFailed);
    ///
    /// let orders = db.get("orders").await?.unwrap();
    /// assert_eq!((&orders.value[..], orders.version), (&b"1"[..], version));
    /// # Ok(())
    /// # }
    /// ```
    pub async fn commit(&self, writes: &Writes) -> Result<u64> {
        self.client().commit(writes.0.clone()).await
    }

    /// Begins a transaction that the caller commits, and repeats after a conflict.
    /// [`Database::transact`] does both by itself. `Mode::default()` is serializable.
    pub async fn begin(&self, mode: Mode) -> Result<Transaction> {
        self.client().begin(mode.into()).await
    }

    /// Takes a snapshot that contains every transaction that was committed before this call.
    pub async fn snapshot(&self) -> Result<Snapshot> {
        Ok(self.client().snapshot(self.timestamp().await?))
    }

    /// Takes a snapshot of the past. The moment is the timestamp of a commit or of another
    /// snapshot, a watch's cursor, or another program's `at`. Reads fail with [`ErrorKind::TooOld`]
    /// once its versions are collected, which by default is after ten minutes.
    pub async fn snapshot_at(&self, at: impl Moment) -> Result<Snapshot> {
        let timestamp = at.timestamp_in(self.cluster_id())?;
        self.client().check_not_ahead("timestamp", timestamp).await?;
        Ok(self.client().snapshot(timestamp))
    }

    /// Delivers every change that is committed in a range after a moment, once and in commit
    /// order. The moment is the timestamp of a snapshot, the [cursor](Commits::cursor) of an
    /// earlier watch, or another program's `at`.
    ///
    /// The stream goes on after an error of the kind [`ErrorKind::Unavailable`], and ends after any
    /// other error.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
    /// # let db = client::Database::connect(cluster.endpoints()).await?;
    /// use client::database::KeyRange;
    ///
    /// let now = db.snapshot().await?.timestamp();
    /// let mut watch = db.watch(KeyRange::prefix("config/"), now);
    /// db.transact(async |txn| txn.put("config/colour", "blue").await).await?;
    ///
    /// while let Some(commits) = watch.next().await {
    ///     if let Some(change) = commits?.changes.first() {
    ///         assert_eq!(change.key, "config/colour");
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(
        &self,
        range: impl Into<KeyRange>,
        after: impl Moment,
    ) -> Results<'static, Commits> {
        match after.timestamp_in(self.cluster_id()) {
            Ok(after) => watch::commits(self.client().watch(range.into(), after)),
            Err(error) => Results::new(futures::stream::iter([Err(error)])),
        }
    }

    /// Waits until the transactions that have ended have also removed their locks. If a program
    /// exits without this call, nothing is lost, but the next reader has to remove those locks.
    /// Clones of this `Database` stay usable.
    pub async fn close(self) -> Result<()> {
        let budget = self.client().settings().budget;
        if self.client().wait_for_background_tasks(budget).await {
            return Ok(());
        }
        let last = "some locks of finished transactions are left for other clients".to_owned();
        Err(Error::Timeout { budget, last })
    }

    /// The client below this type, for calls about regions, stores and garbage collection.
    pub fn client(&self) -> &Client {
        &self.raw.client
    }
}

impl From<Client> for Database {
    fn from(client: Client) -> Database {
        Database { raw: Raw::new(client) }
    }
}
