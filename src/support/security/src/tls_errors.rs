//! Rewrites the errors of TLS for the user, at both ends of a connection.
//!
//! A client verifies the server first. So if the two have different tokens, the server usually gets
//! no certificate, and only the client's alert tells the cause.

use std::io;

use tokio_rustls::rustls::AlertDescription::{BadCertificate, CertificateUnknown, UnknownCA};
use tokio_rustls::rustls::CertificateError::{BadSignature, UnknownIssuer};
use tokio_rustls::rustls::Error::{self, AlertReceived, InvalidCertificate, InvalidMessage};

use crate::config::{SecurityConfig, is_unset};
use crate::state::Security;

fn tls_error(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

impl Security {
    /// Explains why a connection to a server has failed; `None` if TLS is not the cause.
    pub(crate) fn explain(&self, error: &io::Error) -> Option<io::Error> {
        let has_only_token = self
            .config()
            .is_some_and(|config| is_unset(&config.ca_path) && is_unset(&config.cert_path));
        let reason = match tls_error(error)? {
            InvalidMessage(_) => "the server does not use TLS".to_owned(),
            InvalidCertificate(UnknownIssuer | BadSignature) | AlertReceived(UnknownCA)
                if has_only_token =>
            {
                "wrong token: the server has another token, or an authority of its own".to_owned()
            }
            InvalidCertificate(UnknownIssuer | BadSignature) => {
                "the certificate of the server is not from an authority in ca_path: that file may \
                 be from another token"
                    .to_owned()
            }
            AlertReceived(UnknownCA) => {
                "the server refuses the own certificate, which is from another token or authority \
                 (UnknownCA)"
                    .to_owned()
            }
            AlertReceived(alert) => {
                format!("the server refuses the certificate in cert_path, or the token: {alert:?}")
            }
            other => format!("TLS: {other}"),
        };
        Some(io::Error::new(io::ErrorKind::PermissionDenied, reason))
    }

    /// Explains, for the log of a server, why the handshake of a caller has failed.
    #[doc(hidden)]
    pub fn explain_handshake(&self, error: &io::Error) -> String {
        let has_token = self.config().is_some_and(SecurityConfig::has_token);
        let cause = match tls_error(error).filter(|_| has_token) {
            Some(InvalidCertificate(UnknownIssuer | BadSignature)) => {
                "wrong token: the caller's certificate is from another token or authority"
            }
            Some(AlertReceived(UnknownCA)) => {
                "wrong token: the caller has another token, or not the ca.pem of this one"
            }
            // Go and Java send these alerts for any fault of a certificate.
            Some(AlertReceived(BadCertificate | CertificateUnknown)) => {
                "the caller refuses this server: it may have the ca.pem of another token, or use a \
                 host that is not in forwarded_hosts"
            }
            _ => return error.to_string(),
        };
        format!("{cause} ({error})")
    }
}
