//! Translates URLs and the initial cluster. The peer URL becomes the one port of the node, and the
//! client URLs become further ports of its gateway.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use security::Address;

use super::first_members::{FirstMembers, Members};
use super::own_address::OwnFlags;
use super::sources::Flags;
use super::translation::Translation;

const DEFAULT_CLIENT_URL: &str = "http://localhost:2379";
const DEFAULT_PEER_URL: &str = "http://localhost:2380";

#[derive(Clone, PartialEq)]
pub(super) struct Url {
    pub(super) has_tls: bool,
    pub(super) address: Address,
}

impl Url {
    fn parse(typed: &str) -> Result<Url, String> {
        let has_tls = match typed.split_once("://") {
            Some(("http", _)) => false,
            Some(("https", _)) => true,
            Some(("unix" | "unixs", _)) => return Err("Flotilla has no Unix sockets".to_owned()),
            _ => return Err(format!("'{typed}' is not http://host:port or https://host:port")),
        };
        let address = Address::parse_url(typed).map_err(|why| format!("it {why}"))?;
        Ok(Url { has_tls, address })
    }

    /// For `localhost`, etcd listens on IPv4, also where the resolver prefers IPv6.
    fn for_listening(mut self) -> Url {
        if self.address.host == "localhost" {
            "127.0.0.1".clone_into(&mut self.address.host);
        }
        self
    }
}

impl Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", if self.has_tls { "https" } else { "http" }, self.address)
    }
}

fn urls(flags: &Flags, flag: &str, default: Option<&str>) -> Result<Vec<Url>, String> {
    let mut typed = flags.list(flag)?;
    if typed.is_empty() {
        typed.extend(default);
    }
    typed.into_iter().map(|url| Url::parse(url).map_err(|why| flags.error(flag, why))).collect()
}

fn listening_texts(urls: &[Url]) -> Vec<String> {
    let mut texts: Vec<_> =
        urls.iter().map(|url| url.clone().for_listening().to_string()).collect();
    texts.sort();
    texts.dedup();
    texts
}

/// Of the URLs of a member, a node uses the first that other machines can reach.
fn preferred(urls: &[Url]) -> &Url {
    urls.iter().find(|url| !url.address.is_loopback()).unwrap_or(&urls[0])
}

/// Returns all URLs of clients and metrics, those listened on and those advertised.
pub(super) fn translate_clients(translation: &mut Translation<'_>) -> Result<Vec<Url>, String> {
    let flags = translation.flags;
    let mut listening = urls(flags, "listen-client-urls", Some(DEFAULT_CLIENT_URL))?;
    let mut advertised = urls(flags, "advertise-client-urls", None)?;
    if advertised.is_empty() {
        advertised.extend(listening.iter().filter(|url| !url.address.is_unspecified()).cloned());
    }
    listening.extend(urls(flags, "listen-client-http-urls", None)?);
    let metrics = urls(flags, "listen-metrics-urls", None)?;

    translation.set("listen_client_urls", listening_texts(&listening), "listen-client-urls");
    translation.set("listen_metrics_urls", listening_texts(&metrics), "listen-metrics-urls");
    let texts: Vec<_> = advertised.iter().map(Url::to_string).collect();
    translation.set("advertise_client_urls", texts, "advertise-client-urls");
    Ok([listening, advertised, metrics].concat())
}

/// What tells a node its first members.
pub(super) enum Origin {
    /// The node is empty.
    Flags,
    /// The node has a cluster.
    Saved(FirstMembers),
    /// The node founds a cluster by itself.
    Alone,
    /// The node founds a cluster with the members that etcd has recorded. These are their entries
    /// in the form of `--initial-cluster`, and its name among them.
    Recorded { entries: Vec<String>, own_name: String },
    /// The node has data of etcd that end before it was added, so only its flags name the members.
    Unrecorded,
}

pub(super) struct Placement {
    /// The URL on which the node listens.
    pub(super) peer_url: Url,
    pub(super) first_members: FirstMembers,
    /// All members of a new cluster; none if the node is added to an existing one.
    pub(super) new_members: Members,
}

pub(super) fn translate_peers(
    translation: &mut Translation<'_>,
    name: &str,
    origin: Origin,
) -> Result<Placement, String> {
    let flags = translation.flags;
    let is_new = !matches!(origin, Origin::Flags | Origin::Saved(_)) || is_state_new(flags)?;
    let all_listening = urls(flags, "listen-peer-urls", Some(DEFAULT_PEER_URL))?;
    let advertised = urls(flags, "initial-advertise-peer-urls", None)?;
    let listed_urls = initial_cluster(flags, flags.list("initial-cluster")?)?;
    let listed = addresses_by_name(&listed_urls);
    let own_flags = OwnFlags {
        listed: listed.get(name).cloned(),
        advertised: preferred_first(&advertised),
        listening: preferred(&all_listening).address.clone(),
    };
    if !is_new && matches!(origin, Origin::Flags) && listed.keys().all(|other| other == name) {
        let reason = "--initial-cluster names no member to join";
        return Err(flags.error("initial-cluster-state", reason));
    }
    // `called` has the URLs at which the first members of a new node call each other.
    let (mut first_members, members, called) = match origin {
        Origin::Saved(mut saved) => {
            saved.follow_moves(name, &own_flags, &listed)?;
            let mut members = connectable(listed.clone());
            members.insert(name.to_owned(), saved.own_address()?);
            (saved, members, Vec::new())
        }
        Origin::Recorded { entries, own_name } => {
            let urls = initial_cluster(flags, entries.iter().map(String::as_str).collect())?;
            let members = connectable(addresses_by_name(&urls));
            (FirstMembers::choose(&own_name, &members, true), members, urls.into_values().collect())
        }
        Origin::Flags | Origin::Unrecorded if !listed.is_empty() => {
            if own_flags.confirmed_entry().is_none() {
                let reason =
                    format!("it must list '{name}' with its --initial-advertise-peer-urls");
                return Err(flags.error("initial-cluster", reason));
            }
            let members = connectable(listed.clone());
            let called = listed_urls.into_values().collect();
            (FirstMembers::choose(name, &members, is_new), members, called)
        }
        Origin::Flags | Origin::Unrecorded | Origin::Alone => {
            let members = connectable([(name.to_owned(), own_flags.address())].into());
            let called = advertised.first().map(|_| preferred(&advertised).clone());
            (FirstMembers::choose(name, &members, is_new), members, Vec::from_iter(called))
        }
    };
    first_members.remember_flags(&own_flags, &listed);
    let own = first_members.own_address()?;
    first_members.translate(translation, &own);
    let peer_url = translate_listening(translation, &all_listening, &own, &called)?;
    let new_members = if is_new { members } else { Members::new() };
    Ok(Placement { peer_url, first_members, new_members })
}

/// Returns the one URL on which the node with the address `own` listens.
fn translate_listening(
    translation: &mut Translation<'_>,
    all: &[Url],
    own: &Address,
    called: &[Url],
) -> Result<Url, String> {
    // etcd records a member's URLs sorted, so the preferred one may not be that of the flag.
    let listening = all.iter().find(|url| url.address == *own).unwrap_or_else(|| preferred(all));
    if all.len() > 1 {
        translation.warn("listen-peer-urls", &format!("a node listens only on {listening}"));
    }
    if let Some(url) = called.iter().find(|url| url.has_tls != listening.has_tls) {
        let reason = format!("all peers must use TLS, or none, unlike {listening} and {url}");
        return Err(translation.flags.error("listen-peer-urls", reason));
    }
    let address = listening.clone().for_listening().address;
    translation.set("addr", address.to_string(), "listen-peer-urls");
    Ok(listening.clone())
}

fn preferred_first(urls: &[Url]) -> Vec<Address> {
    let mut addresses = Vec::from_iter(urls.iter().map(|url| url.address.clone()));
    addresses.sort_by_key(Address::is_loopback);
    addresses
}

fn addresses_by_name(urls: &BTreeMap<String, Url>) -> Members {
    urls.iter().map(|(name, url)| (name.clone(), url.address.clone())).collect()
}

/// A lone etcd may advertise 0.0.0.0, because it never calls itself.
fn connectable(members: Members) -> Members {
    members.into_iter().map(|(name, address)| (name, address.connectable())).collect()
}

fn initial_cluster(flags: &Flags, entries: Vec<&str>) -> Result<BTreeMap<String, Url>, String> {
    let invalid = |reason| flags.error("initial-cluster", reason);
    let mut members = BTreeMap::<String, Vec<Url>>::new();
    for entry in entries {
        let Some((name, url)) = entry.split_once('=') else {
            return Err(invalid(format!("'{entry}' is not name=URL")));
        };
        members.entry(name.to_owned()).or_default().push(Url::parse(url).map_err(invalid)?);
    }
    Ok(members.into_iter().map(|(name, urls)| (name, preferred(&urls).clone())).collect())
}

fn is_state_new(flags: &Flags) -> Result<bool, String> {
    match flags.text("initial-cluster-state")? {
        None | Some("new") => Ok(true),
        Some("existing") => Ok(false),
        Some(_) => Err(flags.error("initial-cluster-state", "it must be new or existing")),
    }
}
