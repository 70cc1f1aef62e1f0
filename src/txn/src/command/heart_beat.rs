//! TxnHeartBeat: the client extends the TTL of its primary lock.

use super::outcome::{Done, Outcome};
use crate::error::Error;
use crate::key::Key;
use crate::key_error::KeyError;
use crate::modify::Modifies;
use crate::mvcc::MvccReader;
use crate::region_snapshot::RegionSnapshot;
use crate::reply::Reply;
use crate::time_stamp::TimeStamp;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnHeartBeat {
    pub primary: Key,
    pub start_ts: TimeStamp,
    /// Requested TTL in milliseconds after the start timestamp. Never shortens the TTL.
    pub advise_ttl_ms: u64,
}

impl TxnHeartBeat {
    pub(super) fn process(&self, snapshot: &RegionSnapshot) -> Result<Outcome, Error> {
        let lock = MvccReader::new(snapshot).lock(&self.primary)?;
        let Some(mut lock) = lock.filter(|lock| lock.start_ts == self.start_ts) else {
            let start_ts = self.start_ts;
            let primary = self.primary.to_user();
            return Ok(Reply::TxnHeartBeat(Err(KeyError::TxnNotFound { start_ts, primary })).into());
        };
        let mut modifies = Modifies::new();
        if lock.ttl_ms < self.advise_ttl_ms {
            lock.ttl_ms = self.advise_ttl_ms;
            modifies.put_lock(&self.primary, &lock);
        }
        Ok(Done::new(modifies, Reply::TxnHeartBeat(Ok(lock.ttl_ms))).into())
    }
}
