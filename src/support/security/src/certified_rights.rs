//! The rights that a certificate states, so that they hold at every server and without any file.
//!
//! They are one URI among its alternative names, such as `flotilla:role=read-only;prefix=612f`,
//! with the prefix in hex digits. Other programs ignore such a name.

use crate::access::{Rights, Role};
use crate::certificate::{CertificateInfo, SCHEME};

/// The start of the common name of every authority that `cert create` makes.
pub const AUTHORITY_NAME: &str = "Flotilla authority";
/// The holders of a whole set of `cert create`. Their certificates state only restrictions.
pub const HOLDERS: [&str; 4] = ["store", "scheduler", "admin", "client"];

impl Rights {
    /// The role as `cert create --role` names it.
    pub fn role_name(&self) -> &'static str {
        match self.role {
            Role::Server => "server",
            Role::Admin => "admin",
            Role::Monitor => "monitor",
            Role::Client | Role::Restricted if self.read_only => "read-only",
            Role::Client | Role::Restricted => "read-write",
        }
    }

    pub fn to_uri(&self) -> String {
        let role = self.role_name();
        match self.prefix.as_str() {
            "" => format!("{SCHEME}role={role}"),
            prefix => format!("{SCHEME}role={role};prefix={}", hex::encode(prefix)),
        }
    }

    /// Returns `None` if any part is unknown, because it may be a restriction.
    pub(crate) fn from_uri(uri: &str) -> Option<Rights> {
        let stated = uri.strip_prefix(SCHEME)?.strip_prefix("role=")?;
        let (role, prefix) = stated.split_once(";prefix=").unwrap_or((stated, ""));
        let prefix = String::from_utf8(hex::decode(prefix).ok()?).ok()?;
        match role {
            "read-only" => Some(Rights::of_client(true, prefix)),
            "read-write" => Some(Rights::of_client(false, prefix)),
            "monitor" if prefix.is_empty() => Some(Rights::of(Role::Monitor)),
            "admin" if prefix.is_empty() => Some(Rights::of(Role::Admin)),
            "server" if prefix.is_empty() => Some(Rights::of(Role::Server)),
            _ => None,
        }
    }
}

impl CertificateInfo {
    /// What is left of the rights that a server gives to the holder, within the restrictions that
    /// the certificate states.
    pub(crate) fn restrict(&self, given: Rights) -> Result<Rights, String> {
        let Some(stated) = self.rights.as_ref().filter(|own| own.role <= Role::Restricted) else {
            return Ok(given);
        };
        if stated.role.min(given.role) == Role::Monitor {
            return Ok(Rights::of(Role::Monitor));
        }
        let prefix = if stated.prefix.starts_with(&given.prefix) {
            stated.prefix.clone()
        } else if given.prefix.starts_with(&stated.prefix) {
            given.prefix
        } else {
            return Err(format!(
                "the certificate of {:?} has the prefix {:?}, but the server's access file gives \
                 it {:?}: renew the certificate",
                self.name, stated.prefix, given.prefix
            ));
        };
        Ok(Rights::of_client(stated.read_only || given.read_only, prefix))
    }

    /// The rights of the holder where no access file lists it.
    pub(crate) fn rights_without_rules(&self) -> Result<Rights, String> {
        let name = self.name.as_str();
        match &self.rights {
            Some(stated) => Ok(stated.clone()),
            None if self.for_server => Ok(Rights::of(Role::Server)),
            // Up to version 0.1.5, `cert create` wrote restrictions only into the access file.
            None if self.issuer.starts_with(AUTHORITY_NAME) && !HOLDERS.contains(&name) => {
                Err(format!(
                    "the certificate of {name:?} states no rights, and no access file of the \
                     server lists it: set access_path, or renew it with `flotilla cert create`"
                ))
            }
            None => Ok(Rights::of(Role::Admin)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(read_only: bool, prefix: &str) -> Rights {
        Rights::of_client(read_only, prefix.to_owned())
    }

    #[test]
    fn rights_are_read_as_they_were_written_and_unknown_ones_are_refused() {
        let roles = [Role::Monitor, Role::Client, Role::Admin, Role::Server].map(Rights::of);
        for rights in roles.into_iter().chain([client(true, ""), client(false, "ä;prefix=\0")]) {
            assert_eq!(Rights::from_uri(&rights.to_uri()), Some(rights));
        }
        assert_eq!(client(true, "a/").to_uri(), "flotilla:role=read-only;prefix=612f");
        for unknown in ["role=guest", "role=admin;prefix=61", "role=read-write;until=5", ""] {
            assert_eq!(Rights::from_uri(&format!("{SCHEME}{unknown}")), None, "{unknown}");
        }
    }

    #[test]
    fn the_restrictions_of_the_certificate_and_of_the_server_both_hold() {
        let admin = Rights::of(Role::Admin);
        let monitor = Rights::of(Role::Monitor);
        for (stated, given, expected) in [
            (client(true, ""), admin.clone(), client(true, "")),
            (client(true, ""), client(false, "a"), client(true, "a")),
            (client(false, "ab"), client(true, "a"), client(true, "ab")),
            (client(false, ""), admin.clone(), admin.clone()),
            (admin.clone(), client(true, ""), client(true, "")),
            (monitor.clone(), admin.clone(), monitor.clone()),
            (monitor.clone(), client(true, "a"), monitor.clone()),
            (client(true, "a"), monitor.clone(), monitor.clone()),
            (admin.clone(), monitor.clone(), monitor.clone()),
        ] {
            let certificate = CertificateInfo { rights: Some(stated), ..Default::default() };
            assert_eq!(certificate.restrict(given), Ok(expected), "{certificate:?}");
        }
        let other = CertificateInfo { rights: Some(client(false, "a")), ..Default::default() };
        let error = other.restrict(client(false, "b")).unwrap_err();
        assert!(error.contains("has the prefix \"a\""), "{error}");
    }
}
