//! The pages of a scan of raw keys. Each is a linearizable read; the scan as a whole is no
//! snapshot.

use crate::client::Client;
use crate::core::{Page, Reply, Request};
use crate::error::Result;
use crate::key_range::KeyRange;
use crate::region::fan_out::Part;
use crate::region::scan::{PageSource, ScannedPage};
use crate::transport::RawExtension;

/// With an extension, the stamps of a page are the times of expiry.
#[derive(Debug)]
pub(crate) struct RawPages {
    pub(crate) client: Client,
    pub(crate) extension: Option<RawExtension>,
}

impl PageSource for RawPages {
    async fn read(&self, page: Page, is_bulk: bool) -> Result<ScannedPage> {
        let mut extension = self.extension.clone();
        extension.iter_mut().for_each(|extension| extension.is_bulk = is_bulk);
        let Part { request, reply, extension, .. } =
            self.client.first_part(Request::Scan(page), extension).await;
        match (request, reply?) {
            (Request::Scan(Page { start, end, reverse, .. }), Reply::Pairs(pairs)) => {
                let stamps = extension.map(|extension| extension.expiries).unwrap_or_default();
                let page = ScannedPage::new(KeyRange { start, end }, reverse, pairs, false);
                Ok(ScannedPage { stamps, ..page })
            }
            (_, other) => Err(other.unexpected()),
        }
    }
}
