//! A world in which users get and lose a permission, among all faults. As soon as one gateway has
//! acknowledged a change, every other one must obey it.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use etcd::api::link::account_change::Kind as Change;
use etcd::api::permission::Access;
use etcd::api::{
    Op, Permission, PermissionGrant, PermissionRevocation, RoleGrant, RoleRevocation, User,
};
use etcd::core::{Error, Gateway, Identity, Limits, Result, Tokens};

use super::clients::{anonymous, put, range};
use super::world::World;

const START_TIME: Duration = Duration::from_secs(1);
const FAULT_PHASE: Duration = Duration::from_secs(4);
const RECOVERY: Duration = Duration::from_secs(8);
/// The timestamps of this world jump, but not so far.
const TOKEN_TIME_TO_LIVE: Duration = Duration::from_secs(1 << 30);

pub(super) fn prepare(world: &mut World) {
    world.limits.change_weight_max = Limits::default().change_weight_max;
}

pub(super) async fn phases(world: Rc<World>) {
    (0..world.gateways.len()).for_each(|number| world.start(number));
    world.sleep(START_TIME).await;
    let enabled = enable(&world).await;
    world.require(enabled.is_ok(), || format!("authentication is not enabled: {enabled:?}"));
    let end = world.now() + FAULT_PHASE;
    world.spawn(inject_faults_until(Rc::clone(&world), end));
    while world.now() < end {
        // A change without an answer may happen at any later time, so its user is not used again.
        let _ = grant_and_withdraw(&world).await;
        world.sleep_ms(10, 500).await;
    }
    world.sleep(RECOVERY).await;
    let last = grant_and_withdraw(&world).await;
    world.require(last.is_ok(), || format!("without faults, a change of users gets {last:?}"));
    world.outcome.borrow_mut().get_or_insert(Ok(()));
}

async fn inject_faults_until(world: Rc<World>, end: Duration) {
    while world.now() < end {
        world.inject_fault();
        world.sleep_ms(50, 1_200).await;
    }
    world.heal();
}

async fn change(world: &World, change: Change) -> Result {
    let call = async |gateway: Gateway| gateway.change_accounts(change, &Identity::trusted()).await;
    world.call(world.any_gateway(), call).await.map(drop)
}

fn user(name: &str, password_hash: &'static str) -> User {
    User { name: name.to_owned(), password_hash: password_hash.into(), ..User::default() }
}

/// The user gets a role of the same name.
async fn add_user(world: &World, name: &str) -> Result {
    change(world, Change::AddUser(user(name, "first"))).await?;
    change(world, Change::AddRole(name.to_owned())).await?;
    let grant = RoleGrant { user: name.to_owned(), role: name.to_owned() };
    change(world, Change::GrantRole(grant)).await
}

async fn enable(world: &World) -> Result {
    add_user(world, "root").await?;
    change(world, Change::Enable(vec![7; 32].into())).await
}

async fn log_in(world: &World, name: String) -> Result<String> {
    let call = async move |gateway| {
        let tokens = Tokens::new(gateway, TOKEN_TIME_TO_LIVE);
        tokens.issue(&tokens.challenge(&name).await?)
    };
    world.call(world.any_gateway(), call).await
}

async fn grant_and_withdraw(world: &World) -> Result {
    let name = format!("user-{}", world.unique());
    let key = Bytes::from(name.clone());
    add_user(world, &name).await?;
    let token = log_in(world, name.clone()).await?;
    expect_access(world, &token, &key, false).await;

    let perm_type = Access::Readwrite.into();
    let perm = Some(Permission { perm_type, key: key.clone(), range_end: Bytes::new() });
    change(world, Change::GrantPermission(PermissionGrant { name: name.clone(), perm })).await?;
    expect_access(world, &token, &key, true).await;

    let withdrawal = match world.between(0, 4) {
        0 => Change::DeleteUser(name),
        1 => Change::DeleteRole(name),
        2 => Change::ChangePassword(user(&name, "second")),
        3 => Change::RevokeRole(RoleRevocation { role: name.clone(), name }),
        _ => Change::RevokePermission(PermissionRevocation {
            role: name,
            key: key.clone(),
            range_end: Bytes::new(),
        }),
    };
    change(world, withdrawal).await?;
    expect_access(world, &token, &key, false).await;
    Ok(())
}

/// Reads and writes the key at all gateways at once.
async fn expect_access(world: &World, token: &str, key: &Bytes, is_allowed: bool) {
    let attempt = async |number, op: Op| {
        let token = token.to_owned();
        let call = async move |gateway: Gateway| {
            let login = Tokens::new(gateway.clone(), TOKEN_TIME_TO_LIVE).identify(&token).await?;
            gateway.execute(op, &Identity { login, ..anonymous() }).await
        };
        let outcome = world.call(number, call).await;
        let is_right = match &outcome {
            Ok(_) => is_allowed,
            Err(Error::PermissionDenied | Error::Auth(_)) => !is_allowed,
            Err(error) => matches!(error, Error::Timeout | Error::Cluster(_) | Error::NoSpace),
        };
        world.require(is_right, || format!("{key:?}, allowed: {is_allowed}, gets {outcome:?}"));
    };
    let attempts = (0..world.gateways.len()).flat_map(|number| {
        let ops = [put(world, key.clone(), 0), range((key.clone(), Bytes::new()), 0, 0)];
        ops.map(|op| attempt(number, op))
    });
    futures::future::join_all(attempts).await;
}
