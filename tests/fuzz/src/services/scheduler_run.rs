//! The run against a scheduler, whose stores exist only through messages. The calls between
//! schedulers are left out: valid ones change the group.

use std::net::TcpListener;

use proto::flotillapb::{ConfigRequest, ConfigResponse, ListRegionsRequest, ListRegionsResponse};
use proto::metapb::Store;
use proto::pdpb::{AllocIdRequest, AllocIdResponse, PutStoreRequest, PutStoreResponse};

use super::calls::{Calls, methods};
use super::report::Report;
use super::servers::Scheduler;
use crate::generator::{Generator, ReceiverState, RegionState};
use crate::random::Random;

const SERVICES: [&str; 5] =
    ["/pdpb.", "/etcdserverpb.", "/keyspacepb.", "/flotilla.Bootstrap/", "/flotilla.Operations/"];
/// Valid requests remove stores and use up epochs, so a new scheduler starts after this many calls.
const CALLS_PER_SCHEDULER: u64 = 2000;

pub(super) async fn run(seed: u64, messages: u64) -> Report {
    let mut random = Random::new(seed);
    let mut report = Report::default();
    // Reports count several times: they are the input of scheduling.
    let reports = methods(&["/pdpb.PD/RegionHeartbeat", "/pdpb.PD/StoreHeartbeat"]).repeat(5);
    let methods = [methods(&SERVICES), reports].concat();
    let sockets = [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
    while report.calls < messages {
        let scheduler = Scheduler::start(3).await;
        let mut stores = Vec::new();
        for socket in &sockets {
            stores.push(register(&scheduler, socket).await);
        }
        let end = messages.min(report.calls + CALLS_PER_SCHEDULER);
        let mut calls = Calls::new(scheduler.connection.clone());
        calls.report = report;
        while calls.report.calls < end {
            let state = state(&scheduler, &stores[random.below(stores.len())]).await;
            for _ in 0..50 {
                let method = random.pick(&methods);
                // It soon leaves no store that may report.
                if method.path.ends_with("ChangeStore") && calls.report.calls + 500 < end {
                    continue;
                }
                let request = Generator::new(&mut random, &state).mutated(&method.request);
                calls.single(method, request).await;
            }
        }
        calls.wait(0).await;
        report = calls.report;
        assert!(allocate_id(&scheduler).await > stores[3].id);
        assert!(scheduler.timestamp().await < scheduler.timestamp().await);
        scheduler.running.stop().await;
    }
    report.assert_served("", 33);
    report
}

async fn allocate_id(scheduler: &Scheduler) -> u64 {
    let request = AllocIdRequest { header: scheduler.header() };
    let id = |response: AllocIdResponse| Some(response.id).filter(|id| *id != 0);
    scheduler.connection.until("/pdpb.PD/AllocID", request, id).await
}

async fn register(scheduler: &Scheduler, socket: &TcpListener) -> Store {
    let address = socket.local_addr().expect("an address").to_string();
    let store = Store { id: allocate_id(scheduler).await, address, ..Store::default() };
    let request = PutStoreRequest { header: scheduler.header(), store: Some(store.clone()) };
    let is_done = |response: PutStoreResponse| response.header?.error.is_none().then_some(());
    scheduler.connection.until("/pdpb.PD/PutStore", request, is_done).await;
    store
}

/// The state for the messages of one store.
async fn state(scheduler: &Scheduler, store: &Store) -> ReceiverState {
    let connection = &scheduler.connection;
    let header = scheduler.header();
    let request = ConfigRequest { header, ..Default::default() };
    let config: ConfigResponse =
        connection.until("/flotilla.Operations/Config", request, Some).await;
    let regions = |list: ListRegionsResponse| Some(list.regions).filter(|all| !all.is_empty());
    let request = ListRegionsRequest { header, ..Default::default() };
    let regions = connection.until("/flotilla.Operations/ListRegions", request, regions).await;
    let regions = regions.into_iter().filter_map(|view| {
        Some(RegionState {
            region: view.region?,
            prefix: Vec::new(),
            term: view.term,
            last_index: 0,
        })
    });
    ReceiverState {
        cluster_id: scheduler.cluster_id,
        store_id: store.id,
        regions: regions.collect(),
        timestamp: scheduler.timestamp().await,
        addresses: vec![store.address.clone()],
        names: config.items.into_iter().map(|item| item.name).collect(),
    }
}
