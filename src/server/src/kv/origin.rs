//! Who has sent a request, and what its result costs that caller.
//!
//! [`ClientKind`] tells the client library of this project from those of TiKV by the metadata of a
//! call, and TiKV's client for Go from the others, by its gRPC library.
//!
//! The library reads large results in pages, so that neither side holds more than a page. TiKV's
//! clients do not: one takes a short page for the end of the region, another an error for an empty
//! range. They get the whole result in one response, however large it is.

use std::net::IpAddr;

use admission::{Caller, is_composed_by_server};
use engine::{Cf, Op};
use parking_lot::Mutex;
use proto::CLIENT_METADATA_KEY;
use proto::pdpb::problem_requests::Kind;
use raftstore::RegionError;
use relay::SharedConnection;
use security::Role;
use tonic::metadata::MetadataMap;
use txn::command::{Command, Outcome};
use txn::{Key, RegionSnapshot, ReplyMemory};

use crate::attribution::{CallerName, Problem, ShortKey};
use crate::backend::ResultMemory;
use crate::disk_space::SpaceCheck;
use crate::limits::REPLY_BYTES_MAX;

/// A rollback record takes this much on disk, besides its key.
const RECORD_BYTES: usize = 64;
/// On a full disk, the rollback records of a read-only client count this many times. They cannot be
/// refused altogether, because some reads need one to get past a lock.
const FULL_DISK_FACTOR: usize = 64;

#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) client: ClientKind,
    /// `None` for a request that has not come over the network.
    pub(crate) caller: Option<Caller>,
    /// Whether the support ids in its requests count.
    pub(crate) may_forward_support: bool,
    /// Whether the client may reach other stores by the same connection ([`SharedConnection`]).
    pub(crate) shares_connection: bool,
}

impl Origin {
    pub(crate) fn of<Q>(call: &tonic::Request<Q>) -> Origin {
        let client = ClientKind::of(call.metadata());
        Origin {
            client,
            caller: call.extensions().get().cloned(),
            may_forward_support: is_composed_by_server(call),
            // This project's library opens a tunnel for each store.
            shares_connection: client != ClientKind::Flotilla
                && call.extensions().get::<SharedConnection>().is_some(),
        }
    }

    /// Whether a server's client library has composed the request on behalf of somebody.
    pub(super) fn is_relay_or_gateway(&self) -> bool {
        self.may_forward_support && self.caller.as_ref().and_then(Caller::relayed).is_some()
    }

    /// The name of the caller. Only a relay may state the address of another client.
    pub(super) fn name(&self, relayed_for: Option<IpAddr>) -> CallerName {
        match (relayed_for, &self.caller) {
            (Some(address), _) if self.is_relay_or_gateway() => CallerName::Relayed(address),
            (_, Some(caller)) => CallerName::Known(caller.name().clone()),
            (_, None) => CallerName::ThisStore,
        }
    }

    /// The caller, if it is read-only or bound to a prefix.
    pub(crate) fn restricted(&self) -> Option<&Caller> {
        self.caller.as_ref().filter(|caller| caller.rights().role == Role::Restricted)
    }

    /// The caller, if it is read-only.
    pub(crate) fn read_only(&self) -> Option<&Caller> {
        self.restricted().filter(|caller| caller.rights().read_only)
    }
}

/// The caller of a transactional command, and what the command may use on its behalf.
pub(crate) struct Allowance {
    pub(super) result_memory: ResultMemory,
    pub(super) read_only_caller: Option<Caller>,
    /// `None` if the region has space.
    pub(super) space: Option<SpaceCheck>,
    /// Whether the command waits for the outcome of its write after a loss of leadership.
    pub(super) awaits_outcome: bool,
    pub(super) caller: CallerName,
    /// The last wait of the command for a latch or a lock.
    pub(super) wait: Mutex<Option<Box<Problem>>>,
}

impl Allowance {
    pub(super) fn note_wait(&self, key: &Key, holder: Option<CallerName>) {
        let key = ShortKey::new(&key.to_user());
        *self.wait.lock() = Some(Box::new(Problem { kind: Kind::Wait, key, holder }));
    }

    /// Why the outcome of a command must not be written, if there is a reason.
    pub(super) fn refusal(
        &self,
        command: &Command,
        outcome: &Outcome,
        snapshot: &RegionSnapshot,
    ) -> Result<Option<RegionError>, txn::Error> {
        if let Some(space) = &self.space
            && !space.admits(command, outcome, snapshot)?
        {
            return Ok(Some(space.refusal()));
        }
        let Outcome::Done(done) = outcome else {
            // The command has no result yet, so it keeps no memory for one.
            drop(self.result_memory.take());
            return Ok(None);
        };
        // A read-only client must be able to remove the locks of others. But a rollback record
        // where there was no lock is new data, at a key of its choice.
        if let Some(caller) = &self.read_only_caller
            && done.released.is_empty()
        {
            return Ok(self.charge_rollback_records(caller, done.modifies.as_slice()).err());
        }
        Ok(None)
    }

    /// Counts the records in `ops` against what a read-only client may write.
    fn charge_rollback_records(&self, caller: &Caller, ops: &[Op]) -> Result<(), RegionError> {
        let mut bytes = 0;
        for op in ops {
            if let Op::Put { cf: Cf::Write, key, .. } = op {
                bytes += key.len() + RECORD_BYTES;
            }
        }
        if self.space.is_some() {
            bytes *= FULL_DISK_FACTOR;
        }
        if bytes == 0 || caller.may_write_as_reader(bytes) {
            return Ok(());
        }
        match &self.space {
            Some(space) => Err(space.refusal()),
            None => Err(RegionError::ServerIsBusy),
        }
    }
}

impl ReplyMemory for Allowance {
    fn grow_to(&self, bytes: usize) -> bool {
        self.result_memory.grow_to(bytes)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// The client library of this project.
    Flotilla,
    /// TiKV's client for Go.
    TikvGo,
    /// Another client of TiKV.
    Tikv,
}

impl ClientKind {
    fn of(metadata: &MetadataMap) -> ClientKind {
        if metadata.contains_key(CLIENT_METADATA_KEY) {
            ClientKind::Flotilla
        } else if user_agent(metadata).contains("grpc-go/") {
            ClientKind::TikvGo
        } else {
            ClientKind::Tikv
        }
    }

    /// Whether a read may be refused because the store is busy. TiKV's client for Rust takes a
    /// region error of a raw scan for an empty range, so its reads wait until it ends the call.
    pub(crate) fn retries_reads(self) -> bool {
        self != ClientKind::Tikv
    }

    /// Whether the client takes `StaleCommand` for a write that may still take effect. TiKV's
    /// clients take every region error for "not executed", and repeat a call that ends with a
    /// status.
    pub(crate) fn knows_undetermined(self) -> bool {
        self == ClientKind::Flotilla
    }

    /// Returns the maximum bytes of keys and values in one response.
    pub(crate) fn reply_bytes_max(self) -> usize {
        match self {
            ClientKind::Flotilla => REPLY_BYTES_MAX,
            ClientKind::TikvGo | ClientKind::Tikv => usize::MAX,
        }
    }
}

fn user_agent(metadata: &MetadataMap) -> &str {
    metadata.get("user-agent").and_then(|agent| agent.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(key: &'static str, value: &'static str) -> MetadataMap {
        let mut metadata = MetadataMap::new();
        metadata.insert(key, value.parse().unwrap());
        metadata
    }

    #[test]
    fn clients_are_told_apart_by_their_metadata() {
        for (key, value, kind) in [
            (CLIENT_METADATA_KEY, "1", ClientKind::Flotilla),
            ("user-agent", "grpc-go/1.63.2", ClientKind::TikvGo),
            ("user-agent", "tonic/0.10.2", ClientKind::Tikv),
        ] {
            assert_eq!(ClientKind::of(&metadata(key, value)), kind);
        }
        assert_eq!(ClientKind::of(&MetadataMap::new()), ClientKind::Tikv);
    }
}
