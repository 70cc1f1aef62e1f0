//! Who has sent a request, and what its result costs that caller.

use std::sync::Arc;

use admission::{Caller, Reservation};
use engine::{Cf, Op};
use parking_lot::Mutex;
use raftstore::RegionError;
use security::Role;
use txn::ReplyMemory;
use txn::command::Outcome;

use super::client_kind::ClientKind;

/// A smaller result of a write or command needs no more memory than its request has had.
pub(super) const COUNTED_RESULT_BYTES_MIN: usize = 4 << 10;
/// A rollback record takes this much on disk, besides its key.
const RECORD_BYTES: usize = 64;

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
    /// Counts the reply, whose size is the second value.
    reply: Mutex<(Reservation, usize)>,
    reply_bytes_max: usize,
    /// Set for a read-only caller, with the error that a full disk gives.
    reader: Option<(Caller, Option<RegionError>)>,
}

impl Allowance {
    pub(super) fn new(
        memory: Reservation,
        reply_bytes_max: usize,
        reader: Option<(Caller, Option<RegionError>)>,
    ) -> Arc<Allowance> {
        Arc::new(Allowance { reply: Mutex::new((memory, 0)), reply_bytes_max, reader })
    }

    /// A reader must be able to remove the locks of others. But a rollback record where there was
    /// no lock is new data, at a key of its choice.
    pub(super) fn check(&self, outcome: &Outcome) -> Result<(), RegionError> {
        let Outcome::Done(done) = outcome else {
            self.take_memory();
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
        match (done.modifies.as_slice().iter().map(record_bytes).sum(), disk_full) {
            (0, _) => Ok(()),
            (_, Some(error)) => Err(error.clone()),
            (bytes, None) if reader.may_write_as_reader(bytes) => Ok(()),
            (_, None) => Err(RegionError::ServerIsBusy),
        }
    }

    pub(super) fn is_reply_too_large(&self) -> bool {
        self.reply.lock().1 > self.reply_bytes_max
    }

    /// Takes the memory of the reply, if it is counted.
    pub(super) fn take_memory(&self) -> Option<Reservation> {
        let (memory, bytes) = &mut *self.reply.lock();
        let is_counted = std::mem::take(bytes) >= COUNTED_RESULT_BYTES_MIN;
        is_counted.then(|| std::mem::replace(memory, memory.another()))
    }
}

impl ReplyMemory for Allowance {
    fn grow_to(&self, bytes: usize) -> bool {
        let (memory, reply_bytes) = &mut *self.reply.lock();
        *reply_bytes = bytes.max(*reply_bytes);
        bytes < COUNTED_RESULT_BYTES_MIN
            || (bytes <= self.reply_bytes_max && memory.try_grow_result(bytes))
    }
}
