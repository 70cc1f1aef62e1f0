//! The follower: saves a base, and then writes the changes of every few seconds into a file.
//!
//! Each period takes four steps:
//! 1. Read the commits and the changed raw keys (`commits`, `raw`, `chain`).
//! 2. Report to the scheduler how far that goes. Its answer has the breaks in history, which end
//!    the chain or become gaps (`registration`, `gaps`).
//! 3. Write the catalogue if it changes (`timekeeper`), and then the file.
//! 4. Write the head and report the file, which releases its versions for garbage collection.
//!
//! Any step may fail or be cancelled, and the next attempt goes on with what was read. After a
//! restart, the directory and the scheduler have all that is needed (`start`).

mod chain;
mod commits;
mod gaps;
mod raw;
mod registration;
mod start;
mod tidying;
mod timekeeper;

use std::path::Path;
use std::time::Duration;

use admin::text;
use bytes::Bytes;
use proto::flotillapb::BackupRegistration;

use self::chain::{Chain, Interruption};
use self::registration::Registration;
use self::tidying::Tidying;
use self::timekeeper::Timekeeper;
use super::catalogue::End;
use super::directory::{Directory, Head};
use crate::breaks;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::format::{Gap, GapCause, Header};
use crate::host::Host;
use crate::notice::{ChainEnd, Notice};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after the cluster has refused a base, for example during a recovery.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// The time for the last file, once the follower is told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a follower keeps.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// The covered time for which moments are kept; `None` keeps all.
    pub keep: Option<Duration>,
    /// Where the directory is, for operators on other machines.
    pub location: String,
}

/// How a follower has left its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// A last file reaches until this timestamp.
    At(u64),
    /// No chain can be continued, so no versions are held. The next start saves a new base.
    WithoutChain,
    /// The cluster or the disk has failed, or was too slow. The barrier stays, for the next start.
    WithoutLastFile,
}

/// Keeps a continuous backup current. It holds the lock of its directory.
pub struct Follower<'a> {
    cluster: &'a dyn Cluster,
    host: &'a Host,
    /// Its listing is from the start of the chain; its head and catalogue are current.
    directory: Directory,
    registration: Registration<'a>,
    timekeeper: Timekeeper,
    tidying: Tidying,
    chain: Option<Chain<'a>>,
    /// The chain in which tidying has found a missing or damaged file.
    damaged_chain: Option<u64>,
    /// The position for [`Notice::Following`], which waits until the chain has a restorable moment.
    position_to_announce: Option<u64>,
    /// The cause of the gap in which the last file has ended.
    last_gap: Option<GapCause>,
    _lock: Box<dyn Send>,
}

impl<'a> Follower<'a> {
    /// Creates or opens the directory, which must not have a backup of other data.
    pub async fn open(
        cluster: &'a dyn Cluster,
        host: &'a Host,
        path: &Path,
        Options { prefix, keep, location }: Options,
    ) -> Result<Follower<'a>> {
        let lock = Directory::lock(host, path)?;
        let directory = Directory::read(&host.files, path)?;
        let id = match directory.id() {
            Some(id) => id,
            None => cluster.timestamp().await?,
        };
        let registration = BackupRegistration { id, location, prefix, ..Default::default() };
        let follower = Follower {
            cluster,
            host,
            registration: Registration::new(cluster, registration),
            timekeeper: Timekeeper::new(&*host.clock, directory.last_file()),
            tidying: Tidying::new(path, keep, directory.last_file()),
            directory,
            chain: None,
            damaged_chain: None,
            position_to_announce: None,
            last_gap: None,
            _lock: lock,
        };
        follower.check_source()?;
        Ok(follower)
    }

    /// Follows until an error that a retry does not mend. To end it earlier, drop the future and
    /// call [`Follower::stop`].
    pub async fn run(&mut self) -> Error {
        loop {
            if let Err(error) = self.step().await {
                let error = self.attribute_to_break(error).await;
                let Some(pause) = pause_after(&error) else { return error };
                self.host.notice(Notice::Retrying(&error));
                self.host.clock.sleep(pause).await;
            }
        }
    }

    /// Writes a last file, whose barrier expires with the versions that it would hold. So garbage
    /// collection is not held back, and a follower that starts by then continues the chain.
    pub async fn stop(mut self) -> Stopped {
        let host = self.host;
        match host.until(host.clock.now() + STOP_TIMEOUT, self.write_last_file()).await {
            Some(Ok(stopped)) => stopped,
            Some(Err(_)) | None => Stopped::WithoutLastFile,
        }
    }

    /// Names a break that may have caused an error, so that the step is repeated. The break may be
    /// of any keys, because the primary key of a lock need not have the prefix.
    async fn attribute_to_break(&self, error: Error) -> Error {
        let position = match &self.chain {
            Some(chain) => chain.position,
            None => self.registration.own.read,
        };
        let has_begun_reading = position > 0;
        if !has_begun_reading || !error.may_be_due_to_break() {
            return error;
        }
        let later = match breaks::read(self.cluster).await {
            Ok(history) => breaks::after(&history, position, &Bytes::new()),
            Err(scheduler_error) => return scheduler_error,
        };
        match later.iter().find(|one| one.cause().rewrites_past()) {
            Some(found) => {
                Error::BrokenHistory(format!("{error}, after {}", breaks::describe(found)))
            }
            None => error,
        }
    }

    fn prefix(&self) -> Bytes {
        self.registration.own.prefix.clone()
    }

    fn header(&self, timestamp: u64) -> Header {
        Header {
            cluster_id: self.cluster.id(),
            created: timestamp,
            timestamp,
            prefix: self.prefix(),
        }
    }

    /// Refuses a directory with a backup of other data, which retention would remove.
    fn check_source(&self) -> Result {
        let own = self.header(0);
        for base in self.directory.bases() {
            if self.directory.header_of(base)?.is_some_and(|header| !header.has_same_source(&own)) {
                let path = text::path(&self.directory.path);
                return Err(Error::Usage(format!(
                    "{path} has a backup of another cluster or prefix: use a new directory"
                )));
            }
        }
        Ok(())
    }

    /// Gets a chain, or adds a file to it.
    async fn step(&mut self) -> Result {
        if self.chain.is_some() {
            self.extend_or_end().await?;
            self.tidy()?;
        } else {
            let chain = match self.resume().await? {
                Some(chain) => chain,
                None => self.begin_chain().await?,
            };
            self.position_to_announce = Some(chain.position);
            self.chain = Some(chain);
        }
        self.announce_chain();
        Ok(())
    }

    /// Tells the user once where the chain goes on, as soon as it has a restorable moment.
    fn announce_chain(&mut self) {
        let Some(chain) = &self.chain else { return };
        // The id of a chain is the timestamp of its first base.
        let is_restorable = self.registration.own.restorable >= chain.id;
        if is_restorable && let Some(position) = self.position_to_announce.take() {
            self.host.notice(Notice::Following(position));
        }
    }

    /// Adds a file to the chain, or records why the chain has ended.
    async fn extend_or_end(&mut self) -> Result {
        let end = match self.extend().await {
            Ok(()) => return Ok(()),
            Err(Interruption::Failed(error)) => return Err(error),
            Err(Interruption::Ended(end)) => end,
        };
        let chain = self.chain.as_ref().expect("only a chain is extended");
        self.record_end(chain.position, &end)?;
        self.chain = None;
        Ok(())
    }

    /// Takes the four steps of one period.
    async fn extend(&mut self) -> std::result::Result<(), Interruption> {
        let chain = self.chain.as_mut().expect("only a chain is extended");
        if self.damaged_chain == Some(chain.id) {
            return Err(Interruption::Ended(ChainEnd::Damaged));
        }

        // 1. Read the changes.
        let period = chain.read(self.host).await?;

        // 2. Report the read, and check it against the breaks in the answer.
        self.registration.own.read = period.up_to;
        let history = self.registration.report(period.after).await?;
        self.timekeeper.observe(&*self.host.clock, &history, &self.directory.catalogue.wall_times);
        let end_by_registration = self.registration.check(&history, period.after);
        let checked = chain.check(period, history).await?;
        if let Some(end) = end_by_registration {
            return Err(Interruption::Ended(end));
        }
        if period.after == period.up_to {
            return Ok(());
        }

        // 3. Write the catalogue and the file.
        let restorable = gaps::last_restorable(period, &checked.outline.gaps);
        // The timekeeper must stay unchanged if the catalogue cannot be written.
        let mut timekeeper = self.timekeeper;
        self.directory.change_catalogue(|catalogue| {
            timekeeper.record_wall_time(catalogue);
            let now = self.host.clock.now();
            timekeeper.record_period(catalogue, period, &checked.outline.gaps, now);
        })?;
        self.timekeeper = timekeeper;
        let versions = chain.versions(period, &checked).into_iter().map(Ok);
        self.directory.write_changes(period, &checked.outline, versions)?;
        chain.on_written(period, &checked.outline, self.host.clock.now());
        match restorable {
            Some(_) => self.last_gap = None,
            None => self.announce_gap(checked.outline.gaps.first()),
        }

        // 4. Write the head, and report the file.
        Ok(self.finish_file(period.up_to, restorable).await?)
    }

    /// Warns when the files begin to have no restorable moment.
    fn announce_gap(&mut self, gap: Option<&Gap>) {
        if let Some(gap) = gap
            && self.last_gap != Some(gap.cause)
        {
            self.host.notice(Notice::InGap(gap));
        }
        self.last_gap = gap.map(|gap| gap.cause);
    }

    /// Records that the files reach until `last`, and releases the versions before it.
    async fn finish_file(&mut self, last: u64, restorable: Option<u64>) -> Result {
        let own = &mut self.registration.own;
        own.written = own.written.max(last);
        if let Some(restorable) = restorable {
            own.restorable = restorable;
        }
        self.directory.write_head(Head { id: own.id, last: own.written })?;
        self.registration.report(last).await.map(drop)
    }

    fn record_end(&mut self, last: u64, end: &ChainEnd) -> Result {
        let before = self.directory.catalogue.chains.clone();
        let entry = End { last, reason: end.to_string(), is_loss: end.is_loss() };
        self.directory.change_catalogue(|catalogue| catalogue.end_last_chain(entry))?;
        if self.directory.catalogue.chains != before {
            self.host.notice(Notice::ChainEnded(end));
        }
        Ok(())
    }

    /// Acts on the outcome of the last run of retention and compaction, and starts the next one.
    fn tidy(&mut self) -> Result {
        let Some(chain) = &self.chain else { return Ok(()) };
        if let Some(outcome) = self.tidying.take_outcome(self.host) {
            if outcome.is_damaged(chain.id) {
                self.damaged_chain = Some(chain.id);
                return Ok(());
            }
            if outcome.lacks_catalogue {
                // The next change then writes the file again, even if its contents stay the same.
                self.directory.has_catalogue = false;
            }
            self.directory.change_catalogue(|catalogue| {
                catalogue.kept_from = catalogue.kept_from.max(outcome.first_kept);
                catalogue.forget_before(outcome.first_file.min(catalogue.kept_from));
            })?;
        }
        self.tidying.start_if_due(self.host);
        Ok(())
    }

    /// Extends the last chain to the present, and reports the stop.
    async fn write_last_file(&mut self) -> Result<Stopped> {
        let now = self.cluster.timestamp().await?;
        if self.chain.is_none() {
            self.chain = self.resume().await?;
        }
        while let Some(chain) = &mut self.chain
            && chain.complete_until() < now
        {
            chain.make_file_due();
            self.extend_or_end().await?;
        }
        self.registration.own.is_stopped = true;
        let Some(chain) = &self.chain else {
            self.registration.begin(now).await?;
            return Ok(Stopped::WithoutChain);
        };
        self.registration.report(chain.position).await?;
        Ok(Stopped::At(chain.position))
    }
}

/// How long the follower waits before it tries again; `None` if that would not help.
fn pause_after(error: &Error) -> Option<Duration> {
    match error {
        _ if error.is_retryable() => Some(RETRY_PAUSE),
        // The safe point may pass a new base before its barrier is set, or once that is lost.
        _ if error.is_too_old() => Some(REFUSED_PAUSE),
        // Schedulers that have lost their records answer for a new cluster until they are
        // recovered.
        Error::Cluster(admin::Error::OtherCluster(_)) => Some(REFUSED_PAUSE),
        Error::BrokenHistory(_) => Some(REFUSED_PAUSE),
        _ => None,
    }
}
