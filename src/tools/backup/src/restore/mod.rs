//! A restore: writes each block of a verified backup as a raw batch or as a transaction.
//!
//! Writing a block twice does no harm, so a write with an unknown outcome is repeated. Transactions
//! get their timestamps from the target, whose clock may therefore be behind that of the source.
//!
//! `checks` reads the target before anything is written, and `mark` records the progress in it.
//! `parts` has the regions placed before they are filled.

mod checks;
mod mark;
mod parts;

use std::time::Duration;

use admin::barriers::RestoreMark;
use client::Class;
use futures::stream::{self, StreamExt};
use proto::escape::show;

use self::checks::Expected;
use self::mark::{OwnMark, id_of};
use self::parts::Turns;
use crate::breaks;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::format::Block;
use crate::host::Host;
use crate::notice::Notice;
use crate::verify::{self, Selection, Target, Verified};

/// Interval at which the progress is recorded in the cluster, and the mark is checked.
const MARK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// For this long after a loss, the newest backup is restored only if the command names it.
const RECENT_LOSS_MS: u64 = 24 * 3_600_000;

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
    /// The keys from the start of the backup to the end of the block.
    keys: u64,
    /// The entries of the block that had expired.
    expired: usize,
}

impl<'a> Restore<'a> {
    /// Checks the backup and the cluster, and then writes the backup.
    pub async fn run(self, selection: Selection, options: Options) -> Result<Restored> {
        let mut target = self.target().await?;
        if selection.at.is_some() && !options.resume {
            // The moment of an interrupted restore must not replace the one that was named.
            target.interrupted.clear();
        }
        let backup = verify::open_for(self.host, selection, target).await?;
        self.check_choice(&backup)?;

        let began = self.cluster.timestamp().await?;
        let mut mark = self.check_and_mark(&backup, began, options).await?;
        let expired = self.write_blocks(&backup, &mut mark).await?;
        self.cluster.finish_commits().await;
        checks::check_no_loss(self.cluster, &backup, began).await?;
        mark.finish().await?;
        Ok(Restored { backup, expired })
    }

    async fn target(self) -> Result<Target> {
        let gateways = breaks::read(self.cluster).await?.registrations.unwrap_or_default().gateways;
        let marks = RestoreMark::all(&self.cluster.gc(None).await?);
        let divider = self.cluster.divider().await.unwrap_or_else(|error| {
            self.host.notice(Notice::NotPlaced(&error));
            None
        });
        Ok(Target {
            divider,
            interrupted: marks.iter().map(id_of).collect(),
            gateway_prefixes: gateways.into_iter().map(|gateway| gateway.prefix).collect(),
        })
    }

    /// Refuses to default to a backup from after a loss if the loss is recent or the backup is
    /// empty. The operator then most likely wants the backup from before the loss.
    fn check_choice(self, backup: &Verified) -> Result {
        let Some(loss) = &backup.loss else { return Ok(()) };
        if loss.age_ms < RECENT_LOSS_MS || backup.summary.keys() == 0 {
            let advice = "Nothing was written; `--at now` restores the newest backup all the same";
            return Err(Error::Usage(format!("{loss}. {advice}")));
        }
        self.host.notice(Notice::AfterLoss(loss));
        Ok(())
    }

    /// Returns the mark of this restore, which tells how many keys need not be written.
    async fn check_and_mark(
        self,
        backup: &Verified,
        began: u64,
        options: Options,
    ) -> Result<OwnMark<'a>> {
        let header = &backup.summary.header;
        checks::check_no_loss(self.cluster, backup, began).await?;
        checks::check_no_gateway(self.cluster, self.host, backup).await?;
        let gc = self.cluster.gc(None).await?;
        checks::check_only_restore(backup, &gc, &breaks::read(self.cluster).await?)?;
        if began < header.timestamp {
            self.host.notice(Notice::TargetIsBehind(began));
        }
        if let Some(interrupted) = mark::unfinished(&gc, backup.id()) {
            let skipped = self.keys_to_skip(backup, interrupted, options).await?;
            return OwnMark::take(self.cluster, backup, id_of(&interrupted), skipped).await;
        }

        let now = self.cluster.timestamp().await?;
        if options.overwrite {
            checks::check_gateway_logs(self.cluster, backup, now).await?;
            return OwnMark::take(self.cluster, backup, backup.id().overwriting(), 0).await;
        }
        checks::check_empty(self.cluster, &header.prefix, now).await?;
        OwnMark::take(self.cluster, backup, backup.id(), 0).await
    }

    /// The keys that an interrupted restore has written, if it is resumed and they are still there.
    /// Fails rather than replace what a client has written since, unless overwriting was asked for.
    async fn keys_to_skip(
        self,
        backup: &Verified,
        mark: RestoreMark,
        options: Options,
    ) -> Result<u64> {
        let written = if options.resume { mark.keys } else { 0 };
        let unchanged = if options.overwrite {
            written
        } else if id_of(&mark) == backup.id().overwriting() {
            // The further keys still have the values that the restore is meant to replace.
            mark.keys
        } else {
            backup.summary.keys()
        };
        let expected = Expected { written, unchanged };
        let difference =
            checks::first_difference(self.cluster, self.host, backup, expected).await?;
        // The restore may have been running, and have finished meanwhile.
        let gc = self.cluster.gc(None).await?;
        if mark::unfinished(&gc, backup.id()).is_none() {
            return Err(Error::Superseded);
        }

        let Some((section, key)) = difference else {
            if written > 0 {
                self.host.notice(Notice::RestoreResumed(written));
            }
            return Ok(written);
        };
        let section = section.name();
        let key = show(&key);
        let change = format!("the {section} key \"{key}\" has changed since this restore began");
        if !options.overwrite {
            return Err(Error::Usage(format!(
                "{change}. Nothing was written; --overwrite replaces all keys of the backup, and \
                 `gc barriers rm {}` keeps the data as they are",
                mark.name()
            )));
        }
        self.host.notice(Notice::RestoreRestarted(&change));
        Ok(0)
    }

    /// Writes the blocks behind the mark. Returns the number of expired entries.
    async fn write_blocks(self, backup: &Verified, mark: &mut OwnMark<'_>) -> Result<usize> {
        let skipped = mark.keys();
        let mut blocks = backup.blocks();
        let turns = &Turns::new(&backup.parts);
        let progress = self.host.observer.progress("restoring", backup.summary.keys());
        let mut expired = 0;
        let mut written_keys = skipped;
        for batch in backup.parts.batches() {
            if batch.end_keys > skipped {
                batch.place(self.cluster, self.host, mark).await?;
            }
            let writes = std::iter::from_fn(|| {
                if blocks.keys_read() >= batch.end_keys {
                    return None;
                }
                let block = blocks.next_block().transpose()?;
                Some(self.write_unless_skipped(block, blocks.keys_read(), skipped, turns))
            });
            // Results come in the order of the file, so all keys before a result are written.
            let mut writes = stream::iter(writes).buffered(turns.blocks_ahead());
            // The mark is also checked while writes wait, and before they go on after this process
            // was suspended.
            let mut next_mark = self.host.clock.now() + MARK_INTERVAL;
            loop {
                match self.host.until(next_mark, writes.next()).await {
                    Some(Some(outcome)) => {
                        let written =
                            outcome.inspect_err(|_| self.host.notice(Notice::RestoreUnfinished))?;
                        expired += written.expired;
                        written_keys = written.keys;
                        progress.set(written.keys, written.keys);
                        // Yielding lets the caller cancel the command while blocks are skipped.
                        tokio::task::yield_now().await;
                    }
                    Some(None) => break,
                    None => {
                        mark.advance(written_keys).await?;
                        next_mark = self.host.clock.now() + MARK_INTERVAL;
                    }
                }
            }
        }
        Ok(expired)
    }

    /// Writes a block that ends `keys` keys into the backup, unless it lies within the first
    /// `skipped`. An error in reading it is passed on, so that it follows the earlier results.
    async fn write_unless_skipped(
        self,
        block: Result<Block>,
        keys: u64,
        skipped: u64,
        turns: &Turns<'_>,
    ) -> Result<Written> {
        let block = block?;
        let _turn = turns.take(keys).await;
        let expired = if keys > skipped { self.write_with_retries(&block).await? } else { 0 };
        Ok(Written { keys, expired })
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
