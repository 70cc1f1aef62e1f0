//! The settings for TLS and access control. Those for files of PEM have TiKV's names.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use settings::{Declared, Table};

use crate::token::TokenText;

settings::declare! {
    /// Without a token and without any path, connections are plaintext.
    #[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct SecurityConfig {
        /// File with the cluster's token; empty: the token in FLOTILLA_TOKEN, if there is one.
        token_file: PathBuf = PathBuf::new();
        /// Certificates of your own authorities, PEM.
        ca_path: PathBuf = PathBuf::new();
        // The certificates of intermediate authorities may follow in the file.
        /// Own certificate, PEM; empty: one from the token.
        cert_path: PathBuf = PathBuf::new();
        /// Private key, PEM.
        key_path: PathBuf = PathBuf::new();
        /// Common names of the certificates that may connect; empty: all.
        cert_allowed_cn: Vec<String> = Vec::new();
        /// File that lists all servers, admins and clients; empty: a certificate has the rights
        /// that it states, or else those of an admin.
        access_path: PathBuf = PathBuf::new();
        /// With a token or certificates, unset or require: TLS only; to change a running cluster,
        /// first allow (also accepts plaintext, and connects with it), then prefer (connects with
        /// TLS).
        tls_mode: Option<TlsMode> = None;
    }
    internal {
        /// It counts unless `token_file` is set.
        #[serde(skip)]
        token: TokenText = TokenText::default();
    }
}

/// The steps from plaintext to TLS. Servers in adjacent steps work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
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
        let ca_path = ca.into();
        let cert_path = cert.into();
        let key_path = key.into();
        SecurityConfig { ca_path, cert_path, key_path, ..SecurityConfig::default() }
    }

    /// The settings of a server, with the token in the environment of its process.
    pub fn of_server(table: &Table) -> Result<Self, String> {
        Ok(SecurityConfig { token: TokenText::from_environment(), ..Self::from_table(table)? })
    }

    pub fn has_token(&self) -> bool {
        !is_unset(&self.token_file) || !self.token.is_empty()
    }

    pub(crate) fn has_authorities(&self) -> bool {
        self.has_token() || !is_unset(&self.ca_path)
    }

    /// Whether the rights of callers come from an access file, or from certificates of a token.
    pub(crate) fn has_rights_of_callers(&self) -> bool {
        !is_unset(&self.access_path) || (self.has_token() && is_unset(&self.ca_path))
    }

    pub(crate) fn allows(&self, name: &str) -> bool {
        self.cert_allowed_cn.is_empty() || self.cert_allowed_cn.iter().any(|cn| cn == name)
    }

    /// Whether TLS is configured. A part of the settings is an error, never plaintext.
    pub(crate) fn is_enabled(&self) -> Result<bool, SecurityError> {
        if *self == SecurityConfig::default() {
            return Ok(false);
        }
        let has_own_files = !is_unset(&self.cert_path) || !is_unset(&self.key_path);
        let required = [
            ("ca_path", &self.ca_path, !self.has_token()),
            ("cert_path", &self.cert_path, !self.has_token() || has_own_files),
            ("key_path", &self.key_path, !self.has_token() || has_own_files),
        ];
        match required.into_iter().find(|(_, path, is_needed)| *is_needed && is_unset(path)) {
            None => Ok(true),
            Some((setting, ..)) => Err(SecurityError {
                setting,
                reason: "it is missing: TLS needs ca_path, cert_path and key_path, or only a token"
                    .to_owned(),
            }),
        }
    }
}

pub(crate) fn is_unset(path: &Path) -> bool {
    path.as_os_str().is_empty()
}
