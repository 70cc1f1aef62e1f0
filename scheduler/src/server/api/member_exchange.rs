//! Members tell each other their addresses and the latest list that they know, beside Raft.
//!
//! Raft alone cannot do that: a member that was down needs the address of a leader that has joined
//! since before it can answer it, and a removed member gets no more entries.
//!
//! The leader also tells its time, which through Raft would cost an idle cluster its syncs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use admission::{ConnectionKind, claim_for_cluster};
use futures::future::join_all;
use parking_lot::Mutex;
use proto::boundary::FORMAT_ANY_BYTES;
use proto::flotillapb::MemberView;
use proto::flotillapb::members_client::MembersClient;
use security::Security;
use slog::{Logger, info};
use tokio::time::Instant;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use crate::core::Scheduler;
use crate::membership::{Member, MemberList};
use crate::server::driver::{Driver, Role};
use crate::server::members::configured::check_member;
use crate::server::members::registry;

const INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection is pinged after this time of silence, and has as long for the answer.
const PING_TIME: Duration = Duration::from_secs(3);
/// For this long after its last view a member of another group counts as running.
const FOREIGN_TIMEOUT: Duration = Duration::from_secs(5);

/// A channel stays after a call that has failed, because its server may only be busy.
#[derive(Default)]
struct Channels(Mutex<BTreeMap<String, Channel>>);

impl Channels {
    fn to(&self, address: &str, security: &Security) -> Option<MembersClient<Channel>> {
        let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
        let endpoint = endpoint.http2_keep_alive_interval(PING_TIME).keep_alive_timeout(PING_TIME);
        let endpoint = ConnectionKind::Server.mark(endpoint.keep_alive_while_idle(true));
        let connect = || security.connect_lazy(&endpoint);
        let channel = self.0.lock().entry(address.to_owned()).or_insert_with(connect).clone();
        Some(MembersClient::new(channel))
    }

    fn retain(&self, is_needed: impl Fn(&String) -> bool) {
        self.0.lock().retain(|address, _| is_needed(address));
    }
}

pub(super) struct MemberExchange {
    driver: Arc<Driver>,
    /// The channels to the members, and those to silent nodes.
    channels: Channels,
    claim_channels: Channels,
    /// The sender of the last view from another cluster.
    foreign: Mutex<Option<ForeignMember>>,
    log: Logger,
}

#[derive(Clone)]
struct ForeignMember {
    cluster_id: u64,
    member: Member,
    seen_at: Instant,
}

impl MemberExchange {
    pub(crate) fn new(driver: Arc<Driver>, log: Logger) -> MemberExchange {
        let (channels, claim_channels, foreign) = Default::default();
        MemberExchange { driver, channels, claim_channels, foreign, log }
    }

    /// Exchanges views at intervals, and never returns.
    pub(crate) async fn run(&self) {
        let exchanging = async {
            loop {
                self.ask_all().await;
                tokio::time::sleep(INTERVAL).await;
            }
        };
        let claiming = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                self.claim_silent_addresses().await;
            }
        };
        tokio::join!(exchanging, claiming);
    }

    /// Tells whoever has the address of a silent node that this cluster counts on it. Only a leader
    /// with a majority gets the addresses.
    async fn claim_silent_addresses(&self) {
        let list = |core: &mut Scheduler, now_ms| core.silent_addresses(now_ms);
        // Usually there is none, and then the leadership need not be confirmed.
        if !self.driver.unconfirmed(list).is_ok_and(|(_, addresses)| !addresses.is_empty()) {
            return self.claim_channels.retain(|_| false);
        }
        let addresses = self.driver.with_core(list).await.unwrap_or_default();
        self.claim_channels.retain(|address| addresses.contains(address));
        let claim = async |address: &String| {
            let mut client = self.claim_channels.to(address, &self.driver.replica.security)?;
            // The port of a node notes the claim, and a scheduler ignores a view without a sender.
            let mut request = Request::new(MemberView::default());
            claim_for_cluster(request.metadata_mut(), self.driver.known_cluster_id());
            tokio::time::timeout(ANSWER_TIMEOUT, client.exchange(request)).await.ok()
        };
        join_all(addresses.iter().map(claim)).await;
    }

    /// Exchanges views with all members; without a leader also with the addresses in the settings.
    /// Returns the ids of the members that have answered, and of this member.
    pub(super) async fn ask_all(&self) -> Vec<u64> {
        let members = &self.driver.members;
        let me = members.me().get();
        let others = members.all().into_iter().filter(|member| member.id != me);
        let mut addresses = BTreeSet::new();
        for member in others {
            members.note_question(member.id);
            addresses.insert(member.peer_address);
        }
        if *self.driver.role().borrow() == Role::NoLeader {
            addresses.extend(members.configured.other_addresses());
        }
        self.channels.retain(|address| addresses.contains(address));
        let outcomes = join_all(addresses.iter().map(|address| self.ask(address))).await;
        [me].into_iter().chain(outcomes.into_iter().flatten()).collect()
    }

    /// Returns the id of the member at `address`.
    async fn ask(&self, address: &str) -> Option<u64> {
        let mut client = self.channels.to(address, &self.driver.replica.security)?;
        let request = self.driver.own_version().attach_to(self.view());
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, client.exchange(request)).await;
        self.receive(answer.ok()?.ok()?.into_inner()).await
    }

    pub(crate) fn view(&self) -> MemberView {
        let Driver { members, replica, .. } = &*self.driver;
        let list = members.list();
        let ids = list.members.iter().map(|member| member.id);
        let registered = ids.filter(|id| replica.is_registered((*id).into()) == Ok(true)).collect();
        let cluster_id = self.driver.known_cluster_id();
        let sender = Some(members.own());
        let list = Some(list);
        let time_ms = self.driver.with_time(|leadership, _| leadership.cluster_time_ms());
        MemberView {
            cluster_id,
            sender,
            list,
            registered,
            boundary_format: FORMAT_ANY_BYTES,
            leader_time_ms: time_ms.unwrap_or(0),
            unreached: members.unreached(),
            version: None,
        }
    }

    /// A running scheduler of that other cluster, which has this address in its list.
    pub(super) fn foreign_member(&self, cluster_id: u64) -> Option<Member> {
        let foreign = self.foreign.lock().clone()?;
        let is_running = foreign.seen_at.elapsed() < FOREIGN_TIMEOUT;
        (foreign.cluster_id == cluster_id && is_running).then_some(foreign.member)
    }

    /// Takes the view of another member and returns its id; `None` if the view is invalid or from
    /// another group.
    pub(super) async fn receive(&self, view: MemberView) -> Option<u64> {
        let sender = view.sender?;
        let list = view.list?;
        let members = &self.driver.members;
        let me = members.me().get();
        let known = members.list();
        let ours = self.driver.known_cluster_id();
        // Groups whose first members have the same names have the same id.
        let is_foreign = list.group_id != known.group_id
            || (ours != 0 && view.cluster_id != 0 && ours != view.cluster_id);
        check_member(&sender).ok()?;
        if is_foreign && view.cluster_id != 0 {
            *self.foreign.lock() = Some(ForeignMember {
                cluster_id: view.cluster_id,
                member: sender.clone(),
                seen_at: Instant::now(),
            });
        }
        if is_foreign || sender.id == me {
            return None;
        }
        // Only a member that has stored entries is registered. If this one is registered and has
        // none, it has lost its disk.
        let is_new = ours == 0 && known.version == 0;
        if is_new && view.registered.contains(&me) && self.driver.replica.is_pristine().await {
            let error = registry::lost_disk(&members.own().name, &sender.name);
            self.driver.stop(&error.to_string());
            return None;
        }
        self.driver.with_time(|leadership, _| leadership.observe_cluster_time(view.leader_time_ms));
        self.adopt(list).await;
        let id = sender.id;
        members.note_contact(id);
        members.note_unreached(id, view.unreached);
        members.note_address(sender);
        Some(id)
    }

    /// Uses a committed list from now on, if it is later than the known one.
    pub(crate) async fn adopt(&self, list: MemberList) {
        if list.version <= self.driver.members.list().version {
            return;
        }
        let describe = |member: &Member| format!("{} ({:?})", member.name, member.state());
        let text = list.members.iter().map(describe).collect::<Vec<_>>().join(", ");
        let driver = Arc::clone(&self.driver);
        let log = self.log.clone();
        let save = move || match driver.members.adopt(driver.replica.engine(), list) {
            Ok(true) => info!(log, "members changed"; "members" => text),
            Ok(false) => {}
            Err(error) => driver.stop(&error.to_string()),
        };
        // Fails only if the runtime is shutting down.
        let _ = tokio::task::spawn_blocking(save).await;
    }
}
