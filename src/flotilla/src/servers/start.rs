//! Tells invalid settings from files that are not there yet. A service manager does not restart a
//! server after exit code 2, but a mount or an agent may provide a certificate late during boot.

use toml::{Table, Value};

use crate::failure::Failure;
use crate::servers::settings::Given;

const FILE_SETTINGS: [&str; 8] = [
    "token_file",
    "ca_path",
    "cert_path",
    "key_path",
    "access_path",
    "cert_file",
    "key_file",
    "trusted_ca_file",
];

/// Parses the settings of a server that is about to start.
pub(super) fn parse_settings<T>(
    given: Given,
    parse: impl FnOnce(Table) -> Result<T, String>,
) -> Result<T, Failure> {
    let mut unreadable = Vec::new();
    let parsed = given.parse(|table| {
        // The files are tried first, because one may appear right after `parse` has missed it.
        unreadable.extend(FILE_SETTINGS.iter().filter_map(|name| unreadable_file(&table, name)));
        parse(table)
    });
    parsed.map_err(|error| {
        let reason = error.to_string();
        match unreadable.iter().any(|file| reason.contains(file)) {
            true => Failure::Server(reason),
            false => error.into(),
        }
    })
}

/// If the file of a setting cannot be opened, returns the words with which an error names it.
fn unreadable_file(table: &Table, name: &str) -> Option<String> {
    let path = table.get(name).and_then(Value::as_str)?;
    std::fs::File::open(path).is_err().then(|| format!("`{name}`: {path}: "))
}
