//! One type for the scans of raw keys, snapshots and transactions.

use futures::future::BoxFuture;
use futures::stream::{self, TryStreamExt};

use super::results::Results;
use crate::client::Client;
use crate::core::arguments::check_bound;
use crate::core::{Page, Pair};
use crate::error::Result;
use crate::key_value::{KeyValue, named};
use crate::raw::scan::RawPages;
use crate::region::scan::{PageSource, ScannedPage, Scanner};
use crate::scan_options::ScanOptions;
use crate::txn::snapshot::{Snapshot, SnapshotPages};
use crate::txn::transaction::{Transaction, TransactionPages};

/// A scan of a range. Await it to get all pairs at once, or turn it into a stream, which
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
    scanner: Scanner<Pages<'a>>,
    /// Whether the bounds of the range are valid.
    bounds: Result<()>,
}

/// Where the pages come from.
#[derive(Debug)]
enum Pages<'a> {
    Raw(RawPages),
    Snapshot(SnapshotPages<'a>),
    Transaction(TransactionPages<'a>),
}

impl PageSource for Pages<'_> {
    async fn read(&self, page: Page, is_bulk: bool) -> Result<ScannedPage> {
        match self {
            Pages::Raw(pages) => pages.read(page, is_bulk).await,
            Pages::Snapshot(pages) => pages.read(page, is_bulk).await,
            Pages::Transaction(pages) => pages.read(page, is_bulk).await,
        }
    }
}

impl Client {
    /// Scans raw keys.
    #[doc(hidden)]
    pub fn scan(&self, options: ScanOptions) -> Scan<'static> {
        let pages = RawPages { client: self.clone(), extension: self.raw_extension() };
        Scan::new(Pages::Raw(pages), options)
    }
}

impl Snapshot {
    /// Scans a [range](crate::KeyRange).
    pub fn scan(&self, range: impl Into<ScanOptions>) -> Scan<'_> {
        let options = range.into();
        Scan::new(Pages::Snapshot(self.pages(&options)), options)
    }
}

impl Transaction {
    /// Scans a [range](crate::KeyRange). The transaction's own writes are included.
    pub fn scan(&self, range: impl Into<ScanOptions>) -> Scan<'_> {
        let options = range.into();
        Scan::new(Pages::Transaction(self.pages(&options)), options)
    }
}

impl<'a> Scan<'a> {
    fn new(pages: Pages<'a>, options: ScanOptions) -> Scan<'a> {
        let bounds = check_bound(&options.start).and(check_bound(&options.end));
        Scan { scanner: Scanner::new(pages, options), bounds }
    }

    /// Ends the scan after this many pairs.
    pub fn limit(mut self, pairs: usize) -> Scan<'a> {
        self.scanner.rest.limit = Some(pairs as u64);
        self
    }

    /// Scans the same range from its last key to its first.
    pub fn reverse(mut self) -> Scan<'a> {
        self.scanner.rest.reverse = true;
        self
    }

    /// Leaves the values out.
    pub fn keys_only(mut self) -> Scan<'a> {
        self.scanner.rest.keys_only = true;
        self
    }

    /// Returns the pairs one by one. The stream ends after an error.
    pub fn into_stream(self) -> Results<'a, KeyValue> {
        let pages = self.into_pages().map_ok(|page| stream::iter(page.into_iter().map(Ok)));
        Results::new(pages.try_flatten())
    }

    /// Returns the pairs as the stores send them. No page is empty. The stream ends after an error.
    pub fn into_pages(self) -> Results<'a, Vec<KeyValue>> {
        Results::new(stream::try_unfold(self, |mut scan| async move {
            let page = scan.next_page().await?;
            Ok(page.map(|pairs| (named(pairs), scan)))
        }))
    }
}

/// The calls for servers and tools, which work with plain pairs.
#[doc(hidden)]
impl Scan<'_> {
    /// Lets the scan ask for this many pairs at once, where its first page would have 256. That
    /// saves round trips if the caller will read them all.
    pub fn expect_pairs(&mut self, pairs: u32) {
        self.scanner.expect_pairs(pairs);
    }

    /// Makes this a bulk read from its first page on, which a scan otherwise becomes after a MiB.
    /// The stores then read ahead in their files, and cache nothing.
    pub fn in_bulk(mut self) -> Self {
        self.scanner.read_in_bulk();
        self
    }

    /// Reads the next pairs in scan order; `None` at the end. The list is never empty.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Vec<Pair>>>> {
        Box::pin(async move {
            self.bounds.clone()?;
            Ok(self.scanner.next_page().await?.map(|page| page.pairs))
        })
    }

    /// Reads all remaining pairs into memory.
    pub async fn collect(&mut self) -> Result<Vec<Pair>> {
        let mut all = Vec::new();
        while let Some(pairs) = self.next_page().await? {
            all.extend(pairs);
        }
        Ok(all)
    }
}

impl<'a> IntoFuture for Scan<'a> {
    type Output = Result<Vec<KeyValue>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.into_pages().try_concat())
    }
}
