//! The flags of etcd 3.4 to 3.7, by what becomes of them.

/// These become settings.
#[rustfmt::skip]
const TRANSLATED: &[&str] = &[
    "config-file", "name", "data-dir", "wal-dir",
    "listen-client-urls", "listen-client-http-urls", "advertise-client-urls", "listen-metrics-urls",
    "listen-peer-urls", "initial-advertise-peer-urls", "initial-cluster", "initial-cluster-state",
    "initial-cluster-token", "force-new-cluster", "strict-reconfig-check", "v2-deprecation",
    "cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls",
    "peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth",
    "peer-cert-allowed-cn", "peer-auto-tls", "self-signed-cert-validity", "cipher-suites",
    "tls-min-version", "client-crl-file", "peer-crl-file",
    "auth-token", "auth-token-ttl", "bcrypt-cost",
    "max-txn-ops", "max-request-bytes", "quota-backend-bytes",
    "auto-compaction-mode", "auto-compaction-retention", "watch-progress-notify-interval",
    "enable-grpc-gateway", "log-level", "log-format",
];

/// These tune parts of etcd that a node does not have, or ask for less protection than it gives.
#[rustfmt::skip]
const WITHOUT_EFFECT: &[&str] = &[
    "heartbeat-interval", "election-timeout", "pre-vote", "max-learners",
    "initial-election-tick-advance", "raft-read-timeout", "raft-write-timeout",
    "snapshot-count", "snapshot-catchup-entries", "max-snapshots", "max-wals", "memory-mlock",
    "backend-batch-interval", "backend-batch-limit", "backend-bbolt-freelist-type",
    "bootstrap-defrag-threshold-megabytes", "unsafe-no-fsync", "txn-mode-write-with-shared-buffer",
    "compaction-batch-limit", "compaction-sleep-interval", "stop-grpc-service-on-defrag",
    "initial-corrupt-check", "corrupt-check-time", "compact-hash-check-enabled",
    "compact-hash-check-time", "enable-lease-checkpoint", "enable-lease-checkpoint-persist",
    "downgrade-check-time", "feature-gates", "wait-cluster-ready-timeout",
    "max-concurrent-streams", "grpc-keepalive-min-time", "grpc-keepalive-interval",
    "grpc-keepalive-timeout", "socket-reuse-port", "socket-reuse-address", "socket-options",
    "cors", "tls-max-version", "client-cert-file", "client-key-file",
    "peer-skip-client-san-verification",
    "enable-v2", "enable-v2v3", "proxy-failure-wait", "proxy-refresh-interval",
    "proxy-dial-timeout", "proxy-write-timeout", "proxy-read-timeout",
    "discovery-fallback", "discovery-proxy", "discovery-srv-name", "discovery-dial-timeout",
    "discovery-request-timeout", "discovery-keepalive-time", "discovery-keepalive-timeout",
    "discovery-insecure-transport", "discovery-insecure-skip-tls-verify", "discovery-cert",
    "discovery-key", "discovery-cacert", "discovery-user", "discovery-password",
    "debug", "logger", "log-output", "log-outputs", "log-package-levels", "enable-log-rotation",
    "log-rotation-config-json", "warning-apply-duration", "warning-unary-request-duration",
    "metrics", "enable-pprof", "enable-distributed-tracing", "distributed-tracing-address",
    "distributed-tracing-service-name", "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
];

/// Flags that ask for something which a node lacks.
pub(super) struct Refusal {
    pub(super) flags: &'static [&'static str],
    /// With one of these values, or an empty one, they ask for nothing.
    pub(super) harmless: &'static [&'static str],
    pub(super) reason: &'static str,
}

/// The ways in which Go's programs spell a switch that is on, or off.
pub(super) const ON: &[&str] = &["true", "True", "TRUE", "t", "T", "1"];
pub(super) const OFF: &[&str] = &["false", "False", "FALSE", "f", "F", "0"];

pub(super) const REFUSALS: &[Refusal] = &[
    Refusal {
        flags: &["client-cert-allowed-hostname", "client-cert-allowed-cn"],
        harmless: &[],
        reason: "Flotilla would admit every certificate of the authority: restrict clients by \
                 users and roles",
    },
    Refusal {
        flags: &["peer-cert-allowed-hostname"],
        harmless: &[],
        reason: "Flotilla tells peers by their common names: use --peer-cert-allowed-cn",
    },
    Refusal {
        flags: &["peer-client-cert-file", "peer-client-key-file"],
        harmless: &[],
        reason: "Flotilla calls its peers with the certificate of --peer-cert-file",
    },
    Refusal {
        flags: &["host-whitelist"],
        harmless: &["*"],
        reason: "Flotilla has no list of hosts; it refuses the requests of all web pages",
    },
    Refusal {
        flags: &[
            "discovery",
            "discovery-srv",
            "discovery-token",
            "discovery-endpoints",
            "discovery-config",
        ],
        harmless: &[],
        reason: "Flotilla does not discover its members: name them in --initial-cluster",
    },
    Refusal {
        flags: &["proxy"],
        harmless: &["off", "false"],
        reason: "Flotilla is no proxy for version 2 of etcd's API",
    },
];

/// The flags that become settings.
pub fn translated_flags() -> &'static [&'static str] {
    TRANSLATED
}

pub(super) fn has_no_effect(flag: &str) -> bool {
    WITHOUT_EFFECT.contains(&flag)
}

pub(super) fn all() -> impl Iterator<Item = &'static str> {
    let refused = REFUSALS.iter().flat_map(|refusal| refusal.flags);
    TRANSLATED.iter().chain(WITHOUT_EFFECT).chain(refused).copied()
}

/// Many flags had a prefix in earlier versions of etcd.
pub(super) fn find(typed: &str) -> Option<&'static str> {
    let name = typed.strip_prefix("experimental-").unwrap_or(typed);
    all().find(|known| *known == name)
}
