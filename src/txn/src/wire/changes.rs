//! Changes, a request of this project.

use proto::errorpb;
use proto::flotillapb::{ChangesRequest, ChangesResponse, KeyChange};

use super::validation::{InvalidRequest, optional_ts, range, view};
use super::{ParsedRequest, Rpc, WithRegionError, key_error, lock_info, mismatched};
use crate::key_error::KeyError;
use crate::read::{Changes, Read};
use crate::reply::{Change, ChangePage, Reply};

impl WithRegionError for ChangesResponse {
    fn with_region_error(error: errorpb::Error) -> Self {
        Self { region_error: Some(error), ..Self::default() }
    }
}

impl Rpc for ChangesRequest {
    type Response = ChangesResponse;

    fn parse(self) -> Result<ParsedRequest, InvalidRequest> {
        let after = optional_ts("after", self.after)?;
        let up_to = optional_ts("up_to", self.up_to)?;
        if after > up_to {
            return Err(InvalidRequest::new("after", format!("{after} is above up_to {up_to}")));
        }
        if !self.end_key.is_empty() && self.start_key > self.end_key {
            return Err(InvalidRequest::new("end_key", "it lies before start_key".to_owned()));
        }
        let bypass_locks = view(self.context.as_ref(), self.up_to)?.bypass_locks;
        let range = range(&self.start_key, &self.end_key);
        Ok(Read::Changes(Changes::new(range, (after, up_to), bypass_locks)).into())
    }

    fn respond(reply: Reply) -> ChangesResponse {
        let ChangePage { changes, resolved, locks, next_key } = match reply {
            Reply::Changes(Ok(page)) => page,
            Reply::Changes(Err(error)) => return Self::failed(error),
            other => mismatched("changes", &other),
        };
        let change = |Change { commit_ts, start_ts, key, value }| KeyChange {
            key,
            value,
            start_ts: start_ts.get(),
            commit_ts: commit_ts.get(),
        };
        ChangesResponse {
            changes: changes.into_iter().map(change).collect(),
            resolved: resolved.get(),
            locks: locks.into_iter().map(|(key, lock)| lock_info(key.to_user(), lock)).collect(),
            next_key: next_key.unwrap_or_default(),
            ..ChangesResponse::default()
        }
    }

    fn failed(error: KeyError) -> ChangesResponse {
        ChangesResponse { error: Some(key_error(error)), ..ChangesResponse::default() }
    }
}
