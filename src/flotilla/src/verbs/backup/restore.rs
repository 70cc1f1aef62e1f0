//! `backup restore`: writes each block of a verified file as a raw batch or as a transaction.
//!
//! Writing a block twice does no harm, so a write with an unknown outcome is repeated. Transactions
//! get their timestamps from the target, whose clock may therefore be behind that of the source.

use std::time::Duration;

use admin::Admin;
use admin::barriers::unfinished_restores;
use bytes::Bytes;
use client::{Class, Client, Entry, ScanOptions, TxnOptions};
use etcd::core::log_around;
use futures::stream::{self, StreamExt};
use tokio::time::Instant;

use super::archive::{Block, Header, Section};
use super::barriers::{OwnMark, restored_keys, superseded, unfinished_backups};
use super::files::unreadable;
use super::pages::Pages;
use super::report::{self, Progress};
use super::verify::{self, Selection, Verified};
use crate::context::Context;
use crate::escape::show;
use crate::failure::Failure;
use crate::output::note;
use crate::timestamp_arg::{self, clock_ms};

const CONCURRENT_BLOCKS: usize = 4;
/// Interval at which the progress is recorded in the cluster, and the mark is checked.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    backup: Selection,
    /// Continue an interrupted restore, if there is one, instead of writing everything again. A
    /// continuous backup is continued at the same moment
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
    /// The time limit for all attempts to write one block.
    pub(super) timeout: Duration,
}

impl Target {
    pub(super) async fn run(&self, context: &Context, args: Args) -> Result<(), Failure> {
        let resumed = match args.resume {
            true => unfinished_backups(&self.admin.gc(None).await?),
            false => Vec::new(),
        };
        let backup = verify::open(context, &args.backup, resumed).await?;
        let header = &backup.summary.header;
        let gc = self.admin.gc(None).await?;
        let written = restored_keys(&gc, backup.id);
        let now = self.client.timestamp().await?;
        let needs_empty = written.is_none() && !args.overwrite;
        if needs_empty {
            let note_others = |_: &_| unfinished_restores(&gc).iter().for_each(|line| note(line));
            self.check_empty(header, now).await.inspect_err(note_others)?;
        } else if written.is_none() {
            self.check_gateway_logs(&backup, now).await?;
        }
        if now < header.timestamp {
            note(&format!(
                "warning: this cluster's timestamps ({}) are behind the backup's; this matters only \
                 to programs that store timestamps in their data",
                timestamp_arg::show(now)
            ));
        }
        let skip = match written {
            Some(keys @ 1..) if args.resume => self.keys_to_skip(&backup, keys, &args).await?,
            _ => 0,
        };
        // Another restore may be about to write its first key. Prefixes may run in parallel.
        let is_exclusive = needs_empty && header.prefix.is_empty();
        let mut mark = OwnMark::take(&self.admin, backup.id, skip, is_exclusive).await?;
        let expired = self.write_blocks(&backup, &mut mark, skip).await?;
        // Commits the remaining keys of transactions, which readers would have to do otherwise.
        self.client.wait_for_background_tasks(self.timeout).await;
        mark.finish().await?;
        if expired > 0 {
            note(&format!("values that have expired since the save were left out: {expired}"));
        }
        note(&format!("restored into cluster {}", self.client.cluster_id()));
        report::print(&context.output, &backup.path, &backup.summary)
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

    /// Refuses to mix a log of etcd's API with one in the cluster: the result would be neither.
    async fn check_gateway_logs(&self, backup: &Verified, now: u64) -> Result<(), Failure> {
        let (mut reader, snapshot, mut checked) =
            (backup.reader()?, self.client.snapshot(now), None);
        while let Some(block) = reader.next_block().map_err(unreadable(&backup.path))?
            && block.section == Section::Transactional
        {
            for (prefix, log) in block.entries.iter().filter_map(|own| log_around(&own.key)) {
                let range = ScanOptions::range(log.0.clone(), log.1.clone());
                let first = ScanOptions { limit: Some(1), keys_only: true, ..range };
                if checked.replace(log.clone()) != Some(log)
                    && snapshot.scan(first).next_page().await?.is_some()
                {
                    let prefix = show(prefix);
                    return Err(Failure::Usage(format!(
                        "the backup and the cluster both have data of etcd's API under \
                         \"{prefix}\", which cannot be merged. Nothing was written; stop the \
                         gateways, and run `flotilla --txn del-range --prefix {prefix}` first"
                    )));
                }
            }
            // Yielding lets Ctrl-C end the command.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// The `written` keys of an interrupted restore, if they are still in the cluster.
    async fn keys_to_skip(
        &self,
        backup: &Verified,
        written: u64,
        args: &Args,
    ) -> Result<u64, Failure> {
        let difference = first_difference(&self.client, backup, written).await?;
        // The restore may have been running, and have finished meanwhile.
        restored_keys(&self.admin.gc(None).await?, backup.id).ok_or_else(superseded)?;
        let Some((section, key)) = difference else {
            note(&format!("continuing after {written} keys"));
            return Ok(written);
        };
        let (section, key) = (section.name(), show(&key));
        let change = format!("the {section} key \"{key}\" has changed since it was restored");
        if !args.overwrite {
            let advice = "Nothing was written; --overwrite writes all keys of the backup again";
            return Err(Failure::Usage(format!("{change}. {advice}")));
        }
        note(&format!("{change}: writing everything again"));
        Ok(0)
    }

    /// Writes the blocks after the first `skip` keys. Returns the number of expired entries.
    async fn write_blocks(
        &self,
        backup: &Verified,
        mark: &mut OwnMark<'_>,
        skip: u64,
    ) -> Result<usize, Failure> {
        let (mut reader, path) = (backup.reader()?, &backup.path);
        let blocks = std::iter::from_fn(|| {
            Some((
                reader.next_block().transpose()?,
                reader.summary.keys(),
                reader.summary.file.bytes,
            ))
        });
        let writes = stream::iter(blocks).map(|(block, keys, file_bytes)| async move {
            let block = block.map_err(unreadable(path))?;
            let expired = if keys > skip { self.write_with_retries(&block).await? } else { 0 };
            Ok::<_, Failure>((expired, keys, file_bytes))
        });
        // Results come in the order of the file, so all keys before a result are written.
        let mut writes = writes.buffered(CONCURRENT_BLOCKS);
        let progress = Progress::new("restoring", backup.summary.file.bytes);
        let (mut all_expired, mut written, mut next_mark) =
            (0, skip, Instant::now() + MARK_INTERVAL);
        loop {
            // The mark is also checked while writes wait, and before they go on after this process
            // was suspended.
            if Instant::now() >= next_mark {
                mark.advance(written).await?;
                next_mark = Instant::now() + MARK_INTERVAL;
            }
            let next = tokio::select! {
                biased;
                () = tokio::time::sleep_until(next_mark) => continue,
                next = writes.next() => next,
            };
            let Some(outcome) = next else { return Ok(all_expired) };
            let (expired, keys, file_bytes) = outcome.inspect_err(|_| {
                note("the restore is unfinished: run it again, or continue it with --resume");
            })?;
            (all_expired, written) = (all_expired + expired, keys);
            progress.set(file_bytes, keys);
            // Yielding lets Ctrl-C end the command while blocks are skipped.
            tokio::task::yield_now().await;
        }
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

/// The first of the backup's first `keys` keys that is absent or has another value. The mark of
/// an interrupted restore outlives its data, which a client or another restore may have changed.
async fn first_difference(
    client: &Client,
    backup: &Verified,
    keys: u64,
) -> Result<Option<(Section, Bytes)>, Failure> {
    let (mut reader, progress) = (backup.reader()?, Progress::new("comparing", keys));
    while reader.summary.keys() < keys
        && let Some(block) = reader.next_block().map_err(unreadable(&backup.path))?
    {
        if let Some(key) = compare_block(client, &block).await? {
            return Ok(Some((block.section, key)));
        }
        progress.set(reader.summary.keys(), reader.summary.keys());
    }
    Ok(None)
}

async fn compare_block(client: &Client, block: &Block) -> client::Result<Option<Bytes>> {
    let Some((first, last)) = block.entries.first().zip(block.entries.last()) else {
        return Ok(None);
    };
    // The range does not end at the successor of the last key, which may be too long for a bound.
    let options = ScanOptions::range(first.key.clone(), ScanOptions::prefix(last.key.clone()).end);
    // Each block gets a new snapshot, because the safe point may pass an older one.
    let snapshot = client.snapshot(client.timestamp().await?);
    let mut pages = Pages::new(client, &snapshot, block.section, options);
    let mut found = Vec::<Entry>::new();
    for entry in &block.entries {
        while found.last().is_none_or(|last| last.key < entry.key)
            && let Some(page) = pages.next().await?
        {
            found = page;
        }
        let at = found.binary_search_by(|other| other.key.cmp(&entry.key));
        let has_expired = || (1..=clock_ms()).contains(&entry.expires_at_ms);
        if !at.is_ok_and(|at| found[at].value == entry.value) && !has_expired() {
            return Ok(Some(entry.key.clone()));
        }
    }
    Ok(None)
}
