//! The second part of a drill: a restore into a new cluster, repeated or resumed until it succeeds.
//!
//! A cluster without the mark of a restore must have all of the backup or nothing of it. Between
//! two attempts, a client may change a key that was restored already.

use std::rc::Rc;
use std::time::Duration;

use admin::barriers::RestoreMark;
use backup::format::Section;
use backup::restore::{Options, Restore};
use backup::{Cluster, Error};
use client::{RawCf, ScanOptions};
use futures::future::{Either, select};

use super::connection::{Connection, entry};
use super::history::{Data, difference};
use super::machine::{Machine, selection};
use super::source::Backup;
use super::world::World;
use crate::failure::Failure;

const FAULT_PHASE: Duration = Duration::from_secs(40);

const WHOLE: &str = "a cluster has the whole backup, or the mark of its restore";

pub(super) async fn restore(world: Rc<World>, backup: Backup) -> Result<(), Failure> {
    world.sleep_ms(1000, 2000).await;
    let faults = Box::pin(world.inject_faults(FAULT_PHASE));
    match select(faults, Box::pin(restore_until_whole(&world, backup))).await {
        Either::Left((Ok(()), attempts)) => attempts.await,
        Either::Left((outcome, _)) | Either::Right((outcome, _)) => outcome,
    }
}

async fn restore_until_whole(world: &Rc<World>, backup: Backup) -> Result<(), Failure> {
    let machine = Machine::new(world, "restore", backup.disk);
    let client = Connection::new(world);
    let expected = &backup.contents.data;
    let mut is_changed = false;
    let mut is_first = true;
    loop {
        let restore = Restore { cluster: &Connection::new(world), host: &machine.host };
        let options = Options { resume: world.chance(800), overwrite: world.chance(300) };
        let attempt = machine.run(5000, restore.run(selection(&backup.path, None), options));
        // Most drills need an interrupted restore, which the machine's own faults give too rarely.
        let outcome = match std::mem::take(&mut is_first) {
            true => world.within(world.millis(1000, 6000), attempt).await.flatten(),
            false => attempt.await,
        };
        machine.disk.heal();
        match &outcome {
            None | Some(Ok(_)) => {}
            Some(Err(Error::Cluster(admin::Error::Client(error))))
                if error.class() != client::Class::Refused => {}
            Some(Err(Error::Usage(_))) if is_changed && options.resume && !options.overwrite => {}
            Some(Err(error)) => {
                return Err(Failure::new(WHOLE, format!("a restore ends with: {error}")));
            }
        }

        // By then, the last requests of a killed command have arrived.
        world.sleep_ms(3000, 3000).await;
        let found = world.insist(async || read_all(&client).await).await;
        let marks = RestoreMark::all(&world.insist(async || client.gc(None).await).await);
        let has_succeeded = matches!(outcome, Some(Ok(_)));
        if has_succeeded && !marks.is_empty() {
            return Err(Failure::new(WHOLE, format!("a complete restore leaves {marks:?}")));
        }
        if has_succeeded || (marks.is_empty() && !found.is_empty()) {
            world.counts.borrow_mut().resumed_restores += machine.noticed().resumptions;
            return difference(&found, expected)
                .map_or(Ok(()), |what| Err(Failure::new(WHOLE, what)));
        }
        if let Some((Section::Transactional, key)) = found.keys().next()
            && world.has_faults()
            && world.chance(300)
        {
            world.log.add(format_args!("a client changes {key:?}"));
            let entries = [entry((key.clone(), "changed".into()))];
            world.insist(async || client.commit(&entries).await).await;
            is_changed = true;
        }
    }
}

async fn read_all(client: &Connection) -> client::Result<Data> {
    let snapshot = client.snapshot(client.timestamp().await?);
    let scans = [
        (Section::Transactional, snapshot.scan(ScanOptions::prefix(""))),
        (Section::Raw, client.scan_raw(RawCf::Default, ScanOptions::prefix(""))),
    ];
    let mut data = Data::new();
    for (section, mut pages) in scans {
        while let Some(page) = pages.next().await? {
            data.extend(page.into_iter().map(|entry| ((section, entry.key), entry.value)));
        }
    }
    Ok(data)
}
