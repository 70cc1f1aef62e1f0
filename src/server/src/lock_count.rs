//! `flotilla.Locks`: counts the locks of each transaction in the regions led here. It reads the
//! engine directly, so idle regions stay idle.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::{Cf, KeyRange, Snapshot};
use proto::flotillapb::locks_server::Locks;
use proto::flotillapb::{CountLocksRequest, CountLocksResponse, TransactionLocks};
use raftstore::RegionFilter;
use raftstore::keys::txn_range;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};
use txn::Key;
use txn::record::Lock;

use crate::diagnostics::{DiagnosticsService, led_regions};

const LOCKS_MAX: usize = 100_000;
/// Maximum number of transactions in a response; the oldest ones are kept.
const TRANSACTIONS_MAX: usize = 10_000;
/// Bounds the response: the keys of further transactions are left empty.
const KEY_BYTES_MAX: usize = 1 << 20;

/// Only one count runs at a time, even if callers do not wait for theirs.
static COUNTING: Semaphore = Semaphore::const_new(1);

#[tonic::async_trait]
impl Locks for DiagnosticsService {
    async fn count_locks(
        &self,
        request: Request<CountLocksRequest>,
    ) -> Result<Response<CountLocksResponse>, Status> {
        crate::addressee::admit(request, self.info.identity)?;
        let permit = COUNTING.acquire().await;
        let stopped = || Status::unavailable("the store is standalone, or has stopped");
        let led = led_regions(self.store_status(RegionFilter::All).await.ok_or_else(stopped)?);
        let engine = self.info.engine.clone();
        let counted = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            count(&*engine.snapshot(), led.values().map(|led| txn_range(&led.region)))
        });
        let counted = counted.await.map_err(|_| stopped())?;
        counted.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

/// Locks that cannot be decoded are left out.
fn count(
    snapshot: &dyn Snapshot,
    ranges: impl Iterator<Item = KeyRange>,
) -> engine::Result<CountLocksResponse> {
    let mut found: BTreeMap<u64, TransactionLocks> = BTreeMap::new();
    let mut locks = 0;
    let mut key_bytes = 0;
    for range in ranges {
        let mut cursor = snapshot.iter(Cf::Lock, range);
        let mut valid = cursor.seek_to_first()?;
        while valid && locks < LOCKS_MAX {
            let key = Key::from_encoded(Bytes::copy_from_slice(cursor.key()));
            if let (Ok(key), Ok(lock)) = (key, Lock::decode(cursor.value())) {
                let entry = found.entry(lock.start_ts.get()).or_default();
                entry.start_ts = lock.start_ts.get();
                entry.count += 1;
                entry.ttl_ms = entry.ttl_ms.max(lock.ttl_ms);
                if key_bytes < KEY_BYTES_MAX && (entry.count == 1 || key.is_of(&lock.primary)) {
                    entry.key = key.to_user();
                    key_bytes += entry.key.len();
                }
            }
            locks += 1;
            valid = cursor.next()?;
        }
    }
    let is_partial = locks == LOCKS_MAX || found.len() > TRANSACTIONS_MAX;
    let transactions = found.into_values().take(TRANSACTIONS_MAX).collect();
    Ok(CountLocksResponse { transactions, is_partial })
}
