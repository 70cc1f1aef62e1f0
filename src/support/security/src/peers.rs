//! Who may connect to a port that is meant only for the members of a cluster.
//!
//! etcd's users often have one authority for clients and peers. Its signature then does not tell
//! them apart, and the hosts in a certificate must.

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::certificate::CertificateInfo;
use crate::credentials::server_name;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Peers {
    /// The port is for clients too.
    #[default]
    Everybody,
    /// The members are not known yet, so every certificate of a server is admitted.
    Servers,
    /// A certificate must be that of a server at one of these `host:port`.
    At(Vec<String>),
}

impl Peers {
    pub(crate) fn check(&self, certificate: &CertificateInfo) -> Result<(), String> {
        // Without a chain it describes the caller of a relay, which has applied this check.
        let Some(der) = certificate.chain.first() else { return Ok(()) };
        let names =
            |address: &String| match (ParsedCertificate::try_from(der), server_name(address)) {
                (Ok(parsed), Ok(host)) => verify_server_name(&parsed, &host).is_ok(),
                _ => false,
            };
        let is_admitted = match self {
            Peers::Everybody => true,
            Peers::Servers => certificate.for_server,
            Peers::At(addresses) => certificate.for_server && addresses.iter().any(names),
        };
        if is_admitted {
            return Ok(());
        }
        Err(format!(
            "this port is for peers, and the certificate of {:?} is not that of a listed member: \
             use a member's files, or name it in --peer-cert-allowed-cn",
            certificate.name
        ))
    }
}
