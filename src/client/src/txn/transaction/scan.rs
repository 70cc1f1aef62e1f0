//! The pages of a transaction's scan: those of its snapshot, with its own writes.

use bytes::Bytes;

use super::Transaction;
use crate::core::Page;
use crate::error::Result;
use crate::key_range::KeyRange;
use crate::region::scan::{PageSource, ScannedPage};
use crate::scan_options::ScanOptions;
use crate::txn::snapshot::SnapshotPages;

#[derive(Debug)]
pub(crate) struct TransactionPages<'a> {
    txn: &'a Transaction,
    stored: SnapshotPages<'a>,
}

impl Transaction {
    pub(crate) fn pages(&self, options: &ScanOptions) -> TransactionPages<'_> {
        TransactionPages { txn: self, stored: self.snapshot.pages(options) }
    }
}

impl PageSource for TransactionPages<'_> {
    async fn read(&self, page: Page, is_bulk: bool) -> Result<ScannedPage> {
        let Page { reverse, keys_only, .. } = page;
        let mut page = self.stored.read(page, is_bulk).await?;
        let KeyRange { start, end } = &page.covered;
        if let Some(reads) = self.txn.checked_reads() {
            let mut reads = reads.lock();
            reads.add_range(start, end);
            reads.scanned_pairs += page.pairs.len();
        }
        page.pairs = self.txn.buffer.merge(page.pairs, (start, end), reverse);
        if keys_only {
            page.pairs.iter_mut().for_each(|(_, value)| *value = Bytes::new());
        }
        Ok(page)
    }
}
