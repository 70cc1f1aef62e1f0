//! Runs calls concurrently, and checks that each request is answered.

use std::error::Error;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, decode_varint, skip_field};
use tokio::task::JoinSet;
use tonic::Status;

use super::connection::{Connection, TIMEOUT};
use super::report::{Counts, Report};
use crate::generator::schema::{Kind, MessageType, Method, SCHEMA};

/// Some calls wait for seconds, for a lock or a timeout.
const CALLS_MAX: usize = 256;

pub(super) const BATCH: &str = "/tikvpb.Tikv/BatchCommands";

/// A request or response of `BatchCommands`, with its commands encoded.
#[derive(Message)]
struct Batch {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    commands: Vec<Bytes>,
    #[prost(uint64, repeated, tag = "2")]
    ids: Vec<u64>,
}

/// The methods whose path starts with one of the prefixes.
pub(super) fn methods(prefixes: &[&str]) -> Vec<&'static Method> {
    let has_prefix = |method: &&Method| prefixes.iter().any(|p| method.path.starts_with(p));
    SCHEMA.methods.iter().filter(has_prefix).collect()
}

pub(super) struct Calls {
    pub(super) connection: Connection,
    running: JoinSet<(&'static str, Counts)>,
    pub(super) report: Report,
}

impl Calls {
    pub(super) fn new(connection: Connection) -> Calls {
        Calls { connection, running: JoinSet::new(), report: Report::default() }
    }

    pub(super) async fn single(&mut self, method: &'static Method, request: Vec<u8>) {
        let served = |answer: Result<Vec<Bytes>, Status>| {
            let kind = SCHEMA.message(&method.response);
            answer.is_ok_and(|all| !all.iter().any(|response| is_refusal(kind, response))).into()
        };
        self.start(&method.path, vec![request], 1, served).await;
    }

    /// A batch of commands that are valid protobuf: each must get exactly one response.
    pub(super) async fn batch(&mut self, commands: Vec<Bytes>, ids: Vec<u64>) {
        let mut batch = Batch { commands, ids };
        let messages = vec![batch.encode_to_vec()];
        let requests = batch.ids.len();
        let served = move |answer: Result<Vec<Bytes>, Status>| {
            let responses = Bytes::from(answer.expect("a batch is answered").concat());
            let mut responses = Batch::decode(responses).expect("a response");
            responses.ids.sort_unstable();
            batch.ids.sort_unstable();
            assert_eq!((responses.commands.len(), responses.ids), (requests, batch.ids));
            let kind = SCHEMA.message("tikvpb.BatchCommandsResponse.Response");
            responses.commands.iter().filter(|r| !r.is_empty() && !is_refusal(kind, r)).count()
                as u64
        };
        self.start(BATCH, messages, requests, served).await;
    }

    /// Starts a call. `served` counts the requests that got past validation.
    pub(super) async fn start(
        &mut self,
        path: &'static str,
        messages: Vec<Vec<u8>>,
        requests: usize,
        served: impl FnOnce(Result<Vec<Bytes>, Status>) -> u64 + Send + 'static,
    ) {
        self.report.calls += 1;
        self.report.add(path, Counts { requests: requests as u64, served: 0 });
        let call = self.connection.clone().call(path, messages);
        self.running.spawn(async move {
            let answer = tokio::time::timeout(TIMEOUT, call).await;
            let answer = answer.unwrap_or_else(|_| panic!("{path} does not answer"));
            // A status with a source was not sent by the server: the stream or connection broke.
            assert!(answer.as_ref().err().and_then(Status::source).is_none(), "{path}: {answer:?}");
            (path, Counts { requests: 0, served: served(answer) })
        });
        self.wait(CALLS_MAX).await;
    }

    /// Waits until at most `left` calls are running.
    pub(super) async fn wait(&mut self, left: usize) {
        while self.running.len() > left
            && let Some(ended) = self.running.join_next().await
        {
            let (path, counts) = ended.expect("a call has failed");
            self.report.add(path, counts);
        }
    }
}

/// Whether a response holds an error, other than a conflict with another transaction.
fn is_refusal(kind: &MessageType, mut rest: &[u8]) -> bool {
    while !rest.is_empty() {
        let (number, wire_type) = decode_key(&mut rest).expect("a field");
        let mut value = rest;
        skip_field(wire_type, number, &mut rest, DecodeContext::default()).expect("a value");
        let field = kind.all_fields().find(|field| field.number == number).expect("a known field");
        let refuses = match field.kind {
            Kind::Text => field.name.ends_with("error") || field.name == "abort",
            Kind::Message(index) => {
                let length = decode_varint(&mut value).expect("a length") as usize;
                let inner = &SCHEMA.messages[index];
                inner.name.ends_with(".Error") || is_refusal(inner, &value[..length])
            }
            _ => false,
        };
        if refuses {
            return true;
        }
    }
    false
}
