//! Starts a scheduler and a store on free ports of the loopback interface.

use std::net::SocketAddr;
use std::sync::Arc;

use engine::mem::MemEngine;
use futures::FutureExt;
use proto::flotillapb::balance_request::Action;
use proto::flotillapb::{BalanceRequest, BalanceResponse};
use proto::pdpb::{GetMembersResponse, RequestHeader, TsoRequest, TsoResponse};
use raftstore::MemFiles;
use scheduler::server::{Config, Environment, serve};
use server::{Hooks, Ready};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tonic::service::Routes;

use super::connection::Connection;

fn log() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// A server on its own thread. It also stops when this is dropped.
pub(super) struct Running {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Running {
    fn start(run: impl FnOnce(oneshot::Receiver<()>) + Send + 'static) -> Running {
        let (stop, stopped) = oneshot::channel();
        Running { stop, thread: tokio::task::spawn_blocking(|| run(stopped)) }
    }

    pub(super) async fn stop(self) {
        drop(self.stop);
        self.thread.await.expect("the server stops");
    }
}

pub(super) struct Scheduler {
    address: SocketAddr,
    pub(super) connection: Connection,
    pub(super) cluster_id: u64,
    pub(super) running: Running,
}

impl Scheduler {
    pub(super) async fn start(initial_stores: u32) -> Scheduler {
        let (tell, address) = oneshot::channel();
        let running = Running::start(move |stopped| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
                let _ = tell.send(listener.local_addr().expect("an address"));
                let config =
                    Config { initial_stores, cluster_id_seed: Some(1), ..Config::default() };
                let environment = Environment {
                    api: Some(api::mount),
                    ..Environment::in_memory(listener, log())
                };
                serve(config, environment, stopped.map(drop)).await.expect("the scheduler runs");
            });
        });
        let address = address.await.expect("the scheduler starts");
        let connection = Connection::to(address);
        let cluster_id = |r: GetMembersResponse| Some(r.header?.cluster_id).filter(|id| *id != 0);
        let cluster_id = connection.until("/pdpb.PD/GetMembers", (), cluster_id).await;
        Scheduler { address, connection, cluster_id, running }
    }

    pub(super) fn header(&self) -> Option<RequestHeader> {
        Some(RequestHeader { cluster_id: self.cluster_id, sender_id: 0 })
    }

    pub(super) async fn timestamp(&self) -> u64 {
        let request = TsoRequest { header: self.header(), count: 1, ..TsoRequest::default() };
        let now =
            self.connection.until("/pdpb.PD/Tso", request, |r: TsoResponse| r.timestamp).await;
        (now.physical << 18 | now.logical) as u64
    }

    pub(super) async fn start_store(&self) -> (Running, Ready, Connection) {
        // Regions change only by the requests of the run.
        let pause = BalanceRequest {
            header: self.header(),
            action: Action::Pause.into(),
            ..Default::default()
        };
        let is_done = |response: BalanceResponse| response.header?.error.is_none().then_some(());
        self.connection.until("/flotilla.Operations/Balance", pause, is_done).await;
        let config = server::Config {
            addr: "127.0.0.1:0".to_owned(),
            schedulers: vec![self.address.to_string()],
            raftstore: raftstore::Config { split_requests_per_second: 0, ..Default::default() },
            reserve_disk_bytes: 0,
            snapshot_receives_max: 16,
            drain_ms: 0,
            ..server::Config::default()
        };
        let (tell_ready, ready) = oneshot::channel();
        let (tell_routes, routes) = watch::channel(None);
        let running = Running::start(move |stopped| {
            let on_ready = Box::new(|ready: &Ready| drop(tell_ready.send(ready.clone())));
            let hooks = Hooks {
                shutdown: Box::pin(stopped.map(drop)),
                on_ready,
                api: Some(api::mount),
                log: log(),
            };
            let engine = Arc::new(MemEngine::new());
            let files = Arc::new(MemFiles::new());
            let on_routes = |routes: Routes, acceptor: &admission::Acceptor| {
                let caller = acceptor.local_caller().expect("the store has no TLS");
                drop(tell_routes.send(Some(Connection::InProcess(routes.prepare(), caller))));
            };
            server::run_store_with_routes(&config, engine, files, hooks, &on_routes)
                .expect("the store runs");
        });
        let ready = ready.await.expect("the store starts");
        let in_process = routes.borrow().clone().expect("the store has routes");
        (running, ready, in_process)
    }
}
