//! Describes the group of schedulers to the core, which decides about nodes.

use proto::internalpb::{Absence, Machines};
use raftstore::RegionStatus;
use raftstore::membership::is_voter;

use super::{Driver, Refusal};
use crate::core::Group;
use crate::membership::MemberList;

impl Driver {
    /// The group as this member sees it. Only the view of the leader is of use.
    pub(in crate::server) async fn group(&self) -> Result<Group, Refusal> {
        let region = self.replica.region_status().await.ok_or_else(|| self.refusal())?;
        Ok(self.group_in(&region))
    }

    pub(in crate::server) fn group_in(&self, region: &RegionStatus) -> Group {
        let voters = region.region.peers.iter().filter(|peer| is_voter(peer));
        Group {
            list: MemberList { members: self.members.all(), ..self.members.list() },
            leader: self.members.me().get(),
            voters: voters.map(|peer| peer.id).collect(),
            active: self.active().iter().map(|member| member.get()).collect(),
            broken_links: self.members.broken_links(),
        }
    }

    /// Lists the machines, and whether each may fail.
    pub(in crate::server) async fn machines(
        &self,
        absences: &[Absence],
    ) -> Result<Machines, Refusal> {
        let group = self.group().await?;
        self.walk(|core, now_ms| Ok(core.begin_survey(&group, absences, now_ms))).await
    }
}
