//! `flotilla.Compaction`: compacts a range of user keys in all families of data, a part in each
//! call. The store keeps no state between the calls: the response tells where to resume.

use bytes::Bytes;
use engine::{Cf, Engine, KeyRange};
use proto::codec;
use proto::flotillapb::compaction_server::Compaction;
use proto::flotillapb::{CompactPosition, CompactRequest, CompactResponse};
use raftstore::keys::Family;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::diagnostics::DiagnosticsService;

/// Only one part is compacted at a time, even if callers do not wait for theirs.
static COMPACTING: Semaphore = Semaphore::const_new(1);

#[tonic::async_trait]
impl Compaction for DiagnosticsService {
    async fn compact(
        &self,
        request: Request<CompactRequest>,
    ) -> Result<Response<CompactResponse>, Status> {
        let request = crate::addressee::admit(request, self.info.identity)?;
        let ours = self.info.identity.map_or(0, |identity| identity.cluster_id);
        if request.cluster_id != 0 && request.cluster_id != ours {
            let reason = format!("it belongs to cluster {ours}, not to {}", request.cluster_id);
            return Err(Status::failed_precondition(reason));
        }
        let ranges = remaining_ranges(&request)?;
        let permit = COMPACTING.acquire().await;
        let engine = self.info.engine.clone();
        let compacted = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            compact_part(&*engine, ranges, request.resume.is_none())
        });
        let compacted =
            compacted.await.map_err(|_| Status::unavailable("the store has stopped"))?;
        compacted.map(Response::new).map_err(|error| Status::internal(error.to_string()))
    }
}

/// One of the ranges of engine keys that a request covers.
#[derive(Debug, PartialEq)]
struct EngineRange {
    /// The position among the ranges of the request, by which a call resumes.
    number: u32,
    cf: Cf,
    keys: KeyRange,
}

impl EngineRange {
    fn start(&self) -> CompactPosition {
        CompactPosition { range: self.number, key: self.keys.lower.clone() }
    }

    fn approximate_bytes(&self, engine: &dyn Engine) -> engine::Result<u64> {
        if self.keys.is_empty() {
            return Ok(0);
        }
        let upper = self.keys.upper.as_deref().unwrap_or_default();
        engine.approximate_size_bytes(self.cf, &self.keys.lower, upper)
    }
}

/// Returns the range of each family for these user keys. The range of all keys covers the Raft logs
/// too.
fn engine_ranges(start_key: &Bytes, end_key: &Bytes) -> Vec<EngineRange> {
    let encoded = |key: &Bytes| if key.is_empty() { Bytes::new() } else { codec::encode(key) };
    let mut ranges = Vec::with_capacity(Family::ALL.len() + 1);
    for family in Family::ALL {
        let keys = match family {
            Family::Raw(_) => family.range(start_key, end_key),
            _ => family.range(&encoded(start_key), &encoded(end_key)),
        };
        ranges.push(EngineRange { number: ranges.len() as u32, cf: family.cf(), keys });
    }
    if start_key.is_empty() && end_key.is_empty() {
        let number = ranges.len() as u32;
        ranges.push(EngineRange { number, cf: Cf::Raft, keys: KeyRange::all() });
    }
    ranges
}

/// Returns the ranges that are left to compact: at least one.
fn remaining_ranges(request: &CompactRequest) -> Result<Vec<EngineRange>, Status> {
    let CompactRequest { start_key, end_key, resume, .. } = request;
    if !end_key.is_empty() && start_key > end_key {
        return Err(Status::invalid_argument("end_key is before start_key"));
    }
    let resume = resume.clone().unwrap_or_default();
    let mut ranges = engine_ranges(start_key, end_key);
    ranges.retain(|range| range.number >= resume.range);
    let Some(first) = ranges.first_mut() else {
        return Err(Status::invalid_argument("resume is not from a response to this request"));
    };
    first.keys.lower = resume.key.max(first.keys.lower.clone());
    Ok(ranges)
}

fn compact_part(
    engine: &dyn Engine,
    mut ranges: Vec<EngineRange>,
    is_first: bool,
) -> engine::Result<CompactResponse> {
    let disk_bytes_before = engine.disk_bytes()?;
    if is_first {
        // This empties the write-ahead log, which holds deleted data too.
        engine.reclaim_space()?;
    }
    let first = &mut ranges[0];
    match engine.compact(first.cf, &first.keys)? {
        Some(rest) => first.keys.lower = rest,
        None => {
            ranges.remove(0);
        }
    }
    let mut remaining_bytes = 0;
    for range in &ranges {
        remaining_bytes += range.approximate_bytes(engine)?;
    }
    Ok(CompactResponse {
        resume: ranges.first().map(EngineRange::start),
        remaining_bytes,
        disk_bytes_before,
        disk_bytes_after: engine.disk_bytes()?,
    })
}

#[cfg(test)]
mod tests {
    use raftstore::keys::{RawCf, raw};

    use super::*;

    fn request(start: &'static str, end: &'static str) -> CompactRequest {
        CompactRequest { start_key: start.into(), end_key: end.into(), ..CompactRequest::default() }
    }

    #[test]
    fn a_range_covers_its_raw_and_transactional_keys() {
        let ranges = remaining_ranges(&request("b", "d")).expect("valid");
        let covers = |cf, key: &[u8]| ranges.iter().any(|r| r.cf == cf && r.keys.contains(key));
        for (key, is_inside) in [("a", false), ("b", true), ("cz", true), ("d", false)] {
            let version = [&codec::encode(key.as_bytes())[..], &[0xff; 8]].concat();
            assert_eq!(covers(Cf::Raw, &raw(RawCf::Write, key.as_bytes())), is_inside, "{key}");
            assert_eq!([Cf::Write, Cf::Default].map(|cf| covers(cf, &version)), [is_inside; 2]);
        }
        assert!(ranges.iter().all(|range| range.cf != Cf::Raft));
    }

    #[test]
    fn a_call_resumes_at_the_position_and_refuses_a_wrong_one() {
        let resumed = |range| {
            let resume = Some(CompactPosition { range, key: "k".into() });
            remaining_ranges(&CompactRequest { resume, ..request("", "") }).map_err(|e| e.code())
        };
        let logs = EngineRange { number: 6, cf: Cf::Raft, keys: KeyRange::starting_at("k") };
        assert_eq!(resumed(6), Ok(vec![logs]));
        assert_eq!(resumed(7), Err(tonic::Code::InvalidArgument));
        let inverted = remaining_ranges(&request("b", "a")).unwrap_err();
        assert_eq!(inverted.message(), "end_key is before start_key");
    }
}
