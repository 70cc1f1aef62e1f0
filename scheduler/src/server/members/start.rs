//! Finds out which member a process is: from its data directory, or if that is empty, by creating a
//! group or joining one.

use std::time::Duration;

use admission::ConnectionKind;
use engine::{Cf, Engine};
use proto::cluster_version::VersionReport;
use proto::flotillapb::members_client::MembersClient;
use proto::flotillapb::{JoinRequest, SchedulerIdent};
use raftstore::store::{IdentError, format, read_ident};
use security::Security;
use slog::{Logger, info, warn};
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use super::configured::ConfiguredMembers;
use super::{Members, random, registry};
use crate::membership::{Member, MemberList};
use crate::server::error::Error;

/// Column family in which an earlier, unreplicated scheduler kept its records.
const EARLIER_FAMILY: Cf = Cf::Default;
/// Time for one attempt to join; longer than a member waits for a leader.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
const JOIN_PAUSE: Duration = Duration::from_secs(1);

/// The member that a data directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMember {
    pub group_id: u64,
    pub id: u64,
    /// One of several first members has its name only in its settings, until the list is stored.
    pub name: Option<String>,
    /// Whether the directory has a list of the members that has been stored in the group.
    pub has_list: bool,
}

/// Reads which member an engine belongs to; `None` if no process has got an id in it.
pub fn stored_member(engine: &dyn Engine) -> Result<Option<StoredMember>, Error> {
    let Some(ident) = read_ident(engine)? else { return check_empty(engine).map(|()| None) };
    let list = ident.scheduler.as_ref().and_then(|own| own.list.as_ref());
    Ok(Some(StoredMember {
        group_id: ident.cluster_id,
        id: ident.store_id,
        has_list: list.is_some_and(|list| list.version > 0),
        name: ident.scheduler.map(|own| own.name),
    }))
}

/// Finds this member's identity, and writes it to an empty engine. Refuses the data of any other
/// member.
pub(crate) async fn identify(
    configured: ConfiguredMembers,
    security: &Security,
    engine: &dyn Engine,
    log: &Logger,
) -> Result<Members, Error> {
    let Some(ident) = read_ident(engine)? else {
        check_empty(engine)?;
        return match configured.join.is_empty() {
            true => create(configured, security, engine).await,
            false => join(configured, security, engine, log).await,
        };
    };
    let own = configured.own();
    let is_own = match &ident.scheduler {
        Some(SchedulerIdent { name, .. }) if *name != own.name => {
            return Err(Error::Foreign(format!("it belongs to another member: use --name {name}")));
        }
        Some(SchedulerIdent { list: Some(list), .. }) if list.version > 0 => {
            let members = Members::new(configured, ident.store_id, list.clone());
            members.check_not_removed()?;
            return Ok(members);
        }
        // One of several first members has a group, so `join` is meant for another of them.
        _ if !configured.join.is_empty() && configured.is_alone() => {
            let reason = "it belongs to a scheduler that was started without --join; start it as \
                          before, or join with an empty directory";
            return Err(Error::Foreign(reason.to_owned()));
        }
        Some(_) => configured.is_alone(),
        None => (ident.cluster_id, ident.store_id) == (configured.digest(), own.id),
    };
    if !is_own {
        let reason = "it belongs to another member, or to a scheduler of other members; start it \
                      with its earlier --name and --peers, and add members with --join";
        return Err(Error::Foreign(reason.to_owned()));
    }
    let list = configured.first_list(ident.cluster_id);
    Ok(Members::new(configured, ident.store_id, list))
}

/// Creates the identity of one of the group's first members.
async fn create(
    configured: ConfiguredMembers,
    security: &Security,
    engine: &dyn Engine,
) -> Result<Members, Error> {
    let is_alone = configured.is_alone();
    // A single member can ask nobody whether it had a disk before. With a random id, the group that
    // has grown from an earlier one does not take it for its member.
    let group_id = if is_alone { random() } else { configured.digest() };
    let me = configured.own().id;
    let list = configured.first_list(group_id);
    let members = Members::new(configured, me, list);
    if is_alone {
        members.save(engine, members.list())?;
    } else {
        registry::check_not_registered(&members, security).await?;
        format(engine, group_id, members.me())?;
    }
    Ok(members)
}

/// Asks the members in `join` in turn, until the group accepts or refuses this process.
async fn join(
    configured: ConfiguredMembers,
    security: &Security,
    engine: &dyn Engine,
    log: &Logger,
) -> Result<Members, Error> {
    let own = Member { join_token: random(), ..configured.own().clone() };
    let addresses = configured.join.clone();
    for address in addresses.iter().filter(|address| **address != own.peer_address).cycle() {
        let answer = tokio::time::timeout(JOIN_TIMEOUT, ask_to_join(address, &own, security)).await;
        match answer.unwrap_or_else(|_| Err(Status::unavailable("timed out"))) {
            Ok((me, list)) => {
                let members = Members::new(configured, me, list);
                members.save(engine, members.list())?;
                info!(log, "joining the group"; "member_id" => me);
                return Ok(members);
            }
            Err(status) => match status.code() {
                Code::InvalidArgument => return Err(Error::Join(status.message().to_owned())),
                Code::Unimplemented => {
                    return Err(Error::Join(format!("{address} is not a scheduler")));
                }
                _ => warn!(log, "cannot join yet; trying again"; "address" => address,
                    "reason" => status.message()),
            },
        }
        tokio::time::sleep(JOIN_PAUSE).await;
    }
    Err(Error::Join("--join names only this process; give it an --addr of its own".to_owned()))
}

/// Returns the new member's id, and a list that contains it.
async fn ask_to_join(
    address: &str,
    own: &Member,
    security: &Security,
) -> Result<(u64, MemberList), Status> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| Status::invalid_argument(format!("{address}: {error}")))?;
    let request =
        JoinRequest { member: Some(own.clone()), used_address: address.to_owned(), version: None };
    let request = VersionReport::own(None).attach_to(request);
    let endpoint = ConnectionKind::Server.mark(endpoint);
    let response = MembersClient::new(security.connect_lazy(&endpoint)).join(request).await?;
    let list = response.into_inner().list.unwrap_or_default();
    let me = list.members.iter().find(|member| member.join_token == own.join_token);
    let me = me.ok_or_else(|| Status::internal("the answer lacks the new member"))?.id;
    Ok((me, list))
}

/// Refuses data without an identity.
fn check_empty(engine: &dyn Engine) -> Result<(), Error> {
    let has_data = |cf| engine.snapshot().iter(cf, engine::KeyRange::all()).seek_to_first();
    if has_data(EARLIER_FAMILY)? {
        return Err(earlier_version());
    }
    for cf in Cf::ALL {
        if has_data(cf)? {
            return Err(IdentError::Lost.into());
        }
    }
    Ok(())
}

/// Error for data that an unreplicated scheduler wrote.
pub(crate) fn earlier_version() -> Error {
    Error::Foreign(
        "it was written by an earlier version, whose scheduler was not replicated; start with an \
         empty directory"
            .to_owned(),
    )
}
