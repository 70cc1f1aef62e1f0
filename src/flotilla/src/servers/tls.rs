//! The settings for TLS and access control, which stores and schedulers share.

use security::Security;
use toml::Table;

use crate::servers::settings::{Setting, take};

pub(super) const CA_PATH: Setting = Setting {
    name: "ca_path",
    default: "\"\"",
    description: "Certificates of the trusted authorities, PEM; empty: no TLS",
};
pub(super) const CERT_PATH: Setting =
    Setting { name: "cert_path", default: "\"\"", description: "Own certificate, PEM" };
pub(super) const KEY_PATH: Setting =
    Setting { name: "key_path", default: "\"\"", description: "Private key, PEM" };
pub(super) const CERT_ALLOWED_CN: Setting = Setting {
    name: "cert_allowed_cn",
    default: "[]",
    description: "Common names of the certificates that may connect; empty: all",
};
pub(super) const ACCESS_PATH: Setting = Setting {
    name: "access_path",
    default: "\"\"",
    description: "File that names servers, admins and restricted clients; empty: every client is \
                  an admin",
};
pub(super) const TLS_MODE: Setting = Setting {
    name: "tls_mode",
    default: "",
    description: "With certificates, unset or require: TLS only; to change a running cluster, \
                  first allow (also accepts plaintext, and connects with it), then prefer \
                  (connects with TLS)",
};

/// Removes the settings from the table, and reads their files.
pub(super) fn load(table: &mut Table) -> Result<Security, String> {
    let settings = [CA_PATH, CERT_PATH, KEY_PATH, CERT_ALLOWED_CN, ACCESS_PATH, TLS_MODE];
    let config = take(table, &settings.map(|setting| setting.name))?;
    Security::load_for_server(config).map_err(|error| error.to_string())
}
