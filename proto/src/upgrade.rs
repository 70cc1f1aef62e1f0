//! Where an upgrade stands, and which servers hold it up. The scheduler decides by these functions,
//! and `flotilla upgrade` explains by them.

use std::fmt;

use crate::cluster_version::UNREPORTED;
use crate::internalpb::server_version::Role;
use crate::internalpb::{ServerVersion, UpgradeStatus};
use crate::version::Version;

/// The stages of an upgrade, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Some servers are old, or of an unknown version.
    Mixed,
    /// All servers are new, and any of them may still go back.
    Unfinished,
    /// Old servers are refused, but some directories have not recorded that.
    Finishing,
    /// The cluster has the version of its newest server.
    Finished,
}

impl Stage {
    /// The word by which `flotilla upgrade status` names the stage.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Mixed => "mixed",
            Stage::Unfinished => "unfinished",
            Stage::Finishing => "finishing",
            Stage::Finished => "finished",
        }
    }
}

impl UpgradeStatus {
    /// The version to which the upgrade leads: the required one while that is not yet active, and
    /// otherwise the newest one that is known.
    pub fn target(&self) -> Version {
        let required = Version::parse(&self.required_version).unwrap_or(UNREPORTED);
        if self.is_finishing() {
            return required;
        }
        let of_servers = self.servers.iter().filter_map(ServerVersion::known_version);
        of_servers.chain(Version::parse(&self.collector_version)).fold(required, Ord::max)
    }

    fn is_finishing(&self) -> bool {
        self.required_version != self.cluster_version
    }

    /// The stage that the upgrade has reached.
    pub fn stage(&self) -> Stage {
        let target = Some(self.target());
        if self.is_finishing() {
            Stage::Finishing
        } else if Version::parse(&self.cluster_version) == target {
            Stage::Finished
        } else if self.servers.iter().all(|server| server.known_version() == target) {
            Stage::Unfinished
        } else {
            Stage::Mixed
        }
    }

    /// Whether a server is known to be older than the target.
    pub fn has_old_server(&self) -> bool {
        let target = self.target();
        self.servers.iter().any(|server| server.is_older_than(target))
    }

    /// Names the servers that keep the upgrade from its next stage, if there are any.
    pub fn obstacles(&self) -> Option<String> {
        let target = self.target();
        let obstacle = |server: &ServerVersion| {
            if server.is_silent {
                Some(format!("{server} does not report"))
            } else if server.known_version().is_none() {
                Some(format!("{server} has an unknown version"))
            } else if server.is_older_than(target) {
                Some(format!("{server} runs {}", server.version))
            } else if self.is_finishing() && server.may_return_older_than(target) {
                Some(format!("{server} has not recorded {target} in its directory"))
            } else {
                None
            }
        };
        let obstacles: Vec<String> = self.servers.iter().filter_map(obstacle).collect();
        (!obstacles.is_empty()).then(|| obstacles.join(", "))
    }

    /// Why the upgrade cannot be finished now, if it cannot.
    pub fn refusal(&self) -> Option<String> {
        Some(format!(
            "the upgrade to {} cannot finish: {}. Upgrade, start or remove these servers",
            self.target(),
            self.obstacles()?
        ))
    }
}

impl ServerVersion {
    fn known_version(&self) -> Option<Version> {
        Version::parse(&self.version)
    }

    /// Whether the server is known to run an earlier version than this.
    pub fn is_older_than(&self, version: Version) -> bool {
        self.known_version().is_some_and(|own| own < version)
    }

    /// Whether its directory records this version or a later one.
    pub fn has_recorded(&self, version: Version) -> bool {
        Version::parse(&self.directory_version) >= Some(version)
    }

    /// A gateway has no directory, but it does not start without the scheduler's consent.
    fn may_return_older_than(&self, version: Version) -> bool {
        self.role() != Role::Gateway && !self.has_recorded(version)
    }

    /// The role as the command line names it.
    pub fn role_name(&self) -> &'static str {
        match self.role() {
            Role::Scheduler => "scheduler",
            Role::Store => "store",
            Role::Gateway => "gateway",
        }
    }
}

impl fmt::Display for ServerVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role() {
            Role::Gateway => write!(f, "the gateway")?,
            Role::Scheduler | Role::Store => write!(f, "{} {}", self.role_name(), self.name)?,
        }
        if !self.address.is_empty() {
            write!(f, " at {}", self.address)?;
        }
        Ok(())
    }
}
