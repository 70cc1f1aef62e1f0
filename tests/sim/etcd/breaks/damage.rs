//! Changes stored bytes behind the gateways, as another program could. They may then answer
//! anything, but must neither panic nor hang, and `etcd raise-revision` must bring them back.

use std::time::Duration;

use bytes::Bytes;
use etcd::api::{Op, RangeRequest, TimeToLiveRequest};
use etcd::core::{Error, Gateway, Request, Result};
use prost::encoding::{bytes as bytes_field, uint64};

use super::clients::all_keys;
use super::{BASE_INTERVAL, Drill};
use crate::etcd::clients::anonymous;
use crate::executor::lock;
use crate::rng::Rng;

const EXTREMES: [u64; 6] = [0, 1, 1 << 40, i64::MAX as u64, 1 << 63, u64::MAX];
/// The kind of row is drawn first, because most rows are of the log.
const KINDS: [&str; 9] = ["", "applied", "d/", "k/", "l/", "l/", "l/", "s/", "t"];
/// The damage hits one of this many last rows of a kind, which for the log are not applied yet.
const LAST_ROWS: usize = 8;

/// Returns the row that is written in place of one, or beside it.
fn mutate(rng: &mut Rng, key: &[u8], value: &[u8]) -> (Bytes, Option<Bytes>) {
    let mut key = key.to_vec();
    let mut value = value.to_vec();
    let at = rng.below(value.len() as u64) as usize;
    let extreme = *rng.pick(&EXTREMES);
    match rng.below(10) {
        0 => return (key.into(), None),
        1 => value[at] ^= 1 << rng.below(8),
        2 => value.truncate(at + 1),
        3 => key.truncate(rng.between(1, key.len() as u64) as usize),
        4 => key = format!("l/{extreme:016x}/{:016x}/s", rng.pick(&EXTREMES)).into(),
        5 => {
            // This adds an event, whose key has one extreme number.
            let mut kv = Vec::new();
            bytes_field::encode(1, &b"key-00".to_vec(), &mut kv);
            uint64::encode(rng.between(2, 4) as u32, &extreme, &mut kv);
            let mut event = Vec::new();
            uint64::encode(1, &rng.below(2), &mut event);
            bytes_field::encode(2, &kv, &mut event);
            bytes_field::encode(1, &event, &mut value);
        }
        // The last occurrence of a field counts.
        6..=7 => uint64::encode(rng.between(2, 4) as u32, &extreme, &mut value),
        _ => uint64::encode(rng.between(5, 15) as u32, &extreme, &mut value),
    }
    (key.into(), Some(value.into()))
}

/// Reads and revokes all leases, whatever time the damage has given them.
async fn revoke_leases(gateway: Gateway) -> Result {
    for lease in gateway.leases(&anonymous()).await?.leases {
        let id = lease.id;
        gateway.time_to_live(TimeToLiveRequest { id, keys: true }, &anonymous()).await?;
        match gateway.write(Request::Revoke { id }).await {
            Ok(_) | Err(Error::LeaseNotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

impl Drill {
    pub(super) async fn damage_and_repair(&self) {
        let world = &self.world;
        world.is_damaged.set(true);
        for _ in 0..3 {
            self.use_everything().await;
            for _ in 0..world.between(1, 4) {
                self.damage_row();
            }
            world.kill(world.any_gateway());
            world.sleep(Duration::from_millis(450)).await;
            self.use_everything().await;
            match self.raise().await {
                // The damage looks like the work of a later release or of an import.
                Err(Error::LaterFormat(_) | Error::Importing) => return,
                outcome => world.require(outcome.is_ok(), || format!("a repair gives {outcome:?}")),
            }
            self.await_service().await;
        }
        world.sleep(BASE_INTERVAL).await;
        let revoked = world.call(0, revoke_leases).await;
        world.require(revoked.is_ok(), || format!("leases end with {revoked:?} after a repair"));
        self.check_settled().await;
    }

    fn damage_row(&self) {
        let mut guard = lock(&self.world.cluster.state);
        let state = &mut *guard;
        let kind = state.rng.pick(&KINDS).as_bytes();
        let of_kind = state.versions.iter().rev().filter(|(key, _)| key.starts_with(kind));
        let live = of_kind.filter_map(|(key, all)| Some((key, all.last()?.1.as_ref()?)));
        let rows = Vec::from_iter(live.filter(|(_, value)| !value.is_empty()).take(LAST_ROWS));
        if rows.is_empty() {
            return;
        }
        let (key, value) = *state.rng.pick(&rows);
        let (key, value) = mutate(&mut state.rng, key, value);
        drop(guard);
        self.write_row(key, value);
    }

    /// Makes each kind of call. Any of them may fail.
    async fn use_everything(&self) {
        let world = &self.world;
        let newest = self.list(world.any_gateway()).await.unwrap_or_default().revision;
        let revision = (newest - world.between(0, 8).cast_signed()).max(1);
        let mut responses = self.watch_from(revision);
        let old = RangeRequest { revision, limit: 3, ..all_keys() };
        let _ = self.execute(world.any_gateway(), Op::Range(old)).await;
        let _ = world.call(world.any_gateway(), revoke_leases).await;
        for _ in 0..12 {
            self.write_key().await;
            let _ = responses.try_recv();
        }
    }
}
