//! The options of all scans, and the reading of one page of raw keys.

use bytes::Bytes;

use crate::client::Client;
use crate::core::scan::{Next, Scan};
use crate::core::{Instant, Page, Pair, Reply, Request, Settings};
use crate::error::{Error, Result};
use crate::key_range::KeyRange;

/// Range and options of a scan. A [`KeyRange`] converts into it, and so does each of Rust's ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// First key of the range.
    pub start: Bytes,
    /// End of the range, exclusive; empty is +inf.
    pub end: Bytes,
    /// Most pairs to return; `None` for no limit.
    pub limit: Option<u64>,
    /// Return keys in descending order.
    pub reverse: bool,
    /// Return keys with empty values.
    pub keys_only: bool,
}

impl ScanOptions {
    /// All keys in [start, end); an empty `end` is +inf.
    pub fn range(start: impl Into<Bytes>, end: impl Into<Bytes>) -> ScanOptions {
        ScanOptions { start: start.into(), end: end.into(), ..ScanOptions::default() }
    }

    /// All keys with this prefix.
    pub fn prefix(prefix: impl Into<Bytes>) -> ScanOptions {
        KeyRange::prefix(prefix.into()).into()
    }

    pub(crate) fn into_scan(self) -> Scan {
        Scan::new(self.start, self.end, self.limit).reverse(self.reverse).keys_only(self.keys_only)
    }
}

impl<R: Into<KeyRange>> From<R> for ScanOptions {
    fn from(range: R) -> ScanOptions {
        let KeyRange { start, end } = range.into();
        ScanOptions::range(start, end)
    }
}

impl Client {
    /// Reads the next pairs of a scan; `None` at the end. The list is never empty.
    pub(crate) async fn scan_page(
        &self,
        scan: &mut Scan,
        settings: &Settings,
        deadline: Instant,
    ) -> Result<Option<Vec<Pair>>> {
        loop {
            let page = match self.with_core(|core| scan.next(&mut core.regions)) {
                Next::Finished => return Ok(None),
                Next::Missing(missing) => {
                    self.look_up_for_scan(&missing, settings, deadline).await?;
                    continue;
                }
                Next::Page(page) => page,
            };
            let pairs = match self.run_page(Request::Scan(page.clone()), settings, deadline).await {
                Ok(Some(Reply::Pairs(pairs))) => pairs,
                Ok(Some(other)) => return Err(other.unexpected()),
                Ok(None) => continue,
                // The response would be too large.
                Err(Error::Refused(_)) if scan.shrink(&page) => continue,
                Err(Error::Refused(_)) if !page.keys_only => {
                    // `None`: the pair was deleted in the meantime, so the page may fit now.
                    let Some(pairs) = self.large_pair(&page, settings).await? else { continue };
                    pairs
                }
                Err(error) => return Err(error),
            };
            scan.on_page(&page, &pairs);
            if !pairs.is_empty() {
                return Ok(Some(pairs));
            }
        }
    }

    /// Reads a single pair that is too large for the response of a scan: the key with a scan, then
    /// the value with a get.
    async fn large_pair(&self, page: &Page, settings: &Settings) -> Result<Option<Vec<Pair>>> {
        let keys = Request::Scan(Page { keys_only: true, ..page.clone() });
        let found = self.run_page(keys, settings, self.deadline()).await?;
        let Some(Reply::Pairs(pairs)) = found else { return Ok(None) };
        let Some((key, _)) = pairs.into_iter().next() else { return Ok(None) };
        let get = Request::Get { key: key.clone() };
        match self.run_page(get, settings, self.deadline()).await? {
            Some(Reply::Value(value)) => Ok(value.map(|value| vec![(key, value)])),
            Some(other) => Err(other.unexpected()),
            None => unreachable!("a single key never spans regions"),
        }
    }
}
