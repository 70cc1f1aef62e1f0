//! The backup process: saves a base, and then writes the changes of every few seconds into a file.
//!
//! Each period takes four steps:
//! 1. Read the commits and the changed raw keys (`commits`, `raw`, `chain`).
//! 2. Report to the scheduler how far that goes. Its answer has the breaks in history, which end
//!    the chain or become gaps (`registration`, `gaps`).
//! 3. Write the catalogue if it changes (`timekeeper`), and then the file.
//! 4. Write the head and report the file, which releases its versions for garbage collection.
//!
//! A base or a backlog is copied beside step 1 (`bulk`, `copying`). Step 4 is left out until that
//! is finished.
//!
//! Any step may fail or be cancelled, and the next attempt goes on with what was read. After a
//! restart, the directory and the scheduler have all that is needed (`start`, `checkpoint`).

mod bulk;
mod chain;
mod checkpoint;
mod commits;
mod copying;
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
use proto::flotillapb::{BackupRegistration, HistoryResponse};

use self::bulk::BulkCopy;
use self::chain::{Chain, Checked, Interruption};
use self::checkpoint::LastCheckpoint;
use self::registration::Registration;
use self::tidying::Tidying;
use self::timekeeper::Timekeeper;
use super::catalogue::End;
use super::directory::Directory;
use super::records::Head;
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::etcd_keys;
use crate::format::{Gap, GapCause, Header, Period};
use crate::host::Host;
use crate::notice::{ChainEnd, Notice};

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause after the cluster has refused a base, for example during a recovery.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);
/// The least time between two searches for keys of etcd's API that the prefix leaves out.
const ETCD_CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The time for the last file, once the backup process is told to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a backup process keeps.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The prefix of the keys; empty for all.
    pub prefix: Bytes,
    /// Whether the keys of etcd's API that have the prefix are left out on purpose.
    pub without_etcd: bool,
    /// The covered time for which moments are kept; `None` keeps all.
    pub keep: Option<Duration>,
    /// Where the directory is, for operators on other machines.
    pub location: String,
    /// The size of the keys and values at which a piece ends; `None` chooses it by the size of the
    /// data.
    pub piece_bytes: Option<u64>,
}

/// How a backup process has left its backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// A last file reaches until this timestamp.
    At(u64),
    /// A base or a backlog is unfinished. The next start goes on with it.
    InCopy,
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
    /// The base or the backlog that the chain still lacks.
    copy: Option<BulkCopy<'a>>,
    /// Why the chain has ended during a copy, until that is recorded.
    end_during_copy: Option<ChainEnd>,
    last_checkpoint: LastCheckpoint,
    piece_bytes: Option<u64>,
    /// The chain in which tidying has found a missing or damaged file.
    damaged_chain: Option<u64>,
    /// The position for [`Notice::Following`], which waits until the chain has a restorable moment.
    position_to_announce: Option<u64>,
    /// The cause of the gap in which the last file has ended.
    last_gap: Option<GapCause>,
    /// The monotonic time of the next search for keys of etcd's API; `None` if they are not meant.
    next_etcd_check: Option<Duration>,
    _lock: Box<dyn Send>,
}

impl<'a> Follower<'a> {
    /// Creates or opens the directory, which must not have a backup of other data.
    pub async fn open(
        cluster: &'a dyn Cluster,
        host: &'a Host,
        path: &Path,
        options: Options,
    ) -> Result<Follower<'a>> {
        if !options.without_etcd {
            etcd_keys::check_cluster(cluster, &options.prefix, None).await?;
        }
        let lock = Directory::lock(host, path)?;
        let directory = Directory::read(&host.files, path)?;
        let id = match directory.id() {
            Some(id) => id,
            None => cluster.timestamp().await?,
        };
        let Options { prefix, location, piece_bytes, .. } = options.clone();
        let registration = BackupRegistration { id, location, prefix, ..Default::default() };
        let follower = Follower {
            cluster,
            host,
            registration: Registration::new(cluster, registration),
            timekeeper: Timekeeper::new(&*host.clock, directory.last_file()),
            tidying: Tidying::new(path, &options, directory.last_file()),
            directory,
            chain: None,
            copy: None,
            end_during_copy: None,
            last_checkpoint: LastCheckpoint::default(),
            piece_bytes,
            damaged_chain: None,
            position_to_announce: None,
            last_gap: None,
            next_etcd_check: (!options.without_etcd)
                .then(|| host.clock.now() + ETCD_CHECK_INTERVAL),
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
                let Some(pause) = pause_after(&error) else { return error };
                self.host.notice(Notice::Retrying(&error));
                self.host.clock.sleep(pause).await;
            }
        }
    }

    /// Writes a last file. The barrier stays, as after a crash, so that the next start continues
    /// the chain. Only the end of the backup removes it.
    pub async fn stop(mut self) -> Stopped {
        let host = self.host;
        match host.until(host.clock.now() + STOP_TIMEOUT, self.write_last_file()).await {
            Some(Ok(stopped)) => stopped,
            Some(Err(_)) | None => Stopped::WithoutLastFile,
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
        } else if !self.resume().await? {
            self.begin_base().await?;
        }
        self.announce_chain();
        self.check_etcd_keys().await
    }

    /// Ends the backup process once etcd's API has a key with the prefix. Its barrier stays, so a
    /// start with [`Options::without_etcd`] continues the chain.
    async fn check_etcd_keys(&mut self) -> Result {
        let now = self.host.clock.now();
        if self.next_etcd_check.is_some_and(|due| due <= now) {
            self.next_etcd_check = Some(now + ETCD_CHECK_INTERVAL);
            etcd_keys::check_cluster(self.cluster, &self.prefix(), None).await?;
        }
        Ok(())
    }

    fn take_chain(&mut self, chain: Chain<'a>) {
        self.position_to_announce = Some(chain.position);
        self.chain = Some(chain);
    }

    /// Tells the user once where the chain goes on, as soon as it has a restorable moment.
    fn announce_chain(&mut self) {
        let Some(chain) = &self.chain else { return };
        // The id of a chain is the timestamp of its first base.
        let is_restorable = self.registration.own.restorable >= chain.id && self.copy.is_none();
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
        if self.copy.take().is_some() {
            // Only a new listing tells whether an attempt to finish the copy has taken effect.
            self.end_during_copy = Some(end);
            self.registration.held_by_copy = None;
        } else {
            let chain = self.chain.as_ref().expect("only a chain is extended");
            self.record_end(chain.position, &end)?;
        }
        self.chain = None;
        Ok(())
    }

    /// Takes the four steps of one period.
    async fn extend(&mut self) -> std::result::Result<(), Interruption> {
        // 1. Read the changes.
        let Some(period) = self.read_period().await? else { return Ok(()) };

        // 2. Report the read, and check it against the breaks in the answer.
        let (history, end_by_registration) = self.report_read(period).await?;
        let chain = self.chain.as_ref().expect("only a chain is extended");
        let checked = chain.check(period, history.clone()).await?;
        if let Some(end) = end_by_registration {
            return Err(Interruption::Ended(end));
        }

        if period.after < period.up_to {
            // 3. Write the catalogue and the file.
            self.write_file(period, &checked, &history)?;

            // 4. Write the head, and report the file.
            if self.copy.is_none() {
                let restorable = gaps::last_restorable(period, &checked.outline.gaps);
                self.announce_gap(checked.outline.gaps.first().filter(|_| restorable.is_none()));
                self.finish_file(period.up_to, restorable).await?;
            }
        }

        let chain = self.chain.as_ref().expect("the chain has stayed");
        if let Some(backlog) = chain.backlog() {
            return self.begin_backlog(backlog).await;
        }
        if self
            .copy
            .as_ref()
            .is_some_and(|copy| copy.is_read() && chain.position > copy.period.up_to)
        {
            return Ok(self.finish_copy(&history).await?);
        }
        Ok(self.write_checkpoint_if_due()?)
    }

    /// Reads until a file is due, and copies meanwhile. Returns `None` if the copy has ended first.
    async fn read_period(&mut self) -> std::result::Result<Option<Period>, Interruption> {
        let chain = self.chain.as_mut().expect("only a chain is extended");
        if self.damaged_chain == Some(chain.id) {
            return Err(Interruption::Ended(ChainEnd::Damaged));
        }
        let may_run = |copy: &&mut BulkCopy<'_>| {
            !copy.is_read() && (copy.period.is_base() || chain.has_passed(copy.period.up_to))
        };
        let Some(copy) = self.copy.as_mut().filter(may_run) else {
            return Ok(Some(chain.read(self.host).await?));
        };
        let outcome = tokio::select! {
            biased;
            outcome = copy.run() => outcome,
            period = chain.read(self.host) => return Ok(Some(period?)),
        };
        match outcome {
            Err(error) if error.is_too_old() => {
                return Err(Interruption::Ended(ChainEnd::Collected));
            }
            outcome => outcome?,
        }
        chain.make_file_due();
        Ok(None)
    }

    /// Returns the breaks as of now, and why the scheduler's record of the backup ends the chain.
    async fn report_read(&mut self, period: Period) -> Result<(HistoryResponse, Option<ChainEnd>)> {
        self.registration.own.read = period.up_to;
        let history = self.registration.report(period.after).await?;
        self.timekeeper.observe(&*self.host.clock, &history, &self.directory.catalogue.wall_times);
        let end = self.registration.check(&history, period.after);
        Ok((history, end))
    }

    fn write_file(
        &mut self,
        period: Period,
        checked: &Checked,
        history: &HistoryResponse,
    ) -> Result {
        // The timekeeper must stay unchanged if the catalogue cannot be written.
        let mut timekeeper = self.timekeeper;
        self.directory.change_catalogue(|catalogue| {
            catalogue.revocations.add(history);
            timekeeper.record_wall_time(catalogue);
            let now = self.host.clock.now();
            match self.copy {
                Some(_) => timekeeper.skip_period(now),
                None => timekeeper.record_period(catalogue, period, &checked.outline.gaps, now),
            }
        })?;
        self.timekeeper = timekeeper;
        let chain = self.chain.as_mut().expect("only a chain has files");
        let versions = chain.versions(period, checked).into_iter().map(Ok);
        self.directory.write_changes(period, &checked.outline, versions)?;
        let raw_bytes = chain.on_written(period, &checked.outline, self.host.clock.now());
        self.last_checkpoint.raw_bytes_since += raw_bytes as u64;
        Ok(())
    }

    /// Warns when the files begin to have no restorable moment.
    fn announce_gap(&mut self, gap: Option<&Gap>) {
        let after = self.registration.own.restorable;
        let gap = gap.filter(|gap| !Gap { after, ..(*gap).clone() }.may_be_step());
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
        self.tidying.start_if_due(self.host, self.copy.is_some());
        Ok(())
    }

    /// Extends the last chain to the present, and reports the stop.
    async fn write_last_file(&mut self) -> Result<Stopped> {
        let now = self.cluster.timestamp().await?;
        if self.chain.is_none() {
            self.resume().await?;
        }
        while self.copy.is_none()
            && let Some(chain) = &mut self.chain
            && chain.complete_until() < now
        {
            chain.make_file_due();
            self.extend_or_end().await?;
        }
        self.write_checkpoint_if_changed()?;
        self.directory.settle_records()?;
        self.registration.own.is_stopped = true;
        let Some(chain) = &self.chain else {
            self.registration.begin(now).await?;
            return Ok(Stopped::WithoutChain);
        };
        self.registration.report(chain.position).await?;
        Ok(if self.copy.is_some() { Stopped::InCopy } else { Stopped::At(chain.position) })
    }
}

/// How long the backup process waits before it tries again; `None` if that would not help.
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
