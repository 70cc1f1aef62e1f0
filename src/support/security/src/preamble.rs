//! What a connection may begin with, after TLS and before its first request.
//!
//! A server that does not know a preamble takes it for an invalid request, and ends the connection.
//! So it never serves a relayed caller with the rights of the relay.

use crate::access::Rights;
use crate::address::Address;
use crate::peer_secret::PeerSecret;

/// The answer of a server that has opened a tunnel.
pub const TUNNEL_OPENED: &[u8] = b"HTTP/1.0 200 OK\r\n\r\n";

/// The caller for whom a server makes a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// A caller without TLS.
    Anonymous,
    /// The holder of a certificate that the server has verified. The target treats `rights` as
    /// those that the certificate states.
    Certified { name: String, for_server: bool, rights: Option<Rights> },
    /// The server itself, for work that its clients cause. It has the rights of a client.
    OwnClient,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preamble {
    /// All calls of the connection are those of this caller. Only a server may say so.
    OnBehalfOf(Principal),
    /// The rest of the connection is to be passed on, byte by byte, to this server of the cluster.
    TunnelTo(Address),
    /// The caller has this secret. The server answers, and another preamble may follow.
    Secret(PeerSecret),
}

impl Preamble {
    /// Each preamble begins with one of these.
    pub const STARTS: [&[u8]; 2] = [b"RELAY ", b"CONNECT "];
    /// Each preamble ends with this.
    pub const END: &[u8] = b"\r\n\r\n";

    pub fn encode(&self) -> Vec<u8> {
        let line = match self {
            Preamble::TunnelTo(address) => format!("CONNECT {address} HTTP/1.0"),
            Preamble::Secret(secret) => format!("RELAY secret {}", secret.expose()),
            Preamble::OnBehalfOf(Principal::Anonymous) => "RELAY anonymous".to_owned(),
            Preamble::OnBehalfOf(Principal::OwnClient) => "RELAY own".to_owned(),
            Preamble::OnBehalfOf(Principal::Certified { name, for_server, rights }) => {
                // The rights have a line of their own.
                let rights = rights.as_ref().map(|rights| format!("\r\n{}", rights.to_uri()));
                let rights = rights.unwrap_or_default();
                format!("RELAY certified {} {for_server}{rights}", hex::encode(name))
            }
        };
        [line.as_bytes(), Preamble::END].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Preamble> {
        let mut lines = str::from_utf8(bytes).ok()?.lines();
        let principal = match lines.next()?.split(' ').collect::<Vec<_>>()[..] {
            ["CONNECT", address, _] => return Address::parse(address).ok().map(Preamble::TunnelTo),
            ["RELAY", "secret", digits] => {
                return PeerSecret::parse(digits.as_bytes()).map(Preamble::Secret);
            }
            ["RELAY", "anonymous"] => Principal::Anonymous,
            ["RELAY", "own"] => Principal::OwnClient,
            ["RELAY", "certified", name, for_server] => Principal::Certified {
                name: String::from_utf8(hex::decode(name).ok()?).ok()?,
                for_server: for_server.parse().ok()?,
                rights: match lines.next()? {
                    "" => None,
                    uri => Some(Rights::from_uri(uri)?),
                },
            },
            _ => return None,
        };
        Some(Preamble::OnBehalfOf(principal))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_arrives_unchanged() {
        for name in ["", "shop", "admin true\r\n\r\n", "Käufer"] {
            for rights in [None, Some(Rights::of_client(true, name.to_owned()))] {
                let name = name.to_owned();
                let principal = Principal::Certified { name, for_server: false, rights };
                let preamble = Preamble::OnBehalfOf(principal);
                assert_eq!(Preamble::decode(&preamble.encode()), Some(preamble));
            }
        }
        assert_eq!(Preamble::decode(b"RELAY certified shop false\r\n\r\n"), None);
    }
}
