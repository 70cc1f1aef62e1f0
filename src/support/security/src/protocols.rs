//! The versions of TLS and the cipher suites that a server offers.

use std::sync::Arc;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::version::{TLS12, TLS13};
use tokio_rustls::rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::config::SecurityError;

/// The default allows all that rustls can do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protocols {
    is_only_tls13: bool,
    /// The names of the allowed suites of TLS 1.2; empty: all. Those of TLS 1.3 are always allowed.
    suites: Vec<String>,
}

impl Protocols {
    /// Takes etcd's names. Suites that rustls lacks are left out, as long as one remains.
    pub fn parse(min_version: &str, suites: &[String]) -> Result<Protocols, SecurityError> {
        let is_only_tls13 = match min_version {
            "" | "TLS1.2" => false,
            "TLS1.3" => true,
            _ => {
                let reason = format!("it must be TLS1.2 or TLS1.3, not {min_version:?}");
                return Err(SecurityError { setting: "tls_min_version", reason });
            }
        };
        let protocols = Protocols { is_only_tls13, suites: suites.to_vec() };
        let of_tls12 = || ring::ALL_CIPHER_SUITES.iter().filter(|suite| is_of_tls12(suite));
        let names_any = ring::ALL_CIPHER_SUITES.iter().any(|suite| protocols.names(suite));
        if suites.is_empty() || names_any {
            return Ok(protocols);
        }
        let known: Vec<_> = of_tls12().map(name_of).collect();
        let reason = format!(
            "rustls has only suites with forward secrecy and AEAD: add one of {}",
            known.join(",")
        );
        Err(SecurityError { setting: "cipher_suites", reason })
    }

    /// Go has two names for the suites with ChaCha20, of which one leaves out the hash.
    fn names(&self, suite: &SupportedCipherSuite) -> bool {
        let name = name_of(suite);
        let short_name = name.replace("POLY1305_SHA256", "POLY1305");
        self.suites.contains(&name) || self.suites.contains(&short_name)
    }

    pub(crate) fn versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let has_tls12 = self.provider().cipher_suites.iter().any(is_of_tls12);
        if self.is_only_tls13 || !has_tls12 { vec![&TLS13] } else { vec![&TLS13, &TLS12] }
    }

    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        #[allow(
            deprecated,
            reason = "no post-quantum key exchange; aws-lc has, but builds for minutes"
        )]
        let mut provider = ring::default_provider();
        let suites = &mut provider.cipher_suites;
        suites.retain(|suite| !is_of_tls12(suite) || self.suites.is_empty() || self.names(suite));
        // AES-128 is the fastest cipher where the processor supports AES.
        suites.sort_by_key(|suite| *suite != ring::cipher_suite::TLS13_AES_128_GCM_SHA256);
        Arc::new(provider)
    }
}

fn is_of_tls12(suite: &SupportedCipherSuite) -> bool {
    suite.version() == &TLS12
}

/// The name in IANA's registry. rustls adds the version to those of TLS 1.3.
fn name_of(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(min_version: &str, suites: &str) -> Result<Protocols, SecurityError> {
        Protocols::parse(min_version, &Vec::from_iter(suites.split_whitespace().map(String::from)))
    }

    #[test]
    fn only_the_listed_suites_of_tls12_are_offered() {
        let listed = "TLS_RSA_WITH_AES_128_CBC_SHA TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305";
        let provider = parse("", listed).unwrap().provider();
        let offered = provider.cipher_suites.iter().filter(|suite| is_of_tls12(suite));
        let names: Vec<_> = offered.map(name_of).collect();
        assert_eq!(names, ["TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]);
    }

    #[test]
    fn tls12_is_offered_only_if_it_is_allowed_and_has_a_suite() {
        assert_eq!(parse("TLS1.2", "").unwrap().versions(), [&TLS13, &TLS12]);
        assert_eq!(parse("TLS1.3", "").unwrap().versions(), [&TLS13]);
        assert_eq!(parse("", "TLS_AES_256_GCM_SHA384").unwrap().versions(), [&TLS13]);
        assert_eq!(parse("TLS1.1", "").unwrap_err().setting, "tls_min_version");
        let refusal = parse("", "TLS_RSA_WITH_AES_128_CBC_SHA").unwrap_err();
        assert!(refusal.reason.contains("TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"), "{refusal}");
    }
}
