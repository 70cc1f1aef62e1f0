//! Keeps all but the members of a cluster from a node's port, while etcd's API asks for passwords.
//!
//! A member shows a verified certificate or its [`PeerSecret`]. The node decides when its port is
//! closed, and finds the digests of the members' secrets. The ports of other servers stay open.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use security::{PeerSecret, Security};
use tokio::sync::Notify;

/// What a port serves to callers that are no members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerAccess {
    Open,
    /// They get no data and cannot join, but can inspect and recover a cluster without a majority.
    Undecided,
    Closed,
}

pub struct MemberCheck {
    /// Whether `access` is [`PeerAccess::Open`]. Calls then read nothing else.
    is_open: AtomicBool,
    access: RwLock<PeerAccess>,
    own_digest: Option<String>,
    digests: RwLock<BTreeSet<String>>,
    /// Is notified when a caller has shown a secret whose digest is not known.
    pub unknown_secret: Notify,
}

impl MemberCheck {
    pub(crate) fn new(security: &Security) -> Arc<MemberCheck> {
        let own_digest = security.peer_secret().map(PeerSecret::digest);
        let is_open = own_digest.is_none();
        Arc::new(MemberCheck {
            is_open: is_open.into(),
            access: RwLock::new(if is_open { PeerAccess::Open } else { PeerAccess::Undecided }),
            own_digest,
            digests: RwLock::default(),
            unknown_secret: Notify::new(),
        })
    }

    pub fn access(&self) -> PeerAccess {
        *self.access.read()
    }

    /// Returns the access before the change.
    pub(crate) fn replace_access(&self, access: PeerAccess) -> PeerAccess {
        let mut current = self.access.write();
        self.is_open.store(access == PeerAccess::Open, Ordering::SeqCst);
        std::mem::replace(&mut *current, access)
    }

    /// Replaces the digests of the other members' secrets. It applies to open connections too.
    pub fn set_digests(&self, digests: BTreeSet<String>) {
        *self.digests.write() = digests;
    }

    fn recognizes(&self, digest: &str) -> bool {
        let is_known =
            self.own_digest.as_deref() == Some(digest) || self.digests.read().contains(digest);
        if !is_known {
            self.unknown_secret.notify_one();
        }
        is_known
    }
}

/// What one connection has shown to the check of its port.
pub(crate) struct PeerProof {
    check: Arc<MemberCheck>,
    digest: OnceLock<String>,
}

impl PeerProof {
    pub(crate) fn new(check: &Arc<MemberCheck>) -> PeerProof {
        PeerProof { check: check.clone(), digest: OnceLock::new() }
    }

    /// Notes the secret with which the connection has begun.
    pub(crate) fn note_secret(&self, secret: &PeerSecret) {
        // The node looks for the owner now, so that closing the port disturbs no member.
        self.check.recognizes(self.digest.get_or_init(|| secret.digest()));
    }

    pub(crate) fn has_secret(&self) -> bool {
        self.digest.get().is_some()
    }

    /// Whether the secret is that of a member.
    pub(crate) fn is_recognized(&self) -> bool {
        self.digest.get().is_some_and(|digest| self.check.recognizes(digest))
    }

    /// The state of the connection's port.
    pub(crate) fn access(&self) -> PeerAccess {
        if self.check.is_open.load(Ordering::SeqCst) {
            PeerAccess::Open
        } else {
            self.check.access()
        }
    }
}
