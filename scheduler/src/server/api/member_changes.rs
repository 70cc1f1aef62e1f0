//! Serves requests to add and remove members, and takes the steps of [`crate::membership`] while
//! this member leads. It also runs the core's loop for nodes, which asks for such changes too.

use std::sync::Arc;
use std::time::Duration;

use proto::cluster_version::VersionReport;
use proto::flotillapb::members_server::Members as MembersService;
use proto::flotillapb::{JoinRequest, JoinResponse, MemberView};
use raft::Term;
use raftstore::command::WriteResult;
use security::is_unspecified;
use slog::Logger;
use tonic::{Request, Response, Status};

use super::member_exchange::MemberExchange;
use crate::core::{self, Group, Scheduler, ServerId};
use crate::membership::{self, ChangeError, Member, MemberList, ReadError, Step};
use crate::server::driver::{Driver, Refusal, Role};
use crate::server::error::Error;
use crate::server::error_map::status;
use crate::server::members::configured::{bare, check_member};
use crate::server::members::registry;

const STEP_INTERVAL: Duration = Duration::from_millis(100);
const NODES_INTERVAL: Duration = Duration::from_millis(500);
/// Within this time, stores and clients have asked for the members and learned of a new one.
const LEARNING_TIME: Duration = Duration::from_secs(5);

pub(crate) struct MemberChanges {
    driver: Arc<Driver>,
    exchange: MemberExchange,
}

impl MemberChanges {
    pub(crate) fn new(driver: Arc<Driver>, log: Logger) -> MemberChanges {
        MemberChanges { exchange: MemberExchange::new(Arc::clone(&driver), log), driver }
    }

    /// Returns when this member was removed, runs on an old copy, or cannot read the list.
    pub(crate) async fn run(&self) -> Error {
        let stepping = async {
            loop {
                if let Err(error) = self.step().await {
                    return error;
                }
                tokio::time::sleep(STEP_INTERVAL).await;
            }
        };
        tokio::select! {
            error = stepping => error,
            () = self.exchange.run() => unreachable!("it never returns"),
            () = self.tend_nodes() => unreachable!("it never returns"),
        }
    }

    /// Runs the loop for nodes while this member leads, and never returns.
    async fn tend_nodes(&self) {
        loop {
            tokio::time::sleep(NODES_INTERVAL).await;
            if self.serving().is_some() {
                // The next round decides anew.
                let _ = self.tend_nodes_once().await;
            }
        }
    }

    async fn tend_nodes_once(&self) -> Result<(), Refusal> {
        let group = self.driver.group().await?;
        let decided_on = group.list.clone();
        let tend = move |core: &mut Scheduler, now_ms| core.tend_nodes(&group, now_ms);
        let Some(change) = self.driver.change_early(tend).await? else { return Ok(()) };
        let follow = |list: &_, running: &_| membership::follow(list, &decided_on, change, running);
        self.change(follow).await.map(drop)
    }

    /// Follows the replica's list, version and revoked names; on the leader, takes one step.
    async fn step(&self) -> Result<(), Error> {
        let Driver { members, replica, .. } = &*self.driver;
        let region = replica.region_status().await;
        let list = self.stored_list()?;
        self.exchange.adopt(list.clone()).await;
        members.check_not_removed()?;
        self.driver.record_required_version().await?;
        self.driver.follow_revocations()?;
        let Some(region) = region else { return Ok(()) };
        let term = region.raft.term;
        if self.serving() != Some(term) || list.version == 0 {
            return Ok(());
        }
        self.check_not_old_copy(term).await?;
        // A running voter leaves only when stores and clients can find the group without it.
        let is_findable = membership::most_stay_among(&list, &members.known_for(LEARNING_TIME));
        let deferred: Vec<u64> = match is_findable {
            true => Vec::new(),
            false => self.driver.active().iter().map(|id| id.get()).collect(),
        };
        let mut steps = membership::steps(&list, &region, &deferred);
        // A member that has announced other addresses gets them written into the list.
        for member in &list.members {
            let announced = members.as_announced(member);
            if !list.members.contains(&announced) {
                steps.push(Step::Write(membership::with_member(&list, announced)));
            }
        }
        for step in steps {
            let is_taken = match step {
                Step::ChangePeer(change) => replica.change_peer(&region, change).await.is_ok(),
                Step::Write(next) => self.write(term, &list, next).await,
            };
            if is_taken {
                break;
            }
        }
        Ok(())
    }

    /// Fails if this leader's log lacks a committed list. Then its data are from before that
    /// change, and the later members can elect a second leader.
    async fn check_not_old_copy(&self, term: Term) -> Result<(), Error> {
        let Driver { members, replica, .. } = &*self.driver;
        let known = members.list().version;
        let is_behind = || -> Result<bool, ReadError> {
            Ok(membership::read(replica.engine())?.map_or(0, |list| list.version) < known)
        };
        if !is_behind()? {
            return Ok(());
        }
        // A follower may apply a list first. After any write, all earlier entries are applied here.
        let barrier = registry::registration(&[members.me()]);
        if replica.write(term, barrier).await.is_ok() && is_behind()? {
            return Err(Error::OldCopy(members.own().name));
        }
        Ok(())
    }

    /// Refuses the recovery of a cluster of which another group is known to be running.
    pub(super) fn check_no_other_group(&self, cluster_id: u64) -> Result<(), Refusal> {
        let Some(Member { name, peer_address, .. }) = self.exchange.foreign_member(cluster_id)
        else {
            return Ok(());
        };
        Err(refused(format!(
            "scheduler {name} of cluster {cluster_id} is still running at {peer_address}. If \
             `flotilla members` shows a leader there, remove the lost member there and start it \
             with --join and an empty directory; otherwise stop all earlier members first"
        )))
    }

    fn serving(&self) -> Option<Term> {
        match *self.driver.role().borrow() {
            Role::Serving(term) => Some(term),
            _ => None,
        }
    }

    /// The list in this member's replica; if there is none, the one that it knows.
    fn stored_list(&self) -> Result<MemberList, ReadError> {
        let stored = membership::read(self.driver.replica.engine())?;
        Ok(stored.unwrap_or_else(|| self.driver.members.list()))
    }

    /// Returns whether `next` is known to have replaced `current`.
    async fn write(&self, term: Term, current: &MemberList, next: MemberList) -> bool {
        let outcome = self.driver.replica.write(term, membership::request(current, &next)).await;
        let is_written = matches!(outcome, Ok(WriteResult::Swapped { swapped: true, .. }));
        if is_written {
            self.exchange.adopt(next).await;
        }
        is_written
    }

    /// Decides on the list, given the ids of the running members; returns the list afterwards.
    async fn change(
        &self,
        decide: impl FnOnce(&MemberList, &[u64]) -> Result<Option<MemberList>, ChangeError>,
    ) -> Result<MemberList, Refusal> {
        let term = self.serving().ok_or(Refusal::NotLeader)?;
        let running = self.exchange.ask_all().await;
        let list = self.stored_list().map_err(refused)?;
        self.driver.replica.confirm(term).await.map_err(|_| Refusal::NotLeader)?;
        let Some(next) = decide(&list, &running).map_err(refused)? else { return Ok(list) };
        // After `NotLeader` the request is repeated, and decided on the list that is stored by
        // then.
        if self.write(term, &list, next.clone()).await { Ok(next) } else { Err(Refusal::NotLeader) }
    }

    /// Begins the removal of a member that an administrator has asked for.
    pub(crate) async fn remove(&self, id: u64) -> Result<(), Refusal> {
        let list = self.change(|list, running| membership::remove(list, id, running)).await?;
        let group = Group { list, ..Group::default() };
        self.driver.change(move |core, _| Ok((core.note_removed_member(id, &group), ()))).await
    }
}

fn refused(reason: impl ToString) -> Refusal {
    core::Error::Refused(reason.to_string()).into()
}

#[tonic::async_trait]
impl MembersService for MemberChanges {
    async fn join(
        &self,
        mut request: Request<JoinRequest>,
    ) -> Result<Response<JoinResponse>, Status> {
        let version = VersionReport::take_from(&mut request).version;
        let admitted =
            self.driver.with_core(|core, _| core.admit_version("this scheduler", version));
        admitted.await.map_err(status)?.map_err(|too_old| status(too_old.into()))?;
        let JoinRequest { member, used_address, .. } = request.into_inner();
        let new = member.filter(|member| member.join_token != 0);
        let new = new.ok_or_else(|| Status::invalid_argument("a member with a token is needed"))?;
        check_member(&new).map_err(Status::invalid_argument)?;
        let used = bare(&used_address).map_err(Status::invalid_argument)?;
        if is_unspecified(&new.peer_address) {
            return Err(Status::invalid_argument(format!(
                "other members cannot connect to {}: set --advertise-url",
                new.peer_address
            )));
        }
        let decide = |list: &MemberList, running: &[u64]| {
            let mut list = list.clone();
            // A single member on all interfaces is known by the address that has reached it.
            if let [Member { peer_address, client_url, .. }] = &mut list.members[..]
                && is_unspecified(&self.driver.members.own().peer_address)
            {
                *client_url = format!("http://{used}");
                *peer_address = used;
            }
            membership::join(&list, &new, running)
        };
        let list = self.change(decide).await.map_err(status)?;
        Ok(Response::new(JoinResponse { list: Some(list) }))
    }

    async fn exchange(
        &self,
        mut request: Request<MemberView>,
    ) -> Result<Response<MemberView>, Status> {
        let version = VersionReport::take_from(&mut request);
        let Some(id) = self.exchange.receive(request.into_inner()).await else {
            return Err(Status::failed_precondition("the sender is not of this group"));
        };
        self.driver.note_version(ServerId::Scheduler(id), version);
        Ok(Response::new(self.exchange.view()))
    }
}
