//! The settings for TLS and access control. The first four have TiKV's names.

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// Without any path, connections are plaintext. Clients need the first three settings only.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SecurityConfig {
    /// PEM file with the certificates of all trusted authorities.
    pub ca_path: PathBuf,
    /// PEM file with the own certificate, followed by those of intermediate authorities.
    pub cert_path: PathBuf,
    /// PEM file with the private key.
    pub key_path: PathBuf,
    /// Common names that may connect; empty: all.
    pub cert_allowed_cn: Vec<String>,
    /// TOML file that assigns rights to common names.
    pub access_path: PathBuf,
    /// Default: [`TlsMode::Require`].
    pub tls_mode: Option<TlsMode>,
}

/// The steps from plaintext to TLS. Servers in adjacent steps work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TlsMode {
    /// Accepts plaintext and TLS; connects with plaintext.
    Allow,
    /// Accepts plaintext and TLS; connects with TLS.
    Prefer,
    /// TLS only.
    #[default]
    Require,
}

/// An invalid setting, or a file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("setting `{setting}`: {reason}")]
pub struct SecurityError {
    pub setting: &'static str,
    pub reason: String,
}

impl SecurityConfig {
    /// The settings of a client.
    pub fn new(ca: impl Into<PathBuf>, cert: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        let (ca_path, cert_path, key_path) = (ca.into(), cert.into(), key.into());
        SecurityConfig { ca_path, cert_path, key_path, ..SecurityConfig::default() }
    }

    pub(crate) fn allows(&self, name: &str) -> bool {
        self.cert_allowed_cn.is_empty() || self.cert_allowed_cn.iter().any(|cn| cn == name)
    }

    /// Whether TLS is configured. A part of the settings is an error, never plaintext.
    pub(crate) fn is_enabled(&self) -> Result<bool, SecurityError> {
        if *self == SecurityConfig::default() {
            return Ok(false);
        }
        let required = [
            ("ca_path", &self.ca_path),
            ("cert_path", &self.cert_path),
            ("key_path", &self.key_path),
        ];
        match required.into_iter().find(|(_, path)| is_unset(path)) {
            None => Ok(true),
            Some((setting, _)) => Err(SecurityError {
                setting,
                reason: "it is missing: TLS needs ca_path, cert_path and key_path".to_owned(),
            }),
        }
    }
}

pub(crate) fn is_unset(path: &Path) -> bool {
    path.as_os_str().is_empty()
}
