//! What schedulers and stores do with the requests of commands. A request that is dropped is a
//! broken connection to its caller.

use crate::cluster::Cluster;
use crate::event::{Event, StoreEvent};
use crate::failure::Failure;
use crate::faults::{Fault, Keep};
use crate::layout::store_address;
use crate::scheduler::{AdminCall, Requester, SCHEDULER_REGION, SchedulerCall, SchedulerRequest};
use crate::time::Nanos;
use engine::Engine;
use proto::flotillapb::{InventoryResponse, RecoveryFence, RecoveryPlan, SurvivorReport};
use raftstore::recovery::{self, ExecuteError};
use raftstore::{RegionError, Reply, StoreMsg};
use std::sync::mpsc::Sender;
use tonic::Status;

pub(crate) type StoreCaller<T> = Sender<Result<T, Status>>;

pub(crate) enum Request {
    Scheduler(AdminCall),
    /// A request to the store at this address.
    Store(String, StoreRequest),
}

pub(crate) enum StoreRequest {
    Probe(StoreCaller<()>),
    Report(StoreCaller<SurvivorReport>),
    Fence(RecoveryFence, StoreCaller<()>),
    Execute(RecoveryPlan, StoreCaller<bool>),
    Inventory(StoreCaller<InventoryResponse>),
}

impl Request {
    /// The process that gets the request, if it runs.
    pub(crate) fn receiver(&self, cluster: &Cluster) -> Option<usize> {
        let process = match self {
            Request::Scheduler(_) => cluster.leader_of(SCHEDULER_REGION),
            Request::Store(address, _) => {
                (0..cluster.store_count).find(|store| store_address(*store) == *address)
            }
        };
        process.filter(|process| cluster.processes[*process].is_up())
    }

    /// Lets the receiver handle the request. Returns a plan that it has accepted for [`execute`].
    pub(crate) fn serve(self, cluster: &mut Cluster, receiver: usize) -> Option<RecoveryPlan> {
        match self {
            Request::Store(_, request) => serve_at_store(cluster, receiver, request),
            Request::Scheduler(call) => {
                let request = SchedulerRequest {
                    from: Requester::Internal,
                    call: SchedulerCall::Admin(call),
                };
                let event = StoreEvent::SchedulerRequest(Box::new(request));
                cluster.schedule(receiver, Nanos::ZERO, event);
                None
            }
        }
    }
}

fn serve_at_store(
    cluster: &mut Cluster,
    store: usize,
    request: StoreRequest,
) -> Option<RecoveryPlan> {
    let engine = cluster.processes[store].engine();
    match request {
        StoreRequest::Probe(caller) => answer(&caller, Ok(())),
        StoreRequest::Report(caller) => {
            let report = durable_report(&*engine);
            // The user restarts a store that reports a failed sync. By itself it would stop only at
            // its next write, and without a majority there may be none.
            if let Err(ExecuteError::Engine(error)) = &report {
                cluster.stop_poisoned(store, &error.to_string());
            }
            answer(&caller, report);
        }
        StoreRequest::Inventory(caller) => {
            let mut inventory = cluster.inventory(store)?;
            inventory.report.as_mut()?.address = store_address(store);
            answer(&caller, Ok(inventory));
        }
        StoreRequest::Fence(fence, caller) => {
            let reply = Reply::new(move |outcome: Result<(), RegionError>| {
                if outcome.is_ok() {
                    answer(&caller, Ok(()));
                }
            });
            cluster.handle_msg(store, StoreMsg::Fence { fence, reply });
        }
        StoreRequest::Execute(plan, caller) => {
            let is_done = match recovery::is_executed(&*engine, &plan) {
                Ok(false) => recovery::check(&*engine, &plan).map(|()| false),
                done_or_failed => done_or_failed,
            };
            let is_accepted = matches!(is_done, Ok(false));
            answer(&caller, is_done);
            return is_accepted.then_some(plan);
        }
    }
    None
}

fn answer<T>(caller: &StoreCaller<T>, outcome: Result<T, ExecuteError>) {
    // Sending fails if the command no longer waits.
    let _ = caller.send(outcome.map_err(|error| Status::failed_precondition(error.to_string())));
}

fn durable_report(engine: &dyn Engine) -> Result<SurvivorReport, ExecuteError> {
    let report = recovery::report(engine)?;
    engine.sync()?;
    Ok(report)
}

/// Stops a store, executes a plan on its disk, and schedules its start. Returns whether the plan
/// has taken effect. It has not if the store refuses it now, or `loses_power` before the sync.
pub(crate) fn execute(
    cluster: &mut Cluster,
    store: usize,
    plan: &RecoveryPlan,
    loses_power: bool,
) -> Result<bool, Failure> {
    cluster.inject(Fault::Crash(store, Keep::All))?;
    cluster.queue.after(cluster.config.tick, Event::Fault(Fault::Restart(store)));
    let process = &mut cluster.processes[store];
    if loses_power {
        process.engine.fail_next_sync("a loss of power");
    }
    match recovery::execute(&*process.engine, plan) {
        Ok(()) => Ok(true),
        Err(ExecuteError::Refused(_) | ExecuteError::Engine(_)) => {
            process.end(0);
            Ok(false)
        }
        Err(error) => Err(Failure::new("a store can replay its logs", error.to_string())),
    }
}
