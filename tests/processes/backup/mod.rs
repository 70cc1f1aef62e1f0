//! `backup save|verify|restore`. Data are compared by ordinary reads, never by the backup's code.
//!
//! A save or restore is stopped at a known point by a lock on one of its keys.

mod contents;
mod continuous;
mod etcd_keys;
mod files;
mod interruptions;
mod moments;

use std::path::Path;
use std::process::{Child, Stdio};

use client::Client;
use proto::flotillapb::GcRequest;
use proto::flotillapb::gc_request::{Change, SetBarrier};
use proto::flotillapb::operations_client::OperationsClient;
use proto::kvrpcpb::Context;
use proto::pdpb::RequestHeader;
use proto::tikvpb::tikv_client::TikvClient;
use serde_json::Value;
use tonic::transport::Channel;

use crate::harness::{Cluster, Commands, patient};

/// A command of the binary; killed when dropped.
struct Running(Option<Child>);

/// Starts a command for a cluster in `dir`.
fn start(cluster: &Cluster, dir: &Path, line: &str) -> Running {
    let mut command = cluster.command();
    command.args(line.split(' ')).args(["-o", "json"]).current_dir(dir);
    command.env("FLOTILLA_TIMEOUT", "150s");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    Running(Some(command.spawn().expect("the binary starts")))
}

impl Running {
    fn is_running(&mut self) -> bool {
        self.0.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Checks the exit code and a part of stderr. Returns stdout.
    #[track_caller]
    fn ends(mut self, code: i32, message: &str) -> Value {
        let output = self.0.take().expect("it runs").wait_with_output().expect("it ends");
        let is_said = String::from_utf8_lossy(&output.stderr).contains(message);
        assert!(output.status.code() == Some(code) && is_said, "{code}, {message:?}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap_or_default()
    }

    #[track_caller]
    fn ok(self) -> Value {
        self.ends(0, "")
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.0 {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

/// A connection to the presumed leader of the region of a key, and the context for requests.
async fn leader_of(client: &Client, key: &[u8]) -> Option<(TikvClient<Channel>, Option<Context>)> {
    let regions = client.regions().await.ok()?;
    let key = proto::codec::encode(key);
    let (region, leader) = regions.into_iter().rfind(|(region, _)| region.start_key <= key)?;
    let peer = leader.unwrap_or(region.peers[0]);
    let address = client.store(peer.store_id.into()).await.ok()??.address;
    let store = TikvClient::connect(format!("http://{address}")).await.ok()?;
    let region_id = region.id;
    let region_epoch = region.region_epoch;
    let context = Context { region_id, region_epoch, peer: Some(peer), ..Context::default() };
    Some((store.max_decoding_message_size(64 << 20), Some(context)))
}

/// Leaves the mark `restore/NAME` of an interrupted restore, for points at which no lock stops one.
async fn mark_restore(cluster: &Cluster, name: &str) {
    let cluster_id = cluster.client(patient()).await.cluster_id();
    let header = Some(RequestHeader { cluster_id, sender_id: 0 });
    let name = format!("restore/{name}");
    let timestamp = i64::MAX as u64;
    let change = Some(Change::Barrier(SetBarrier { name, timestamp, ttl_seconds: 3600 }));
    let scheduler = OperationsClient::connect(format!("http://{}", cluster.endpoints[0])).await;
    scheduler.expect("connected").gc(GcRequest { header, change }).await.expect("set");
}
