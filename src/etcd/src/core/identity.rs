//! Who makes a request.

use security::{Rights, Role};

use crate::api::Empty;
use crate::api::link::Login;
use crate::api::link::login::Proof;

/// A request must be allowed by both parts.
#[derive(Clone, Debug)]
pub struct Identity {
    /// What the access file allows to the connection.
    pub rights: Rights,
    /// It counts while authentication is enabled, and is checked against the same view on which the
    /// request is executed. So a revoked permission is gone at all gateways at once.
    pub login: Login,
}

impl Identity {
    /// The identity of a gateway's own requests.
    pub fn trusted() -> Identity {
        Identity { rights: Rights::of(Role::Admin), login: Login::of("", Proof::Trusted(Empty {})) }
    }
}

impl Login {
    pub fn of(user: &str, proof: Proof) -> Login {
        Login { user: user.to_owned(), proof: Some(proof), is_required: false }
    }

    pub fn with_invalid_token() -> Login {
        Login::of("", Proof::InvalidToken(Empty {}))
    }
}
