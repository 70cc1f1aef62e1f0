//! The heartbeat of a gateway, and its copy of the scheduler's registration of the prefix.
//!
//! Each heartbeat reports the gateway as running. Its answer has the breaks in history, the revoked
//! names, and the registration, which is the only list of gateways and includes the roster of
//! etcd's members.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::Client;
use parking_lot::Mutex;
use prost::Message;
use proto::flotillapb::history_request::GatewayReport;
use proto::flotillapb::{GatewayRegistration, GatewayRoster, HistoryRequest, HistoryResponse};
use security::RevokedNames;
use slog::{Logger, warn};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Config;
use crate::api::Member;
use crate::cluster::HeartbeatBreaks;
use crate::core::{Error, Presence, Result, Roster, id_of, member_of};

/// This keeps the record of breaks so young that no request has to fetch it.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(300);

/// The registration of the prefix, as the scheduler has last returned it.
#[derive(Clone, Default)]
pub(super) struct Known {
    /// The names under which the running gateways have registered.
    pub(super) running: Vec<String>,
    pub(super) presence: Presence,
    pub(super) roster: Roster,
    pub(super) requires_login: bool,
    /// The roster and that flag as they are stored, with their version.
    stored: GatewayRoster,
}

impl Known {
    pub(super) fn list(&self) -> Vec<Member> {
        self.roster.list(&self.presence)
    }

    /// The next version of the stored roster; `None` unless this copy was edited.
    fn proposal(&self) -> Option<GatewayRoster> {
        let edited = GatewayRoster {
            version: self.stored.version,
            members: self.roster.encode_to_vec().into(),
            requires_login: self.requires_login,
        };
        (edited != self.stored).then(|| GatewayRoster { version: edited.version + 1, ..edited })
    }
}

/// Exchanges the registration of one gateway with the scheduler.
pub(super) struct Registration {
    client: Client,
    own: GatewayReport,
    scheme: &'static str,
    revoked_names: RevokedNames,
    known: Mutex<Known>,
    /// Every response names this id, so it is read without a lock.
    member_id: AtomicU64,
    pub(super) breaks: Arc<Mutex<HeartbeatBreaks>>,
    started: Instant,
}

impl Registration {
    pub(super) fn new(client: &Client, own: GatewayReport, config: &Config) -> Registration {
        Registration {
            client: client.clone(),
            member_id: id_of(&own.address).into(),
            own,
            scheme: config.main_scheme(),
            revoked_names: config.security.revoked_names.clone(),
            known: Mutex::default(),
            breaks: Arc::default(),
            started: Instant::now(),
        }
    }

    /// The name under which this gateway registers.
    pub(super) fn name(&self) -> &str {
        &self.own.address
    }

    /// The member that a registered gateway is without the roster.
    pub(super) fn member(&self, name: &str) -> Member {
        member_of(name, self.scheme)
    }

    pub(super) fn member_id(&self) -> u64 {
        self.member_id.load(Relaxed)
    }

    pub(super) fn known(&self) -> Known {
        self.known.lock().clone()
    }

    /// Reads the registration, and reports nothing.
    pub(super) async fn refresh(&self) -> Result<Known> {
        self.exchange(None).await
    }

    /// Stores the changes that `edit` makes to the roster of `known`, if there are any. `edit` runs
    /// again if another gateway has changed the roster meanwhile.
    pub(super) async fn change<T>(
        &self,
        mut known: Known,
        edit: &(dyn Fn(&mut Known) -> Result<T> + Sync),
    ) -> Result<(T, Known)> {
        loop {
            let outcome = edit(&mut known)?;
            let Some(proposed) = known.proposal() else { return Ok((outcome, known)) };
            let report = GatewayReport { roster: Some(proposed.clone()), ..self.own.clone() };
            let answered = self.exchange(Some(report)).await?;
            if answered.stored == proposed {
                return Ok((outcome, answered));
            }
            if answered.stored == known.stored {
                return Err(Error::Refused("the scheduler has not stored the members".to_owned()));
            }
            known = answered;
        }
    }

    /// Sends one heartbeat. If the scheduler refuses the report, this still reads its records, and
    /// returns the refusal.
    async fn beat(&self) -> Result<Option<client::Error>> {
        match self.exchange(Some(self.own.clone())).await {
            Err(Error::Cluster(refusal)) if !refusal.is_retryable() => {
                self.refresh().await?;
                Ok(Some(refusal))
            }
            outcome => outcome.map(|_| None),
        }
    }

    /// Every report of this gateway is sent here.
    async fn report(&self, report: GatewayReport) -> client::Result<HistoryResponse> {
        let request = HistoryRequest { gateway: Some(report), ..HistoryRequest::default() };
        self.client.history(request).await
    }

    /// Updates the copies of the scheduler's records, after a report if there is one.
    async fn exchange(&self, report: Option<GatewayReport>) -> Result<Known> {
        let sent_at = Instant::now();
        let records = match report {
            Some(report) => Box::pin(self.report(report)).await?,
            None => Box::pin(self.client.history(HistoryRequest::default())).await?,
        };
        self.revoked_names.extend(&records.revoked_names);
        self.breaks.lock().update(records.breaks.unwrap_or_default(), sent_at);
        let mut prefixes = records.registrations.unwrap_or_default().gateways.into_iter();
        let registered = prefixes.find(|registered| registered.prefix == self.own.prefix);
        Ok(self.update(registered.unwrap_or_default()))
    }

    fn update(&self, registered: GatewayRegistration) -> Known {
        let names = registered.running.iter().chain([&self.own.address]);
        let members = names.map(|name| self.member(name)).collect();
        let mut known = self.known.lock();
        known.presence.update(members, self.started.elapsed());
        known.running = registered.running;
        known.stored = registered.roster.unwrap_or_default();
        known.requires_login = known.stored.requires_login;
        // The running gateways enter an unreadable roster anew.
        known.roster = Roster::decode(known.stored.members.clone()).unwrap_or_default();
        if let Some(own) = known.roster.at(self.name()) {
            self.member_id.store(own.member.id, Relaxed);
        }
        known.clone()
    }
}

/// Sends heartbeats while it exists.
pub(super) struct Heartbeat {
    pub(super) registration: Arc<Registration>,
    task: JoinSet<()>,
}

impl Heartbeat {
    /// Awaits the first heartbeat. A gateway whose report the scheduler refuses serves unprotected.
    pub(super) async fn start(registration: Registration, log: &Logger) -> Result<Heartbeat> {
        if let Some(refusal) = registration.beat().await? {
            warn!(log, "the gateway's prefix is not protected"; "reason" => %refusal);
        }
        let registration = Arc::new(registration);
        let mut task = JoinSet::new();
        task.spawn(send_heartbeats(Arc::clone(&registration)));
        Ok(Heartbeat { registration, task })
    }

    /// Ends the registration, so that commands need not wait for it to lapse.
    pub(super) async fn leave(mut self, timeout: Duration) {
        self.task.shutdown().await;
        let leaving = GatewayReport { is_leaving: true, ..self.registration.own.clone() };
        // If the report fails, the registration lapses.
        let _ = tokio::time::timeout(timeout, self.registration.report(leaving)).await;
    }
}

async fn send_heartbeats(registration: Arc<Registration>) {
    let mut sent_at = Instant::now();
    loop {
        tokio::time::sleep_until(sent_at + HEARTBEAT_INTERVAL).await;
        sent_at = Instant::now();
        // The other work of the gateway reports a scheduler that does not answer.
        let _ = registration.beat().await;
    }
}
