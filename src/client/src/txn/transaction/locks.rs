//! The locks of a running transaction: [`LockAttempt`] requests pessimistic ones, and
//! [`LockHeartbeat`] extends locks before they expire.
//!
//! A store may grant a lock long after it was requested. So when a request fails, or its caller
//! stops waiting, the locks are released at once, and again when no request is in flight any more.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;

use crate::client::Client;
use crate::core::Instant;
use crate::error::Result;
use crate::region::machine_run::{MachineRun, RunningTasks};
use crate::transport::TaskHandle;
use crate::txn::acquire::{Acquire, AcquireOutcome, Acquired, LockRequest};
use crate::txn::heart_beat::HeartBeat;
use crate::txn::{Command, Machine};

/// A running request for pessimistic locks. It leaves no lock behind unless it succeeds, even if it
/// is dropped before its end.
pub(super) struct LockAttempt {
    client: Client,
    /// Keys that the transaction had locked before. They stay locked.
    held: BTreeSet<Bytes>,
    /// The run is `None` once it has ended.
    run: Option<MachineRun<Acquire>>,
}

impl LockAttempt {
    pub(super) fn new(
        client: &Client,
        request: LockRequest,
        held: &BTreeSet<Bytes>,
        deadline: Instant,
    ) -> LockAttempt {
        let driver: &Client = client;
        let settings = &driver.settings;
        let held = request.keys.iter().filter(|key| held.contains(*key)).cloned().collect();
        let acquire = Acquire::new(request, settings, deadline);
        let run = MachineRun::new(driver, acquire, settings, deadline);
        LockAttempt { client: client.clone(), held, run: Some(run) }
    }

    /// Acquires all locks, or fails and releases them.
    pub(super) async fn acquire(mut self) -> Result<Acquired> {
        self.run.as_mut().expect("it has not ended").until_done().await;
        let (acquire, running) = self.run.take().expect("it has just ended").into_parts();
        let AcquireOutcome { result, release } = acquire.finish();
        self.release(release, running);
        result
    }

    /// Runs `release` in the background, and once more after the last request in flight.
    fn release(&self, release: Option<Command>, mut running: RunningTasks) {
        let Some(Command::PessimisticRollback(mut request)) = release else { return };
        request.keys.retain(|key| !self.held.contains(key));
        if request.keys.is_empty() {
            return;
        }
        let client = self.client.clone();
        let release = Command::PessimisticRollback(request);
        self.client.shared.background.start(async move {
            // On an error other clients release the locks when they have expired.
            let _ = client.execute(vec![release.clone()]).await;
            if running.is_empty() {
                return;
            }
            while running.next().await.is_some() {}
            let _ = client.execute(vec![release]).await;
        });
    }
}

impl Drop for LockAttempt {
    fn drop(&mut self) {
        if let Some(run) = self.run.take() {
            let (acquire, running) = run.into_parts();
            self.release(acquire.release(), running);
        }
    }
}

/// Maximum time that the locks of a transaction are kept alive: then it has presumably been
/// forgotten.
const TXN_LIFETIME_MAX: Duration = Duration::from_secs(60 * 60);

/// Sends heartbeats in the background until it is dropped.
#[derive(Debug)]
pub(super) struct LockHeartbeat {
    _task: TaskHandle<()>,
}

impl LockHeartbeat {
    /// Starts heartbeats for locks that live for `ttl` from now on. The first one is sent after
    /// half that time.
    pub(super) fn start(
        client: &Client,
        primary: &Bytes,
        start_ts: u64,
        ttl: Duration,
    ) -> LockHeartbeat {
        LockHeartbeat::start_after(ttl / 2, client, primary, start_ts, ttl)
    }

    /// Runs `work` and keeps the locks alive meanwhile. A task is started only if `work` takes
    /// longer than half of `ttl`, which is rare.
    pub(super) async fn during<T>(
        work: impl Future<Output = T>,
        client: &Client,
        primary: &Bytes,
        start_ts: u64,
        ttl: Duration,
    ) -> T {
        let mut work = std::pin::pin!(work);
        if let Some(done) = client.transport().within(ttl / 2, &mut work).await {
            return done;
        }
        let _heartbeat = LockHeartbeat::start_after(Duration::ZERO, client, primary, start_ts, ttl);
        work.await
    }

    fn start_after(
        first: Duration,
        client: &Client,
        primary: &Bytes,
        start_ts: u64,
        ttl: Duration,
    ) -> LockHeartbeat {
        let transport = client.transport();
        let client = client.clone();
        let primary = primary.clone();
        let heartbeats = async move {
            let began = client.now();
            let mut pause = first;
            while client.now().since(began) < TXN_LIFETIME_MAX {
                client.transport().sleep(pause).await;
                let driver: &Client = &client;
                let settings = &driver.settings;
                let deadline = driver.deadline();
                let primary = primary.clone();
                let ttl_ms = settings.lock_ttl.as_millis() as u64;
                let beat = HeartBeat::new(primary, start_ts, ttl_ms, settings, deadline);
                match driver.drive(beat, settings, deadline).await {
                    Ok(()) => pause = settings.lock_ttl / 2,
                    // The primary may not be locked yet.
                    Err(_) => pause = ttl / 4,
                }
            }
        };
        LockHeartbeat { _task: transport.spawn_owned(heartbeats) }
    }
}
