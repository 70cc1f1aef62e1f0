//! Changes the roster of etcd's members, which the scheduler stores.
//!
//! The heartbeat's copy answers while the cluster does not. `nodes` adds what a change means for a
//! node.

pub(super) mod nodes;

use std::sync::Arc;
use std::time::Duration;

use security::Peers;

use self::nodes::Nodes;
use super::config::Config;
use super::heartbeat::{HEARTBEAT_INTERVAL, Known, Registration};
use crate::api::Member;
use crate::core::{
    Error, Gateway, InitialCluster, MemberError, Presence, Result, Roster, RosterEntry,
};

const MEND_INTERVAL: Duration = Duration::from_secs(1);
/// A call that can use the copy waits this long for the scheduler.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Members {
    gateway: Gateway,
    pub(super) registration: Arc<Registration>,
    /// It is `None` at a separate gateway.
    pub(super) nodes: Option<Nodes>,
    pub(super) own: RosterEntry,
    /// Whether a change of the nodes needs most of them healthy.
    is_strict: bool,
    /// It is set in a node with etcd's flags, for which the roster is the membership.
    initial_cluster: Option<InitialCluster>,
}

impl Members {
    pub(super) fn new(
        gateway: &Gateway,
        registration: Arc<Registration>,
        config: &Config,
        is_node: bool,
    ) -> Members {
        let address = registration.name().to_owned();
        let member = config.describe(registration.member(&address));
        Members {
            gateway: gateway.clone(),
            registration,
            nodes: is_node
                .then(|| Nodes { address: address.clone(), security: config.security.clone() }),
            own: RosterEntry { member, address, is_node },
            is_strict: config.strict_reconfig_check,
            initial_cluster: config.initial_cluster.clone(),
        }
    }

    pub(super) fn own_id(&self) -> u64 {
        self.registration.member_id()
    }

    pub(super) fn known(&self) -> Known {
        self.registration.known()
    }

    pub(super) fn is_learner(&self) -> bool {
        self.known().roster.get(self.own_id()).is_ok_and(|own| own.member.is_learner)
    }

    /// The id of the member that counts as the leader; 0 without a cluster.
    pub(super) fn leader(&self, known: &Known) -> u64 {
        match self.gateway.is_cut_off() {
            true => 0,
            false => known.roster.leader(&known.presence, &self.gateway.writer_address()),
        }
    }

    pub(super) async fn refresh(&self) -> Result<Known> {
        self.registration.refresh().await
    }

    /// Returns the copy if the scheduler does not answer soon.
    pub(super) async fn newest_or_known(&self) -> Known {
        match tokio::time::timeout(REFRESH_TIMEOUT, self.refresh()).await {
            Ok(Ok(newest)) => newest,
            _ => self.known(),
        }
    }

    /// Changes the roster. `edit` runs again if another gateway has changed it meanwhile.
    pub(super) async fn change<T>(
        &self,
        edit: &(dyn Fn(&mut Roster, &Presence) -> Result<T> + Sync),
    ) -> Result<(T, Known)> {
        self.change_from(self.refresh().await?, edit).await
    }

    /// Calls the scheduler only if the result differs from `known`.
    async fn change_from<T>(
        &self,
        known: Known,
        edit: &(dyn Fn(&mut Roster, &Presence) -> Result<T> + Sync),
    ) -> Result<(T, Known)> {
        let edit_all = |known: &mut Known| {
            let outcome = edit(&mut known.roster, &known.presence)?;
            // A gateway that lags behind the log may have old accounts, and keeps the stored flag.
            let lags = self.gateway.is_cut_off() || self.gateway.refusal().is_some();
            if !lags {
                known.requires_login = self.gateway.requires_login();
            }
            Ok(outcome)
        };
        self.registration.change(known, &edit_all).await
    }

    /// Lists this gateway, even if an earlier one at its address was removed.
    pub(super) async fn enter(&self) -> Result {
        self.change(&|roster, presence| self.enter_into(roster, presence)).await.map(drop)
    }

    /// A gateway without an address is a new one after each start, so it is listed while it runs.
    fn enter_into(&self, roster: &mut Roster, presence: &Presence) -> Result {
        if self.own.member.peer_urls.is_empty() {
            Ok(())
        } else {
            roster.enter(&self.own, presence)
        }
    }

    /// Makes the roster the membership, unless a node has done so before.
    pub(super) async fn govern_membership(&self) -> Result {
        let Some(initial) = &self.initial_cluster else { return Ok(()) };
        let Some(nodes) = &self.nodes else { return Ok(()) };
        if self.known().roster.initial.is_some() {
            return Ok(());
        }
        nodes.replicate_to_all().await?;
        let record = |roster: &mut Roster, _: &Presence| {
            roster.initial.get_or_insert_with(|| initial.clone());
            Ok(())
        };
        self.change(&record).await.map(drop)
    }

    /// Keeps all but the members from the node's own port. Never ends.
    pub(super) async fn restrict_peer_port(&self) {
        let Some(initial) = &self.initial_cluster else { return std::future::pending().await };
        let Some(nodes) = &self.nodes else { return std::future::pending().await };
        loop {
            let Known { roster, running, .. } = self.known();
            // A roster without this record is being made anew, and may lack members.
            if roster.initial.is_some() {
                let own = vec![self.own.address.clone()];
                let all = [roster.peer_addresses(), initial.addresses.clone(), running, own];
                nodes.security.admit_only(Peers::At(all.concat()));
            }
            tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        }
    }

    /// Never ends.
    pub(super) async fn keep_current(&self, mut has_entered: bool) {
        loop {
            tokio::time::sleep(MEND_INTERVAL).await;
            if !has_entered {
                has_entered = self.enter().await.is_ok();
            }
            // The other work of the gateway reports a scheduler that does not answer.
            let _ = self.govern_membership().await;
            let _ = self.mend().await;
        }
    }

    /// Enters a roster that was lost, and drops the nodes that have left the cluster otherwise.
    async fn mend(&self) -> Result {
        let own = &self.own.address;
        let enter_again = |roster: &mut Roster, presence: &Presence| {
            let is_known = roster.at(own).is_some() || roster.has_removed(own);
            if is_known { Ok(()) } else { self.enter_into(roster, presence) }
        };
        let ((), Known { roster, presence, .. }) =
            self.change_from(self.known(), &enter_again).await?;
        let Some(nodes) = &self.nodes else { return Ok(()) };
        for entry in roster.entries.iter().filter(|entry| entry.is_node && !presence.has(entry)) {
            let mut exists = false;
            for address in entry.addresses() {
                exists = exists || nodes.exists(&address).await?;
            }
            if !exists {
                self.forget(entry.member.id).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn add(&self, member: Member) -> Result<(Member, Known)> {
        let add = |roster: &mut Roster, presence: &Presence| {
            if self.is_strict && self.initial_cluster.is_some() {
                roster.check_room_for_one_more(presence, &self.own.address)?;
            } else if self.is_strict {
                roster.check_health(presence, &self.own.address, None)?;
            }
            roster.add(member.clone(), presence)
        };
        self.change(&add).await
    }

    /// It fails until the member has its share of the data, because its caller relies on that next.
    pub(super) async fn promote(&self, id: u64) -> Result<Known> {
        let Known { roster, .. } = self.refresh().await?;
        let entry = roster.get(id)?;
        if entry.member.is_learner
            && let Some(nodes) = &self.nodes
            && !nodes.is_ready(&entry.address).await
        {
            return Err(MemberError::LearnerNotReady.into());
        }
        Ok(self.change(&|roster, presence| roster.promote(id, presence)).await?.1)
    }

    /// It ends only when the member may be switched off, because its caller does that next.
    pub(super) async fn remove(&self, id: u64) -> Result<Known> {
        let Known { roster, presence, .. } = self.refresh().await?;
        let entry = roster.get(id)?;
        let refusal = |reason: &str| Error::Refused(reason.to_owned());
        if entry.is_node {
            roster.check_not_last(entry)?;
            if self.is_strict && presence.has(entry) {
                roster.check_health(&presence, &self.own.address, Some(id))?;
            }
            let nodes = self.nodes.as_ref();
            let nodes = nodes.ok_or_else(|| refusal("only a node can remove a node: ask one"))?;
            nodes.remove(&entry.address).await?;
        } else if presence.has(entry) {
            return Err(refusal("the member is a separate gateway that runs: stop it first"));
        }
        self.forget(id).await
    }

    async fn forget(&self, id: u64) -> Result<Known> {
        let forget = |roster: &mut Roster, _: &Presence| {
            roster.remove(id);
            Ok(())
        };
        Ok(self.change(&forget).await?.1)
    }
}
