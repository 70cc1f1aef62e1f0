//! What `why` shows of a key of etcd's API.
//!
//! The value comes from a gateway, because the key's row lags behind the gateways' log. Requests
//! for the key depend on two regions: that of its row, and that of the end of the log.

use bytes::Bytes;
use client::{Client, Error};
use etcd::api::KeyValue;
use etcd::core::{log_of, row_of};
use serde_json::{Map, Value, json};

use crate::etcd_keys::{EtcdKeys, stored_prefix};
use crate::output::insert_bytes;
use crate::verbs::{format, mvcc};

/// The names of the key's row and of the log among the kinds of data that a region holds.
pub(super) const KINDS: [&str; 2] = ["etcd", "etcd log"];

/// The search for one key.
pub(super) struct Lookup {
    key: Bytes,
    /// The prefix of the gateways.
    prefix: Bytes,
    /// With `--etcd`, these nodes are asked to start a gateway if none runs.
    nodes: Option<Vec<String>>,
}

/// What a gateway has answered.
pub(super) struct EtcdKey {
    answer: Result<Option<KeyValue>, Error>,
    /// Whether the user has asked for it with `--etcd`.
    is_wanted: bool,
}

impl Lookup {
    /// `None` if the cluster has no data of etcd's API, and `nodes` are not given.
    pub(super) async fn plan(
        client: &Client,
        key: &Bytes,
        nodes: Option<Vec<String>>,
    ) -> Result<Option<Lookup>, Error> {
        let first_prefix = nodes.is_some().then(|| etcd::DEFAULT_PREFIX.into());
        let prefix = stored_prefix(client).await?.or(first_prefix);
        Ok(prefix.map(|prefix| Lookup { key: key.clone(), prefix, nodes }))
    }

    /// The transactional key for each of the [`KINDS`].
    pub(super) fn stored_keys(&self) -> [(&'static str, Bytes); 2] {
        let [row, log] = KINDS;
        [(row, row_of(&self.prefix, &self.key)), (log, log_of(&self.prefix).1)]
    }

    pub(super) async fn read(self, client: &Client) -> EtcdKey {
        let nodes = self.nodes.as_deref().unwrap_or_default();
        let read = async { EtcdKeys::connect(client, nodes).await?.describe(self.key).await };
        EtcdKey { answer: Box::pin(read).await, is_wanted: self.nodes.is_some() }
    }
}

impl EtcdKey {
    /// Whether the regions of etcd's data have nothing to do with the user's question.
    pub(super) fn is_unrelated(&self) -> bool {
        !self.is_wanted && matches!(self.answer, Ok(None))
    }

    /// The reason for which the command fails. Without `--etcd`, no gateway need answer.
    pub(super) fn failure(&self) -> Option<&Error> {
        self.answer.as_ref().err().filter(|_| self.is_wanted)
    }

    pub(super) fn fields(&self) -> Vec<(&'static str, String)> {
        let found = match &self.answer {
            Ok(Some(found)) => found,
            Ok(None) => return vec![("etcd value", "none".to_owned())],
            Err(error) => return vec![("etcd value", format::line(&format!("unknown: {error}")))],
        };
        let KeyValue { create_revision, mod_revision, version, .. } = found;
        let revisions =
            format!("created at {create_revision}, modified at {mod_revision}, version {version}");
        vec![
            ("etcd value", format!("'{}'", mvcc::cell(&found.value))),
            ("etcd revision", revisions),
            ("etcd lease", lease(found).unwrap_or_else(|| "none".to_owned())),
        ]
    }

    pub(super) fn json(&self) -> Value {
        let found = match &self.answer {
            Ok(Some(found)) => found,
            Ok(None) => return Value::Null,
            Err(error) => return json!({ "error": error.to_string() }),
        };
        let mut object = Map::new();
        insert_bytes(&mut object, "value", &found.value);
        let mut json = Value::Object(object);
        json["create_revision"] = json!(found.create_revision.to_string());
        json["mod_revision"] = json!(found.mod_revision.to_string());
        json["version"] = json!(found.version.to_string());
        json["lease"] = json!(lease(found));
        json
    }
}

/// The id of the key's lease, as `etcdctl` prints it.
fn lease(found: &KeyValue) -> Option<String> {
    (found.lease != 0).then(|| format!("{:016x}", found.lease))
}
