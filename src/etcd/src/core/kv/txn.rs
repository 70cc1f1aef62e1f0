//! Executes the requests of the service `KV` on a draft.
//!
//! As in etcd, all conditions of a transaction, also the nested ones, see the state before it. So
//! do the checks that can refuse one of its operations.

use std::cmp::Ordering;

use futures::future::BoxFuture;
use prost::Message;

use super::cursor::KeyCursor;
use super::range::RangeReader;
use crate::api::compare::{Relation, Target};
use crate::api::{
    Answer, Compare, DeleteRequest, DeleteResponse, Header, Op, PutRequest, PutResponse,
    RangeRequest, ResponseOp, TxnRequest, TxnResponse,
};
use crate::core::error::{Error, Result, require};
use crate::core::keys::RequestedKeys;
use crate::core::state::blobs::REQUEST_BYTES;
use crate::core::state::draft::Draft;
use crate::core::state::index::version::Version;
use crate::core::state::lease::Lease;
use crate::core::state::listed::Listed;
use crate::core::state::stored::StoredKv;
use crate::core::state::view::View;

/// An operation whose branches are chosen, and which has passed its checks.
enum Step<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRequest),
    Branch { succeeded: bool, steps: Vec<Step<'a>> },
}

pub(crate) async fn execute(draft: &mut Draft, op: &Op) -> Result<Answer> {
    let step = plan(&draft.view, op).await?;
    let mut answer = run(draft, step, &mut 0).await?;
    if let Answer::Txn(txn) = &mut answer {
        txn.header = Header::at(draft.view.head.revision);
    }
    Ok(answer)
}

async fn plan<'a>(view: &View, op: &'a Op) -> Result<Step<'a>> {
    match op {
        Op::Range(range) => {
            require(range.revision <= view.head.revision, Error::FutureRevision)?;
            require(
                range.revision == 0 || range.revision >= view.head.compacted,
                Error::Compacted,
            )?;
            Ok(Step::Range(range))
        }
        Op::Put(put) => {
            if put.lease != 0 {
                require(Lease::live(view, put.lease).await?.is_some(), Error::LeaseNotFound)?;
            }
            if put.ignore_value || put.ignore_lease {
                require(view.key_value(&put.key).await?.is_some(), Error::KeyNotFound)?;
            }
            Ok(Step::Put(put))
        }
        Op::Delete(delete) => Ok(Step::Delete(delete)),
        Op::Txn(txn) => choose_branch(view, txn).await,
    }
}

fn choose_branch<'a: 'v, 'v>(
    view: &'v View,
    txn: &'a TxnRequest,
) -> BoxFuture<'v, Result<Step<'a>>> {
    Box::pin(async move {
        let mut succeeded = true;
        let mut steps = Vec::new();
        for compare in &txn.compare {
            succeeded = succeeded && holds(view, compare).await?;
        }
        for own in if succeeded { &txn.success } else { &txn.failure } {
            steps.push(plan(view, own.op.as_ref().expect("the request was checked")).await?);
        }
        Ok(Step::Branch { succeeded, steps })
    })
}

/// A range without keys counts as one key whose numbers are all 0, and which has no value.
async fn holds(view: &View, compare: &Compare) -> Result<bool> {
    let mut cursor =
        KeyCursor::all(view, &RequestedKeys::new(&compare.key, &compare.range_end)).await?;
    let compares_values = compare.target() == Target::Value;
    let mut is_empty = true;
    loop {
        let mut group = cursor.next_group(view, Listed::result_bytes, REQUEST_BYTES).await?;
        if group.is_empty() {
            let holds_for_none = !compares_values && compare.holds_for(&Version::default(), b"");
            return Ok(!is_empty || holds_for_none);
        }
        is_empty = false;
        if compares_values {
            view.load_listed(&mut group, view.head.revision).await?;
        }
        if !group.iter().all(|own| compare.holds_for(&own.version, own.value())) {
            return Ok(false);
        }
    }
}

impl Compare {
    /// As in etcd, an unknown target is equal to everything, and an unknown relation holds.
    fn holds_for(&self, kv: &Version, value: &[u8]) -> bool {
        let order = match Target::try_from(self.target) {
            Ok(Target::Version) => kv.number.cmp(&self.version),
            Ok(Target::Create) => kv.create_revision.cmp(&self.create_revision),
            Ok(Target::Mod) => kv.mod_revision.cmp(&self.mod_revision),
            Ok(Target::Value) => value.cmp(&self.value[..]),
            Ok(Target::Lease) => kv.lease.cmp(&self.lease),
            Err(_) => Ordering::Equal,
        };
        match Relation::try_from(self.relation) {
            Ok(Relation::Equal) => order.is_eq(),
            Ok(Relation::Greater) => order.is_gt(),
            Ok(Relation::Less) => order.is_lt(),
            Ok(Relation::NotEqual) => order.is_ne(),
            Err(_) => true,
        }
    }
}

/// `read_bytes` sums the results of all ranges of a request.
async fn run(draft: &mut Draft, step: Step<'_>, read_bytes: &mut usize) -> Result<Answer> {
    Ok(match step {
        Step::Range(range) => {
            let reader = RangeReader::open(&draft.view, &draft.events, range).await?;
            let response = reader.collect().await?;
            *read_bytes += response.encoded_len();
            draft.view.meter.check_size(*read_bytes)?;
            Answer::Range(response)
        }
        Step::Put(request) => Answer::Put(put(draft, request).await?),
        Step::Delete(request) => Answer::Delete(delete(draft, request).await?),
        Step::Branch { succeeded, steps } => {
            let responses = run_all(draft, steps, read_bytes).await?;
            // The header of a nested transaction is empty.
            Answer::Txn(TxnResponse { header: Header::at(0), succeeded, responses })
        }
    })
}

fn run_all<'a>(
    draft: &'a mut Draft,
    steps: Vec<Step<'a>>,
    read_bytes: &'a mut usize,
) -> BoxFuture<'a, Result<Vec<ResponseOp>>> {
    Box::pin(async move {
        let mut responses = Vec::new();
        for step in steps {
            responses.push(ResponseOp { answer: Some(run(draft, step, read_bytes).await?) });
        }
        Ok(responses)
    })
}

async fn put(draft: &mut Draft, request: &PutRequest) -> Result<PutResponse> {
    let previous = draft.view.key_value(&request.key).await?;
    let mut loaded = None;
    if request.prev_kv || request.ignore_value {
        loaded = previous.clone();
        draft.view.load_values(loaded.as_mut_slice()).await?;
    }
    let value = match &loaded {
        Some(old) if request.ignore_value => old.value.clone(),
        _ => request.value.clone(),
    };
    let lease = match &previous {
        Some(old) if request.ignore_lease => old.lease,
        _ => request.lease,
    };
    let prev_kv = if request.prev_kv { loaded.map(StoredKv::into_loaded) } else { None };
    draft.put(request.key.clone(), value, lease, previous)?;
    Ok(PutResponse { header: Header::at(draft.view.head.revision), prev_kv })
}

async fn delete(draft: &mut Draft, request: &DeleteRequest) -> Result<DeleteResponse> {
    let range = RequestedKeys::new(&request.key, &request.range_end);
    let mut cursor = KeyCursor::all(&draft.view, &range).await?;
    let mut deleted = 0;
    let mut prev_kvs = Vec::new();
    loop {
        let mut group = cursor.next_group(&draft.view, Listed::row_len, REQUEST_BYTES).await?;
        if group.is_empty() {
            break;
        }
        draft.view.read_listed(&mut group, draft.view.head.revision).await?;
        for listed in group {
            deleted += 1;
            let result_bytes = listed.result_bytes();
            let kv = listed.into_stored();
            if request.prev_kv {
                draft.view.meter.keep(result_bytes)?;
                prev_kvs.push(kv.clone());
            }
            draft.delete(kv)?;
        }
    }
    draft.view.load_values(&mut prev_kvs).await?;
    let prev_kvs = prev_kvs.into_iter().map(StoredKv::into_loaded).collect();
    Ok(DeleteResponse { header: Header::at(draft.view.head.revision), deleted, prev_kvs })
}
