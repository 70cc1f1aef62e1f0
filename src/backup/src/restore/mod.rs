//! A restore: writes each block of a verified file as a raw batch or as a transaction.
//!
//! Writing a block twice does no harm, so a write with an unknown outcome is repeated. Transactions
//! get their timestamps from the target, whose clock may therefore be behind that of the source.
//!
//! `checks` reads the target before anything is written, and `mark` records the progress in it.

mod checks;
mod mark;

use std::time::Duration;

use admin::barriers::unfinished_restores;
use client::Class;
use futures::stream::{self, StreamExt};
use proto::escape::show;

use self::mark::{OwnMark, restored_keys, unfinished_backups};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::format::Block;
use crate::host::Host;
use crate::notice::Notice;
use crate::verify::{self, Selection, Verified};

const CONCURRENT_BLOCKS: usize = 4;
/// Interval at which the progress is recorded in the cluster, and the mark is checked.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// How a restore treats the data that the cluster has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Continue an interrupted restore, if there is one, instead of writing everything again.
    pub resume: bool,
    /// Accept a cluster that has data: the keys of the backup are replaced, and others stay.
    pub overwrite: bool,
}

/// A restore that is complete.
pub struct Restored {
    /// The backup that was written.
    pub backup: Verified,
    /// The number of values that were left out, because they have expired since the save.
    pub expired: usize,
}

/// Writes a backup of a host into a cluster.
#[derive(Clone, Copy)]
pub struct Restore<'a> {
    /// The cluster that gets the data.
    pub cluster: &'a dyn Cluster,
    /// The machine that has the backup.
    pub host: &'a Host,
}

/// A block that is in the cluster.
struct Written {
    /// The keys and the bytes from the start of the file to the end of the block.
    keys: u64,
    file_bytes: u64,
    /// The entries of the block that had expired.
    expired: usize,
}

impl<'a> Restore<'a> {
    /// Checks the backup and the cluster, and then writes the backup.
    pub async fn run(self, selection: Selection, options: Options) -> Result<Restored> {
        let resumed = match options.resume {
            true => unfinished_backups(&self.cluster.gc(None).await?),
            false => Vec::new(),
        };
        let backup = verify::open_resumed(self.host, selection, resumed).await?;
        let mut mark = self.check_and_mark(&backup, options).await?;
        let expired = self.write_blocks(&backup, &mut mark).await?;
        self.cluster.finish_commits().await;
        mark.finish().await?;
        Ok(Restored { backup, expired })
    }

    /// Returns the mark of this restore, which tells how many keys need not be written.
    async fn check_and_mark(self, backup: &Verified, options: Options) -> Result<OwnMark<'a>> {
        let header = &backup.summary.header;
        let gc = self.cluster.gc(None).await?;
        let written_before = restored_keys(&gc, backup.id);
        let now = self.cluster.timestamp().await?;

        let needs_empty = written_before.is_none() && !options.overwrite;
        if needs_empty {
            if let Err(error) = checks::check_empty(self.cluster, &header.prefix, now).await {
                for restore in unfinished_restores(&gc) {
                    self.host.notice(Notice::OtherRestore(&restore));
                }
                return Err(error);
            }
        } else if written_before.is_none() {
            checks::check_gateway_logs(self.cluster, backup, now).await?;
        }
        if now < header.timestamp {
            self.host.notice(Notice::TargetIsBehind(now));
        }

        let skipped = match written_before {
            Some(keys @ 1..) if options.resume => self.keys_to_skip(backup, keys, options).await?,
            _ => 0,
        };
        // Another restore may be about to write its first key. Prefixes may run in parallel.
        let is_exclusive = needs_empty && header.prefix.is_empty();
        OwnMark::take(self.cluster, backup.id, skipped, is_exclusive).await
    }

    /// The `written` keys of an interrupted restore, if they are still in the cluster.
    async fn keys_to_skip(self, backup: &Verified, written: u64, options: Options) -> Result<u64> {
        let difference = checks::first_difference(self.cluster, self.host, backup, written).await?;
        // The restore may have been running, and have finished meanwhile.
        restored_keys(&self.cluster.gc(None).await?, backup.id).ok_or(Error::Superseded)?;
        let Some((section, key)) = difference else {
            self.host.notice(Notice::RestoreResumed(written));
            return Ok(written);
        };
        let section = section.name();
        let key = show(&key);
        let change = format!("the {section} key \"{key}\" has changed since it was restored");
        if !options.overwrite {
            let advice = "Nothing was written; --overwrite writes all keys of the backup again";
            return Err(Error::Usage(format!("{change}. {advice}")));
        }
        self.host.notice(Notice::RestoreRestarted(&change));
        Ok(0)
    }

    /// Writes the blocks behind the mark. Returns the number of expired entries.
    async fn write_blocks(self, backup: &Verified, mark: &mut OwnMark<'_>) -> Result<usize> {
        let skipped = mark.keys();
        let mut blocks = backup.blocks()?;
        let writes = std::iter::from_fn(|| {
            let block = blocks.next_block().transpose()?;
            let keys = blocks.read_so_far().keys();
            let file_bytes = blocks.read_so_far().file_bytes();
            Some(async move {
                let block = block?;
                let expired =
                    if keys > skipped { self.write_with_retries(&block).await? } else { 0 };
                Ok::<_, Error>(Written { keys, file_bytes, expired })
            })
        });
        // Results come in the order of the file, so all keys before a result are written.
        let mut writes = stream::iter(writes).buffered(CONCURRENT_BLOCKS);

        let progress = self.host.observer.progress("restoring", backup.summary.file_bytes());
        let mut expired = 0;
        let mut written_keys = skipped;
        loop {
            // The mark is also checked while writes wait, and before they go on after this process
            // was suspended.
            let next_mark = self.host.clock.now() + MARK_INTERVAL;
            while let Some(next) = self.host.until(next_mark, writes.next()).await {
                let Some(outcome) = next else { return Ok(expired) };
                let written =
                    outcome.inspect_err(|_| self.host.notice(Notice::RestoreUnfinished))?;
                expired += written.expired;
                written_keys = written.keys;
                progress.set(written.file_bytes, written.keys);
                // Yielding lets the caller cancel the command while blocks are skipped.
                tokio::task::yield_now().await;
            }
            mark.advance(written_keys).await?;
        }
    }

    async fn write_with_retries(self, block: &Block) -> client::Result<usize> {
        let clock = &self.host.clock;
        let deadline = clock.now().saturating_add(self.cluster.time_limit());
        loop {
            match self.write(block).await {
                Err(error) if error.class() != Class::Refused && clock.now() < deadline => {
                    clock.sleep(RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns the number of expired entries.
    async fn write(self, Block { section, entries }: &Block) -> client::Result<usize> {
        match section.raw_cf() {
            Some(cf) => Ok(entries.len() - self.cluster.put_raw(cf, entries).await?),
            None => self.cluster.commit(entries).await.map(|()| 0),
        }
    }
}
