//! `backup restore`: writes each block of a verified file as a raw batch or as a transaction.
//!
//! Writing a block twice does no harm, so a write with an unknown outcome is repeated. Transactions
//! get their timestamps from the target, whose clock may therefore be behind that of the source.

use std::io::Seek;
use std::path::PathBuf;
use std::time::Duration;

use client::{Class, Client, ScanOptions, TxnOptions};
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::archive::{Block, Header, Reader, Section};
use super::barriers::RestoreMarks;
use super::files::unreadable;
use super::pages::Pages;
use super::report::{self, Progress, shown};
use super::verify::{self, Verified};
use crate::admin::Admin;
use crate::escape::show;
use crate::failure::Failure;
use crate::output::{Output, note};
use crate::timestamp_arg;

const CONCURRENT_BLOCKS: usize = 4;
/// Interval at which the progress is recorded in the cluster.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A backup, or a directory, whose newest backup is restored
    path: PathBuf,
    /// Continue an interrupted restore, if there is one, instead of writing everything again
    #[arg(long)]
    resume: bool,
    /// Restore into a cluster that has data: the keys of the backup are replaced, others stay
    #[arg(long)]
    overwrite: bool,
}

/// The cluster that gets the data.
pub(super) struct Target {
    pub(super) client: Client,
    pub(super) admin: Admin,
    /// For the attempts of one block.
    pub(super) timeout: Duration,
}

impl Target {
    pub(super) async fn run(&self, output: &Output, args: Args) -> Result<(), Failure> {
        let backup = verify::open(&args.path).await?;
        let header = &backup.summary.header;
        let marks = RestoreMarks::of(&self.admin, header);
        let written = marks.written().await?;
        let now = self.client.timestamp().await?;
        if written.is_none() && !args.overwrite {
            self.check_empty(header, now).await?;
        }
        if now < header.timestamp {
            note(&format!(
                "warning: this cluster's timestamps ({}) are behind the backup's; this matters only \
                 to programs that store timestamps in their data",
                timestamp_arg::show(now)
            ));
        }
        let skip = written.filter(|_| args.resume).unwrap_or(0);
        if skip > 0 {
            note(&format!("continuing after {skip} keys"));
        }
        marks.set_written(Some(skip)).await?;
        let expired = self.write_blocks(&backup, &marks, skip).await.inspect_err(|_| {
            note("the restore is unfinished: run it again, or continue it with --resume");
        })?;
        // Commits the remaining keys of transactions, which readers would have to do otherwise.
        self.client.wait_for_background_tasks(self.timeout).await;
        marks.set_written(None).await?;
        if expired > 0 {
            note(&format!("values that have expired since the save were left out: {expired}"));
        }
        note(&format!("restored into cluster {}", self.client.cluster_id()));
        report::print(output, &backup.path, &backup.summary)
    }

    /// Refuses a cluster that has a key with the prefix of the backup.
    async fn check_empty(&self, header: &Header, now: u64) -> Result<(), Failure> {
        let snapshot = self.client.snapshot(now);
        let options = ScanOptions { keys_only: true, ..ScanOptions::prefix(header.prefix.clone()) };
        for section in Section::ALL {
            let mut pages = Pages::new(&self.client, &snapshot, section, options.clone());
            if let Some(entry) = pages.next().await?.unwrap_or_default().first() {
                return Err(Failure::Usage(format!(
                    "the cluster is not empty: it has the {} key \"{}\". Nothing was written; \
                     --overwrite replaces the keys of the backup and keeps all others",
                    section.name(),
                    show(&entry.key)
                )));
            }
        }
        Ok(())
    }

    /// Writes the blocks after the first `skip` keys. Returns the number of expired entries.
    async fn write_blocks(
        &self,
        backup: &Verified,
        marks: &RestoreMarks<'_>,
        skip: u64,
    ) -> Result<usize, Failure> {
        let (mut file, path) = (&backup.file, &backup.path);
        file.rewind().map_err(Failure::io(shown(path)))?;
        let mut reader = Reader::start(file).map_err(unreadable(path))?;
        let blocks = std::iter::from_fn(|| {
            Some((
                reader.next_block().transpose()?,
                reader.summary.keys(),
                reader.summary.file_bytes,
            ))
        });
        let writes = stream::iter(blocks).map(|(block, keys, file_bytes)| async move {
            let block = block.map_err(unreadable(path))?;
            let expired = if keys > skip { self.write_with_retries(&block).await? } else { 0 };
            Ok::<_, Failure>((expired, keys, file_bytes))
        });
        // Results come in the order of the file, so all keys before a result are written.
        let mut writes = writes.buffered(CONCURRENT_BLOCKS);
        let progress = Progress::new("restoring", backup.summary.file_bytes);
        let (mut all_expired, mut next_mark) = (0, Instant::now());
        while let Some(written) = writes.next().await {
            let (expired, keys, file_bytes) = written?;
            all_expired += expired;
            progress.set(file_bytes, keys);
            if keys > skip && Instant::now() >= next_mark {
                marks.set_written(Some(keys)).await?;
                next_mark = Instant::now() + MARK_INTERVAL;
            }
            // Lets Ctrl-C end the command while blocks are skipped.
            tokio::task::yield_now().await;
        }
        Ok(all_expired)
    }

    async fn write_with_retries(&self, block: &Block) -> client::Result<usize> {
        let started = Instant::now();
        loop {
            match self.write(block).await {
                Err(error)
                    if error.class() != Class::Refused && started.elapsed() < self.timeout =>
                {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns the number of expired entries.
    async fn write(&self, Block { section, entries }: &Block) -> client::Result<usize> {
        if let Some(cf) = section.raw_cf() {
            return Ok(entries.len() - self.client.put_entries(cf, entries).await?);
        }
        let mut txn = self.client.begin(TxnOptions::optimistic()).await?;
        for entry in entries {
            txn.put(entry.key.clone(), entry.value.clone()).await?;
        }
        txn.commit().await.map(|_| 0)
    }
}
