//! Load on one region of a Flotilla cluster, sent directly to its leader: by unary calls, or
//! batched on one stream.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use proto::errorpb;
use proto::kvrpcpb;
use proto::tikvpb::batch_commands_request::{Request, request::Cmd};
use proto::tikvpb::batch_commands_response::{Response, response::Cmd as Answer};
use proto::tikvpb::tikv_client::TikvClient;
use proto::tikvpb::{BatchCommandsRequest, BatchCommandsResponse};
use tonic::transport::Channel;

use super::cluster::Cluster;
use super::connections::{Protocol, UNARY_CONNECTIONS};
use super::data::{DataGenerator, SCAN_ROWS};
use super::error::BenchError;
use super::load::{Driver, Failure, Op, check_row_count, check_value};
use super::mux::{Mux, RequestBatch, ResponseBatch};

impl RequestBatch for BatchCommandsRequest {
    type Item = Request;

    fn pack(requests: Vec<Request>, request_ids: Vec<u64>) -> Self {
        Self { requests, request_ids }
    }
}

impl ResponseBatch for BatchCommandsResponse {
    type Item = Response;

    fn unpack(self) -> (Vec<Response>, Vec<u64>) {
        (self.responses, self.request_ids)
    }
}

pub(super) type CommandMux = Mux<BatchCommandsRequest, BatchCommandsResponse>;

pub(super) struct FlotillaDriver {
    cluster: Cluster,
    protocol: Protocol,
    leader: RefCell<Rc<LeaderConnection>>,
    /// Set while one client looks for a new leader; the others do not.
    reconnecting: Cell<bool>,
    successes: Cell<u64>,
}

/// The connections to the store of the leader.
struct LeaderConnection {
    context: kvrpcpb::Context,
    clients: Vec<TikvClient<Channel>>,
    stream: Option<CommandMux>,
}

impl FlotillaDriver {
    /// Connects to the leader.
    pub(super) async fn connect(
        cluster: &Cluster,
        protocol: Protocol,
    ) -> Result<Rc<Self>, BenchError> {
        let leader = LeaderConnection::open(cluster, protocol).await?;
        Ok(Rc::new(Self {
            cluster: cluster.clone(),
            protocol,
            leader: RefCell::new(Rc::new(leader)),
            reconnecting: Cell::new(false),
            successes: Cell::new(0),
        }))
    }

    /// The number of successful requests so far, including the warm-up.
    pub(super) fn successes(&self) -> u64 {
        self.successes.get()
    }

    /// Connects to the current leader, after a request has failed.
    async fn reconnect(&self) {
        if self.reconnecting.replace(true) {
            return;
        }
        if let Ok(leader) = LeaderConnection::open(&self.cluster, self.protocol).await {
            self.leader.replace(Rc::new(leader));
        }
        self.reconnecting.set(false);
    }
}

impl LeaderConnection {
    async fn open(cluster: &Cluster, protocol: Protocol) -> Result<Self, BenchError> {
        let (context, address) = cluster.leader().await?;
        let mut clients = Vec::new();
        let connections = if protocol == Protocol::Unary { UNARY_CONNECTIONS } else { 1 };
        for _ in 0..connections {
            clients.push(TikvClient::new(cluster.channel(&address).await?));
        }
        let stream = match protocol {
            Protocol::Unary => None,
            Protocol::Stream => Some(open_stream(clients[0].clone())),
        };
        Ok(Self { context, clients, stream })
    }
}

/// Opens a stream of batched commands to one store.
pub(super) fn open_stream(mut client: TikvClient<Channel>) -> CommandMux {
    let (mux, requests) = CommandMux::new();
    let handle = mux.handle();
    // A server may answer the call only after the first request, so this does not wait for the
    // answer.
    tokio::spawn(async move {
        match client.batch_commands(requests).await {
            Ok(responses) => CommandMux::dispatch(handle, responses.into_inner()).await,
            Err(_) => handle.close(),
        }
    });
    mux
}

impl Driver for FlotillaDriver {
    type Op = Op;

    async fn call(&self, client: usize, op: Op, data: &DataGenerator) -> Result<(), Failure> {
        let leader = Rc::clone(&self.leader.borrow());
        let request = request(op, data, &leader.context);
        let outcome = match &leader.stream {
            Some(stream) => match stream.call(Request { cmd: Some(request) }).await {
                Ok(Response { cmd: Some(answer) }) => check(answer),
                Ok(Response { cmd: None }) => Err(Failure("an empty response".to_owned())),
                Err(_) => Err(Failure("the stream ended".to_owned())),
            },
            None => {
                let mut connection = leader.clients[client % leader.clients.len()].clone();
                unary(&mut connection, request).await.and_then(check)
            }
        };
        match &outcome {
            Ok(()) => self.successes.set(self.successes.get() + 1),
            Err(_) => self.reconnect().await,
        }
        outcome
    }
}

fn request(op: Op, data: &DataGenerator, context: &kvrpcpb::Context) -> Cmd {
    let context = Some(context.clone());
    match op {
        Op::Put => Cmd::RawPut(kvrpcpb::RawPutRequest {
            context,
            key: data.key(),
            value: data.value(),
            ..Default::default()
        }),
        Op::Get => {
            Cmd::RawGet(kvrpcpb::RawGetRequest { context, key: data.key(), ..Default::default() })
        }
        Op::Scan => {
            let (start_key, end_key) = data.scan_range();
            Cmd::RawScan(kvrpcpb::RawScanRequest {
                context,
                start_key,
                end_key,
                limit: SCAN_ROWS as u32,
                ..Default::default()
            })
        }
    }
}

async fn unary(client: &mut TikvClient<Channel>, request: Cmd) -> Result<Answer, Failure> {
    let answer = match request {
        Cmd::RawPut(put) => client.raw_put(put).await.map(|a| Answer::RawPut(a.into_inner())),
        Cmd::RawGet(get) => client.raw_get(get).await.map(|a| Answer::RawGet(a.into_inner())),
        Cmd::RawScan(scan) => client.raw_scan(scan).await.map(|a| Answer::RawScan(a.into_inner())),
        _ => unreachable!("the benchmark sends no other command"),
    };
    answer.map_err(|status| Failure(status.to_string()))
}

/// Fails unless the response is a success with the expected data.
pub(super) fn check(answer: Answer) -> Result<(), Failure> {
    let check_errors = |region_error: Option<errorpb::Error>, error: String| match region_error {
        Some(region_error) => Err(Failure(format!("region error: {}", region_error.message))),
        None if !error.is_empty() => Err(Failure(error)),
        None => Ok(()),
    };
    match answer {
        Answer::RawPut(put) => check_errors(put.region_error, put.error),
        Answer::RawGet(get) => {
            check_errors(get.region_error, get.error)?;
            check_value(&get.value)
        }
        Answer::RawScan(scan) => {
            check_errors(scan.region_error, String::new())?;
            check_row_count(scan.kvs.len())
        }
        other => Err(Failure(format!("unexpected response: {other:?}"))),
    }
}
