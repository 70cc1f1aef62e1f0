//! Keeps the names that a backup lists as revoked away from the restored data.
//!
//! A revocation cannot be undone, and under another authority the same name is another program. So
//! the names are revoked only if the cluster may admit the certificates of the backup's cluster.

use std::collections::BTreeSet;

use admin::text;

use super::Restore;
use crate::breaks;
use crate::error::Result;
use crate::format::Revocations;
use crate::notice::Notice;

impl Restore<'_> {
    /// Returns when the stores refuse the names. It must precede the first write.
    pub(super) async fn revoke_again(self, saved: &Revocations) -> Result {
        if saved.names.is_empty() {
            return Ok(());
        }
        let history = breaks::read(self.cluster).await?;
        if !saved.apply_under(&history.authorities) {
            self.host.notice(Notice::OtherAuthority);
            return Ok(());
        }
        let known = BTreeSet::from_iter(history.revoked_names);
        let missing = Vec::from_iter(saved.names.difference(&known).cloned());
        let count = (known.len() + missing.len()) as u64;
        if !missing.is_empty() {
            let listed = text::line(&missing.join(", "));
            self.cluster.revoke(missing).await.map_err(|error| with_advice(error, &listed))?;
            self.host.notice(Notice::RevokedAgain(&listed));
        }
        // An interrupted restore may have revoked them only a moment ago.
        Ok(self.cluster.await_revocations(count).await?)
    }
}

fn with_advice(error: admin::Error, names: &str) -> admin::Error {
    match error {
        admin::Error::PermissionDenied(_) => admin::Error::PermissionDenied(format!(
            "the backup lists revoked names that this cluster admits, and only an admin may revoke \
             them: {names}. Nothing was written; restore with the token or an admin's certificate, \
             or let an admin run `flotilla cert revoke` first"
        )),
        error => error,
    }
}
