//! The names that `flotilla cert revoke` has shut out of the cluster, as far as a server knows.
//!
//! The scheduler keeps them in the record of the settings, and servers learn them where they learn
//! the cluster's version. The set only grows, so the roles of a node may report it in any order.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::watch;

/// The names of servers and of the operator. Revoking one would shut out all holders of the token.
pub const IRREVOCABLE_NAMES: [&str; 4] = ["store", "scheduler", "gateway", "admin"];

/// Clones share the set.
#[derive(Clone, Default)]
pub struct RevokedNames(Arc<watch::Sender<BTreeSet<String>>>);

impl RevokedNames {
    pub fn extend(&self, names: &[String]) {
        self.0.send_if_modified(|known| {
            let new = Vec::from_iter(names.iter().filter(|name| !known.contains(*name)).cloned());
            let has_grown = !new.is_empty();
            known.extend(new);
            has_grown
        });
    }

    pub fn count(&self) -> usize {
        self.0.borrow().len()
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.borrow().contains(name)
    }

    /// The receiver sees a change whenever the set has grown.
    pub fn subscribe(&self) -> watch::Receiver<BTreeSet<String>> {
        self.0.subscribe()
    }
}
