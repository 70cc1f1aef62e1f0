//! The content of the files that the settings name.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use crate::authority::Authority;
use crate::certificate::without_mark;
use crate::config::{SecurityConfig, SecurityError, is_unset};
use crate::token::{self, TOKEN_VARIABLE};

impl SecurityConfig {
    /// The authorities of the tokens, if there are any. The first one issues certificates.
    pub fn token_authorities(&self) -> Result<Vec<Authority>, SecurityError> {
        File::of_tokens(self).map_or(Ok(Vec::new()), |file| file.parse(token::authorities))
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct File {
    setting: &'static str,
    pub(crate) path: PathBuf,
    /// The bytes of the file, or the reason why it cannot be read.
    content: Result<Vec<u8>, String>,
}

impl File {
    pub(crate) fn read(setting: &'static str, path: &Path) -> File {
        let content = std::fs::read(path).map(|content| without_mark(&content).to_vec());
        File { setting, path: path.to_owned(), content: content.map_err(|e| e.to_string()) }
    }

    fn read_if_set(setting: &'static str, path: &Path) -> Option<File> {
        (!is_unset(path)).then(|| File::read(setting, path))
    }

    /// The file with the tokens, or else their variable.
    fn of_tokens(config: &SecurityConfig) -> Option<File> {
        let path = &config.token_file;
        if path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            let reason = format!("it is read repeatedly, so use a plain file or {TOKEN_VARIABLE}");
            return Some(File { setting: "token_file", path: path.clone(), content: Err(reason) });
        }
        File::read_if_set("token_file", path).or_else(|| {
            let content = Ok(without_mark(&config.token.0).to_vec());
            let variable = File { setting: TOKEN_VARIABLE, path: PathBuf::new(), content };
            (!config.token.is_empty()).then_some(variable)
        })
    }

    pub(crate) fn parse<T>(
        &self,
        parse: impl Fn(&[u8]) -> Result<T, String>,
    ) -> Result<T, SecurityError> {
        let content = self.content.as_ref().map_err(|reason| self.error(reason))?;
        parse(content).map_err(|reason| self.error(reason))
    }

    pub(crate) fn error(&self, reason: impl Display) -> SecurityError {
        let reason = match is_unset(&self.path) {
            true => reason.to_string(),
            false => format!("{}: {reason}", self.path.display()),
        };
        SecurityError { setting: self.setting, reason }
    }
}

/// Where the own certificate comes from.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Own {
    Files {
        cert: File,
        key: File,
    },
    /// It is issued with the first token of this file.
    Token(File),
}

/// The content of all files at one time.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Files {
    /// Without authorities and tokens, no certificate of the other end is verified.
    pub(crate) ca: Option<File>,
    pub(crate) tokens: Option<File>,
    pub(crate) own: Own,
    pub(crate) access: Option<File>,
    pub(crate) revocations: Option<File>,
}

impl Files {
    pub(crate) fn read(config: &SecurityConfig, revocation_path: Option<&Path>) -> Files {
        let tokens = File::of_tokens(config);
        let own = match &tokens {
            Some(tokens) if is_unset(&config.cert_path) => Own::Token(tokens.clone()),
            _ => Own::Files {
                cert: File::read("cert_path", &config.cert_path),
                key: File::read("key_path", &config.key_path),
            },
        };
        Files {
            ca: File::read_if_set("ca_path", &config.ca_path),
            tokens,
            own,
            access: File::read_if_set("access_path", &config.access_path),
            revocations: revocation_path.map(|path| File::read("crl_path", path)),
        }
    }

    /// The file that errors about the own certificate name.
    pub(crate) fn of_own_certificate(&self) -> &File {
        let (Own::Files { cert: file, .. } | Own::Token(file)) = &self.own;
        file
    }

    /// The rules are the file of access and the list of revoked certificates.
    pub(crate) fn with_rules_of(&self, other: &Files) -> Files {
        let access = other.access.clone();
        let revocations = other.revocations.clone();
        Files { access, revocations, ..self.clone() }
    }
}
