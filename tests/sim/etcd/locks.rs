//! Clients that compete for one lock. They give calls up and repeat them at other gateways, so
//! withdrawals arrive late.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::election::Candidate;
use etcd::core::{Gateway, Request};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, select};

use super::clients::anonymous;
use super::world::World;

/// The keys of the candidates sort after those of all other clients.
const NAME: &str = "zone";
const LEASE: Duration = Duration::from_secs(6);

/// Makes one call. The gateway may learn late that it is given up.
async fn lock(world: &World, lease: i64) -> Option<Candidate> {
    let number = world.any_gateway();
    let clock = world.executor.clock.clone();
    let gateway = world.gateways[number].borrow().clone()?;
    let timeout = Duration::from_millis(1 << world.between(0, 10));
    let given_up = clock.sleep(timeout + Duration::from_millis(1 << world.between(0, 8)));
    let (answer, answered) = oneshot::channel();
    world.executor.spawn(number, async move {
        let own = Candidate::new(NAME.into(), lease);
        let caller = anonymous();
        drop(answer.send(gateway.campaign(own, None, &caller, given_up).boxed_local().await));
    });
    match select(answered, clock.sleep(timeout)).await {
        Either::Left((Ok(Ok(won)), _)) => won.leader,
        _ => None,
    }
}

/// Whether the candidate has the oldest key.
fn leads(world: &World, own: &Candidate) -> bool {
    let history = world.history();
    let bound = |last| Bytes::from(format!("{NAME}{last}"));
    let all = history.range(&bound('/'), &bound('0'), history.newest());
    all.iter().map(|kv| kv.create_revision).min() == Some(own.create_revision)
}

pub(super) async fn compete_until(world: Rc<World>, end: Duration) {
    let write = async |request: Request| {
        let write = async |gateway: Gateway| gateway.write(request).await;
        world.call(world.any_gateway(), write).await.is_ok()
    };
    while world.now() < end {
        world.sleep_ms(1, 300).await;
        let id = world.unique().cast_signed();
        let expiry = world.now() + LEASE;
        let mut is_waiting = write(Request::Grant { id, ttl: LEASE.as_secs().cast_signed() }).await;
        while is_waiting && world.now() < expiry.min(end) {
            world.sleep_ms(1, 10).await;
            let Some(own) = lock(&world, id).await else { continue };
            is_waiting = false;
            world.counts.borrow_mut().locks += 1;
            for _ in 0..2 {
                let may_expire = world.now() + Duration::from_millis(1) >= expiry;
                world.require(may_expire || leads(&world, &own), || format!("{own:?} has no lock"));
                world.sleep_ms(1, 200).await;
            }
        }
        // If it fails, the lease expires.
        write(Request::Revoke { id }).await;
    }
}
