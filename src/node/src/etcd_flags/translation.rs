//! The settings of a node while they are collected, with the flags from which they come.

use input::settings::Given;
use toml::Value;

use super::sources::Flags;

pub(super) struct Translation<'a> {
    pub(super) flags: &'a Flags,
    pub(super) settings: &'a mut Given,
    pub(super) warnings: Vec<String>,
}

impl Translation<'_> {
    /// A default of etcd does not replace what the user has set in Flotilla's own way.
    pub(super) fn set(&mut self, setting: &'static str, value: impl Into<Value>, flag: &str) {
        if self.flags.given.contains_key(flag) || self.settings.origin(setting).is_none() {
            self.settings.insert(setting, value.into(), &self.flags.origin(flag));
        }
    }

    /// Takes the text of a flag as it is, if there is one.
    pub(super) fn copy(&mut self, setting: &'static str, flag: &str) -> Result<(), String> {
        if let Some(text) = self.flags.text(flag)? {
            self.set(setting, text, flag);
        }
        Ok(())
    }

    pub(super) fn warn(&mut self, flag: &str, warning: &str) {
        self.warnings.push(self.flags.error(flag, warning));
    }
}
