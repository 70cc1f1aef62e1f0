//! Translates etcd's flags, variables and configuration file into the settings of a
//! [`node`].
//!
//! `known` says what becomes of each flag, and `sources` reads them. `addresses`, `tls` and
//! `behaviour` each add some settings to the `translation`. The node validates those as always, and
//! its errors name the flag. `data_dir` keeps the data of etcd and of Flotilla apart, and
//! `first_members` remembers the initial cluster.

mod addresses;
mod behaviour;
mod data_dir;
mod first_members;
mod known;
mod sources;
#[cfg(test)]
mod tests;
mod tls;
mod translation;

use std::path::PathBuf;

use futures::future::BoxFuture;
use input::settings::Given;
use slog::{Logger, info, warn};

use self::first_members::FirstMembers;
pub use self::known::translated_flags;
pub use self::sources::Flags;
use self::tls::AutomaticCertificate;
use self::translation::Translation;
use crate::error::Error;
use crate::node;

/// What a node that stands in for etcd needs beside its settings.
pub struct StandIn {
    data_dir: PathBuf,
    first_members: FirstMembers,
    certificate: AutomaticCertificate,
    /// The origins of the flags that have no effect.
    ignored: Vec<String>,
    warnings: Vec<String>,
}

impl StandIn {
    /// Adds to `settings` what the flags mean. It changes no file.
    pub fn translate(flags: &Flags, settings: &mut Given) -> Result<StandIn, String> {
        check_refusals(flags)?;
        let name = flags.text("name")?.unwrap_or("default");
        let data_dir = data_dir::find(flags, name)?;
        settings.insert("data_dir", data_dir.display().to_string().into(), "--data-dir");

        let mut translation = Translation { flags, settings, warnings: Vec::new() };
        translation.set("member_name", name, "name");
        let client_urls = addresses::translate_clients(&mut translation)?;
        let saved = FirstMembers::load(&data_dir)?;
        let (peer_url, first_members) = addresses::translate_peers(&mut translation, name, saved)?;
        let certificate = tls::translate(&mut translation, &client_urls, &peer_url, &data_dir)?;
        behaviour::translate(&mut translation)?;
        if flags.text("wal-dir")?.is_some() {
            translation.warn("wal-dir", "Flotilla keeps its log in the data directory");
        }

        let mut warnings = translation.warnings;
        warnings.extend(flags.unknown.iter().map(|origin| format!("{origin}: it is unknown")));
        let replaced = flags.replaced.iter();
        warnings.extend(replaced.map(|origin| format!("{origin}: --config-file replaces it")));
        let ignored = flags.given.keys().filter(|flag| known::has_no_effect(flag));
        let ignored = ignored.map(|flag| flags.origin(flag)).collect();
        Ok(StandIn { data_dir, first_members, certificate, ignored, warnings })
    }

    /// Creates the files that the settings name, so it comes before their validation.
    pub fn prepare(&self) -> Result<(), Error> {
        data_dir::create(&self.data_dir)?;
        self.certificate.issue()
    }

    /// Serves until `stop` resolves or a role fails.
    pub async fn run(
        self,
        mut options: node::Options,
        log: Logger,
        stop: BoxFuture<'static, ()>,
    ) -> Result<(), Error> {
        if !self.ignored.is_empty() {
            info!(log, "these flags of etcd have no effect"; "flags" => self.ignored.join(", "));
        }
        for warning in &self.warnings {
            warn!(log, "{warning}");
        }
        data_dir::keep_etcd_out(&self.data_dir)?;
        self.first_members.save(&self.data_dir)?;
        options.stands_in_for_etcd = true;
        node::run(options, log, stop).await
    }
}

fn check_refusals(flags: &Flags) -> Result<(), String> {
    for (name, flag) in &flags.given {
        let value = flag.value.as_deref().unwrap_or("true");
        let refusal = known::REFUSALS.iter().find(|refusal| refusal.flags.contains(name));
        if let Some(refusal) = refusal
            && !value.is_empty()
            && !refusal.harmless.contains(&value)
        {
            return Err(flags.error(name, refusal.reason));
        }
    }
    Ok(())
}
