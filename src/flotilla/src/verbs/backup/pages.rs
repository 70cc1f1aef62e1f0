//! Reads a section from a cluster, page by page.

use client::{Client, Entry, EntryScanner, ScanOptions, Snapshot, TransactionScanner};

use super::archive::Section;

pub(super) enum Pages<'a> {
    Raw(EntryScanner),
    Transactional(TransactionScanner<'a>),
}

impl<'a> Pages<'a> {
    pub(super) fn new(
        client: &Client,
        snapshot: &'a Snapshot,
        section: Section,
        options: ScanOptions,
    ) -> Pages<'a> {
        match section.raw_cf() {
            Some(cf) => Pages::Raw(client.scan_entries(cf, options)),
            None => Pages::Transactional(snapshot.scan(options)),
        }
    }

    /// Returns the next page, which is never empty, or `None` at the end.
    pub(super) async fn next(&mut self) -> client::Result<Option<Vec<Entry>>> {
        match self {
            Pages::Raw(scanner) => scanner.next_page().await,
            Pages::Transactional(scanner) => {
                let entry = |(key, value)| Entry { key, value, expires_at_ms: 0 };
                Ok(scanner.next_page().await?.map(|pairs| pairs.into_iter().map(entry).collect()))
            }
        }
    }
}
