//! The settings of a gateway.

use std::net::SocketAddr;

use security::{Address, Security};
use settings::{ConfigError, Declared};

use crate::cluster::{DEFAULT_PREFIX, check_prefix};

settings::declare! {
    #[derive(Clone, Debug)]
    pub struct Config {
        /// Address to listen on, host:port; port 0 chooses a free port.
        listen: String = "127.0.0.1:23790".into();
        /// Address at which clients and the other gateways reach this one; empty: that of `listen`.
        advertise_addr: String = String::new();
        /// Addresses of the schedulers, host:port; empty: those of --endpoints.
        schedulers: Vec<String> = Vec::new();
        /// Prefix of the transactional keys that hold the data; gateways with the same prefix are
        /// one etcd.
        prefix: String = DEFAULT_PREFIX.into();
        /// Old revisions are kept for one to two times this long, unless a client compacts them
        /// sooner; 0: until a client does.
        history_ms: u64 = 3_600_000;
        /// Interval of the progress responses to quiet watchers that ask for them.
        watch_progress_ms: u64 = 5_000, min = 100, max = 86_400_000;
        /// Memory for the calls, the cache and the log of this gateway; less than 192 MiB counts as
        /// 192 MiB.
        memory_budget_bytes: usize = 1536 << 20, min = 16 << 20;
    }
    internal {
        security: Security = Security::default();
    }
}

impl Config {
    pub fn validate(&self) -> Result<(), ConfigError> {
        self.check_limits()?;
        check_prefix(&self.prefix).map_err(|reason| ConfigError { field: "prefix", reason })
    }

    /// Whether the gateway knows only an address that stands for all interfaces.
    pub(super) fn lacks_address(&self, listening: SocketAddr) -> bool {
        self.advertise_addr.is_empty() && listening.ip().is_unspecified()
    }

    /// The address for clients of a gateway that listens on `address`.
    pub(super) fn advertised(&self, address: SocketAddr) -> String {
        if !self.advertise_addr.is_empty() {
            return self.advertise_addr.clone();
        }
        match Address::parse_listening(&self.listen) {
            Ok(listening) => Address { port: address.port(), ..listening }.to_string(),
            Err(_) => address.to_string(),
        }
    }
}
