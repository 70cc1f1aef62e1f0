//! Decides whether the peer port is open to callers that are no members.

use admission::PeerAccess;
use etcd::server::LoginState;

/// Whether all servers of the cluster show a secret when they call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Servers {
    /// The cluster has not answered yet.
    Unknown,
    ShowSecrets,
    /// A closed port would cut some of them off. The text says which.
    NeedOpenPort(String),
}

/// `login` is `None` until the node's gateway has read the accounts.
pub(super) fn next(now: PeerAccess, login: Option<LoginState>, servers: &Servers) -> PeerAccess {
    // A member that has just started has nothing better than the accounts that it has read.
    let trusted = login.filter(|login| login.is_current || now == PeerAccess::Undecided);
    match (trusted.map(|login| login.is_required), servers) {
        (Some(false), _) => PeerAccess::Open,
        // Only the end of the passwords opens the port again.
        _ if now == PeerAccess::Closed => PeerAccess::Closed,
        (_, Servers::NeedOpenPort(_)) => PeerAccess::Open,
        (Some(true), Servers::ShowSecrets) => PeerAccess::Closed,
        (None, _) | (_, Servers::Unknown) => now,
    }
}

#[cfg(test)]
mod tests {
    use PeerAccess::{Closed, Open, Undecided};

    use super::*;

    #[test]
    fn the_port_follows_the_passwords_and_cuts_no_server_off() {
        let login = |is_required, is_current| Some(LoginState { is_required, is_current });
        let without_flags = Servers::NeedOpenPort(String::new());
        for (now, login, servers, expected) in [
            (Undecided, None, &Servers::ShowSecrets, Undecided),
            (Undecided, None, &without_flags, Open),
            (Undecided, login(false, false), &Servers::Unknown, Open),
            (Undecided, login(true, true), &Servers::Unknown, Undecided),
            (Undecided, login(true, false), &Servers::ShowSecrets, Closed),
            (Open, login(true, true), &without_flags, Open),
            (Open, login(true, false), &Servers::ShowSecrets, Open),
            (Open, login(true, true), &Servers::ShowSecrets, Closed),
            (Closed, None, &without_flags, Closed),
            (Closed, login(false, false), &Servers::ShowSecrets, Closed),
            (Closed, login(false, true), &Servers::Unknown, Open),
        ] {
            assert_eq!(next(now, login, servers), expected, "{now:?} {login:?} {servers:?}");
        }
    }
}
