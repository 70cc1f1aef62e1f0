//! The first part of a drill: saves and a follower, beside the clients of their cluster.
//!
//! After each command, its disk must hold what was promised: the last save that has succeeded, and
//! all kept moments up to the one that the follower's barriers name.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use admin::TimestampArg;
use backup::continuous::follow::{self, Follower, Stopped};
use backup::save::{self, Save, Scope};
use backup::{Cluster, Error};
use bytes::Bytes;
use client::RawCf;
use client::core::txn::{Command, LOGICAL_BITS};
use futures::future::{join, join3, try_join4};
use proto::barriers::FollowerBarrier;
use proto::flotillapb::gc_request::Change;
use proto::kvrpcpb::{DeleteRangeRequest, KeyRange};

use super::connection::{Connection, entry, successor};
use super::disk::{DIRECTORY, Disk};
use super::history::{Contents, DESTROYED_PREFIX, History, RawWrite};
use super::machine::Machine;
use super::world::World;
use crate::failure::Failure;

const FAULT_PHASE: Duration = Duration::from_secs(45);
const RAW_KEYS_MAX: usize = 24;

const EXACT: &str = "a backup holds the data of its moment";
const DURABLE: &str = "a backup that was reported can be restored";
const CONTINUES: &str = "backups outlast the faults of their cluster";

/// A backup for the second part of the drill.
pub(super) struct Backup {
    pub(super) disk: Disk,
    pub(super) path: PathBuf,
    pub(super) contents: Contents,
}

struct Source {
    world: Rc<World>,
    /// The client of the drill itself.
    client: Connection,
    history: RefCell<History>,
    /// The backups that were read. They are compared at the end, when all locks are resolved.
    backups: RefCell<Vec<Contents>>,
    /// Whether something has happened after which a follower may need a new base.
    may_have_gap: Cell<bool>,
}

pub(super) async fn back_up(world: Rc<World>) -> Result<Backup, Failure> {
    let source = Source {
        world: Rc::clone(&world),
        client: Connection::new(&world),
        history: RefCell::default(),
        backups: RefCell::default(),
        may_have_gap: Cell::new(false),
    };
    world.cluster.borrow_mut().grant_safe_point(0);
    world.cluster.borrow_mut().begin_transactions();
    world.sleep_ms(1000, 3000).await;
    let others = async {
        join3(source.write_raw_keys(), source.destroy_ranges(), source.move_safe_point()).await;
        Ok(())
    };
    let faults = world.inject_faults(FAULT_PHASE);
    let (_, _, saved, followed) =
        Box::pin(try_join4(faults, others, source.save(), source.follow())).await?;
    source.compare_backups().await?;
    Ok(if world.chance(700) { saved } else { followed })
}

impl Source {
    fn latest_timestamp(&self) -> u64 {
        self.world.cluster.borrow().latest_timestamp()
    }

    /// Most backups are of all keys, and some of the first group.
    fn draw_prefix(&self) -> Bytes {
        if self.world.chance(200) { "a".into() } else { Bytes::new() }
    }

    async fn write_raw_keys(&self) {
        let letters = self.world.cluster.borrow().layout().letters();
        for (number, letter) in letters.iter().cycle().enumerate().take(RAW_KEYS_MAX) {
            let key = Bytes::from(format!("{letter}p{number}"));
            let value = Bytes::from(number.to_string());
            let entries = [entry((key.clone(), value.clone()))];
            let outcome = self.client.put_raw(RawCf::Default, &entries).await;
            let acknowledged_at = outcome.is_ok().then(|| self.latest_timestamp());
            self.history.borrow_mut().raw.insert(key, RawWrite { value, acknowledged_at });
        }
    }

    /// Writes a key, and destroys it later. Like a store, it reports the break before and after.
    async fn destroy_ranges(&self) {
        let Source { world, client, .. } = self;
        for number in 0..world.between(0, 2) {
            let key = Bytes::from(format!("{DESTROYED_PREFIX}{number}"));
            let entries = [entry((key.clone(), "destroyed".into()))];
            world.insist(async || client.commit(&entries).await).await;
            client.finish_commits().await;
            // By then, no late copy of the commit is under way.
            world.sleep_ms(8000, 18_000).await;

            world.log.add(format_args!("{key:?} is destroyed"));
            self.may_have_gap.set(true);
            let range = KeyRange { start_key: key.clone(), end_key: successor(&key) };
            let KeyRange { start_key, end_key } = range.clone();
            let deletion = DeleteRangeRequest { start_key, end_key, ..Default::default() };
            let report = async || client.gc(Some(Change::HistoryBreak(range.clone()))).await;
            world.insist(&report).await;
            world
                .insist(async || client.execute(Command::DeleteRange(deletion.clone()), 0).await)
                .await;
            world.insist(&report).await;
            let gone_at = world.insist(async || client.timestamp().await).await;
            self.history.borrow_mut().destroyed.insert(key, gone_at);
        }
    }

    /// Has garbage collected up to the present, as far as the scheduler allows that.
    async fn move_safe_point(&self) {
        let pause_ms_max = *self.world.rng.borrow_mut().pick(&[500, 5000, 20_000]);
        while self.world.has_faults() {
            if let Ok(gc) = self.client.gc(Some(Change::SafePoint(self.latest_timestamp()))).await {
                self.world.cluster.borrow_mut().grant_safe_point(gc.safe_point);
            }
            self.world.sleep_ms(100, pause_ms_max).await;
        }
    }

    /// Saves again and again, until a save succeeds after the faults.
    async fn save(&self) -> Result<Backup, Failure> {
        let world = &self.world;
        let machine = Machine::new(world, "save", Disk::default());
        let mut path = PathBuf::from(DIRECTORY);
        if world.chance(600) {
            path.push("nightly.backup");
        }
        let prefix = self.draw_prefix();
        // The start of the last save that has succeeded.
        let mut promised = None;
        loop {
            let save = Save { cluster: &Connection::new(world), host: &machine.host };
            let resume = world.chance(700);
            let at =
                (!resume && world.chance(300)).then(|| TimestampArg::Ago(world.millis(0, 2000)));
            let scope = Scope { prefix: prefix.clone(), at };
            let options = save::Options { resume, overwrite: false };
            let outcome = machine.run(3000, save.to_path(&path, scope, options)).await;
            match &outcome {
                Some(Ok(saved)) => {
                    promised = Some(saved.summary.header.created);
                    world.counts.borrow_mut().saves += 1;
                }
                Some(Err(error)) if !error.is_retryable() && !error.is_too_old() => {
                    return Err(Failure::new(CONTINUES, format!("a save ends with: {error}")));
                }
                Some(Err(_)) | None => {}
            }
            match self.read(&machine, &path, None).await {
                Ok(contents) if Some(contents.header.created) < promised => {
                    return Err(Failure::new(DURABLE, format!("the save of {promised:?} is lost")));
                }
                Ok(contents) if matches!(outcome, Some(Ok(_))) && !world.has_faults() => {
                    world.counts.borrow_mut().resumed_saves += machine.noticed().resumptions;
                    return Ok(Backup { disk: machine.disk, path, contents });
                }
                Ok(_) => {}
                Err(Error::NotFound(_)) if promised.is_none() => {}
                Err(error) => return Err(Failure::new(DURABLE, error.to_string())),
            }
            world.sleep_ms(0, 2000).await;
        }
    }

    /// Starts a follower again and again, until one stops with a last file after the faults.
    async fn follow(&self) -> Result<Backup, Failure> {
        let world = &self.world;
        let machine = Machine::new(world, "follow", Disk::default());
        let keep = world.chance(600).then(|| world.millis(4000, 20_000));
        let options =
            follow::Options { prefix: self.draw_prefix(), keep, location: DIRECTORY.to_owned() };
        loop {
            let is_healed = !world.has_faults();
            let stopped_at = match machine.run(8000, self.follow_and_stop(&machine, &options)).await
            {
                Some(Ok(Stopped::At(timestamp))) => Some(timestamp),
                Some(Err(error)) if !error.is_retryable() => {
                    return Err(Failure::new(CONTINUES, format!("a follower ends with: {error}")));
                }
                _ => None,
            };
            if machine.noticed().gaps > 0 && !self.may_have_gap.get() {
                return Err(Failure::new(CONTINUES, "the follower leaves a gap without a cause"));
            }
            let (barriers, ()) = join(self.follower_barriers(), world.sleep_ms(0, 2000)).await;
            // The oldest barrier is what `doctor` reports.
            let reported = barriers.iter().map(|barrier| barrier.timestamp).min();
            let Some(promised @ 1..) = reported.max(stopped_at) else { continue };
            let contents = self.check_moments(&machine, promised, keep).await?;
            if is_healed && stopped_at.is_some() {
                if barriers.len() > 1 {
                    return Err(Failure::new(
                        CONTINUES,
                        format!("barriers are left: {barriers:?}"),
                    ));
                }
                world.counts.borrow_mut().later_chains += machine.noticed().gaps;
                return Ok(Backup { disk: machine.disk, path: DIRECTORY.into(), contents });
            }
        }
    }

    async fn follow_and_stop(
        &self,
        machine: &Machine,
        options: &follow::Options,
    ) -> backup::Result<Stopped> {
        let cluster = Connection::new(&self.world);
        let path = Path::new(DIRECTORY);
        let mut follower = Follower::open(&cluster, &machine.host, path, options.clone()).await?;
        if let Some(error) =
            self.world.within(self.world.millis(2000, 16_000), follower.run()).await
        {
            return Err(error);
        }
        // The barrier of a stopped follower expires if the scheduler's clock jumps.
        self.may_have_gap.set(true);
        Ok(follower.stop().await)
    }

    async fn follower_barriers(&self) -> Vec<FollowerBarrier> {
        let gc = self.world.insist(async || self.client.gc(None).await).await;
        let barriers = gc.barriers.unwrap_or_default().barriers;
        barriers.iter().filter_map(|barrier| FollowerBarrier::parse(&barrier.name)).collect()
    }

    /// Reads the last moment of the continuous backup, which it returns, and some earlier ones.
    async fn check_moments(
        &self,
        machine: &Machine,
        promised: u64,
        keep: Option<Duration>,
    ) -> Result<Contents, Failure> {
        let read = async |at| {
            self.world.counts.borrow_mut().moments += 1;
            let contents = self.read(machine, Path::new(DIRECTORY), at).await;
            contents.map_err(|error| Failure::new(DURABLE, error.to_string()))
        };
        let newest = read(None).await?;
        let last = newest.header.timestamp;
        if last < promised {
            return Err(Failure::new(
                DURABLE,
                format!("the files end at {last}, before {promised}"),
            ));
        }
        let first_kept = keep.map_or(0, |keep| last - ((keep.as_millis() as u64) << LOGICAL_BITS));
        let first = first_kept.max(newest.header.created);
        for moment in [first, self.world.between(first, last), self.world.between(first, last)] {
            read(Some(moment)).await?;
        }
        Ok(newest)
    }

    async fn read(
        &self,
        machine: &Machine,
        path: &Path,
        at: Option<u64>,
    ) -> backup::Result<Contents> {
        let contents = machine.read(path, at).await?;
        self.backups.borrow_mut().push(contents.clone());
        Ok(contents)
    }

    async fn compare_backups(&self) -> Result<(), Failure> {
        let cluster = &self.world.cluster;
        cluster.borrow_mut().end_transactions();
        cluster.borrow_mut().collect_all();
        while !cluster.borrow().has_collected_all() {
            self.world.sleep_ms(100, 100).await;
        }
        let versions = cluster.borrow().model.versions().for_checker();
        for backup in self.backups.borrow().iter() {
            if let Some(difference) = self.history.borrow().compare(backup, &versions) {
                return Err(Failure::new(EXACT, format!("{difference} in {:?}", backup.header)));
            }
        }
        Ok(())
    }
}
