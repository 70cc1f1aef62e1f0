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
        if ![0, ours].contains(&request.cluster_id) {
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

/// A range of engine keys, and its number among those of a request.
type Numbered = (u32, Cf, KeyRange);

/// Returns the ranges that are left to compact: at least one.
fn remaining_ranges(request: &CompactRequest) -> Result<Vec<Numbered>, Status> {
    let CompactRequest { start_key, end_key, resume, .. } = request;
    if !end_key.is_empty() && start_key > end_key {
        return Err(Status::invalid_argument("end_key is before start_key"));
    }
    let encoded = |key: &Bytes| if key.is_empty() { Bytes::new() } else { codec::encode(key) };
    let data = Family::ALL.map(|family| match family {
        Family::Raw(_) => (family.cf(), family.range(start_key, end_key)),
        _ => (family.cf(), family.range(&encoded(start_key), &encoded(end_key))),
    });
    let logs = (start_key.is_empty() && end_key.is_empty()).then(|| (Cf::Raft, KeyRange::all()));
    let CompactPosition { range: first, key } = resume.clone().unwrap_or_default();
    let numbered = (0..).zip(data.into_iter().chain(logs)).skip(first as usize);
    let mut ranges: Vec<Numbered> = numbered.map(|(at, (cf, range))| (at, cf, range)).collect();
    let Some((_, _, range)) = ranges.first_mut() else {
        return Err(Status::invalid_argument("resume is not from a response to this request"));
    };
    range.lower = key.max(range.lower.clone());
    Ok(ranges)
}

fn compact_part(
    engine: &dyn Engine,
    mut ranges: Vec<Numbered>,
    is_first: bool,
) -> engine::Result<CompactResponse> {
    let disk_bytes_before = engine.disk_bytes()?;
    if is_first {
        // This empties the write-ahead log, which holds deleted data too.
        engine.reclaim_space()?;
    }
    match engine.compact(ranges[0].1, &ranges[0].2)? {
        Some(rest) => ranges[0].2.lower = rest,
        None => drop(ranges.remove(0)),
    }
    let size = |(_, cf, range): &Numbered| match range.is_empty() {
        true => Ok(0),
        false => {
            engine.approximate_size_bytes(*cf, &range.lower, range.upper.as_deref().unwrap_or(&[]))
        }
    };
    let position =
        |(at, _, range): &Numbered| CompactPosition { range: *at, key: range.lower.clone() };
    Ok(CompactResponse {
        resume: ranges.first().map(position),
        remaining_bytes: ranges.iter().map(size).sum::<engine::Result<u64>>()?,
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
        let covers = |cf, key: &[u8]| ranges.iter().any(|r| r.1 == cf && r.2.contains(key));
        for (key, is_inside) in [("a", false), ("b", true), ("cz", true), ("d", false)] {
            let version = [&codec::encode(key.as_bytes())[..], &[0xff; 8]].concat();
            assert_eq!(covers(Cf::Raw, &raw(RawCf::Write, key.as_bytes())), is_inside, "{key}");
            assert_eq!([Cf::Write, Cf::Default].map(|cf| covers(cf, &version)), [is_inside; 2]);
        }
        assert!(ranges.iter().all(|range| range.1 != Cf::Raft));
    }

    #[test]
    fn a_call_resumes_at_the_position_and_refuses_a_wrong_one() {
        let resumed = |range| {
            let resume = Some(CompactPosition { range, key: "k".into() });
            remaining_ranges(&CompactRequest { resume, ..request("", "") }).map_err(|e| e.code())
        };
        assert_eq!(resumed(6), Ok(vec![(6, Cf::Raft, KeyRange::starting_at("k"))]));
        assert_eq!(resumed(7), Err(tonic::Code::InvalidArgument));
        assert!(remaining_ranges(&request("b", "a")).is_err());
    }
}
