//! Gets the scheduler's records of breaks in history, backups and gateways, and caches the breaks.
//! [`crate::core::breaks`] decides what they mean for a reader.

use std::sync::Arc;
use std::time::Duration;

use proto::flotillapb::{HistoryBreaks, HistoryRequest, HistoryResponse};

use crate::client::Client;
use crate::error::{Error, Result};

impl Client {
    /// Returns the records of breaks, backups and gateways, after the change that the request asks
    /// for. Its header is set here.
    pub async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse> {
        self.transport().history(request, self.settings.budget).await
    }

    /// The breaks in history, at least as of the last timestamp that this client or one of its
    /// clones has received. It costs no call while the record is unchanged.
    pub async fn breaks(&self) -> Result<Arc<HistoryBreaks>> {
        if self.latest_timestamp().is_none() {
            self.timestamp().await?;
        }
        let revision = self.known_revision();
        if let Ok(cached) = self.shared.breaks.try_lock()
            && cached.revision >= revision
        {
            return Ok(Arc::clone(&cached));
        }
        // A task holds the lock, because the caller may stop polling this future for any time.
        let fetch = self.transport().spawn_owned(self.clone().fetch_breaks(revision));
        let budget = self.settings.budget;
        match self.transport().within(budget, fetch).await {
            Some(Ok(fetched)) => fetched,
            Some(Err(_)) | None => {
                let last = "no scheduler member returns the breaks in history".to_owned();
                Err(Error::Timeout { budget, last })
            }
        }
    }

    /// The life time of versions as a long reader of this client has last seen it; zero before.
    #[doc(hidden)]
    pub async fn version_life(&self) -> Duration {
        self.shared.readers.version_life().await
    }

    /// Brings the cache up to a revision. All watches of a client share one call for that.
    async fn fetch_breaks(self, revision: u64) -> Result<Arc<HistoryBreaks>> {
        let mut cached = self.shared.breaks.lock().await;
        if cached.revision < revision
            && let Some(fetched) = self.history(HistoryRequest::default()).await?.breaks
        {
            *cached = Arc::new(fetched);
        }
        Ok(Arc::clone(&cached))
    }

    /// The record of breaks after a read, if it has changed since `timestamp`.
    pub(crate) async fn breaks_since(&self, timestamp: u64) -> Result<Option<Arc<HistoryBreaks>>> {
        if self.revision_after_read().await? <= timestamp {
            return Ok(None);
        }
        Box::pin(self.breaks()).await.map(Some)
    }

    /// The revision of the breaks against which a read that has just ended must be checked.
    pub(crate) async fn revision_after_read(&self) -> Result<u64> {
        if !self.shared.known_revision.lock().is_current(self.now()) {
            self.timestamp().await?;
        }
        Ok(self.known_revision())
    }

    /// The revision of the breaks that has come with the last timestamp; 0 before the first.
    pub(crate) fn known_revision(&self) -> u64 {
        self.shared.known_revision.lock().last().unwrap_or_default()
    }

    /// Notes a sign that there may be a new break, so that the next read gets a timestamp.
    pub(crate) fn doubt_revision(&self) {
        self.shared.known_revision.lock().doubt(self.now());
    }
}
