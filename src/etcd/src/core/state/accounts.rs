//! The users and roles of etcd's authentication, and what they permit.
//!
//! All are stored in one row, which every view holds decoded. So a check needs no request, and a
//! change of several users is atomic also for a repair.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::OnceLock;

use bytes::Bytes;
use prost::Message;
use ring::hmac;

use crate::api::link::Login;
use crate::api::link::login::Proof;
use crate::api::permission::Access;
use crate::api::{Permission, Role, User};
use crate::core::error::{AuthError, Error, Result, require};
use crate::core::keys::{RequestedKeys, successor};

/// The role that permits everything, and the user who must have it.
pub(crate) const ROOT: &str = "root";

/// The value of the row.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct StoredAccounts {
    #[prost(bool, tag = 1)]
    pub is_enabled: bool,
    /// etcd's revision of the accounts is one more.
    #[prost(uint64, tag = 2)]
    pub changes: u64,
    /// The key with which tokens are signed.
    #[prost(bytes = "bytes", tag = 3)]
    pub secret: Bytes,
    #[prost(btree_map = "string, message", tag = 4)]
    pub users: BTreeMap<String, User>,
    #[prost(btree_map = "string, message", tag = 5)]
    pub roles: BTreeMap<String, Role>,
}

impl StoredAccounts {
    pub fn revision(&self) -> u64 {
        self.changes.saturating_add(1)
    }

    /// Enabling does not count as a change.
    pub(crate) fn is_newer_than(&self, other: &StoredAccounts) -> bool {
        (self.changes, self.is_enabled) > (other.changes, other.is_enabled)
    }

    pub(crate) fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.secret)
    }
}

/// Shows neither the secret nor a hash.
impl fmt::Debug for StoredAccounts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the accounts of revision {}", self.revision())
    }
}

#[derive(Debug, Default)]
pub(crate) struct Accounts {
    pub(crate) stored: StoredAccounts,
    /// Each is derived at the first request of its user.
    derived: BTreeMap<String, OnceLock<UserRights>>,
}

impl Accounts {
    pub(crate) fn new(stored: StoredAccounts) -> Accounts {
        let derived = stored.users.keys().map(|name| (name.clone(), OnceLock::new())).collect();
        Accounts { stored, derived }
    }

    /// A row that is lost or damaged must not open the data to everybody, so nobody can log in.
    pub(crate) fn of_row(value: Option<Bytes>) -> Accounts {
        let stored = value.and_then(|value| StoredAccounts::decode(value).ok());
        Accounts::new(stored.unwrap_or(StoredAccounts { is_enabled: true, ..Default::default() }))
    }

    fn rights_of(&self, name: &str) -> Option<&UserRights> {
        let derive = || UserRights::new(&self.stored, &self.stored.users[name]);
        Some(self.derived.get(name)?.get_or_init(derive))
    }

    /// It changes with the user's password, and each time that authentication is enabled.
    pub(crate) fn fingerprint(&self, name: &str) -> Option<u64> {
        Some(self.rights_of(name)?.fingerprint)
    }

    /// Fails unless the login is still valid, or authentication is disabled and the caller's port
    /// requires no login.
    pub(crate) fn admit(&self, login: &Login) -> Result<Permit<'_>> {
        if !self.stored.is_enabled {
            require(!login.is_required, AuthError::PasswordsOff.into())?;
            return Ok(Permit::Everything);
        }
        let rights = self.rights_of(&login.user);
        match login.proof.ok_or(AuthError::NoUser)? {
            Proof::Trusted(_) => return Ok(Permit::Everything),
            Proof::InvalidToken(_) => return Err(AuthError::InvalidToken.into()),
            Proof::Password(fingerprint) => {
                let is_current = rights.is_some_and(|own| own.fingerprint == fingerprint);
                require(is_current, AuthError::InvalidToken.into())?;
            }
            Proof::WebToken(revision) => {
                require(revision >= self.stored.revision(), AuthError::OldRevision.into())?;
            }
            Proof::Certificate(_) => {}
        }
        Ok(match rights {
            Some(rights) if rights.is_root => Permit::Everything,
            Some(rights) => Permit::Ranges(rights),
            None => Permit::Nothing,
        })
    }
}

/// What an admitted caller may do.
#[derive(Clone, Copy)]
pub(crate) enum Permit<'a> {
    Everything,
    Ranges(&'a UserRights),
    /// A certificate names a user that does not exist.
    Nothing,
}

impl Permit<'_> {
    pub(crate) fn is_root(self) -> bool {
        matches!(self, Permit::Everything)
    }

    pub(crate) fn require_root(self) -> Result {
        require(self.is_root(), Error::PermissionDenied)
    }

    pub(crate) fn require(self, access: Access, range: &RequestedKeys) -> Result {
        let Permit::Ranges(rights) = self else { return self.require_root() };
        let may_read = access == Access::Write || rights.readable.covers(range);
        let may_write = access == Access::Read || rights.writable.covers(range);
        require(may_read && may_write, Error::PermissionDenied)
    }
}

/// What all roles of a user permit together.
#[derive(Debug)]
pub(crate) struct UserRights {
    fingerprint: u64,
    is_root: bool,
    readable: KeySet,
    writable: KeySet,
}

impl UserRights {
    fn new(accounts: &StoredAccounts, user: &User) -> UserRights {
        let roles = user.roles.iter().filter_map(|name| accounts.roles.get(name));
        let permissions = roles.flat_map(|role| &role.permissions);
        let keys_with = |access: Access| {
            let kinds = [i32::from(access), Access::Readwrite.into()];
            KeySet::new(permissions.clone().filter(|own| kinds.contains(&own.perm_type)))
        };
        let signature = hmac::sign(&accounts.key(), &user.password_hash);
        let start = signature.as_ref().first_chunk().expect("a signature has 32 bytes");
        UserRights {
            fingerprint: u64::from_be_bytes(*start),
            is_root: user.roles.iter().any(|name| name == ROOT),
            readable: keys_with(Access::Read),
            writable: keys_with(Access::Write),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn of(range: &RequestedKeys) -> End {
        match range.end() {
            _ if range.is_one_key() => End::Before(successor(&range.start)),
            b"" => End::Open,
            end => End::Before(Bytes::copy_from_slice(end)),
        }
    }
}

/// Sorted ranges that neither overlap nor touch.
#[derive(Debug)]
struct KeySet(Vec<(Bytes, End)>);

impl KeySet {
    fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> KeySet {
        let ranges = permissions.map(|own| RequestedKeys::new(&own.key, &own.range_end));
        let mut sorted: Vec<_> =
            ranges.map(|range| (range.start.clone(), End::of(&range))).collect();
        sorted.sort();
        let mut merged: Vec<(Bytes, End)> = Vec::new();
        for (start, end) in sorted {
            match merged.last_mut() {
                Some((_, last_end)) if End::Before(start.clone()) <= *last_end => {
                    *last_end = end.max(last_end.clone());
                }
                _ => merged.push((start, end)),
            }
        }
        KeySet(merged)
    }

    fn covers(&self, range: &RequestedKeys) -> bool {
        let earlier = &self.0[..self.0.partition_point(|(start, _)| *start <= range.start)];
        earlier.last().is_some_and(|(_, end)| {
            End::Before(range.start.clone()) < *end && End::of(range) <= *end
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_may_span_permissions_that_leave_no_gap() {
        let granted = [("d", "f"), ("b", "d"), ("c", ""), ("g", ""), ("x", "\0")];
        let permissions = granted.map(|(key, range_end)| Permission {
            key: key.into(),
            range_end: range_end.into(),
            ..Permission::default()
        });
        let keys = KeySet::new(permissions.iter());
        let covers = |(key, end): (&'static str, &'static str)| {
            keys.covers(&RequestedKeys::new(&key.into(), &end.into()))
        };
        for range in [("b", "f"), ("e", ""), ("g", ""), ("g", "g\0"), ("y", "\0")] {
            assert!(covers(range), "{range:?}");
        }
        for range in [("a", "c"), ("f", ""), ("e", "g\0"), ("g", "h"), ("b", "\0"), ("h", "a")] {
            assert!(!covers(range), "{range:?}");
        }
    }

    #[test]
    fn a_required_login_is_refused_while_authentication_is_disabled() {
        let accounts = Accounts::default();
        assert!(accounts.admit(&Login::default()).is_ok());
        let required = Login { is_required: true, ..Login::of(ROOT, Proof::Password(1)) };
        assert_eq!(accounts.admit(&required).err(), Some(AuthError::PasswordsOff.into()));
    }

    #[test]
    fn nobody_is_admitted_without_a_readable_row() {
        for row in [None, Some(Bytes::from_static(b"\xff"))] {
            let refusal = Accounts::of_row(row).admit(&Login::default()).err();
            assert_eq!(refusal, Some(AuthError::NoUser.into()));
        }
    }
}
