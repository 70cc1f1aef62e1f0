//! What the backup process tells the scheduler: how far its backup reaches, and which versions it
//! needs.

use client::timestamp::physical_ms;
use proto::barriers::of_backup;
use proto::flotillapb::history_request::BackupReport;
use proto::flotillapb::{BackupRegistration, HistoryRequest, HistoryResponse};

use crate::cluster::Cluster;
use crate::error::Result;
use crate::notice::ChainEnd;

/// A backup process that has reported within this time is taken for running.
const RUNNING_MS: u64 = 30_000;

pub(super) struct Registration<'a> {
    cluster: &'a dyn Cluster,
    /// What the next report says.
    pub(super) own: BackupRegistration,
    /// An unfinished copy needs the versions from this timestamp on.
    pub(super) held_by_copy: Option<u64>,
}

impl<'a> Registration<'a> {
    pub(super) fn new(cluster: &'a dyn Cluster, own: BackupRegistration) -> Registration<'a> {
        Registration { cluster, own, held_by_copy: None }
    }

    /// Registers a chain that goes on from `position`, whatever the scheduler knows so far.
    pub(super) async fn begin(&mut self, position: u64) -> Result<HistoryResponse> {
        self.own.read = position;
        self.send(position, None).await
    }

    /// Holds the versions from `position` on. The scheduler ignores the report if it does not know
    /// that the backup process has got there, which [`Registration::check`] then shows.
    pub(super) async fn report(&self, position: u64) -> Result<HistoryResponse> {
        self.send(position, Some(position)).await
    }

    /// Sends a report that holds the versions from `held` on. If `continues` is given, the
    /// scheduler accepts it only if it knows that the backup process has read that far.
    async fn send(&self, held: u64, continues: Option<u64>) -> Result<HistoryResponse> {
        let reported = self.cluster.timestamp().await?;
        let report = BackupReport {
            backup: Some(BackupRegistration { reported, ..self.own.clone() }),
            continues: continues.unwrap_or(0),
            held: self.held_by_copy.unwrap_or(held),
        };
        let request = HistoryRequest { backup: Some(report), ..HistoryRequest::default() };
        Ok(self.cluster.history(request).await?)
    }

    /// Tells why a chain cannot go on if the cluster does not know its end. When all directories of
    /// a cluster are replaced by older copies, no break is recorded, and only this check notices.
    pub(super) fn check(&self, history: &HistoryResponse, position: u64) -> Option<ChainEnd> {
        match self.find(history) {
            None => Some(ChainEnd::NotRegistered),
            Some(registered) if registered.read < position => Some(ChainEnd::ClusterWentBack),
            Some(_) => None,
        }
    }

    /// Whether another directory has the same id, because one is a copy of the other.
    pub(super) fn is_id_used_elsewhere(&self, history: &HistoryResponse) -> bool {
        let Some(registered) = self.find(history) else { return false };
        let is_running = !registered.is_stopped
            && physical_ms(registered.reported) + RUNNING_MS > history.timestamp_ms;
        let is_ahead = registered.written > self.own.written;
        registered.location != self.own.location && (is_running || is_ahead)
    }

    fn find<'h>(&self, history: &'h HistoryResponse) -> Option<&'h BackupRegistration> {
        history.registrations.as_ref()?.backups.iter().find(|backup| backup.id == self.own.id)
    }

    /// Whether the backup's barrier has expired, and the safe point has then passed `position`.
    pub(super) async fn has_expired(&self, position: u64) -> Result<bool> {
        let gc = self.cluster.gc(None).await?;
        let mut barriers = gc.barriers.iter().flat_map(|list| &list.barriers);
        Ok(gc.safe_point > position
            && barriers.all(|barrier| barrier.name != of_backup(self.own.id)))
    }
}
