//! Keeps a gateway's copy of the roster up to date, and changes the one that the scheduler stores.
//!
//! The copy answers while the cluster does not. `nodes` adds what a change means for a node.

pub(super) mod nodes;

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::Client;
use parking_lot::Mutex;
use prost::Message;
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::{GatewayRoster, HistoryRequest};
use tokio::time::Instant;

use self::nodes::Nodes;
use super::config::Config;
use crate::api::Member;
use crate::core::{Error, Gateway, MemberError, Membership, Presence, Result, Roster, RosterEntry};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// A call that can use the copy waits this long for the scheduler.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(1);
/// Gateways on several machines may share an address, and so one declaration of a format. One of
/// version 0.1.3 among them drops it every second, so it counts only in a roster of this age.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// The roster and the running gateways, as the scheduler has last reported them.
#[derive(Clone, Default)]
pub(super) struct Known {
    stored: GatewayRoster,
    pub(super) roster: Roster,
    pub(super) presence: Presence,
    /// The addresses of the gateways that run or may come back: silent ones, and those of nodes.
    expected: Vec<String>,
    /// When this version of the roster was first seen.
    changed_at: Duration,
}

impl Known {
    pub(super) fn list(&self) -> Vec<Member> {
        self.roster.list(&self.presence)
    }
}

pub(super) struct Members {
    gateway: Gateway,
    client: Client,
    report: GatewayReport,
    pub(super) membership: Membership,
    /// It is `None` at a separate gateway.
    pub(super) nodes: Option<Nodes>,
    pub(super) own: RosterEntry,
    own_id: AtomicU64,
    /// Whether a change of the nodes needs most of them healthy.
    is_strict: bool,
    /// Whether the prefix had no log when this gateway started, so that no upgrade is under way.
    is_prefix_new: bool,
    known: Mutex<Known>,
    started: Instant,
}

impl Members {
    /// `report` is that by which the gateway has registered.
    pub(super) fn new(
        gateway: &Gateway,
        client: &Client,
        config: &Config,
        report: GatewayReport,
        is_node: bool,
    ) -> Members {
        let membership = Membership::new(gateway.clone(), &report.address, config.main_scheme());
        let member = config.describe(membership.own.clone());
        let address = report.address.clone();
        let mut known = Known::default();
        known.presence.update(membership.running(&[]), Duration::ZERO);
        Members {
            gateway: gateway.clone(),
            client: client.clone(),
            report,
            membership,
            nodes: is_node
                .then(|| Nodes { address: address.clone(), security: config.security.clone() }),
            own_id: member.id.into(),
            own: RosterEntry { member, address, is_node },
            is_strict: config.strict_reconfig_check,
            is_prefix_new: gateway.heads().0.sequence == 0,
            known: Mutex::new(known),
            started: Instant::now(),
        }
    }

    pub(super) fn own_id(&self) -> u64 {
        self.own_id.load(Relaxed)
    }

    pub(super) fn known(&self) -> Known {
        self.known.lock().clone()
    }

    /// The id of the member that counts as the leader; 0 without a cluster.
    pub(super) fn leader(&self, known: &Known) -> u64 {
        match self.gateway.is_cut_off() {
            true => 0,
            false => known.roster.leader(&known.presence, &self.gateway.writer_address()),
        }
    }

    pub(super) async fn refresh(&self) -> Result<Known> {
        self.exchange(None).await
    }

    /// Returns the copy if the scheduler does not answer soon.
    pub(super) async fn newest_or_known(&self) -> Known {
        match tokio::time::timeout(REFRESH_TIMEOUT, self.refresh()).await {
            Ok(Ok(newest)) => newest,
            _ => self.known(),
        }
    }

    /// Reads the stored roster, after it has proposed another if there is one.
    async fn exchange(&self, proposed: Option<GatewayRoster>) -> Result<Known> {
        let gateway =
            proposed.map(|roster| GatewayReport { roster: Some(roster), ..self.report.clone() });
        let request = HistoryRequest { gateway, ..HistoryRequest::default() };
        let records = Box::pin(self.client.history(request)).await?;
        let mut prefixes = records.registrations.unwrap_or_default().gateways.into_iter();
        let registered = prefixes.find(|own| own.prefix == self.report.prefix).unwrap_or_default();

        let mut known = self.known.lock();
        let now = self.started.elapsed();
        let stored = registered.roster.unwrap_or_default();
        if stored.version != known.stored.version {
            known.changed_at = now;
        }
        known.stored = stored;
        // The running gateways enter an unreadable roster anew.
        known.roster = Roster::decode(known.stored.members.clone()).unwrap_or_default();
        known.presence.update(self.membership.running(&registered.running), now);
        if let Some(own) = known.roster.at(&self.own.address) {
            self.own_id.store(own.member.id, Relaxed);
        }
        known.expected = [registered.running, registered.silent, known.roster.nodes()].concat();
        // A scheduler that keeps no roster lacks even this gateway's own declaration.
        let mut gateways = known.expected.iter().chain([&self.own.address]);
        let are_current = gateways.all(|address| known.roster.knows_newest_format(address));
        let has_settled = self.is_prefix_new || now - known.changed_at >= SETTLING_TIME;
        self.membership.note_formats(are_current && has_settled);
        Ok(known.clone())
    }

    /// Changes the roster. `edit` runs again if another gateway has changed it meanwhile.
    pub(super) async fn change<T>(
        &self,
        edit: &(dyn Fn(&mut Roster, &Presence) -> Result<T> + Sync),
    ) -> Result<(T, Known)> {
        let mut known = self.refresh().await?;
        loop {
            let outcome = edit(&mut known.roster, &known.presence)?;
            known.roster.declare_format(&self.own.address, &known.expected);
            // A gateway that lags behind the log may have old accounts, and keeps the stored flag.
            let lags = self.gateway.is_cut_off() || self.gateway.refusal().is_some();
            let requires_login =
                if lags { known.stored.requires_login } else { self.gateway.requires_login() };
            let members = known.roster.encode_to_vec().into();
            let mut proposed = GatewayRoster { members, requires_login, ..known.stored.clone() };
            if proposed == known.stored {
                return Ok((outcome, known));
            }
            proposed.version += 1;
            known = self.exchange(Some(proposed.clone())).await?;
            if known.stored == proposed {
                return Ok((outcome, known));
            }
            if known.stored.version < proposed.version {
                let reason = "the schedulers are too old to keep members: upgrade them";
                return Err(Error::Refused(reason.to_owned()));
            }
        }
    }

    /// Lists this gateway, also if an earlier one at its address was removed.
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

    /// Never ends.
    pub(super) async fn keep_current(&self, mut has_entered: bool) {
        loop {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            if !has_entered {
                has_entered = self.enter().await.is_ok();
            }
            // The other work of the gateway reports a scheduler that does not answer.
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
        let ((), Known { roster, presence, .. }) = self.change(&enter_again).await?;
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
            if self.is_strict {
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
            && nodes.is_catching_up(&entry.address).await?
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
