//! The kinds of processes that have credentials.

/// Whose credentials they are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    Client,
    /// It accepts connections, and is a client of the cluster.
    Gateway,
    Server,
    /// A server whose connections are encrypted, but have no verified certificates.
    UnverifiedServer,
    /// A port that serves only etcd's API. It also admits names that the access file lacks.
    EtcdPort,
}

impl Holder {
    /// Whether its own certificate is also one of a caller, from the authorities that it trusts.
    pub(crate) fn calls_its_kind(self) -> bool {
        matches!(self, Holder::Gateway | Holder::Server)
    }
}
