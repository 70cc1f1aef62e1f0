//! Calls that every node answers itself, also without a cluster.

use std::time::Duration;

use proto::internalpb::node_control_client::NodeControlClient;
use proto::internalpb::{
    DescribeNodeRequest, FoundRequest, LeaveLostGroupRequest, NodeDescription,
};
use security::Security;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::clock::Deadline;
use crate::connection::{CALL_TIMEOUT, connect_lazily, describe, within};
use crate::error::Error;

/// Time for a node to describe itself.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(1);

/// One node.
#[derive(Clone, Copy)]
pub struct Control<'a> {
    /// Its address.
    pub address: &'a str,
    /// The certificates of the caller.
    pub security: &'a Security,
}

impl Control<'_> {
    fn client(&self) -> Result<NodeControlClient<Channel>, Status> {
        let channel = connect_lazily(self.address, self.security);
        Ok(NodeControlClient::new(channel.map_err(Status::invalid_argument)?))
    }

    /// Returns `None` if the server is no node.
    pub async fn describe(&self) -> Result<Option<NodeDescription>, Status> {
        match within(DESCRIBE_TIMEOUT, self.client()?.describe(DescribeNodeRequest {})).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(None),
            answer => answer.map(Some),
        }
    }

    /// Makes an empty node found a cluster, and waits for the nodes that it lists. Returns their
    /// number, or 0 if the node has a cluster already.
    pub async fn found(&self, awaits_restore: bool, deadline: &Deadline<'_>) -> Result<u32, Error> {
        loop {
            let request = FoundRequest { awaits_restore };
            let asked = async { within(CALL_TIMEOUT, self.client()?.found(request)).await };
            let status = match asked.await {
                Ok(response) => return Ok(response.nodes),
                Err(status) => status,
            };
            let is_passing = [Code::Unavailable, Code::Unknown].contains(&status.code());
            if !is_passing || self.security.diagnose(self.address, &status).await.is_some() {
                return Err(self.error(&status).await);
            }
            deadline.next_poll(|| format!("{}: {}", self.address, describe(&status))).await?;
        }
    }

    /// Makes a node discard its scheduler, and waits until it has started again.
    pub async fn leave_lost_group(
        &self,
        request: LeaveLostGroupRequest,
        deadline: &Deadline<'_>,
    ) -> Result<(), Error> {
        let asked = async { within(CALL_TIMEOUT, self.client()?.leave_lost_group(request)).await };
        let before = match asked.await {
            Ok(before) => before,
            Err(status) => return Err(self.error(&status).await),
        };
        let has_restarted = |now: NodeDescription| now.process_id != before.process_id;
        while !self.describe().await.is_ok_and(|now| now.is_some_and(has_restarted)) {
            deadline.next_poll(|| format!("the node at {} restarts", self.address)).await?;
        }
        Ok(())
    }

    async fn error(&self, status: &Status) -> Error {
        let address = self.address;
        let diagnosis = self.security.diagnose(address, status).await;
        let reason = diagnosis.unwrap_or_else(|| describe(status));
        match status.code() {
            Code::Unimplemented => Error::refused(format!("{address} is no node")),
            Code::PermissionDenied => Error::PermissionDenied(reason),
            Code::FailedPrecondition | Code::InvalidArgument => Error::refused(reason),
            _ => client::Error::Unreachable(format!("{address}: {reason}")).into(),
        }
    }
}
