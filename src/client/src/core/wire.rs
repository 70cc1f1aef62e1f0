//! Converts a `StoreRequest` to a command of the `BatchCommands` stream, and its response to an
//! `Attempt`.
//!
//! Writes with a session use the messages `Write`, `Append` and `CompareAndSwap` of the package
//! `flotilla`. Writes without one use kvproto's raw requests, which behave the same for every
//! client. A batch for which kvproto has no message is sent as a `Write` without a session.

use bytes::Bytes;
use proto::errorpb;
use proto::flotillapb::{self, mutation, write_result};
use proto::kvrpcpb::{self, Context, KvPair};
use proto::tikvpb::batch_commands_request::request::Cmd as RequestCmd;
use proto::tikvpb::batch_commands_response::response::Cmd as ResponseCmd;

use super::request::{Attempt, Payload, RawWrite, Reply, Request, StoreRequest};
use super::txn_command::{Answer, Command};

/// Like [`encode_for`], for a store of any cluster.
pub fn encode(send: &StoreRequest) -> RequestCmd {
    encode_for(0, None, send)
}

fn context(cluster_id: u64, support_id: Option<u64>, send: &StoreRequest) -> Option<Context> {
    Some(Context {
        cluster_id,
        support_id,
        region_id: send.region.get(),
        region_epoch: Some(send.epoch),
        peer: Some(send.peer),
        relayed_for: send.relayed_for.map(Into::into),
        ..Context::default()
    })
}

/// Encodes a request as a command of the batched stream. A store of another cluster refuses it.
/// `support_id` is the support that a node forwards with it.
pub fn encode_for(cluster_id: u64, support_id: Option<u64>, send: &StoreRequest) -> RequestCmd {
    let context = context(cluster_id, support_id, send);
    match &send.body {
        Payload::OpenSession { client_id } => {
            RequestCmd::OpenSession(flotillapb::OpenSessionRequest {
                context,
                client_id: *client_id,
            })
        }
        Payload::Request { request, session } => match &**request {
            Request::Get { key } => {
                let key = key.clone();
                RequestCmd::RawGet(kvrpcpb::RawGetRequest { context, key, ..Default::default() })
            }
            Request::GetTtl { key } => {
                let key = key.clone();
                let request = kvrpcpb::RawGetKeyTtlRequest { context, key, ..Default::default() };
                RequestCmd::RawGetKeyTtl(request)
            }
            Request::BatchGet { keys } => {
                let keys = keys.clone();
                let request = kvrpcpb::RawBatchGetRequest { context, keys, ..Default::default() };
                RequestCmd::RawBatchGet(request)
            }
            Request::Scan(page) => {
                // In a reverse scan the protocol takes the upper bound as the start.
                let (start_key, end_key) = match page.reverse {
                    false => (page.start.clone(), page.end.clone()),
                    true => (page.end.clone(), page.start.clone()),
                };
                RequestCmd::RawScan(kvrpcpb::RawScanRequest {
                    context,
                    start_key,
                    end_key,
                    limit: page.limit,
                    key_only: page.keys_only,
                    reverse: page.reverse,
                    ..Default::default()
                })
            }
            Request::Write(mutations) => match session {
                Some(session) => encode_session_write(context, mutations, *session),
                None => encode_plain_write(context, mutations),
            },
            Request::Txn(command) => encode_command(command, context.unwrap_or_default()),
        },
    }
}

fn encode_session_write(
    context: Option<Context>,
    mutations: &[RawWrite],
    (client_id, sequence): (u64, u64),
) -> RequestCmd {
    let session = Some(flotillapb::Session { client_id, sequence });
    if let [RawWrite::Append { key, suffix }] = mutations {
        return RequestCmd::Append(flotillapb::AppendRequest {
            context,
            session,
            cf: flotillapb::RawCf::Default as i32,
            key: key.clone(),
            value: suffix.clone(),
        });
    }
    if let [RawWrite::CompareAndSwap { key, expected, value, ttl_seconds }] = mutations {
        return RequestCmd::CompareAndSwap(flotillapb::CompareAndSwapRequest {
            context,
            session,
            cf: flotillapb::RawCf::Default as i32,
            key: key.clone(),
            expected: expected.clone(),
            value: value.clone(),
            ttl: *ttl_seconds,
        });
    }
    encode_write(context, session, mutations)
}

fn encode_write(
    context: Option<Context>,
    session: Option<flotillapb::Session>,
    mutations: &[RawWrite],
) -> RequestCmd {
    let ttl = |mutation: &RawWrite| match mutation {
        RawWrite::PutFor { ttl_seconds, .. } => *ttl_seconds,
        _ => 0,
    };
    let mut ttls: Vec<u64> = mutations.iter().map(ttl).collect();
    if ttls.iter().all(|ttl| *ttl == 0) {
        ttls.clear();
    }
    let mutations = mutations.iter().map(encode_mutation).collect();
    RequestCmd::Write(flotillapb::WriteRequest { context, session, mutations, ttls })
}

fn encode_plain_write(context: Option<Context>, mutations: &[RawWrite]) -> RequestCmd {
    match mutations {
        [RawWrite::Put { key, value }] => return raw_put(context, key, value, 0),
        [RawWrite::PutFor { key, value, ttl_seconds }] => {
            return raw_put(context, key, value, *ttl_seconds);
        }
        [RawWrite::Delete { key }] => {
            let key = key.clone();
            return RequestCmd::RawDelete(kvrpcpb::RawDeleteRequest {
                context,
                key,
                ..Default::default()
            });
        }
        [RawWrite::DeleteRange { start, end }] => {
            return RequestCmd::RawDeleteRange(kvrpcpb::RawDeleteRangeRequest {
                context,
                start_key: start.clone(),
                end_key: end.clone(),
                ..Default::default()
            });
        }
        _ => {}
    }
    let puts: Option<Vec<KvPair>> = mutations.iter().map(as_put).collect();
    if let Some(pairs) = puts {
        let request = kvrpcpb::RawBatchPutRequest { context, pairs, ..Default::default() };
        return RequestCmd::RawBatchPut(request);
    }
    encode_write(context, None, mutations)
}

fn raw_put(context: Option<Context>, key: &Bytes, value: &Bytes, ttl: u64) -> RequestCmd {
    let key = key.clone();
    let value = value.clone();
    RequestCmd::RawPut(kvrpcpb::RawPutRequest { context, key, value, ttl, ..Default::default() })
}

fn as_put(mutation: &RawWrite) -> Option<KvPair> {
    match mutation {
        RawWrite::Put { key, value } => {
            Some(KvPair { key: key.clone(), value: value.clone(), ..KvPair::default() })
        }
        RawWrite::PutFor { .. }
        | RawWrite::CompareAndSwap { .. }
        | RawWrite::Delete { .. }
        | RawWrite::Append { .. }
        | RawWrite::DeleteRange { .. } => None,
    }
}

fn encode_mutation(mutation: &RawWrite) -> flotillapb::Mutation {
    let cf = flotillapb::RawCf::Default as i32;
    let op = match mutation {
        RawWrite::Put { key, value } | RawWrite::PutFor { key, value, .. } => {
            mutation::Op::Put(mutation::Put { cf, key: key.clone(), value: value.clone() })
        }
        RawWrite::Delete { key } => mutation::Op::Delete(mutation::Delete { cf, key: key.clone() }),
        RawWrite::Append { key, suffix } => {
            let key = key.clone();
            let value = suffix.clone();
            mutation::Op::Append(mutation::Append { cf, key, value, now_ms: 0 })
        }
        // Stores refuse it among other mutations; alone it is sent as a `CompareAndSwap` message.
        RawWrite::CompareAndSwap { key, expected, value, ttl_seconds: _ } => {
            mutation::Op::CompareAndSwap(mutation::CompareAndSwap {
                cf,
                key: key.clone(),
                expected: expected.clone(),
                value: value.clone(),
                ..Default::default()
            })
        }
        RawWrite::DeleteRange { start, end } => mutation::Op::DeleteRange(mutation::DeleteRange {
            cf,
            start_key: start.clone(),
            end_key: end.clone(),
        }),
    };
    flotillapb::Mutation { op: Some(op) }
}

/// Decodes a response. `None` for responses to commands that this client never sends.
pub fn decode(answer: ResponseCmd) -> Option<Attempt> {
    let attempt = match answer {
        ResponseCmd::RawGet(r) => attempt_from(r.region_error, r.error, || {
            Reply::Value((!r.not_found).then_some(r.value))
        }),
        ResponseCmd::RawBatchGet(r) => decode_pairs(r.region_error, r.pairs),
        ResponseCmd::RawScan(r) => decode_pairs(r.region_error, r.kvs),
        ResponseCmd::RawPut(r) => attempt_from(r.region_error, r.error, || Reply::Written),
        ResponseCmd::RawDelete(r) => attempt_from(r.region_error, r.error, || Reply::Written),
        ResponseCmd::RawBatchPut(r) => attempt_from(r.region_error, r.error, || Reply::Written),
        ResponseCmd::RawBatchDelete(r) => attempt_from(r.region_error, r.error, || Reply::Written),
        ResponseCmd::RawDeleteRange(r) => attempt_from(r.region_error, r.error, || Reply::Written),
        ResponseCmd::Write(r) => decode_result(r.region_error, r.result),
        ResponseCmd::RawGetKeyTtl(r) => {
            attempt_from(r.region_error, r.error, || Reply::Ttl((!r.not_found).then_some(r.ttl)))
        }
        ResponseCmd::CompareAndSwap(r) => decode_result(r.region_error, r.result),
        ResponseCmd::Append(r) => decode_result(r.region_error, r.result),
        ResponseCmd::OpenSession(r) => decode_result(r.region_error, r.result),
        other => return decode_answer(other),
    };
    Some(attempt)
}

fn attempt_from(
    region_error: Option<errorpb::Error>,
    error: String,
    reply: impl FnOnce() -> Reply,
) -> Attempt {
    match region_error {
        Some(region_error) => Attempt::RegionError(Box::new(region_error)),
        None if !error.is_empty() => Attempt::Refused(error),
        None => Attempt::Ok(reply()),
    }
}

fn decode_pairs(region_error: Option<errorpb::Error>, pairs: Vec<KvPair>) -> Attempt {
    if let Some(region_error) = region_error {
        return Attempt::RegionError(Box::new(region_error));
    }
    // Raw reads have no key errors, but a store may report a refusal as one.
    if let Some(error) = pairs.iter().find_map(|pair| pair.error.as_ref()) {
        let known = [&error.abort, &error.retryable].into_iter().find(|text| !text.is_empty());
        return Attempt::Refused(known.cloned().unwrap_or_else(|| format!("{error:?}")));
    }
    Attempt::Ok(Reply::Pairs(pairs.into_iter().map(|pair| (pair.key, pair.value)).collect()))
}

fn decode_result(
    region_error: Option<errorpb::Error>,
    result: Option<flotillapb::WriteResult>,
) -> Attempt {
    if let Some(region_error) = region_error {
        return Attempt::RegionError(Box::new(region_error));
    }
    match result.and_then(|result| result.result) {
        Some(write_result::Result::Ok(_)) => Attempt::Ok(Reply::Written),
        Some(write_result::Result::AppendLength(length_bytes)) => {
            Attempt::Ok(Reply::Appended { length_bytes })
        }
        Some(write_result::Result::Swapped(swap)) => {
            Attempt::Ok(Reply::Swapped { swapped: swap.swapped, previous: swap.previous })
        }
        Some(write_result::Result::SessionExpired(_)) => Attempt::SessionExpired,
        Some(write_result::Result::StaleSequence(_)) => Attempt::StaleSequence,
        Some(write_result::Result::Error(reason)) => Attempt::Refused(reason),
        // The store processed the write, but the response does not say with what result.
        None => Attempt::Lost { sent: true, reason: "a response without a result".to_owned() },
    }
}

/// Encodes a transaction command. `context` names the region and peer.
fn encode_command(command: &Command, context: Context) -> RequestCmd {
    macro_rules! with_context {
        ($request:expr, $cmd:ident) => {{
            let mut request = $request.clone();
            // These fields come from the command, everything else from `context`.
            let own = request.context.take().unwrap_or_default();
            request.context = Some(Context {
                resolved_locks: own.resolved_locks,
                disk_full_opt: own.disk_full_opt,
                isolation_level: own.isolation_level,
                not_fill_cache: own.not_fill_cache,
                value_bytes_max: own.value_bytes_max,
                ..context
            });
            RequestCmd::$cmd(request)
        }};
    }
    match command {
        Command::Get(r) => with_context!(r, Get),
        Command::BatchGet(r) => with_context!(r, BatchGet),
        Command::Scan(r) => with_context!(r, Scan),
        Command::Prewrite(r) => with_context!(r, Prewrite),
        Command::Commit(r) => with_context!(r, Commit),
        Command::BatchRollback(r) => with_context!(r, BatchRollback),
        Command::PessimisticLock(r) => with_context!(r, PessimisticLock),
        Command::PessimisticRollback(r) => with_context!(r, PessimisticRollback),
        Command::TxnHeartBeat(r) => with_context!(r, TxnHeartBeat),
        Command::CheckTxnStatus(r) => with_context!(r, CheckTxnStatus),
        Command::CheckSecondaryLocks(r) => with_context!(r, CheckSecondaryLocks),
        Command::ResolveLock { request, .. } => with_context!(request, ResolveLock),
        Command::Mvcc(r) => with_context!(r, MvccGetByKey),
        Command::ScanLock(r) => with_context!(r, ScanLock),
        Command::DeleteRange(r) => with_context!(r, DeleteRange),
        Command::Changes(r) => with_context!(r, Changes),
    }
}

/// Decodes the response to a transaction command. Returns `None` for any other response.
fn decode_answer(response: ResponseCmd) -> Option<Attempt> {
    macro_rules! answer {
        ($response:ident, $answer:ident) => {{
            let mut response = $response;
            let error = response.region_error.take();
            attempt_from(error, String::new(), || Reply::Txn(Box::new(Answer::$answer(response))))
        }};
    }
    Some(match response {
        ResponseCmd::Get(r) => answer!(r, Get),
        ResponseCmd::BatchGet(r) => answer!(r, BatchGet),
        ResponseCmd::Scan(r) => answer!(r, Scan),
        ResponseCmd::Prewrite(r) => answer!(r, Prewrite),
        ResponseCmd::Commit(r) => answer!(r, Commit),
        ResponseCmd::BatchRollback(r) => answer!(r, BatchRollback),
        ResponseCmd::PessimisticLock(r) => answer!(r, PessimisticLock),
        ResponseCmd::PessimisticRollback(r) => answer!(r, PessimisticRollback),
        ResponseCmd::TxnHeartBeat(r) => answer!(r, TxnHeartBeat),
        ResponseCmd::CheckTxnStatus(r) => answer!(r, CheckTxnStatus),
        ResponseCmd::CheckSecondaryLocks(r) => answer!(r, CheckSecondaryLocks),
        ResponseCmd::ResolveLock(r) => answer!(r, ResolveLock),
        ResponseCmd::MvccGetByKey(r) => answer!(r, Mvcc),
        ResponseCmd::ScanLock(r) => answer!(r, ScanLock),
        ResponseCmd::DeleteRange(r) => answer!(r, DeleteRange),
        ResponseCmd::Changes(r) => answer!(r, Changes),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proto::ids::RegionId;
    use proto::metapb::{Peer, RegionEpoch};

    use super::*;

    fn send(request: Request, session: Option<(u64, u64)>) -> StoreRequest {
        StoreRequest {
            region: RegionId::from(2),
            epoch: RegionEpoch { conf_ver: 3, version: 4 },
            peer: Peer { id: 5, store_id: 6, ..Peer::default() },
            body: Payload::Request { request: std::sync::Arc::new(request), session },
            timeout: std::time::Duration::from_secs(1),
            relayed_for: None,
        }
    }

    fn put(key: &'static str) -> RawWrite {
        RawWrite::Put { key: Bytes::from(key), value: Bytes::from("v") }
    }

    #[test]
    fn the_context_names_region_epoch_and_peer() {
        let RequestCmd::RawGet(get) = encode(&send(Request::Get { key: Bytes::from("k") }, None))
        else {
            panic!("a get is a RawGet");
        };
        let context = get.context.unwrap();
        assert_eq!(context.region_id, 2);
        assert_eq!(context.region_epoch, Some(RegionEpoch { conf_ver: 3, version: 4 }));
        assert_eq!(context.peer.map(|peer| (peer.id, peer.store_id)), Some((5, 6)));
    }

    #[test]
    fn writes_without_a_session_use_kvproto_messages() {
        let one = encode(&send(Request::Write(vec![put("a")]), None));
        assert!(matches!(one, RequestCmd::RawPut(_)));
        let two = encode(&send(Request::Write(vec![put("a"), put("b")]), None));
        assert!(matches!(two, RequestCmd::RawBatchPut(batch) if batch.pairs.len() == 2));
        let delete = RawWrite::Delete { key: Bytes::from("a") };
        let mixed = encode(&send(Request::Write(vec![put("a"), delete]), None));
        assert!(matches!(mixed, RequestCmd::Write(write) if write.session.is_none()));
        let session = encode(&send(Request::Write(vec![put("a")]), Some((7, 8))));
        assert!(
            matches!(session, RequestCmd::Write(write) if write.session == Some(flotillapb::Session { client_id: 7, sequence: 8 }))
        );
    }

    #[test]
    fn a_time_to_live_is_sent() {
        let put_for =
            || RawWrite::PutFor { key: Bytes::from("a"), value: Bytes::from("v"), ttl_seconds: 9 };
        let plain = encode(&send(Request::Write(vec![put_for()]), None));
        assert!(matches!(plain, RequestCmd::RawPut(put) if put.ttl == 9));
        let once = encode(&send(Request::Write(vec![put("b"), put_for()]), Some((7, 8))));
        assert!(matches!(once, RequestCmd::Write(write) if write.ttls == [0, 9]));
        let without = encode(&send(Request::Write(vec![put("b"), put("c")]), Some((7, 8))));
        assert!(matches!(without, RequestCmd::Write(write) if write.ttls.is_empty()));
    }

    #[test]
    fn a_swap_is_sent_as_its_own_message_with_a_session() {
        let swap = RawWrite::CompareAndSwap {
            key: Bytes::from("k"),
            expected: None,
            value: Bytes::from("v"),
            ttl_seconds: 0,
        };
        let request = Request::Write(vec![swap]);
        assert!(request.needs_session());
        let RequestCmd::CompareAndSwap(wire) = encode(&send(request, Some((7, 8)))) else {
            panic!("another command");
        };
        assert_eq!(wire.session, Some(flotillapb::Session { client_id: 7, sequence: 8 }));
        assert_eq!((wire.expected, &wire.value[..]), (None, &b"v"[..]));
        let swapped = false;
        let previous = Some(Bytes::from("old"));
        let result = write_result::Result::Swapped(write_result::Swapped {
            swapped,
            previous: previous.clone(),
        });
        let answer = flotillapb::CompareAndSwapResponse {
            region_error: None,
            result: Some(flotillapb::WriteResult { result: Some(result) }),
        };
        let attempt = decode(ResponseCmd::CompareAndSwap(answer));
        assert_eq!(attempt, Some(Attempt::Ok(Reply::Swapped { swapped, previous })));
    }

    #[test]
    fn a_reverse_page_swaps_its_bounds_on_the_wire() {
        let page = super::super::request::Page {
            start: Bytes::from("a"),
            end: Bytes::from("m"),
            limit: 5,
            reverse: true,
            keys_only: false,
        };
        let RequestCmd::RawScan(scan) = encode(&send(Request::Scan(page), None)) else {
            panic!("a page is a RawScan");
        };
        assert_eq!((&scan.start_key[..], &scan.end_key[..]), (&b"m"[..], &b"a"[..]));
    }

    #[test]
    fn answers_are_told_apart() {
        let found = kvrpcpb::RawGetResponse { value: Bytes::from("v"), ..Default::default() };
        let attempt = decode(ResponseCmd::RawGet(found)).unwrap();
        assert_eq!(attempt, Attempt::Ok(Reply::Value(Some(Bytes::from("v")))));
        let absent = kvrpcpb::RawGetResponse { not_found: true, ..Default::default() };
        assert_eq!(decode(ResponseCmd::RawGet(absent)), Some(Attempt::Ok(Reply::Value(None))));
        let refused = kvrpcpb::RawPutResponse { error: "no".to_owned(), ..Default::default() };
        assert_eq!(decode(ResponseCmd::RawPut(refused)), Some(Attempt::Refused("no".to_owned())));
        let empty = flotillapb::WriteResponse::default();
        assert!(matches!(
            decode(ResponseCmd::Write(empty)),
            Some(Attempt::Lost { sent: true, .. })
        ));
        assert_eq!(decode(ResponseCmd::Empty(Default::default())), None);
    }
}
