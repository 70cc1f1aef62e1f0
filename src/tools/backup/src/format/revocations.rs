//! The revoked names in a backup, and the certificate authorities under which they were revoked.
//!
//! The frame `R` of a save is a list of texts, each its length (4) and its UTF-8. A text is a
//! revoked name, or `authority/` and the fingerprint of an authority. `cert revoke` takes no name
//! with a slash. Version 0.2.0 reads an authority as one more name, which no certificate has.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::flotillapb::HistoryResponse;
use serde::{Deserialize, Serialize};

use super::frames::{put_field, take_field};

const AUTHORITY_PREFIX: &str = "authority/";

/// What a backup knows of the revocations in its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocations {
    /// The common names of the certificates that the cluster refuses.
    #[serde(rename = "revoked_names", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub names: BTreeSet<String>,
    /// The fingerprints of the authorities that the cluster has trusted; empty if unknown.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    authorities: BTreeSet<String>,
}

impl Revocations {
    pub(crate) fn of(history: &HistoryResponse) -> Revocations {
        let mut revocations = Revocations::default();
        revocations.add(history);
        revocations
    }

    /// Adds the names that a cluster has revoked, and if there are any, its authorities.
    pub(crate) fn add(&mut self, history: &HistoryResponse) {
        self.names.extend(history.revoked_names.iter().cloned());
        if !self.names.is_empty() {
            self.authorities.extend(history.authorities.iter().cloned());
        }
    }

    /// Whether a cluster that trusts these authorities might admit the revoked certificates. One
    /// without any may get the token later, or is too old to name its authorities.
    pub(crate) fn apply_under(&self, trusted: &[String]) -> bool {
        self.authorities.is_empty()
            || trusted.is_empty()
            || trusted.iter().any(|authority| self.authorities.contains(authority))
    }

    pub(super) fn to_payload(&self) -> Vec<u8> {
        let authorities = self.authorities.iter().map(|own| format!("{AUTHORITY_PREFIX}{own}"));
        let mut payload = Vec::new();
        for text in self.names.iter().cloned().chain(authorities) {
            put_field(&mut payload, text.as_bytes());
        }
        payload
    }

    pub(super) fn from_payload(mut payload: Bytes) -> Option<Revocations> {
        let mut revocations = Revocations::default();
        while !payload.is_empty() {
            let text = String::from_utf8(take_field(&mut payload)?.into()).ok()?;
            match text.strip_prefix(AUTHORITY_PREFIX) {
                Some(fingerprint) => revocations.authorities.insert(fingerprint.to_owned()),
                None => revocations.names.insert(text),
            };
        }
        Some(revocations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn the_names_apply_unless_both_sides_name_only_different_authorities() {
        for (saved, trusted, applies) in [
            ("a", "a", true),
            ("a b", "b c", true),
            ("", "a", true),
            ("a", "", true),
            ("a b", "c", false),
        ] {
            let history = HistoryResponse {
                revoked_names: texts("gone"),
                authorities: texts(saved),
                ..HistoryResponse::default()
            };
            let payload = Revocations::of(&history).to_payload();
            let read = Revocations::from_payload(payload.into()).unwrap();
            assert!(read.names.iter().eq(["gone"]), "{read:?}");
            assert_eq!(read.apply_under(&texts(trusted)), applies, "{saved:?} in {trusted:?}");
        }
    }
}
