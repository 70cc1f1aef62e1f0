//! The flags of the benchmark.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;

/// The flags that have no meaning in a comparison of two builds.
const UNPAIRED_FLAGS: [&str; 8] = [
    "rounds",
    "kills",
    "large_seconds",
    "aged_scale",
    "aged_timeout",
    "etcd",
    "reference_only",
    "check",
];

/// Measures Flotilla beside etcd, and beside the limits of this machine
#[derive(Clone, Debug, clap::Parser)]
pub(crate) struct Args {
    /// The binary whose servers are measured
    #[arg(long, env = "FLOTILLA_BIN", value_name = "BINARY")]
    pub(crate) flotilla: PathBuf,
    /// Run separate stores, gateways and a scheduler in place of nodes
    #[arg(long)]
    pub(crate) separate: bool,
    /// Run only these cases, such as put-stream,failover [default: all but large, load, aged,
    /// values, etcd-values and etcd-api-large]
    #[arg(long, value_delimiter = ',', value_name = "CASE")]
    pub(crate) cases: Vec<String>,
    /// Number of rounds; the results are medians over the rounds
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Seconds per measurement
    #[arg(long, default_value = "3", value_parser = positive_seconds)]
    pub(crate) seconds: Duration,
    /// Seconds of load before each measurement
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub(crate) warmup: Duration,
    /// Number of different keys
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(1_000..))]
    pub(crate) keys: u64,
    /// Number of leader kills per system (case failover)
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    pub(crate) kills: u32,
    /// Leave out measurements with more regions than this
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    pub(crate) max_regions: u64,
    /// Memory budget of each store (cases large, load and aged)
    #[arg(long, default_value_t = 128, value_parser = value_parser!(u16).range(16..=32_768))]
    pub(crate) memory_mib: u16,
    /// Seconds of load on each system (case large)
    #[arg(long, default_value = "600", value_parser = seconds)]
    pub(crate) large_seconds: Duration,
    /// Number of records (cases load and aged-tiny)
    #[arg(long, default_value_t = 10_000_000)]
    #[arg(value_parser = value_parser!(u64).range(1_000..=1_000_000_000))]
    pub(crate) records: u64,
    /// Gigabytes of values; both systems together need seven times as much disk (case
    /// etcd-api-large)
    #[arg(long, default_value = "6", value_parser = factor, value_name = "GB")]
    pub(crate) etcd_gb: f64,
    /// Limit of memory for all servers of each system together, with their page cache; it needs
    /// root [default: none]
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(256..))]
    pub(crate) total_memory_mib: Option<u32>,
    /// Size of a value (cases values and etcd-values)
    #[arg(long, default_value_t = 4096, value_name = "BYTES")]
    #[arg(value_parser = value_parser!(u32).range(16..=1 << 20))]
    pub(crate) value_bytes: u32,
    /// Share of a value that is not random (cases values and etcd-values)
    #[arg(long, default_value_t = 0, value_name = "PERCENT")]
    #[arg(value_parser = value_parser!(u8).range(..=100))]
    pub(crate) compressible: u8,
    /// Megabytes of values (cases values and etcd-values)
    #[arg(long, default_value_t = 200, value_name = "MB")]
    #[arg(value_parser = value_parser!(u32).range(1..=20_000))]
    pub(crate) values_mb: u32,
    /// Factor for the data that are written, such as 0.01 for a quick trial (case aged)
    #[arg(long, default_value = "1", value_parser = factor, value_name = "FACTOR")]
    pub(crate) aged_scale: f64,
    /// Seconds after which a workload is given up (case aged)
    #[arg(long, default_value = "600", value_parser = seconds, value_name = "SECONDS")]
    pub(crate) aged_timeout: Duration,
    /// Compare the servers of this build with those of another flotilla binary, in alternating
    /// runs (all cases but large and aged)
    #[arg(long, value_name = "BINARY", conflicts_with_all = UNPAIRED_FLAGS)]
    pub(crate) against: Option<PathBuf>,
    /// Number of pairs of runs for --against; four times as many halve the interval
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(2..))]
    #[arg(requires = "against", conflicts_with_all = UNPAIRED_FLAGS)]
    pub(crate) pairs: u32,
    /// Path of the etcd binary [default: the one on the PATH; with none, as --no-etcd]
    #[arg(long, value_name = "FILE")]
    pub(crate) etcd: Option<PathBuf>,
    /// Do not compare with etcd
    #[arg(long, conflicts_with = "etcd")]
    pub(crate) no_etcd: bool,
    /// Directory for the data of all systems [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Measure only the references (etcd, gRPC and RocksDB alone), and print every measurement
    #[arg(long, conflicts_with = "check")]
    pub(crate) reference_only: bool,
    /// Print every measurement, not only the goals
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Print the report as JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Fail if a goal misses its minimum by far
    #[arg(long)]
    pub(crate) check: bool,
    /// Serve the echo service (used by the benchmark itself)
    #[arg(long, hide = true, value_name = "HOST:PORT")]
    pub(crate) serve_echo: Option<SocketAddr>,
}

impl Args {
    pub(crate) fn memory_bytes(&self) -> usize {
        usize::from(self.memory_mib) << 20
    }
}

fn factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| (1e-6..=100.0).contains(factor));
    factor.ok_or_else(|| "expected a number from 0.000001 to 100".to_owned())
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds = text.parse::<f64>().map_err(|error| error.to_string())?;
    Duration::try_from_secs_f64(seconds.clamp(0.0, f64::MAX)).map_err(|error| error.to_string())
}

fn positive_seconds(text: &str) -> Result<Duration, String> {
    let time = seconds(text)?;
    if time.is_zero() { Err("expected a number above 0".to_owned()) } else { Ok(time) }
}
