//! Who has sent a request, and what its result costs that caller.

use admission::Caller;
use engine::{Cf, Op};
use raftstore::RegionError;
use security::Role;
use txn::ReplyMemory;
use txn::command::Outcome;

use super::client_kind::ClientKind;
use crate::backend::ResultMemory;

/// A rollback record takes this much on disk, besides its key.
const RECORD_BYTES: usize = 64;
/// On a full disk the records of a reader count this many times. Reads go on there, and a few of
/// them need one.
const FULL_DISK_FACTOR: usize = 64;

#[derive(Clone)]
pub(crate) struct Origin {
    pub(crate) client: ClientKind,
    /// `None` for a request that has not come over the network.
    pub(crate) caller: Option<Caller>,
}

impl Origin {
    pub(crate) fn of<Q>(call: &tonic::Request<Q>, client: ClientKind) -> Origin {
        Origin { client, caller: call.extensions().get().cloned() }
    }

    /// The caller, if it is read-only or bound to a prefix.
    pub(crate) fn restricted(&self) -> Option<&Caller> {
        self.caller.as_ref().filter(|caller| caller.rights().role == Role::Restricted)
    }
}

/// What a transactional command may use on behalf of its caller.
pub(crate) struct Allowance {
    pub(super) reply: ResultMemory,
    /// Set for a read-only caller, with the error that a full disk gives.
    pub(super) reader: Option<(Caller, Option<RegionError>)>,
    /// Whether the command waits for the outcome of its write after a loss of leadership.
    pub(super) awaits_outcome: bool,
}

impl Allowance {
    /// A reader must be able to remove the locks of others. But a rollback record where there was
    /// no lock is new data, at a key of its choice.
    pub(super) fn check(&self, outcome: &Outcome) -> Result<(), RegionError> {
        let Outcome::Done(done) = outcome else {
            self.reply.take();
            return Ok(());
        };
        let Some((reader, disk_full)) = self.reader.as_ref().filter(|_| done.released.is_empty())
        else {
            return Ok(());
        };
        let record_bytes = |op: &Op| match op {
            Op::Put { cf: Cf::Write, key, .. } => key.len() + RECORD_BYTES,
            _ => 0,
        };
        let factor = if disk_full.is_some() { FULL_DISK_FACTOR } else { 1 };
        let bytes: usize = done.modifies.as_slice().iter().map(record_bytes).sum();
        if bytes == 0 || reader.may_write_as_reader(bytes * factor) {
            return Ok(());
        }
        Err(disk_full.clone().unwrap_or(RegionError::ServerIsBusy))
    }
}

impl ReplyMemory for Allowance {
    fn grow_to(&self, bytes: usize) -> bool {
        self.reply.grow_to(bytes)
    }
}
