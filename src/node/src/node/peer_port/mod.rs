//! Closes the peer port of a node with etcd's flags while etcd's API asks for passwords.
//!
//! Without verified certificates, a member is whoever listens at a member's address, as in etcd.
//! Each has a [`PeerSecret`] of its own, and asks those addresses for the digests of the others. So
//! no secret is shared, and a member that is added, emptied or restored needs none to begin with.
//!
//! `access` decides when the port is closed, and the `record` outlasts a restart. The port's
//! [`admission::MemberCheck`] checks the calls.
//!
//! Tests: `tests/processes/peer_port.rs`.

mod access;
mod record;

use std::collections::BTreeSet;
use std::convert::identity;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use admin::nodes::control::Control;
use admission::{MemberCheck, PeerAccess};
use client::{Client, Settings};
use etcd::server::LoginState;
use futures::FutureExt;
use futures::future::join_all;
use proto::flotillapb::HistoryRequest;
use security::{Address, PeerSecret, host_port};
use slog::{Logger, info, warn};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::access::Servers;
use self::record::Record;
use super::options::{Options, has_cluster};
use super::shared::Node;
use crate::error::Error;

const SECRET_FILE: &str = "peer-secret";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Any caller can make the node ask its members again, but not more often than this.
const PAUSE: Duration = Duration::from_millis(50);

/// Gives the roles the secret of the directory, or a new one, unless certificates protect the port.
pub(crate) fn give_secret(options: &mut Options) -> Result<(), Error> {
    if options.node.verify_peers && !options.store.security.accepts_plaintext() {
        return Ok(());
    }
    let path = options.node.data_dir.join(SECRET_FILE);
    let secret = match PeerSecret::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => PeerSecret::generate(),
        read => read,
    };
    let security = options.store.security.with_peer_secret(secret.map_err(Error::file(&path))?);
    options.scheduler.security = security.clone();
    options.gateway.security = security.clone();
    options.store.security = security;
    Ok(())
}

/// Writes a file that only its owner can read, unless it exists.
fn save_secret(dir: &Path, secret: &PeerSecret) -> Result<(), Error> {
    let path = dir.join(SECRET_FILE);
    let draft = path.with_extension("draft");
    let write = || -> io::Result<()> {
        let mut file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        writeln!(file, "{}", secret.expose())?;
        file.sync_all()?;
        fs::rename(&draft, &path)
    };
    if path.exists() { Ok(()) } else { write().map_err(Error::file(&path)) }
}

#[derive(Clone, PartialEq)]
struct Knowledge {
    record: Record,
    /// Whether the cluster has told the addresses of its servers since this node has started.
    has_list: bool,
    /// Whether each listed address has been asked, even if it has not answered.
    has_asked_all: bool,
}

impl Knowledge {
    fn servers(&self) -> Servers {
        match self.record.server_without_secret() {
            Some(address) => Servers::NeedOpenPort(format!(
                "the server at {address} was not started with etcd's flags"
            )),
            None if self.has_list && self.has_asked_all => Servers::ShowSecrets,
            None => Servers::Unknown,
        }
    }
}

pub(super) struct PeerPort {
    node: Arc<Node>,
    secret: PeerSecret,
    known: watch::Sender<Knowledge>,
    /// The record as it was found in the directory.
    loaded: Option<Record>,
    log: Logger,
}

impl PeerPort {
    /// Restricts the port as it was restricted at the last stop. It must be called before any role
    /// starts. Returns `None` if the node has no secret.
    pub(super) fn begin(node: &Arc<Node>, log: &Logger) -> Result<Option<PeerPort>, Error> {
        let Some(secret) = node.security().peer_secret().cloned() else { return Ok(None) };
        let options = &node.options;
        let dir = &options.node.data_dir;
        // A node that starts anew ignores the record, which may be that of an earlier cluster.
        let resumes = has_cluster(dir) && options.etcd_data.is_none();
        let loaded = if resumes { Record::load(dir)? } else { None };
        let record = loaded.clone().unwrap_or_else(|| {
            let first = options.gateway.initial_cluster.iter().flat_map(|it| it.addresses.clone());
            let listed = first.chain(options.listed()).collect();
            Record { is_closed: options.etcd_requires_login, listed, ..Record::default() }
        });
        node.port.acceptor.member_check.set_digests(record.admitted());
        if record.is_closed {
            node.port.acceptor.set_peer_access(PeerAccess::Closed);
        }
        let known = Knowledge { record, has_list: false, has_asked_all: false };
        let known = watch::Sender::new(known);
        Ok(Some(PeerPort { node: node.clone(), secret, known, loaded, log: log.clone() }))
    }

    /// Never ends.
    pub(super) async fn run(self) {
        tokio::join!(self.follow_list(), self.follow_digests(), self.decide(), self.save());
    }

    fn member_check(&self) -> &MemberCheck {
        &self.node.port.acceptor.member_check
    }

    fn change(&self, change: impl FnOnce(&mut Knowledge)) {
        self.known.send_if_modified(|known| {
            let before = known.clone();
            change(known);
            self.member_check().set_digests(known.record.admitted());
            *known != before
        });
    }

    /// Asks the scheduler and not the gateway, which may need a member that is not admitted yet.
    async fn follow_list(&self) {
        let own = [self.node.options.address().to_owned()];
        let mut store = self.node.store.subscribe();
        loop {
            // The store logs why the cluster does not answer. After an error the node connects
            // anew, because a recovery changes the id of the cluster.
            let connecting = Client::connect_with(&own, Settings::default(), self.node.security());
            if let Ok(client) = Box::pin(connecting).await {
                while Box::pin(self.read_list(&client)).await.is_ok() {
                    let _ = timeout(POLL_INTERVAL, store.changed()).await;
                }
            }
            let _ = timeout(POLL_INTERVAL, store.changed()).await;
        }
    }

    async fn read_list(&self, client: &Client) -> client::Result<()> {
        // The first stores of a new cluster have registered when this one has started.
        let is_founded = self.node.store.borrow().is_some();
        let history = client.history(HistoryRequest::default()).await?;
        let registrations = history.registrations.unwrap_or_default().gateways;
        let prefix = &self.node.options.gateway.prefix;
        let members = etcd::MemberAddresses::of(&registrations, prefix);
        if !self.node.options.node.serve_etcd {
            // No gateway reads the accounts for this node, so it relies on those of the others.
            let own = registrations.iter().filter(|registered| registered.prefix == *prefix);
            let is_required = own.flat_map(|own| &own.roster).any(|roster| roster.requires_login);
            let login = LoginState { is_required, is_current: members.is_complete };
            self.node.login.send_replace(Some(login));
        }
        let mut listed = BTreeSet::from_iter(members.listed);
        listed.extend(client.stores().await?.into_iter().map(|store| store.address));
        listed.extend(client.scheduler().addresses().iter().map(|url| host_port(url)));
        listed.retain(|address| !address.is_empty());
        self.change(|known| {
            if !members.is_complete {
                listed.extend(known.record.listed.clone());
            }
            known.has_asked_all &= listed.is_subset(&known.record.listed);
            known.has_list = is_founded;
            known.record.listed = listed;
            known.record.removed = BTreeSet::from_iter(members.removed);
        });
        Ok(())
    }

    /// Makes no calls while it has all digests, and no caller shows another secret.
    async fn follow_digests(&self) {
        let mut changes = self.known.subscribe();
        loop {
            let listed = self.known.borrow().record.listed.clone();
            join_all(listed.iter().map(|address| Box::pin(self.ask(address)))).await;
            self.change(|known| {
                known.has_asked_all = known.record.listed.is_subset(&listed);
                // A member that has moved must be known at its new address first.
                if known.has_asked_all {
                    known.record.forget_unlisted();
                }
            });
            sleep(PAUSE).await;
            let lacks_digest = !self.known.borrow().record.has_all_digests();
            tokio::select! {
                () = self.member_check().unknown_secret.notified() => {}
                () = sleep(POLL_INTERVAL), if lacks_digest => {}
                () = changes.wait_for(|known| known.record.listed != listed).map(drop) => {}
            }
        }
    }

    /// A server that does not answer keeps its last digest.
    async fn ask(&self, address: &str) {
        let digest = if Address::parse(address).is_err() {
            // Only a separate gateway registers without an address.
            None
        } else {
            let asked = Control { address, security: self.node.security() };
            let Ok(answer) = asked.describe().await else { return };
            answer.map(|node| node.secret_digest).filter(|digest| !digest.is_empty())
        };
        self.change(|known| drop(known.record.digests.insert(address.to_owned(), digest)));
    }

    async fn decide(&self) {
        let mut logins = self.node.login.subscribe();
        let mut changes = self.known.subscribe();
        let mut last_obstacle = None;
        loop {
            let login = *logins.borrow_and_update();
            let servers = changes.borrow_and_update().servers();
            let before = self.member_check().access();
            let access = access::next(before, login, &servers);
            self.node.port.acceptor.set_peer_access(access);
            let is_closed = access == PeerAccess::Closed;
            self.change(|known| known.record.is_closed = is_closed);
            if is_closed != (before == PeerAccess::Closed) {
                let callers = if is_closed { "only members" } else { "everybody" };
                info!(self.log, "the peer port now serves {callers}");
            }
            let should_close = !is_closed && login.is_some_and(|login| login.is_required);
            let obstacle = match servers {
                Servers::NeedOpenPort(reason) if should_close => Some(reason),
                _ => None,
            };
            if let Some(reason) = obstacle.as_ref().filter(|_| obstacle != last_obstacle) {
                warn!(self.log, "the peer port serves all data without a password";
                    "reason" => reason);
            }
            last_obstacle = obstacle;
            // The senders outlive this loop, so neither fails.
            tokio::select! {
                _ = logins.changed() => {}
                _ = changes.changed() => {}
                () = sleep(POLL_INTERVAL), if is_closed => {}
            }
        }
    }

    /// A node must run with a full disk too, so a write that fails is repeated later.
    async fn save(&self) {
        let mut changes = self.known.subscribe();
        let mut saved = self.loaded.clone();
        let mut has_failed = false;
        loop {
            let record = changes.borrow_and_update().record.clone();
            let changed = Some(record.clone()).filter(|record| Some(record) != saved.as_ref());
            let dir = self.node.options.node.data_dir.clone();
            let secret = self.secret.clone();
            let writing = tokio::task::spawn_blocking(move || {
                save_secret(&dir, &secret)?;
                changed.map_or(Ok(()), |record| record.save(&dir))
            });
            let Err(error) = writing.await.map_err(Error::failed).and_then(identity) else {
                saved = Some(record);
                has_failed = false;
                // The sender is a part of `self`, so this does not fail.
                let _ = changes.changed().await;
                continue;
            };
            if !std::mem::replace(&mut has_failed, true) {
                warn!(self.log, "cannot save the state of the peer port"; "reason" => %error);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
