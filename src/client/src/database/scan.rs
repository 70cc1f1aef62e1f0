//! One type for the scans of raw keys, snapshots and transactions.

use futures::future::BoxFuture;
use futures::stream::{self, TryStreamExt};

use super::error::Error;
use super::results::Results;
use crate::client::Client;
use crate::key_range::KeyRange;
use crate::key_value::{KeyValue, named};
use crate::scanner::{ScanOptions, Scanner};
use crate::transaction::{Snapshot, Transaction, TransactionScanner};

/// A scan that has not begun. Await it to get all pairs at once, or turn it into a stream, which
/// keeps one page in memory. The timeout applies to each page.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = flotilla_test_cluster::Cluster::start(1)?;
/// # let db = client::Database::connect(cluster.endpoints()).await?;
/// db.raw().put_many([("a", "1"), ("b", "2"), ("c", "3")]).await?;
///
/// let last = db.raw().scan("a".."c").reverse().limit(1).await?;
/// assert_eq!(last[0].key, "b");
///
/// let mut pairs = db.raw().scan(..).into_stream();
/// while let Some(pair) = pairs.next().await {
///     assert_eq!(pair?.value.len(), 1);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing is read until the scan is awaited, or its stream is polled"]
pub struct Scan<'a> {
    source: Source<'a>,
    options: ScanOptions,
}

#[derive(Debug)]
pub(super) enum Source<'a> {
    Raw(Client),
    Snapshot(&'a Snapshot),
    Transaction(&'a Transaction),
}

impl<'a> Scan<'a> {
    pub(super) fn new(source: Source<'a>, range: KeyRange) -> Scan<'a> {
        Scan { source, options: range.into() }
    }

    /// Ends the scan after this many pairs.
    pub fn limit(mut self, pairs: usize) -> Scan<'a> {
        self.options.limit = Some(pairs as u64);
        self
    }

    /// Scans the same range from its last key to its first.
    pub fn reverse(mut self) -> Scan<'a> {
        self.options.reverse = true;
        self
    }

    /// Leaves the values out.
    pub fn keys_only(mut self) -> Scan<'a> {
        self.options.keys_only = true;
        self
    }

    /// Returns the pairs one by one. The stream ends after an error.
    pub fn into_stream(self) -> Results<'a, KeyValue> {
        let pages = self.into_pages().map_ok(|page| stream::iter(page.into_iter().map(Ok)));
        Results::new(pages.try_flatten())
    }

    /// Returns the pairs as the stores send them. No page is empty. The stream ends after an error.
    pub fn into_pages(self) -> Results<'a, Vec<KeyValue>> {
        match self.source {
            Source::Raw(client) => raw_pages(client.scan(self.options)),
            Source::Snapshot(snapshot) => transactional_pages(snapshot.scan(self.options)),
            Source::Transaction(txn) => transactional_pages(txn.scan(self.options)),
        }
    }
}

impl<'a> IntoFuture for Scan<'a> {
    type Output = Result<Vec<KeyValue>, Error>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.into_pages().try_concat())
    }
}

fn raw_pages(scanner: Scanner) -> Results<'static, Vec<KeyValue>> {
    Results::new(stream::try_unfold(scanner, |mut scanner| async move {
        let page = scanner.next_page().await?;
        Ok(page.map(|pairs| (named(pairs), scanner)))
    }))
}

fn transactional_pages(scanner: TransactionScanner<'_>) -> Results<'_, Vec<KeyValue>> {
    Results::new(stream::try_unfold(scanner, |mut scanner| async move {
        let page = scanner.next_page().await?;
        Ok(page.map(|pairs| (named(pairs), scanner)))
    }))
}
