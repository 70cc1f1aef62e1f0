//! Maps the certificate of a caller to its rights and limits, by the file in `access_path`.

use std::collections::BTreeMap;
use std::num::NonZero;

use serde::Deserialize;

use crate::certificate::CertificateInfo;

/// Each role may do all that the lower ones may.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A client that is read-only, or bound to a key prefix.
    Restricted,
    /// Reads and writes all data.
    Client,
    /// Changes the cluster.
    Admin,
    /// A store or scheduler.
    Server,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    pub role: Role,
    pub read_only: bool,
    /// The start of all permitted keys.
    pub prefix: String,
}

impl Rights {
    pub fn of(role: Role) -> Rights {
        Rights { role, read_only: false, prefix: String::new() }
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
    fn default() -> CallerLimits {
        CallerLimits {
            requests_per_second: NonZero::new(5_000_000).expect("it is not 0"),
            connections_max: NonZero::new(4096).expect("it is not 0"),
            calls_max: NonZero::new(8192).expect("it is not 0"),
        }
    }
}

/// A right that the rules give to names which they do not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    Servers,
    Admins,
    Data,
}

impl Opening {
    pub const ALL: [Opening; 3] = [Opening::Servers, Opening::Admins, Opening::Data];

    /// The name of the gauge that is 1 while a server has this opening.
    pub fn metric(self) -> &'static str {
        match self {
            Opening::Servers => "access_open_servers",
            Opening::Admins => "access_open_admins",
            Opening::Data => "access_open_data",
        }
    }

    pub fn metric_help(self) -> &'static str {
        match self {
            Opening::Servers => "1 if an unlisted certificate can have the rights of a server.",
            Opening::Admins => "1 if an unlisted name has the rights of an admin.",
            Opening::Data => "1 if an unlisted name may write all data.",
        }
    }

    /// Says what the opening allows, and which setting closes it.
    pub fn describe(self) -> &'static str {
        match self {
            Opening::Servers => {
                "an unlisted certificate that names a host and allows serverAuth has the rights of \
                 a server: set `servers` in the access file"
            }
            Opening::Admins => {
                "an unlisted name has the rights of an admin: set `admins` in the access file"
            }
            Opening::Data => {
                "an unlisted name may read, write and delete all data: set `default = \"none\"` in \
                 the access file"
            }
        }
    }
}

/// What a name may do that the rules do not list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Unlisted {
    #[default]
    ReadWrite,
    None,
}

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AccessRules {
    default: Unlisted,
    /// The names of servers. Without this list, every unlisted certificate that a server can use
    /// counts as one, unless its name has limits.
    servers: Option<Vec<String>>,
    /// The names of admins. Without this list, every unlisted name counts as one.
    admins: Option<Vec<String>>,
    /// Clients without restrictions, unless `clients` has some for them.
    read_write: Vec<String>,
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
        // A file is empty while an editor writes it. That must not lift all restrictions.
        if rules == AccessRules::default() {
            return Err("it names no servers, admins or clients".to_owned());
        }
        let mut privileged = rules.servers.iter().chain(&rules.admins).flatten();
        match privileged.find(|name| rules.clients.contains_key(*name)) {
            Some(name) => Err(format!("{name:?} is a client, and also a server or admin")),
            None => Ok(rules),
        }
    }

    /// Whether the holder of this name may connect.
    pub fn admits(&self, name: &str) -> bool {
        let lists = self.servers.iter().chain(&self.admins).chain([&self.read_write]);
        self.default != Unlisted::None
            || lists.flatten().chain(self.clients.keys()).any(|listed| listed == name)
    }

    pub(crate) fn has_opening(&self, opening: Opening) -> bool {
        self.default != Unlisted::None
            && match opening {
                Opening::Servers => self.servers.is_none(),
                Opening::Admins => self.admins.is_none(),
                Opening::Data => true,
            }
    }

    /// The rights of a certificate whose name the rules admit.
    pub fn rights(&self, certificate: &CertificateInfo) -> Rights {
        if let Some(ClientRule { read_only, prefix }) = self.clients.get(&certificate.name).cloned()
        {
            let role =
                if read_only || !prefix.is_empty() { Role::Restricted } else { Role::Client };
            return Rights { role, read_only, prefix };
        }
        let name = &certificate.name;
        let is_in = |names: &Option<Vec<String>>| Some(names.as_ref()?.contains(name));
        // Limits apply to clients only, so they show that the name is not meant to be a server.
        let looks_like_server = certificate.for_server && !self.limits.contains_key(name);
        let is_open = self.default != Unlisted::None && !self.read_write.contains(name);
        if is_in(&self.servers).unwrap_or(is_open && looks_like_server) {
            Rights::of(Role::Server)
        } else if is_in(&self.admins).unwrap_or(is_open) {
            Rights::of(Role::Admin)
        } else {
            Rights::of(Role::Client)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_decide_before_the_usage_of_a_certificate() {
        for (file, for_server, role) in [
            ("[clients.b]", true, Role::Server),
            ("[clients.b]", false, Role::Admin),
            ("servers = ['a']", false, Role::Server),
            ("servers = ['b']", true, Role::Admin),
            ("admins = ['a']", false, Role::Admin),
            ("admins = []", false, Role::Client),
            ("[clients.a]", true, Role::Client),
            ("clients.a.read_only = true", true, Role::Restricted),
            ("clients.a.prefix = 'p'", true, Role::Restricted),
            ("admins = ['b']\nlimits.a.calls_max = 1", true, Role::Client),
            ("read_write = ['a']", true, Role::Client),
            ("read_write = ['a']\nclients.a.read_only = true", true, Role::Restricted),
            ("default = 'none'\nadmins = ['a']", true, Role::Admin),
        ] {
            let holder = CertificateInfo { name: "a".into(), for_server, ..Default::default() };
            let rights = AccessRules::parse(file.as_bytes()).unwrap().rights(&holder);
            assert_eq!(rights.role, role, "{file}");
        }
    }

    #[test]
    fn unlisted_names_have_rights_until_the_default_is_none() {
        let listed = "servers = ['s']\nadmins = ['a']\nread_write = ['w']\n[clients.c]";
        for (file, openings) in [
            ("[clients.c]", &Opening::ALL[..]),
            ("admins = ['a']", &[Opening::Servers, Opening::Data]),
            (listed, &[Opening::Data]),
            (&format!("default = 'none'\n{listed}"), &[]),
        ] {
            let rules = AccessRules::parse(file.as_bytes()).unwrap();
            let found = Opening::ALL.into_iter().filter(|opening| rules.has_opening(*opening));
            assert_eq!(found.collect::<Vec<_>>(), openings, "{file}");
            assert!(["s", "a", "w", "c"].iter().all(|name| rules.admits(name)), "{file}");
            assert_eq!(rules.admits("other"), !openings.is_empty(), "{file}");
        }
    }

    #[test]
    fn a_mistake_in_the_file_grants_nothing() {
        for (file, expected) in [
            ("", "names no servers"),
            ("[limits.a]\ncalls_max = 0", "line 2: invalid value"),
            ("[clients.a]\nreadonly = true", "line 2: unknown field `readonly`"),
            ("admins = ['a']\n[clients.a]", "also a server or admin"),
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
