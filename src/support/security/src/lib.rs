//! Mutual TLS for all connections, and what the holder of a certificate may do.
//!
//! - [`config`]: the settings. [`certificate`]: what a certificate says.
//! - A [`token`] is the key of an [`authority`]. Its holder has [`self_issued`] certificates.
//! - [`access`] maps a name to [`Rights`], and [`certified_rights`] reads those in a certificate.
//! - [`credentials`]: the [`files`] as rustls needs them. [`Security`] keeps them up to date.
//! - [`verifier`], [`protocols`] and [`peers`]: the certificates, ciphers and callers it accepts.
//!   [`revocation`] lists withdraw certificates, and [`revoked_names`] all those of a name.
//! - [`peer_secret`]: what a member shows in place of a certificate.
//! - [`connect`]: outgoing connections. Incoming ones are in `admission`. [`pages`] reads by HTTP.
//! - [`tls_errors`]: why a handshake has failed.
//! - [`own_node`]: how a node calls itself without a connection.
//! - [`address`]: where a server is. [`preamble`]: how a connection passes through another server.
//!
//! Tests: in the modules, `tests/processes/tokens`, and `tests/processes/tls.rs` with certificates
//! from `openssl`.

mod access;
mod address;
mod any_server;
mod authority;
mod certificate;
mod certified_rights;
mod config;
mod connect;
mod counted;
mod credentials;
mod files;
mod holder;
mod names;
mod own_node;
mod pages;
mod peer_secret;
mod peers;
mod preamble;
mod protocols;
mod revocation;
mod revoked_names;
mod self_issued;
mod state;
mod tls_errors;
mod token;
mod verifier;

pub use self::access::{AccessRules, CallerLimits, Rights, Role};
pub use self::address::{Address, AddressError, is_unspecified};
pub use self::authority::{Authority, Subject, Validity, create_key};
pub use self::certificate::CertificateInfo;
pub use self::certified_rights::{AUTHORITY_NAME, HOLDERS};
pub use self::config::{SecurityConfig, SecurityError, TlsMode};
pub use self::connect::{RESTORE_AGENT, Stream, connect_tcp, host_port, interface_to};
pub use self::names::{await_any_name, dial_locally};
pub use self::own_node::OwnNode;
pub use self::pages::{connection_refusal, is_connection_refusal};
pub use self::peer_secret::{PeerSecret, SECRET_RECEIVED};
pub use self::peers::Peers;
pub use self::preamble::{Preamble, Principal, TUNNEL_OPENED};
pub use self::protocols::Protocols;
pub use self::revoked_names::{IRREVOCABLE_NAMES, RevokedNames};
pub use self::state::Security;
pub use self::token::{TOKEN_VARIABLE, TokenText, create_token, hide_tokens};

/// The advice for a cluster that runs without TLS.
pub const PLAINTEXT_REMEDY: &str = "give all servers one token from `flotilla token create`; \
    --tls-mode lets a running cluster change without an outage";
/// The warning for a server with TLS that has no access file.
pub const NO_ACCESS_FILE: &str =
    "a certificate that states no rights is an admin: start the servers with --access-path";
