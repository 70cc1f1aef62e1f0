//! The settings of a gateway.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use security::{Address, Protocols, Security, SecurityConfig, SecurityError};
use settings::{ConfigError, Declared};
use tokio::time::Instant;

use super::auth::web_tokens::WebTokens;
use super::startup_probe::StartupProbe;
use crate::DEFAULT_PREFIX;
use crate::api::Member;
use crate::cluster::check_prefix;
use crate::core::{InitialCluster, Limits};

/// The highest value of the setting `max_request_bytes`.
pub const REQUEST_BYTES_MAX: usize = 32 << 20;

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
        /// Every five minutes, all but this many revisions are compacted; 0: never.
        history_revisions: i64 = 0, min = 0;
        /// Interval of the progress responses to quiet watchers that ask for them.
        watch_progress_ms: u64 = 5_000, min = 100, max = 86_400_000;
        /// Memory for the calls, the cache and the log of this gateway; less than 192 MiB counts as
        /// 192 MiB; a percentage, such as "25%", is of the cgroup's or machine's memory.
        memory_budget_bytes: usize = 1536 << 20, min = 16 << 20;
        /// Maximum operations in a transaction of etcd's API.
        max_txn_ops: usize = Limits::default().txn_ops_max, min = 1;
        /// Maximum size of a request of etcd's API that writes.
        max_request_bytes: usize = Limits::default().request_bytes_max, min = 1, max = REQUEST_BYTES_MAX;
        /// Size of the newest keys and values beyond which puts are refused; 0: no limit.
        quota_bytes: u64 = 0;
        /// Whether etcd's API is also served as JSON over HTTP.
        serve_json: bool = true;
        /// Further ports that serve only etcd's API, each http://host:port or https://host:port.
        listen_client_urls: Vec<String> = Vec::new();
        /// URLs that etcd's clients find in the list of members; empty: those listened on.
        advertise_client_urls: Vec<String> = Vec::new();
        /// Further ports that serve only metrics and probes, as URLs; beyond loopback the metrics
        /// need a certificate or `insecure`.
        listen_metrics_urls: Vec<String> = Vec::new();
        /// Name in etcd's list of members; empty: the advertised address.
        member_name: String = String::new();
        /// Whether etcd's calls that add or remove a node need most of the others healthy.
        strict_reconfig_check: bool = true;
        /// Certificate for etcd's clients, PEM: for the https URLs, or without any for `listen`.
        cert_file: PathBuf = PathBuf::new();
        /// Private key of `cert_file`, PEM.
        key_file: PathBuf = PathBuf::new();
        /// Authorities from which those clients need a certificate, PEM; empty: they need a
        /// password, except on loopback or with `insecure`.
        trusted_ca_file: PathBuf = PathBuf::new();
        /// Revocation list for the certificates of those clients, PEM or DER; empty: none.
        crl_file: PathBuf = PathBuf::new();
        /// Oldest version of TLS on the ports of a node, or for etcd's clients: TLS1.2 or TLS1.3.
        tls_min_version: String = "TLS1.2".into();
        /// Cipher suites of TLS 1.2 that those ports allow, by IANA's names; empty: all.
        cipher_suites: Vec<String> = Vec::new();
        /// Whether the common name of a certificate counts as a login of that user of etcd.
        client_cert_auth: bool = true;
        /// Time after which an unused token ends, or any JSON web token.
        token_ttl_ms: u64 = 300_000, min = 1_000;
        /// Cost of the hashes of new passwords; each step doubles the time of a login.
        bcrypt_cost: u32 = 10, min = 4, max = 31;
        /// Algorithm of JSON web tokens, such as RS256; empty: the gateways' own tokens.
        jwt_sign_method: String = String::new();
        /// Public key or certificate with which JSON web tokens are verified, PEM.
        jwt_public_key_file: PathBuf = PathBuf::new();
        /// Private key with which they are signed, PEM, or their secret; empty: others sign them.
        jwt_private_key_file: PathBuf = PathBuf::new();
    }
    internal {
        security: Security = Security::default();
        /// Whether the ports for etcd's clients and for metrics serve other machines that show
        /// neither a certificate nor a password, as those of etcd do.
        serves_everybody: bool = false;
        /// It is set in a node that has got etcd's flags.
        initial_cluster: Option<InitialCluster> = None;
        /// Where a snapshot is sorted.
        temporary_dir: PathBuf = std::env::temp_dir();
        /// A node tells it when its process has started, and when an import begins.
        startup_probe: Arc<StartupProbe> = Arc::new(Instant::now().into());
    }
}

pub(super) fn is_https(url: &str) -> bool {
    url.starts_with("https://")
}

impl Config {
    /// An error names its setting in backticks.
    pub fn validate(&self) -> Result<(), String> {
        self.client_security().map_err(|error| error.to_string())?;
        self.check_values().map_err(|error| error.to_string())
    }

    fn check_values(&self) -> Result<(), ConfigError> {
        self.check_limits()?;
        check_prefix(&self.prefix).map_err(|reason| ConfigError { field: "prefix", reason })?;
        self.web_tokens()?;
        for (field, urls, is_listened_on) in [
            ("listen_client_urls", &self.listen_client_urls, true),
            ("listen_metrics_urls", &self.listen_metrics_urls, true),
            ("advertise_client_urls", &self.advertise_client_urls, false),
        ] {
            for url in urls {
                let reason = if !url.contains("://") || Address::parse_url(url).is_err() {
                    format!("must have http://host:port or https://host:port, which {url} is not")
                } else if is_listened_on && is_https(url) && !self.has_client_certificate() {
                    format!("has {url}, which needs cert_file and key_file")
                } else {
                    continue;
                };
                return Err(ConfigError { field, reason });
            }
        }
        let is_unspecified =
            |url: &String| Address::parse_url(url).is_ok_and(|at| at.is_unspecified());
        if self.advertise_client_urls.is_empty()
            && self.listen_client_urls.iter().any(is_unspecified)
        {
            let reason = "is needed, because clients cannot connect to all interfaces".to_owned();
            return Err(ConfigError { field: "advertise_client_urls", reason });
        }
        Ok(())
    }

    fn has_client_certificate(&self) -> bool {
        !self.cert_file.as_os_str().is_empty()
    }

    /// Whether `listen` has the TLS of etcd's clients, so that no other gateway can call it.
    pub fn has_only_client_port(&self) -> bool {
        self.has_client_certificate() && self.listen_client_urls.is_empty()
    }

    /// Whether it has ports beside `listen`, or beside that of its node.
    pub fn has_further_ports(&self) -> bool {
        !self.listen_client_urls.is_empty() || !self.listen_metrics_urls.is_empty()
    }

    pub(super) fn main_scheme(&self) -> &'static str {
        if self.security.is_enabled() || self.has_only_client_port() { "https" } else { "http" }
    }

    /// The versions of TLS and the cipher suites that are allowed.
    pub fn protocols(&self) -> Result<Protocols, SecurityError> {
        Protocols::parse(&self.tls_min_version, &self.cipher_suites)
    }

    /// Reads the files for TLS with etcd's clients.
    pub fn client_security(&self) -> Result<Security, SecurityError> {
        let protocols = self.protocols()?;
        let files = SecurityConfig::new(&self.trusted_ca_file, &self.cert_file, &self.key_file);
        if files == SecurityConfig::default() && self.crl_file.as_os_str().is_empty() {
            return Ok(Security::default());
        }
        for (setting, path) in [("cert_file", &self.cert_file), ("key_file", &self.key_file)] {
            if path.as_os_str().is_empty() {
                let reason = "it is missing: TLS needs cert_file and key_file".to_owned();
                return Err(SecurityError { setting, reason });
            }
        }
        let access_path = self.security.access_path();
        let loaded = Security::load_for_etcd_port(SecurityConfig { access_path, ..files });
        let loaded = loaded.and_then(|security| security.with_protocols(protocols));
        let loaded = loaded.and_then(|security| security.with_revocations(&self.crl_file));
        let mut security = loaded.map_err(|error| {
            let setting = match error.setting {
                "ca_path" => "trusted_ca_file",
                "key_path" => "key_file",
                "crl_path" => "crl_file",
                "access_path" => "access_path",
                _ => "cert_file",
            };
            SecurityError { setting, ..error }
        })?;
        security.revoked_names = self.security.revoked_names.clone();
        Ok(security)
    }

    pub(super) fn token_time_to_live(&self) -> Duration {
        Duration::from_millis(self.token_ttl_ms)
    }

    pub(super) fn web_tokens(&self) -> Result<Option<WebTokens>, ConfigError> {
        let Config {
            jwt_sign_method: method,
            jwt_public_key_file: public,
            jwt_private_key_file: private,
            ..
        } = self;
        if method.is_empty() && public.as_os_str().is_empty() && private.as_os_str().is_empty() {
            return Ok(None);
        }
        WebTokens::load(method, public, private, self.token_time_to_live()).map(Some)
    }

    /// It is above the limit of a write, also in JSON, so that an oversized one gets etcd's error.
    pub(super) fn message_bytes_max(&self) -> usize {
        (2 * self.max_request_bytes).max(4 << 20)
    }

    /// Puts the limits of requests among the others.
    pub(super) fn with_request_limits(&self, others: Limits) -> Limits {
        Limits {
            request_bytes_max: self.max_request_bytes,
            txn_ops_max: self.max_txn_ops,
            quota_bytes: (self.quota_bytes > 0).then_some(self.quota_bytes),
            ..others
        }
    }

    /// Completes the member that has only the address of the main port.
    pub(super) fn describe(&self, mut member: Member) -> Member {
        member.peer_urls.clone_from(&member.client_urls);
        let urls = [&self.advertise_client_urls, &self.listen_client_urls];
        if let Some(urls) = urls.into_iter().find(|urls| !urls.is_empty()) {
            member.client_urls.clone_from(urls);
        }
        if !self.member_name.is_empty() {
            member.name.clone_from(&self.member_name);
        }
        member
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
