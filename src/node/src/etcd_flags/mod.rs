//! Translates etcd's flags, variables and configuration file into the settings of a
//! [`node`].
//!
//! `known` says what becomes of each flag, and `sources` reads them. `addresses`, `tls` and
//! `behaviour` each add some settings to the `translation`. The node validates those as always, and
//! its errors name the flag. `data_dir` finds the data that etcd has left, `first_members`
//! remembers the initial cluster, and `own_address` has the rule for the member's place in it.
//! `forced_cluster` recovers a lone survivor, and `systemd` hears how far the start is.

mod addresses;
mod behaviour;
mod data_dir;
mod first_members;
mod forced_cluster;
mod known;
mod own_address;
mod sources;
#[cfg(test)]
mod tests;
mod tls;
mod translation;

use std::path::PathBuf;
use std::sync::Arc;

use admission::Wildcard;
use etcd::admin::hash_members;
use etcd::core::InitialCluster;
use futures::future::{BoxFuture, pending};
use input::settings::Given;
use security::Peers;
use slog::{Logger, info, warn};
use tokio::time::Instant;

use self::addresses::{Origin, Placement};
use self::data_dir::EtcdDataDir;
use self::first_members::FirstMembers;
pub use self::known::translated_flags;
pub use self::sources::Flags;
use self::tls::AutomaticCertificate;
use self::translation::Translation;
use crate::error::Error;
use crate::node::{self, member_dir};
use crate::private_dir;

/// What a node that stands in for etcd needs beside its settings.
pub struct StandIn {
    /// The time before etcd's data were read.
    started: Instant,
    data_dir: PathBuf,
    first_members: FirstMembers,
    initial_cluster: InitialCluster,
    etcd_dir: Option<EtcdDataDir>,
    /// Whether the node is to go on without the members that do not answer.
    is_forced: bool,
    certificate: AutomaticCertificate,
    /// The origins of the flags that have no effect.
    ignored: Vec<String>,
    warnings: Vec<String>,
}

impl StandIn {
    /// Adds to `settings` what the flags mean. It changes no file.
    pub fn translate(flags: &Flags, settings: &mut Given) -> Result<StandIn, String> {
        let started = Instant::now();
        check_refusals(flags)?;
        let name = flags.text("name")?.unwrap_or("default");
        let data_dir = data_dir::find(flags, name)?;
        settings.insert("data_dir", data_dir.display().to_string().into(), "--data-dir");

        let mut translation = Translation { flags, settings, warnings: Vec::new() };
        translation.set("member_name", name, "name");
        let client_urls = addresses::translate_clients(&mut translation)?;
        let mut etcd_dir = EtcdDataDir::read(flags, &data_dir)?;
        let forces_cluster = flags.is_on("force-new-cluster")?;
        let origin = match (&etcd_dir, FirstMembers::load(&data_dir)?) {
            (Some(_), _) | (None, None) if forces_cluster => Origin::Alone,
            (Some(etcd_dir), _) => {
                etcd_dir.origin().map_err(|reason| flags.error("data-dir", reason))?
            }
            (None, Some(saved)) => Origin::Saved(saved),
            (None, None) => Origin::Flags,
        };
        let is_forced = forces_cluster && matches!(origin, Origin::Saved(_));
        let placement = addresses::translate_peers(&mut translation, name, origin)?;
        if let Some(etcd_dir) = &mut etcd_dir {
            etcd_dir.data.members_hash = hash_members(&placement.new_members);
        }
        let certificate = tls::translate(&mut translation, &client_urls, &placement, &data_dir)?;
        let Placement { first_members, new_members, .. } = placement;
        let addresses = new_members.values().filter(|_| !is_forced).map(ToString::to_string);
        let initial_cluster = InitialCluster {
            token: flags.text("initial-cluster-token")?.unwrap_or_default().to_owned(),
            addresses: addresses.collect(),
        };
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
        Ok(StandIn {
            started,
            data_dir,
            first_members,
            initial_cluster,
            etcd_dir,
            is_forced,
            certificate,
            ignored,
            warnings,
        })
    }

    /// Creates the files that the settings name, so it comes before their validation.
    pub fn prepare(&mut self) -> Result<(), Error> {
        private_dir::create(&self.data_dir)?;
        self.warnings.extend(self.certificate.issue()?);
        Ok(())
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
        match &self.etcd_dir {
            Some(inherited) => {
                if let Some(place) = member_dir::begin_adoption(&self.data_dir, &inherited.data)? {
                    warn!(log, "the data of etcd replace those of an earlier cluster";
                        "earlier_data" => %place.display());
                }
                options.etcd_data = Some(inherited.data);
                options.etcd_learners = inherited.learners();
            }
            None => member_dir::keep_etcd_out(&self.data_dir)?,
        }
        if let Err(error) = self.first_members.save(&self.data_dir) {
            // A member must start with a full disk too. Its next start sees the same changes.
            if !node::has_cluster(&self.data_dir) {
                return Err(error);
            }
            warn!(log, "the changed flags cannot be recorded"; "reason" => %error);
        }
        options.gateway.startup_probe = Arc::new(self.started.into());
        options.gateway.initial_cluster = Some(self.initial_cluster);
        options.store.wildcard = Wildcard::DualStack;
        options.store.security.admit_only(Peers::Servers);

        let of_survivor = options.clone();
        let forcing = async {
            if self.is_forced {
                forced_cluster::recover(&of_survivor, &log).await?;
            }
            pending().await
        };
        tokio::select! {
            ended = Box::pin(node::run(options, log.clone(), stop)) => ended,
            refused = Box::pin(forcing) => refused,
        }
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
