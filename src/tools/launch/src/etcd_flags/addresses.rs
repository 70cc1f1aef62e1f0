//! Translates URLs and the initial cluster. The peer URL becomes the one port of the node, and the
//! client URLs become further ports of its gateway.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use security::Address;

use super::first_members::{FirstMembers, Members};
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
    /// The node founds a cluster with the members of etcd's. If its data name them, these are the
    /// entries that replace `--initial-cluster`.
    Etcd(Option<Vec<String>>),
}

pub(super) struct Placement {
    /// The URL on which the node listens.
    pub(super) peer_url: Url,
    pub(super) first_members: FirstMembers,
    /// The addresses of all members of a new cluster; none if the node is added to an existing one.
    pub(super) first_addresses: Vec<String>,
}

pub(super) fn translate_peers(
    translation: &mut Translation<'_>,
    name: &str,
    origin: Origin,
) -> Result<Placement, String> {
    let flags = translation.flags;
    let is_new = matches!(origin, Origin::Etcd(_)) || is_state_new(flags)?;
    let (saved, recorded) = match origin {
        Origin::Flags => (None, None),
        Origin::Saved(saved) => (Some(saved), None),
        Origin::Etcd(recorded) => (None, recorded),
    };
    let all_listening = urls(flags, "listen-peer-urls", Some(DEFAULT_PEER_URL))?;
    let listening = preferred(&all_listening).clone();
    let advertised = urls(flags, "initial-advertise-peer-urls", None)?;
    let entries = match &recorded {
        Some(recorded) => recorded.iter().map(String::as_str).collect(),
        None => flags.list("initial-cluster")?,
    };
    let mut members = initial_cluster(flags, entries)?;
    let own = match members.get(name) {
        Some(listed) if recorded.is_some() => listed.clone(),
        Some(listed) if advertised.is_empty() || advertised.contains(listed) => listed.clone(),
        _ if !members.is_empty() && saved.is_none() => {
            let reason = format!("it must list '{name}' with its --initial-advertise-peer-urls");
            return Err(flags.error("initial-cluster", reason));
        }
        _ if advertised.is_empty() => {
            let first = saved.as_ref().and_then(|saved| saved.address_for(&listening.address));
            Url { address: first.unwrap_or_else(|| listening.address.clone()), ..listening }
        }
        _ => preferred(&advertised).clone(),
    };
    // etcd records a member's URLs sorted, so the preferred one may not be that of the flag.
    let listening = if all_listening.contains(&own) { own.clone() } else { listening };
    if all_listening.len() > 1 {
        translation.warn("listen-peer-urls", &format!("a node listens only on {listening}"));
    }
    members.insert(name, own);
    let mismatch = members.values().find(|url| url.has_tls != listening.has_tls);
    if let Some(url) = mismatch.filter(|_| saved.is_none()) {
        let reason = format!("all peers must use TLS, or none, unlike {listening} and {url}");
        return Err(flags.error("listen-peer-urls", reason));
    }
    // A lone etcd may advertise 0.0.0.0, because it never calls itself.
    let peers: Members<'_> =
        members.into_iter().map(|(name, url)| (name, url.address.connectable())).collect();
    let first_members = match saved {
        Some(saved) => saved,
        None if !is_new && peers.len() == 1 => {
            let reason = "--initial-cluster names no member to join";
            return Err(flags.error("initial-cluster-state", reason));
        }
        None => FirstMembers::choose(name, &peers, is_new),
    };
    first_members.translate(translation, &peers[name], &peers);
    let address = listening.clone().for_listening().address;
    translation.set("addr", address.to_string(), "listen-peer-urls");
    let first_addresses = peers.values().filter(|_| is_new).map(Address::to_string).collect();
    Ok(Placement { peer_url: listening, first_members, first_addresses })
}

fn initial_cluster<'a>(
    flags: &Flags,
    entries: Vec<&'a str>,
) -> Result<BTreeMap<&'a str, Url>, String> {
    let invalid = |reason| flags.error("initial-cluster", reason);
    let mut members = BTreeMap::<&str, Vec<Url>>::new();
    for entry in entries {
        let Some((name, url)) = entry.split_once('=') else {
            return Err(invalid(format!("'{entry}' is not name=URL")));
        };
        members.entry(name).or_default().push(Url::parse(url).map_err(invalid)?);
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
