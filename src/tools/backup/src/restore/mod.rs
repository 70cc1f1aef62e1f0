//! A restore: writes each block of a verified backup as a raw batch or as a transaction.
//!
//! Writing a block twice does no harm, so a write with an unknown outcome is repeated. Transactions
//! get their timestamps from the target, whose clock may therefore be behind that of the source.
//!
//! `checks` reads the target before anything is written, and `mark` records the progress in it.
//! `parts` has the regions placed before they are filled. To replace the cluster's keys, `surplus`
//! then deletes those that the backup lacks, and `gateways` tells etcd's API of that.
//! `revocations` shuts out the names that the backup lists as revoked.

mod checks;
mod gateways;
mod mark;
mod parts;
mod revocations;
mod surplus;

use std::collections::BTreeSet;
use std::time::Duration;

use admin::barriers::RestoreMark;
use bytes::Bytes;
use client::Class;
use futures::stream::{self, StreamExt};
use proto::escape::show;

use self::checks::Expected;
use self::mark::{OwnMark, id_of};
use self::parts::Turns;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::format::Block;
use crate::host::Host;
use crate::id::BackupId;
use crate::notice::Notice;
use crate::verify::{self, Selection, Target, Verified};
use crate::{breaks, etcd_keys};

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
    /// What happens to the keys that have the prefix of the backup.
    pub existing: Existing,
}

/// What a restore does with the keys that the cluster has under the prefix of the backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Existing {
    /// There must be none.
    #[default]
    Refuse,
    /// Those of the backup get its values, and others stay.
    Overwrite,
    /// Those of the backup get its values, and others are deleted.
    Replace,
}

/// A restore that is complete.
pub struct Restored {
    /// The backup that was written.
    pub backup: Verified,
    /// The number of values that were left out, because they have expired since the save.
    pub expired: usize,
    /// The number of keys that were deleted, because the backup lacks them.
    pub deleted: u64,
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
        let without_etcd = selection.without_etcd;
        let backup = verify::open_for(self.host, selection, target).await?;
        self.check_choice(&backup)?;
        let replaces = options.existing == Existing::Replace;
        if replaces && !without_etcd {
            etcd_keys::check_cluster(self.cluster, &backup.summary.header.prefix, None).await?;
        }

        let began = self.cluster.timestamp().await?;
        let affected = gateways::affected(self.cluster, &backup, options.existing).await?;
        let (id, skipped) = self.check_target(&backup, &affected, began, options).await?;
        self.revoke_again(&backup.summary.revocations).await?;
        let mut mark = OwnMark::take(self.cluster, &backup, &affected, id, skipped).await?;
        if replaces {
            gateways::record_replacement(self.cluster, &affected).await?;
        }
        let expired = self.write_blocks(&backup, &mut mark).await?;
        let mut deleted = 0;
        if replaces {
            mark.advance(backup.summary.keys()).await?;
            let deletion = self.delete_surplus(&backup, &mark).await;
            deleted = deletion.inspect_err(|_| self.host.notice(Notice::RestoreUnfinished))?;
        }
        self.cluster.finish_commits().await;
        checks::check_no_loss(self.cluster, &backup, began).await?;
        mark.finish().await?;
        Ok(Restored { backup, expired, deleted })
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

    /// Returns the id for the mark of this restore, and how many keys need not be written.
    async fn check_target(
        self,
        backup: &Verified,
        gateway_prefixes: &BTreeSet<Bytes>,
        began: u64,
        options: Options,
    ) -> Result<(BackupId, u64)> {
        let header = &backup.summary.header;
        checks::check_no_loss(self.cluster, backup, began).await?;
        checks::check_no_gateway(self.cluster, self.host, gateway_prefixes).await?;
        let gc = self.cluster.gc(None).await?;
        checks::check_only_restore(backup, &gc, &breaks::read(self.cluster).await?)?;
        if began < header.timestamp {
            self.host.notice(Notice::TargetIsBehind(began));
        }
        if let Some(interrupted) = mark::unfinished(&gc, backup.id()) {
            let skipped = self.keys_to_skip(backup, interrupted, options).await?;
            return Ok((id_of(&interrupted), skipped));
        }

        let now = self.cluster.timestamp().await?;
        let id = match options.existing {
            Existing::Refuse => {
                checks::check_empty(self.cluster, &header.prefix, now).await?;
                backup.id()
            }
            Existing::Overwrite => {
                checks::check_gateway_logs(self.cluster, backup, now).await?;
                backup.id().overwriting()
            }
            Existing::Replace => backup.id().replacing(),
        };
        Ok((id, 0))
    }

    /// The keys that an interrupted restore has written, if it is resumed and they are still there.
    /// Fails rather than replace what a client has written since, unless overwriting was asked for.
    async fn keys_to_skip(
        self,
        backup: &Verified,
        mark: RestoreMark,
        options: Options,
    ) -> Result<u64> {
        if id_of(&mark) == backup.id().replacing() && options.existing != Existing::Replace {
            return Err(Error::Usage(format!(
                "this restore was begun with --replace. Nothing was written; repeat that option, \
                 or keep the data as they are with `gc barriers rm {}`",
                mark.name()
            )));
        }
        let may_overwrite = options.existing != Existing::Refuse;
        let written = if options.resume { mark.keys } else { 0 };
        let unchanged = if may_overwrite {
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
        if !may_overwrite {
            return Err(Error::Usage(format!(
                "{change}. Nothing was written; --replace makes the keys equal to the backup, and \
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
        let write = async || self.write(&block).await;
        let expired = if keys > skipped { self.with_retries(write).await? } else { 0 };
        Ok(Written { keys, expired })
    }

    async fn with_retries<T>(
        self,
        write: impl AsyncFn() -> client::Result<T>,
    ) -> client::Result<T> {
        let clock = &self.host.clock;
        let deadline = clock.now().saturating_add(self.cluster.time_limit());
        loop {
            match write().await {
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
