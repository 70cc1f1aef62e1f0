//! Maps the name of a caller to its rights and limits, by the file in `access_path`. A name that
//! the file does not list has no rights.

use std::collections::BTreeMap;
use std::num::NonZero;

use serde::Deserialize;

/// Each role may do all that the lower ones may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Reads metrics and status. It reads no data, and changes nothing.
    Monitor,
    /// A client that is read-only, or bound to a key prefix.
    Restricted,
    /// Reads and writes all data.
    Client,
    /// Changes the cluster.
    Admin,
    /// A store or scheduler.
    Server,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rights {
    pub role: Role,
    pub read_only: bool,
    /// The start of all permitted keys.
    pub prefix: String,
}

impl Rights {
    pub fn of(role: Role) -> Rights {
        Rights { role, read_only: role == Role::Monitor, prefix: String::new() }
    }

    /// The rights of a client, which is restricted if it is read-only or has a prefix.
    pub fn of_client(read_only: bool, prefix: String) -> Rights {
        let role = if read_only || !prefix.is_empty() { Role::Restricted } else { Role::Client };
        Rights { role, read_only, prefix }
    }

    pub fn covers_key(&self, key: &[u8]) -> bool {
        key.starts_with(self.prefix.as_bytes())
    }

    /// Whether all keys between two bounds are permitted. The bounds may come in either order; the
    /// upper one is excluded, and an empty one is unbounded.
    pub fn covers_range(&self, a: &[u8], b: &[u8]) -> bool {
        [a, b].into_iter().all(|bound| self.covers_key(bound) || bound == self.prefix_end())
    }

    /// The first key after the permitted ones; empty if all are permitted.
    pub fn prefix_end(&self) -> Vec<u8> {
        let mut end = self.prefix.clone().into_bytes();
        if let Some(last) = end.last_mut() {
            // UTF-8 has no byte 0xff.
            *last += 1;
        }
        end
    }
}

/// What one client may use of each server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CallerLimits {
    pub requests_per_second: NonZero<u64>,
    pub connections_max: NonZero<usize>,
    /// Open calls and streams, on all connections.
    pub calls_max: NonZero<usize>,
}

impl CallerLimits {
    pub const UNLIMITED: CallerLimits = CallerLimits {
        requests_per_second: NonZero::<u64>::MAX,
        connections_max: NonZero::<usize>::MAX,
        calls_max: NonZero::<usize>::MAX,
    };
}

impl Default for CallerLimits {
    /// One caller may be a load balancer with any number of clients behind it.
    fn default() -> CallerLimits {
        CallerLimits::UNLIMITED
    }
}

/// The only value of `default`, which `cert create` has written up to version 0.2.0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Unlisted {
    #[default]
    None,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessRules {
    default: Unlisted,
    servers: Vec<String>,
    admins: Vec<String>,
    /// Clients without restrictions, unless `clients` has some for them.
    read_write: Vec<String>,
    monitors: Vec<String>,
    clients: BTreeMap<String, ClientRule>,
    pub(crate) limits: BTreeMap<String, CallerLimits>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClientRule {
    read_only: bool,
    prefix: String,
}

impl AccessRules {
    pub fn parse(text: &[u8]) -> Result<AccessRules, String> {
        let rules: AccessRules = toml::from_slice(text).map_err(|error| {
            let before = text.iter().take(error.span().map_or(0, |span| span.start));
            format!("line {}: {}", before.filter(|b| **b == b'\n').count() + 1, error.message())
        })?;
        // A file is empty while an editor writes it. That must not disconnect everybody.
        if rules == AccessRules::default() {
            return Err("it names no servers, admins or clients".to_owned());
        }
        let others = rules.servers.iter().chain(&rules.admins).chain(&rules.read_write);
        let mut others = others.chain(rules.clients.keys());
        if let Some(name) = others.find(|name| rules.monitors.contains(name)) {
            return Err(format!("{name:?} is a monitor, and also has another role"));
        }
        let mut privileged = rules.servers.iter().chain(&rules.admins);
        match privileged.find(|name| rules.clients.contains_key(*name)) {
            Some(name) => Err(format!("{name:?} is a client, and also a server or admin")),
            None => Ok(rules),
        }
    }

    /// The rights of a common name; `None` if it may not connect.
    pub fn rights(&self, name: &str) -> Option<Rights> {
        if let Some(ClientRule { read_only, prefix }) = self.clients.get(name) {
            return Some(Rights::of_client(*read_only, prefix.clone()));
        }
        let lists = [
            (&self.servers, Role::Server),
            (&self.admins, Role::Admin),
            (&self.read_write, Role::Client),
            (&self.monitors, Role::Monitor),
        ];
        let listed = lists.into_iter().find(|(names, _)| names.iter().any(|own| own == name));
        listed.map(|(_, role)| Rights::of(role))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_names_have_rights() {
        for (file, role) in [
            ("[clients.b]", None),
            ("servers = ['b']", None),
            ("admins = ['b']\nlimits.a.calls_max = 1", None),
            ("servers = ['a']", Some(Role::Server)),
            ("admins = ['a']", Some(Role::Admin)),
            ("default = 'none'\nadmins = ['a']", Some(Role::Admin)),
            ("monitors = ['a']", Some(Role::Monitor)),
            ("[clients.a]", Some(Role::Client)),
            ("read_write = ['a']", Some(Role::Client)),
            ("clients.a.read_only = true", Some(Role::Restricted)),
            ("clients.a.prefix = 'p'", Some(Role::Restricted)),
            ("read_write = ['a']\nclients.a.read_only = true", Some(Role::Restricted)),
        ] {
            let rights = AccessRules::parse(file.as_bytes()).unwrap().rights("a");
            assert_eq!(rights.map(|rights| rights.role), role, "{file}");
        }
    }

    #[test]
    fn a_mistake_in_the_file_grants_nothing() {
        for (file, expected) in [
            ("", "names no servers"),
            ("default = 'read-write'", "line 1: unknown variant `read-write`"),
            ("[limits.a]\ncalls_max = 0", "line 2: invalid value"),
            ("[clients.a]\nreadonly = true", "line 2: unknown field `readonly`"),
            ("admins = ['a']\n[clients.a]", "also a server or admin"),
            ("monitors = ['a']\n[clients.a]", "is a monitor, and also"),
            ("monitors = ['a']\nread_write = ['a']", "is a monitor, and also"),
        ] {
            let error = AccessRules::parse(file.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_range_must_lie_within_the_prefix() {
        let rights = Rights { prefix: "b/".into(), ..Rights::of(Role::Restricted) };
        let covers = |a: &str, b: &str| rights.covers_range(a.as_bytes(), b.as_bytes());
        assert!(covers("b/", "b0") && covers("b0", "b/x") && covers("b/a", "b/b"));
        assert!(!covers("b/", "") && !covers("", "b0") && !covers("b", "b0"));
        assert!(!covers("b/", "b0\0") && !rights.covers_key(b"b0"));
        assert!(Rights::of(Role::Client).covers_range(b"", b""));
    }
}
