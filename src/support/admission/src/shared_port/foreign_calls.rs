//! Tells a node that another cluster takes it for a member. The node decides what follows.
//!
//! Any server may send Raft messages, even the last one of a lost cluster that is switched on by
//! mistake. A *claim* is stronger: only a leading scheduler makes one, at the address of a node
//! that has stopped reporting.

use std::sync::{Arc, OnceLock};

use proto::cluster_id::{founding_order, is_earlier};
use tokio::sync::watch;
use tonic::codegen::http::Request;
use tonic::metadata::MetadataMap;

use crate::call_table::is_for_servers;

const CLAIM_KEY: &str = "flotilla-member-of";

/// Says in a call that the sender's cluster serves, and has a member at the called address.
pub fn claim_for_cluster(metadata: &mut MetadataMap, cluster_id: u64) {
    metadata.insert(CLAIM_KEY, cluster_id.into());
}

/// The calls that a node has got since its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Callers {
    /// Whether Raft messages have come from another cluster that may be older than the node's.
    pub has_stray_messages: bool,
    /// The earliest cluster that has claimed the node's address. It may be the node's own.
    pub claimant: Option<u64>,
}

/// The port attaches this to the Raft streams of stores, whose receiver knows the clusters.
#[derive(Clone, Default)]
pub struct ForeignCalls {
    callers: Arc<watch::Sender<Callers>>,
    own_address: Arc<OnceLock<String>>,
}

impl ForeignCalls {
    /// Only claims of this address count. A caller of another name may have an outdated answer of
    /// a name server. Call it once.
    pub fn set_own_address(&self, address: &str) {
        self.own_address.get_or_init(|| address.to_owned());
    }

    /// Notes Raft messages by the ids of the sender's and the receiver's cluster.
    pub fn note_messages(&self, sender: u64, own: u64) {
        if sender != own && !is_earlier(own, sender) {
            self.note_stray_call();
        }
    }

    pub(super) fn note_stray_call(&self) {
        self.callers.send_modify(|callers| callers.has_stray_messages = true);
    }

    /// Notes the claim in an authorized request, if it has one.
    pub(super) fn note_claim<B>(&self, request: &Request<B>) {
        let Some(header) = request.headers().get(CLAIM_KEY) else { return };
        let Some(claimant) = header.to_str().ok().and_then(|id| id.parse().ok()) else { return };
        let called = request.uri().authority().map(|authority| authority.as_str());
        let is_own_address = self.own_address.get().is_some_and(|own| Some(own.as_str()) == called);
        if !is_own_address || !is_for_servers(request.uri().path()) {
            return;
        }
        self.callers.send_modify(|callers| {
            let known = callers.claimant.into_iter();
            callers.claimant = known.chain([claimant]).min_by_key(|id| founding_order(*id));
        });
    }

    pub fn callers(&self) -> Callers {
        *self.callers.borrow()
    }

    pub fn subscribe(&self) -> watch::Receiver<Callers> {
        self.callers.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use proto::cluster_id::founded_at;

    use super::*;

    #[test]
    fn only_the_claims_of_servers_that_call_the_own_address_count() {
        let calls = ForeignCalls::default();
        calls.set_own_address("a:1");
        let claim = |url: &str, unix_ms: u64| {
            let request = Request::post(url).header(CLAIM_KEY, founded_at(unix_ms, 0));
            calls.note_claim(&request.body(()).unwrap());
            calls.callers().claimant
        };
        assert_eq!(claim("http://b:1/flotilla.Transport/Raft", 5), None);
        assert_eq!(claim("http://a:1/flotilla.Kv/Write", 5), None);
        assert_eq!(claim("http://a:1/flotilla.Transport/Raft", 5), Some(founded_at(5, 0)));
        assert_eq!(claim("http://a:1/flotilla.Members/Exchange", 3), Some(founded_at(3, 0)));
        assert_eq!(claim("http://a:1/flotilla.Transport/Raft", 5), Some(founded_at(3, 0)));
    }

    #[test]
    fn the_messages_of_a_later_cluster_are_ignored() {
        let calls = ForeignCalls::default();
        let own = founded_at(5, 0);
        calls.note_messages(own, own);
        calls.note_messages(founded_at(6, 0), own);
        assert!(!calls.callers().has_stray_messages);
        calls.note_messages(founded_at(4, 0), own);
        assert!(calls.callers().has_stray_messages);
    }
}
