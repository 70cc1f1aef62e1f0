//! Counts the calls of each method under the names that etcd's alerts and dashboard read.

use std::collections::BTreeMap;
use std::sync::Arc;

use admission::{is_etcd_path, map_sent_body};
use axum::http::{HeaderMap, Response};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt;
use metrics::{Counter, Exposition, Histogram};
use prost_reflect::MethodDescriptor;
use tokio::time::Instant;
use tonic::Code;
use tonic::body::Body;

use super::json::routes::{described_methods, grpc_path};

const CODES: usize = Code::Unauthenticated as usize + 1;
const UNARY: &str = "unary";

#[derive(Default)]
struct MethodMetrics {
    service: String,
    name: String,
    kind: &'static str,
    started: Counter,
    /// The calls that have ended, by their codes.
    handled: [Counter; CODES],
    durations: Histogram,
    received_bytes: Counter,
    sent_bytes: Counter,
}

impl MethodMetrics {
    fn new(method: &MethodDescriptor) -> MethodMetrics {
        let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
            (true, _) => "bidi_stream",
            (false, true) => "server_stream",
            (false, false) => UNARY,
        };
        let service = method.parent_service().full_name().to_owned();
        MethodMetrics { service, name: method.name().to_owned(), kind, ..MethodMetrics::default() }
    }

    fn labels<'a>(&'a self, code: Option<&'a str>) -> [Option<(&'a str, &'a str)>; 4] {
        [
            code.map(|code| ("grpc_code", code)),
            Some(("grpc_method", &self.name)),
            Some(("grpc_service", &self.service)),
            Some(("grpc_type", self.kind)),
        ]
    }
}

/// The methods of etcd's API by their paths.
pub(super) struct CallMetrics(BTreeMap<String, Arc<MethodMetrics>>);

impl CallMetrics {
    pub(super) fn new() -> CallMetrics {
        let methods = described_methods();
        let all =
            methods.iter().map(|method| (grpc_path(method), Arc::new(MethodMetrics::new(method))));
        CallMetrics(all.filter(|(path, _)| is_etcd_path(path)).collect())
    }

    /// Returns `None` if etcd's API has no such method here.
    pub(super) fn start(&self, path: &str) -> Option<CountedCall> {
        let method = Arc::clone(self.0.get(path)?);
        method.started.increment();
        Some(CountedCall { method, began: Instant::now(), code: Code::Cancelled })
    }

    /// Adds the methods that were called, each with the codes that it has had.
    pub(super) fn write(&self, page: &mut Exposition) {
        let called: Vec<_> = self.0.values().filter(|method| method.started.get() > 0).collect();
        page.set_prefix("grpc_server_");
        for method in &called {
            let help = "Calls that have begun.";
            page.labelled_counter(
                "started_total",
                help,
                &method.labels(None),
                method.started.get(),
            );
        }
        for method in &called {
            for (code, calls) in (0..).zip(&method.handled).filter(|(_, calls)| calls.get() > 0) {
                let code = name_in_go(Code::from_i32(code));
                let help = "Calls that have ended.";
                page.labelled_counter(
                    "handled_total",
                    help,
                    &method.labels(Some(&code)),
                    calls.get(),
                );
            }
        }
        for method in called.iter().filter(|method| method.kind == UNARY) {
            let help = "Time from the start of a call to its end.";
            page.labelled_histogram(
                "handling_seconds",
                help,
                &method.labels(None),
                &method.durations,
            );
        }
        page.set_prefix("etcd_network_client_grpc_");
        let received = called.iter().map(|method| method.received_bytes.get()).sum();
        page.labelled_counter("received_bytes_total", "Size of all requests.", &[], received);
        let sent = called.iter().map(|method| method.sent_bytes.get()).sum();
        page.labelled_counter("sent_bytes_total", "Size of all responses.", &[], sent);
    }
}

fn name_in_go(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        _ => format!("{code:?}"),
    }
}

/// A call counts as ended when this is dropped.
pub(super) struct CountedCall {
    method: Arc<MethodMetrics>,
    began: Instant,
    code: Code,
}

impl CountedCall {
    pub(super) fn count_request(&self, body: Body) -> Body {
        let method = Arc::clone(&self.method);
        Body::new(body.map_frame(move |frame| {
            method.received_bytes.add(data_bytes(&frame));
            frame
        }))
    }

    pub(super) fn count_response(mut self, response: &mut Response<Body>) {
        if let Some(code) = code_in(response.headers()) {
            self.code = code;
            return;
        }
        if self.method.kind == UNARY {
            self.code = Code::Ok;
        }
        map_sent_body(response, |body| Body::new(body.map_frame(move |frame| self.count(frame))));
    }

    fn count(&mut self, frame: Frame<Bytes>) -> Frame<Bytes> {
        self.method.sent_bytes.add(data_bytes(&frame));
        self.code = frame.trailers_ref().and_then(code_in).unwrap_or(self.code);
        frame
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        self.method.handled[self.code as usize].increment();
        self.method.durations.record_duration(self.began.elapsed());
    }
}

fn data_bytes(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}

fn code_in(headers: &HeaderMap) -> Option<Code> {
    headers.get("grpc-status").map(|code| Code::from_bytes(code.as_bytes()))
}
