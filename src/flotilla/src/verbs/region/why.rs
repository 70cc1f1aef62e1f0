//! `why KEY`: all that decides what happens to a request for one key.
//!
//! Raw data are located by the key itself and transactional data by its encoding, so a key may have
//! two regions, and further ones as a key of etcd's API ([`etcd_key`]). If a region does not serve,
//! its data are missing and the rest is still shown.

use std::time::Duration;

use admin::Admin;
use bytes::Bytes;
use client::{Client, Error, Settings};
use doctor::network;
use futures::future::{OptionFuture, try_join_all};
use proto::codec::encode;
use proto::flotillapb::{RaftRole, RegionView};
use proto::limits::KEY_BYTES_MAX;
use scheduler::overview::{Event, Overview};
use serde_json::{Map, Value, json};

use super::bounds::Bounds;
use super::etcd_key::{self, EtcdKey, Lookup};
use super::list;
use super::show::{self, PEER_COLUMNS, PeerStatus};
use crate::context::{Context, settings};
use crate::failure::Failure;
use crate::options::OutputFormat;
use crate::output::{Output, Record, insert_bytes, note};
use crate::verbs::{format, mvcc};
use crate::{endpoints, escape};

const VERSIONS_SHOWN: usize = 5;
/// The time limit of the reads, which is longer than an election.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Key
    key: String,
    /// The key is one of etcd's API: let a node start its gateway, and fail if none answers
    #[arg(long)]
    etcd: bool,
}

/// Prints the report; exit code 7 if the key cannot be read in time.
pub(crate) async fn run(context: &mut Context, args: Args) -> Result<(), Failure> {
    let key = context.key(&args.key)?;
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        let reason = format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {}", key.len());
        return Err(Failure::Usage(reason));
    }
    let admin = context.admin().await?;
    let budget = context.options.timeout.min(READ_TIMEOUT);
    let client = context.client().await?;
    let client = client.with_settings(Settings { budget, ..settings(&context.options) });
    let is_etcd = args.etcd || context.options.etcd;
    let nodes = is_etcd.then(|| endpoints::discover(&context.options.endpoints));
    let lookup = Lookup::plan(&client, &key, nodes).await?;
    // The regions are examined before the reads, which would wake an idle one.
    let mut regions = locate(&admin, &key, lookup.as_ref()).await?;
    let etcd = OptionFuture::from(lookup.map(|lookup| lookup.read(&client)));
    let (raw, history, etcd) =
        tokio::join!(client.get(key.clone()), History::read(&client, &key), etcd);
    if etcd.as_ref().is_some_and(EtcdKey::is_unrelated) {
        regions.retain_mut(|region| {
            region.holds.retain(|kind| !etcd_key::KINDS.contains(kind));
            !region.holds.is_empty()
        });
    }
    let report = Report { key, regions, raw, history, etcd };
    match context.output.format {
        OutputFormat::Json | OutputFormat::Jsonl => context.output.value(&report.json(), "")?,
        _ => report.print(&context.output)?,
    }
    // A client that is restricted to a prefix does not see whether there are gateways.
    if report.is_empty() && admin.security.is_enabled() {
        note("note: for a key of etcd's API, add --etcd");
    }
    match report.error() {
        None => Ok(()),
        Some(error) if error.class() == client::Class::Refused => Err(error.clone().into()),
        Some(error) => {
            Err(Failure::Unhealthy(format!("the key cannot be read (see `doctor`): {error}")))
        }
    }
}

struct Report {
    key: Bytes,
    regions: Vec<KeyRegion>,
    raw: Result<Option<Bytes>, Error>,
    history: Result<History, Error>,
    /// `None` if the cluster has no data of etcd's API.
    etcd: Option<EtcdKey>,
}

/// The transactional data of a key.
struct History {
    lock: Option<Record>,
    versions: Vec<Record>,
}

struct KeyRegion {
    /// The kinds of the key's data that are in this region.
    holds: Vec<&'static str>,
    view: RegionView,
    peers: Vec<PeerStatus>,
    events: Result<Overview, admin::Error>,
}

/// The regions that hold the key's data, each once.
async fn locate(
    admin: &Admin,
    key: &Bytes,
    etcd: Option<&Lookup>,
) -> Result<Vec<KeyRegion>, Failure> {
    let mut positions = vec![("raw", key.clone()), ("transactional", encode(key))];
    let of_etcd = etcd.into_iter().flat_map(Lookup::stored_keys);
    positions.extend(of_etcd.map(|(kind, stored)| (kind, encode(&stored))));
    let views = try_join_all(positions.iter().map(|(_, at)| admin.region_by_key(at.clone())));
    let id = |view: &RegionView| view.region.as_ref().map(|region| region.id);
    let mut regions: Vec<KeyRegion> = Vec::new();
    for ((kind, _), view) in positions.iter().zip(views.await?) {
        if let Some(known) = regions.iter_mut().find(|known| id(&known.view) == id(&view)) {
            known.holds.push(kind);
            continue;
        }
        let (peers, events) =
            tokio::join!(show::peers(admin, &view), network::overview(admin, id(&view)));
        regions.push(KeyRegion { holds: vec![kind], view, peers: peers?, events });
    }
    Ok(regions)
}

impl History {
    async fn read(client: &Client, key: &Bytes) -> Result<History, Error> {
        let (lock, versions, _) = mvcc::read(client, key, VERSIONS_SHOWN).await?;
        Ok(History { lock, versions })
    }
}

impl Report {
    /// Whether the key has no data, and was not looked for in etcd's API.
    fn is_empty(&self) -> bool {
        let is_blank = |history: &History| history.lock.is_none() && history.versions.is_empty();
        matches!(self.raw, Ok(None))
            && self.history.as_ref().is_ok_and(is_blank)
            && self.etcd.is_none()
    }

    fn error(&self) -> Option<&Error> {
        let of_etcd = self.etcd.as_ref().and_then(EtcdKey::failure);
        self.raw.as_ref().err().or(self.history.as_ref().err()).or(of_etcd)
    }

    fn print(&self, output: &Output) -> Result<(), Failure> {
        let raw = match &self.raw {
            Ok(Some(value)) => format!("'{}'", mvcc::cell(value)),
            Ok(None) => "none".to_owned(),
            Err(_) => "unknown".to_owned(),
        };
        let lock = match self.history.as_ref().map(|history| &history.lock) {
            Ok(Some(lock)) => {
                let field = |name: &str| lock.json[name].as_str().unwrap_or_default();
                format!(
                    "transaction {}{}",
                    field("transaction"),
                    admin::text::of_client(field("holder"))
                )
            }
            Ok(None) => "none".to_owned(),
            Err(_) => "unknown".to_owned(),
        };
        let mut fields = vec![("key", escape::show(&self.key)), ("raw value", raw), ("lock", lock)];
        if self.history.as_ref().is_ok_and(|history| history.versions.is_empty()) {
            fields.push(("versions", "none".to_owned()));
        }
        fields.extend(self.etcd.iter().flat_map(EtcdKey::fields));
        for region in &self.regions {
            region.print(std::mem::take(&mut fields), output)?;
        }
        let records = self.history.iter().flat_map(|all| all.lock.iter().chain(&all.versions));
        let rows: Vec<_> = records.map(|record| record.cells.clone()).collect();
        if rows.is_empty() { Ok(()) } else { output.section("version", &mvcc::COLUMNS, rows) }
    }

    /// What could not be read is left out.
    fn json(&self) -> Value {
        let mut object = Map::new();
        insert_bytes(&mut object, "key", &self.key);
        if let Ok(Some(value)) = &self.raw {
            insert_bytes(&mut object, "raw_value", value);
        }
        let mut json = Value::Object(object);
        json["regions"] = self.regions.iter().map(KeyRegion::json).collect();
        if let Ok(History { lock, versions }) = &self.history {
            json["lock"] = json!(lock.as_ref().map(|lock| &lock.json));
            json["versions"] = versions.iter().map(|version| version.json.clone()).collect();
        }
        json["etcd"] = json!(self.etcd.as_ref().map(EtcdKey::json));
        json["error"] = json!(self.error().map(Error::to_string));
        json
    }
}

impl KeyRegion {
    /// The number of log entries that a peer lacks. For a silent peer, only the leader knows it.
    fn behind(&self, peer: &PeerStatus) -> Option<u64> {
        let answers = || self.peers.iter().filter_map(|peer| peer.answer.as_ref().ok());
        let leaders = answers().filter(|status| status.role() == RaftRole::Leader);
        let Some(leader) = leaders.max_by_key(|status| status.term) else {
            let longest = answers().map(|status| status.last_index).max()?;
            return Some(longest - peer.answer.as_ref().ok()?.last_index);
        };
        let progress = leader.progress.iter().find(|known| known.peer_id == peer.peer.id);
        // An index of 0 means that the peer has not answered this leader yet.
        let matched = progress.map(|known| known.match_index).filter(|index| *index > 0);
        let reached = matched.or(peer.answer.as_ref().ok().map(|status| status.last_index))?;
        Some(leader.last_index.saturating_sub(reached))
    }

    fn leader_change(&self) -> Option<&Event> {
        let mut events = self.events.iter().flat_map(|overview| &overview.events);
        events.find(|event| matches!(&*event.kind, "election" | "transfer"))
    }

    fn print(&self, mut fields: Vec<(&str, String)>, output: &Output) -> Result<(), Failure> {
        let mut own = show::fields(&self.view, Bounds::for_keys(output));
        let kinds = match &self.holds[..] {
            [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
            one => one.concat(),
        };
        own.insert(1, ("holds its", format!("{kinds} data")));
        fields.extend(own);
        let operator = self.view.operator.as_ref().map_or("none".to_owned(), |operator| {
            let age = format::duration(operator.age_ms);
            format!("{} by {}, running for {age}", operator.operator_id, operator.origin)
        });
        let change = match (&self.events, self.leader_change()) {
            (Ok(all), Some(event)) => {
                format!("{}: {}", format::time_ago(event.time_ms, all.time_ms), event.text)
            }
            (Ok(all), None) => {
                format!("none seen since {}", format::time_ago(all.leader_since_ms, all.time_ms))
            }
            (Err(failure), _) => format!("unknown: {failure}"),
        };
        fields.extend([("operator", operator), ("leader change", format::line(&change))]);
        output.fields(&fields, &Value::Null)?;
        let row = |peer: &PeerStatus| {
            let mut cells = narrow(peer.cells());
            cells.push(self.behind(peer).map_or("-".to_owned(), |entries| entries.to_string()));
            cells
        };
        let header = [narrow(PEER_COLUMNS), vec!["behind"]].concat();
        output.section("peer", &header, self.peers.iter().map(row).collect())
    }

    fn json(&self) -> Value {
        let peer = |peer: &PeerStatus| {
            let mut json = peer.json();
            json["behind"] = json!(self.behind(peer).map(|entries| entries.to_string()));
            json
        };
        let mut json = list::json_of(&self.view);
        json["holds"] = json!(self.holds);
        json["on_stores"] = self.peers.iter().map(peer).collect();
        json["leader_change"] = json!(self.leader_change().map(format::event_json));
        json
    }
}

/// Leaves out columns of a peer, so that the table fits into 80 characters.
fn narrow<T>(cells: impl IntoIterator<Item = T>) -> Vec<T> {
    let named = PEER_COLUMNS.into_iter().zip(cells);
    named.filter(|(name, _)| !["peer", "log from"].contains(name)).map(|(_, cell)| cell).collect()
}
