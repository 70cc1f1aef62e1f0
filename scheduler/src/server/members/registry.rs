//! Records which members have ever taken part, to reject a member that restarts with an empty disk.
//!
//! Such a member would vote a second time in terms in which it has voted, and it has lost records
//! that count as replicated to a majority; yet it looks like a member that starts for the first
//! time. So the leader records every member that holds some of its log, replicated like the
//! scheduler's records. A member with an empty disk asks the others before it takes part, and
//! refuses to start if one of them knows it. Members that cannot be reached do not prevent the
//! start: at the first start of all, nobody can be reached. If one of them knows it later, while it
//! still has no log, it stops then (`api/member_exchange.rs`).
//!
//! Groups whose first members have the same names have the same id. So the registry also holds a
//! drawn number, the *token*, and members refuse the Raft messages of one with another token.

use std::sync::Weak;
use std::time::Duration;

use admission::ConnectionKind;
use axum::body::Body;
use axum::http::{Request, StatusCode, Version};
use engine::{Cf, Engine};
use futures::future::join_all;
use proto::flotillapb::Incarnations;
use proto::ids::StoreId;
use raftstore::command::{RegionWrite, Request as WriteRequest};
use raftstore::keys::{self, RawCf};
use security::Security;
use tonic::codegen::Service as _;
use tonic::transport::Endpoint;
use transport::IncarnationCheck;

use super::Members;
use crate::journal;
use crate::server::error::Error;

/// Raw column family of the registry, separate from the scheduler's records.
const FAMILY: RawCf = RawCf::Lock;
/// HTTP route on which members ask each other.
pub(crate) const PATH: &str = "/flotilla/roll/{member}";
/// How long to wait for another member's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The token is stored like the entry of a member with this id. The ids of members begin at 1.
pub(crate) const TOKEN: StoreId = StoreId::new(0);

/// Key of a member's entry.
fn key(member: StoreId) -> bytes::Bytes {
    member.get().to_be_bytes().to_vec().into()
}

/// Whether a member is registered, as far as this engine knows.
pub(crate) fn is_registered(engine: &dyn Engine, member: StoreId) -> Result<bool, engine::Error> {
    let key = keys::raw(FAMILY, &key(member));
    Ok(engine.get(Cf::Raw, &key)?.is_some())
}

/// The write that registers members.
pub(crate) fn registration(members: &[StoreId]) -> WriteRequest {
    let cf = FAMILY.into();
    let put = |member: &StoreId| RegionWrite::Put { cf, key: key(*member), value: "1".into() };
    WriteRequest::Mutate { mutations: members.iter().map(put).collect(), session: None }
}

/// The write that keeps the cluster's id as the token, which no recovery changes.
pub(crate) fn token_registration(cluster_id: u64) -> WriteRequest {
    let value = cluster_id.to_string().into();
    let put = RegionWrite::Put { cf: FAMILY.into(), key: key(TOKEN), value };
    WriteRequest::Mutate { mutations: vec![put], session: None }
}

/// Compares tokens when a Raft stream begins. Does not keep the engine open.
pub(crate) struct TokenCheck(pub(crate) Weak<dyn Engine>);

impl TokenCheck {
    /// Returns the token, or `None` while this member holds no records.
    fn token(&self) -> Option<u64> {
        let engine = self.0.upgrade()?;
        // The id is read first: it changes only after the token is written.
        let cluster_id = journal::cluster_id(&*engine).ok()?;
        match engine.get(Cf::Raw, &keys::raw(FAMILY, &key(TOKEN))).ok()? {
            Some(stored) => str::from_utf8(&stored).ok()?.parse().ok(),
            None => cluster_id,
        }
    }
}

impl IncarnationCheck for TokenCheck {
    fn own(&self) -> Incarnations {
        Incarnations { known: self.token().into_iter().collect(), is_registered: false }
    }

    fn refusal(&self, member: StoreId, theirs: &Incarnations) -> Option<String> {
        let own_token = self.token()?;
        let their_token = *theirs.known.first()?;
        if own_token == their_token {
            return None;
        }
        Some(format!(
            "the data directory of member {member} is from another cluster with the same names: \
             stop that scheduler"
        ))
    }
}

/// Fails if another member has this one registered. It runs before a start with an empty disk.
pub(super) async fn check_not_registered(
    members: &Members,
    security: &Security,
) -> Result<(), Error> {
    let me = members.me();
    let others = members.all().into_iter().filter(|other| other.id != me.get());
    let asked = others.map(|other| async move {
        let answer =
            tokio::time::timeout(ANSWER_TIMEOUT, ask_member(&other.peer_address, me, security))
                .await;
        (answer == Ok(Some(true))).then_some(other.name)
    });
    match join_all(asked).await.into_iter().flatten().next() {
        None => Ok(()),
        Some(witness) => Err(lost_disk(&members.own().name, &witness)),
    }
}

/// Error of member `name`, whose disk is empty although `witness` has it registered.
pub(crate) fn lost_disk(name: &str, witness: &str) -> Error {
    Error::Foreign(format!(
        "it is empty, but member {witness} knows that this member held data, and with them it has \
         lost its votes; to replace it, run `flotilla scheduler remove {name}` and start it with \
         --join"
    ))
}

/// Whether the member at `address` has `me` registered; `None` if it does not answer.
async fn ask_member(address: &str, me: StoreId, security: &Security) -> Option<bool> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let endpoint = ConnectionKind::Server.mark(endpoint);
    let mut channel = security.connect(&endpoint.connect_timeout(ANSWER_TIMEOUT)).await.ok()?;
    let mut request = Request::new(tonic::body::Body::new(Body::empty()));
    *request.version_mut() = Version::HTTP_2;
    *request.uri_mut() = PATH.replace("{member}", &me.to_string()).parse().ok()?;
    std::future::poll_fn(|context| channel.poll_ready(context)).await.ok()?;
    match channel.call(request).await.ok()?.status() {
        StatusCode::OK => Some(true),
        StatusCode::NOT_FOUND => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use engine::WriteBatch;
    use engine::mem::MemEngine;

    use super::*;

    #[test]
    fn the_registry_is_separate_from_the_records() {
        let engine = MemEngine::new();
        let WriteRequest::Mutate { mutations, .. } = registration(&[StoreId::new(2)]) else {
            panic!()
        };
        let mut batch = WriteBatch::new();
        for mutation in mutations {
            let RegionWrite::Put { cf, key, value } = mutation else { panic!("{mutation:?}") };
            batch.put(Cf::Raw, cf.engine_key(&key), value);
        }
        engine.write(&batch).unwrap();
        assert_eq!(is_registered(&engine, StoreId::new(2)), Ok(true));
        assert_eq!(is_registered(&engine, StoreId::new(3)), Ok(false));
        assert!(journal::load(&engine).unwrap().is_empty());
    }
}
