//! The process of one client: a driver, and the futures that use it, which are called *jobs*.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;

use client::core::Instant;

use super::transport::{Driver, IoEvent, IoRequest, Port, RequestId};
use crate::executor::Executor;

/// Requests for the cluster. A timer has no id, since nothing but its time is delivered.
pub type IoRequests = Vec<(Option<RequestId>, IoRequest)>;

/// Identifies a job among those of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(usize);

/// After [`ClientProcess::start`] or [`ClientProcess::deliver`], its owner calls
/// [`ClientProcess::run`], and then carries out [`ClientProcess::take_requests`].
pub struct ClientProcess<Output> {
    pub driver: Arc<Driver>,
    pub port: Port,
    executor: Executor,
    job_count: usize,
    running: BTreeSet<JobId>,
    ended: Rc<RefCell<Vec<(JobId, Output)>>>,
    /// The earliest time at which the cluster will wake this process.
    alarm: Option<Instant>,
}

impl<Output> fmt::Debug for ClientProcess<Output> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientProcess").field("running", &self.running).finish_non_exhaustive()
    }
}

impl<Output: 'static> ClientProcess<Output> {
    pub fn new(seed: u64) -> Self {
        let port = Port::default();
        let executor = Executor::default();
        ClientProcess {
            driver: port.driver(&executor.clock, seed),
            port,
            executor,
            job_count: 0,
            running: BTreeSet::new(),
            ended: Rc::default(),
            alarm: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub fn start<F>(&mut self, job: impl FnOnce(Arc<Driver>) -> F) -> JobId
    where
        F: Future<Output = Output> + 'static,
    {
        self.job_count += 1;
        let id = JobId(self.job_count);
        let job = job(Arc::clone(&self.driver));
        let ended = Rc::clone(&self.ended);
        self.running.insert(id);
        self.executor.spawn(id.0, async move {
            let output = job.await;
            ended.borrow_mut().push((id, output));
        });
        id
    }

    /// Drops all jobs. The cluster need not deliver the results and timers that are outstanding.
    pub fn cancel_jobs(&mut self) {
        for job in std::mem::take(&mut self.running) {
            self.executor.kill(job.0);
        }
        self.alarm = None;
    }

    pub fn deliver(&self, request: Option<RequestId>, event: IoEvent) {
        if let Some(request) = request {
            self.port.answer(request, event);
        }
    }

    /// Runs the jobs until all of them wait. Returns those that have ended.
    pub fn run(&mut self, now: Instant) -> Vec<(JobId, Output)> {
        self.alarm = self.alarm.filter(|alarm| *alarm > now);
        self.executor.advance_to(now.since(Instant(0)));
        let ended = self.ended.take();
        for (job, _) in &ended {
            self.running.remove(job);
        }
        ended
    }

    /// The new requests of the jobs, and their next timer if no alarm comes before it.
    pub fn take_requests(&mut self) -> IoRequests {
        let requests = self.port.take_requests().into_iter();
        let mut requests: IoRequests = requests.map(|(id, request)| (Some(id), request)).collect();
        if let Some(timer) = self.executor.next_timer().map(|time| Instant(0) + time)
            && !self.is_idle()
            && self.alarm.is_none_or(|alarm| timer < alarm)
        {
            self.alarm = Some(timer);
            requests.push((None, IoRequest::Sleep(timer)));
        }
        requests
    }
}
