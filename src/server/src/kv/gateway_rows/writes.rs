//! Refuses a program's writes of rows and its new keys under a reserved prefix, and lets its
//! deletions of ranges skip the rows.

use std::collections::BTreeSet;

use bytes::Bytes;
use proto::escape::show;
use proto::gateway_rows::{self, DEFAULT_PREFIX, is_row, names_prefix, without_rows};
use proto::keys::prefix_end;
use proto::kvrpcpb::{
    BatchGetRequest, Context, DeleteRangeRequest, DeleteRangeResponse, IsolationLevel, Mutation,
    Op, PessimisticLockRequest, PessimisticLockResponse, PrewriteRequest, PrewriteResponse,
    ReadRange, ScanRequest,
};
use security::Principal;
use txn::executor::Unavailable;
use txn::read::VisibleKeys;

use super::{is_anonymous_client_of_tikv, may_read_rows, refusal, row_refusal};
use crate::kv::handlers::KvHandlers;
use crate::kv::origin::{ClientKind, Origin};
use crate::kv::sink::{KvResponse, ResponseSink, unary_reply};

/// Gateways, restores and commands write rows. A call of the API for transactional keys is that of
/// a program whoever makes it, and so is that of one of TiKV's clients without a certificate.
fn may_write_rows(origin: &Origin) -> bool {
    let Some(caller) = &origin.caller else { return true };
    match caller.relayed() {
        _ if !may_read_rows(origin) => false,
        Some(Principal::OwnClient) => true,
        _ if origin.is_relay_or_gateway() => false,
        _ => !is_anonymous_client_of_tikv(origin),
    }
}

/// The context for a read of what is committed, whatever locks there are.
fn past_locks(context: Option<&Context>) -> Option<Context> {
    let mut context = context.cloned().unwrap_or_default();
    context.set_isolation_level(IsolationLevel::Rc);
    Some(context)
}

impl KvHandlers {
    pub(crate) fn pessimistic_lock(
        &self,
        request: PessimisticLockRequest,
        sink: ResponseSink<PessimisticLockResponse>,
    ) {
        if let Some(prefix) = self.prefix_of_first_row(&request.mutations)
            && !may_write_rows(sink.origin())
        {
            let refusal = row_refusal::<PessimisticLockRequest>(sink.origin(), &prefix);
            return sink.send(self.reject(refusal));
        }
        self.command(request, sink);
    }

    pub(crate) fn prewrite(
        &self,
        mut request: PrewriteRequest,
        sink: ResponseSink<PrewriteResponse>,
    ) {
        self.skip_rows_in_reads(&mut request.reads, sink.origin());
        if !request.mutations.iter().any(|mutation| self.gateways.may_contain(&mutation.key)) {
            self.command(request, sink);
        } else if may_write_rows(sink.origin()) {
            self.prewrite_of_admin(request, sink);
        } else {
            self.prewrite_of_program(request, sink);
        }
    }

    fn prefix_of_first_row(&self, mutations: &[Mutation]) -> Option<Bytes> {
        mutations.iter().find_map(|mutation| self.gateways.of_row(&mutation.key))
    }

    /// A commit does not conflict with the rows that its scans have skipped.
    fn skip_rows_in_reads(&self, reads: &mut Vec<ReadRange>, origin: &Origin) {
        let mut parts = Vec::new();
        reads.retain(|ReadRange { start_key, end_key, after }| {
            let is_hidden =
                |prefix: &[u8]| !may_read_rows(origin) || !names_prefix(prefix, start_key, end_key);
            let hidden = self.gateways.with_rows_in((start_key, end_key), is_hidden);
            if !hidden.is_empty() {
                let visible = without_rows((start_key.clone(), end_key.clone()), &hidden);
                let part = |(start_key, end_key)| ReadRange { start_key, end_key, after: *after };
                parts.extend(visible.into_iter().map(part));
            }
            hidden.is_empty()
        });
        reads.append(&mut parts);
    }

    /// A gateway or a restore writes right after it has registered its prefix. The store asks for
    /// the registrations before it takes the first row of the default prefix, so that programs
    /// cannot read that row until the next checkpoint arrives.
    fn prewrite_of_admin(&self, request: PrewriteRequest, sink: ResponseSink<PrewriteResponse>) {
        let mut keys = request.mutations.iter().map(|mutation| &mutation.key);
        let first_row = keys.find(|key| is_row(DEFAULT_PREFIX.as_bytes(), key));
        let is_unknown = first_row.is_some_and(|key| self.gateways.of_row(key).is_none());
        let Some(cluster) = self.cluster.as_ref().filter(|_| is_unknown) else {
            return self.command(request, sink);
        };
        let registrations = cluster.registrations();
        let handlers = self.clone();
        tokio::spawn(async move {
            let Some(registrations) = registrations.await else {
                let client = sink.client();
                return sink.send(handlers.unavailable(Unavailable::NoTimestamp, client));
            };
            handlers.gateways.update(&registrations);
            handlers.command(request, sink);
        });
    }

    fn prewrite_of_program(&self, request: PrewriteRequest, sink: ResponseSink<PrewriteResponse>) {
        if let Some(prefix) = self.prefix_of_first_row(&request.mutations) {
            let refusal = row_refusal::<PrewriteRequest>(sink.origin(), &prefix);
            return sink.send(self.reject(refusal));
        }
        let is_put = |one: &&Mutation| matches!(one.op(), Op::Put | Op::Insert | Op::Add);
        let with_prefix =
            |one: &Mutation| Some((one.key.clone(), self.gateways.reserved_for(&one.key)?));
        let reserved =
            Vec::from_iter(request.mutations.iter().filter(is_put).filter_map(with_prefix));
        if reserved.is_empty() {
            return self.command(request, sink);
        }
        let handlers = self.clone();
        tokio::spawn(async move {
            let origin = sink.origin().clone();
            match handlers.require_stored(request.context.clone(), reserved, &origin).await {
                Ok(()) => handlers.command(request, sink),
                Err(refusal) => sink.send(*refusal),
            }
        });
    }

    /// Fails unless each key has a value. It comes with its reserved prefix.
    async fn require_stored(
        &self,
        context: Option<Context>,
        reserved: Vec<(Bytes, Bytes)>,
        origin: &Origin,
    ) -> Result<(), Box<PrewriteResponse>> {
        let get = BatchGetRequest {
            context: past_locks(context.as_ref()),
            keys: reserved.iter().map(|(key, _)| key.clone()).collect(),
            version: u64::MAX,
            need_commit_ts: false,
        };
        let found = self.own_request(origin, |sink| self.txn_read(get, sink)).await;
        if found.region_error.is_some() || found.error.is_some() {
            let errors = Vec::from_iter(found.error);
            let region_error = found.region_error;
            return Err(PrewriteResponse { region_error, errors, ..Default::default() }.into());
        }
        let stored = BTreeSet::from_iter(found.pairs.into_iter().map(|pair| pair.key));
        let Some((key, prefix)) = reserved.iter().find(|(key, _)| !stored.contains(key)) else {
            return Ok(());
        };
        let reason = format!(
            "the key \"{}\" is new, and the prefix \"{}\" is reserved for the data of etcd's API: \
             choose another key",
            show(key),
            show(prefix)
        );
        Err(Box::new(self.reject(refusal::<PrewriteRequest>(origin, reason))))
    }

    /// `KvDeleteRange`. A program's deletion leaves out all of a prefix that has rows in the range:
    /// its break in history would make the gateways repair their data.
    pub(crate) fn delete_range_beside_rows(
        &self,
        request: DeleteRangeRequest,
        sink: ResponseSink<DeleteRangeResponse>,
    ) {
        let bounds = (&request.start_key[..], &request.end_key[..]);
        let prefixes = self.gateways.with_rows_in(bounds, |_| !may_write_rows(sink.origin()));
        if prefixes.is_empty() {
            return self.delete_range(request, sink);
        }
        let handlers = self.clone();
        tokio::spawn(async move {
            let origin = sink.origin().clone();
            sink.send(handlers.delete_outside(&prefixes, request, &origin).await);
        });
    }

    async fn delete_outside(
        &self,
        prefixes: &[Bytes],
        request: DeleteRangeRequest,
        origin: &Origin,
    ) -> DeleteRangeResponse {
        for prefix in prefixes {
            if let Some(refusal) = self.own_key_under(prefix, prefixes, &request, origin).await {
                return refusal;
            }
        }
        let range = (request.start_key.clone(), request.end_key.clone());
        let holes = prefixes.iter().map(|prefix| (prefix.clone(), prefix_end(prefix)));
        for (start_key, end_key) in gateway_rows::without(range, holes) {
            let part = DeleteRangeRequest { start_key, end_key, ..request.clone() };
            let response = self.own_request(origin, |sink| self.delete_range(part, sink)).await;
            if response != DeleteRangeResponse::default() {
                return response;
            }
        }
        DeleteRangeResponse::default()
    }

    /// The refusal of a deletion that would leave a key of a program behind, if there is one.
    async fn own_key_under(
        &self,
        prefix: &Bytes,
        prefixes: &[Bytes],
        request: &DeleteRangeRequest,
        origin: &Origin,
    ) -> Option<DeleteRangeResponse> {
        let scan = ScanRequest {
            context: past_locks(request.context.as_ref()),
            start_key: request.start_key.clone(),
            end_key: request.end_key.clone(),
            version: u64::MAX,
            limit: 1,
            key_only: true,
            ..ScanRequest::default()
        };
        let visible =
            VisibleKeys::new(without_rows((prefix.clone(), prefix_end(prefix)), prefixes));
        let read = |sink| self.txn_read_visible(scan, Some(visible), sink);
        let found = self.own_request(origin, read).await;
        if found.region_error.is_some() || found.error.is_some() {
            let error = found.error.map(|error| error.abort).unwrap_or_default();
            return Some(DeleteRangeResponse { region_error: found.region_error, error });
        }
        let reason = format!(
            "the key \"{}\" lies among the data of etcd's API: delete the keys under \"{}\" in a \
             transaction first",
            show(&found.pairs.first()?.key),
            show(prefix)
        );
        Some(self.reject(refusal::<DeleteRangeRequest>(origin, reason)))
    }

    /// Serves a request that the store makes for a caller, without a limit on its response.
    async fn own_request<R: KvResponse>(
        &self,
        origin: &Origin,
        start: impl FnOnce(ResponseSink<R>),
    ) -> R {
        let (sink, response) = unary_reply(Origin { client: ClientKind::Tikv, ..origin.clone() });
        start(sink);
        match response.await {
            Ok(response) => response.into_inner(),
            Err(_) => self.unavailable(Unavailable::LeadershipLost, origin.client),
        }
    }
}
