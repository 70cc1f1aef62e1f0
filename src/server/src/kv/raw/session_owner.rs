//! Keeps a restricted client away from the sessions of others.
//!
//! Whoever can name a session can read its last result, and make its next write look like a retry.
//! The client library draws its ids from 63 random bits, so only their owner knows them. An id that
//! comes straight from the scheduler can be guessed. If a restricted client names such an id, it
//! means a session of its own: the log gets a hash of the id and of the client's name.
//!
//! Random ids stay as they are, because stores of earlier versions must find the same session for a
//! retry.
//!
//! Tests: `caller_costs.rs` of the tests with processes.

use admission::Caller;
use proto::{codec, metapb};
use raftstore::RequestHeader;
use raftstore::command::{ClientId, Request};
use ring::digest::{SHA256, digest};

use crate::kv::KvHandlers;
use crate::kv::origin::Origin;
use crate::limits::InvalidRequest;

/// No scheduler allocates ids beyond this.
const GUESSABLE_MAX: u64 = 1 << 48;
/// The ids from here on are hashes. Anybody can compute them, so they count as guessable too.
const HASHED_MIN: u64 = 3 << 62;

impl KvHandlers {
    /// Replaces the session id of a restricted client by its own. Returns the id that it has named.
    pub(in crate::kv) fn assign_session(
        &self,
        origin: &Origin,
        header: &RequestHeader,
        request: &mut Request,
    ) -> Result<Option<ClientId>, InvalidRequest> {
        let Some(caller) = origin.restricted() else { return Ok(None) };
        let id = match request {
            Request::Mutate { session: None, .. } => return Ok(None),
            Request::Mutate { session: Some(session), .. } => &mut session.client,
            Request::OpenSession { client } => {
                self.check_region(caller, header)?;
                client
            }
        };
        Ok(Some(std::mem::replace(id, own_id(&caller.client_id().to_string(), *id))))
    }

    /// A new session may evict others. A request with an outdated epoch is left to the region.
    fn check_region(&self, caller: &Caller, header: &RequestHeader) -> Result<(), InvalidRequest> {
        let (prefix, end) = (caller.rights().prefix.as_bytes(), caller.rights().prefix_end());
        let is_foreign = |region: &metapb::Region| {
            region.region_epoch.unwrap_or_default().version == header.epoch.version
                && !overlaps(region, prefix, &end)
                && !overlaps(region, &codec::encode(prefix), &codec::encode(&end))
        };
        if !self.backend.led_region(header.region).is_some_and(|region| is_foreign(&region)) {
            return Ok(());
        }
        let reason = "the region holds no key within the client's prefix";
        Err(InvalidRequest::PermissionDenied {
            reason: caller.refuse("OpenSessionRequest", reason),
        })
    }
}

fn overlaps(region: &metapb::Region, start: &[u8], end: &[u8]) -> bool {
    (end.is_empty() || region.start_key[..] < *end)
        && (region.end_key.is_empty() || *start < region.end_key[..])
}

fn own_id(owner: &str, id: ClientId) -> ClientId {
    if (GUESSABLE_MAX..HASHED_MIN).contains(&id.0) {
        return id;
    }
    let hash = digest(&SHA256, &[&id.0.to_be_bytes(), owner.as_bytes()].concat());
    let first = hash.as_ref().first_chunk().expect("the hash has 32 bytes");
    ClientId(HASHED_MIN | u64::from_be_bytes(*first))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_owner_reaches_the_session_of_a_guessable_id() {
        let shop = own_id("\"shop\"", ClientId(7));
        assert_eq!(shop, ClientId(0xf0a8_167a_ea43_1db2), "stored sessions depend on the hash");
        assert_ne!(own_id("\"bank\"", ClientId(7)), shop);
        assert_ne!(own_id("\"bank\"", shop), shop);
        let random = ClientId(0x5eed << 48);
        assert_eq!(own_id("\"shop\"", random), random);
    }
}
