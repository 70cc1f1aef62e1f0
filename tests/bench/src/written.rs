//! Counts the bytes that one replica writes to its device, and says what has caused them.
//!
//! The total is from `/proc/PID/io` once the compactions have ended, so it is zero if the data are
//! in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::Cf;
use nix::unistd::Pid;

use crate::error::{Result, failed};
use crate::report::short;
use crate::server::Server;

/// Flushes and compactions have ended if less than `QUIET_BYTES` are written in this time.
const QUIET_TIME: Duration = Duration::from_secs(1);
const QUIET_BYTES: f64 = 1e6;
const QUIET_CHECKS_MAX: u32 = 120;

/// Sums of bytes, each the mean of the replicas.
pub(crate) struct Written {
    pub(crate) device: f64,
    /// The counters of the stores by name. etcd has none.
    counters: BTreeMap<String, f64>,
}

impl Written {
    /// Waits for the work that earlier writes have left, and then reads the sums.
    pub(crate) async fn when_quiet(server: &Server) -> Result<Written> {
        let replicas = server.replica_pids();
        let mut device = device_bytes(&replicas)?;
        for _ in 0..QUIET_CHECKS_MAX {
            let before = device;
            tokio::time::sleep(QUIET_TIME).await;
            device = device_bytes(&replicas)?;
            if device - before < QUIET_BYTES {
                break;
            }
        }
        let mut counters = BTreeMap::new();
        if let Ok(cluster) = server.cluster() {
            for store in cluster.client.status().await?.stores {
                for counter in store.answer.map_err(failed)?.counters {
                    let share = counter.value as f64 / replicas.len() as f64;
                    *counters.entry(counter.name).or_default() += share;
                }
            }
        }
        Ok(Written { device, counters })
    }

    /// What was written since `earlier`, for each of `value_bytes`.
    pub(crate) fn per_byte_since(mut self, earlier: &Written, value_bytes: f64) -> Written {
        self.device = (self.device - earlier.device) / value_bytes;
        for (name, sum) in &mut self.counters {
            *sum = (*sum - earlier.counters.get(name).unwrap_or(&0.0)) / value_bytes;
        }
        self
    }

    /// Divides the bytes among their causes. Returns `None` if the servers do not count them.
    pub(crate) fn causes(&self) -> Option<String> {
        let log = *self.counters.get("engine_written_bytes")?;
        let mut causes = vec![("write-ahead log".to_owned(), log)];
        for cf in Cf::ALL.map(Cf::name) {
            let flushed = *self.counters.get(&format!("engine_{cf}_flushed_bytes"))?;
            let total = *self.counters.get(&format!("engine_{cf}_file_bytes"))?;
            causes.push((format!("flushes of {cf}"), flushed));
            causes.push((format!("compactions of {cf}"), total - flushed));
        }
        let explained: f64 = causes.iter().map(|(_, bytes)| bytes).sum();
        causes.push(("zeros and partial pages of the log".to_owned(), self.device - explained));
        causes.retain(|(_, bytes)| *bytes >= 0.05);
        let texts = causes.iter().map(|(cause, bytes)| format!("{cause} {}", short(*bytes)));
        Some(texts.collect::<Vec<_>>().join(", "))
    }
}

/// Linux counts a page each time that a process makes it dirty.
fn device_bytes(replicas: &[Pid]) -> Result<f64> {
    let mut sum = 0.0;
    for pid in replicas {
        let io = procfs::process::Process::new(pid.as_raw()).and_then(|process| process.io());
        sum += io.map_err(failed)?.write_bytes as f64;
    }
    Ok(sum / replicas.len() as f64)
}
