//! The process of one client: its library, and the futures that use it, called *jobs*.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;

use client::core::Instant;
use client::{Client, Settings};

use super::port::{IoEvent, IoRequest, Port, RequestId};
use super::transport::new_client;
use crate::executor::Executor;

/// The number under which the executor has the tasks of the library. Jobs count from 1.
const BACKGROUND: usize = 0;

/// Requests for the cluster. A timer has no id, since nothing but its time is delivered.
pub type IoRequests = Vec<(Option<RequestId>, IoRequest)>;

/// Identifies a job among those of one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobId(usize);

/// After [`ClientProcess::start`] or [`ClientProcess::deliver`], its owner calls
/// [`ClientProcess::run`], and then carries out [`ClientProcess::take_requests`].
pub struct ClientProcess<Output> {
    pub client: Client,
    pub port: Port,
    executor: Executor,
    job_count: usize,
    running: BTreeSet<JobId>,
    ended: Rc<RefCell<Vec<(JobId, Output)>>>,
    /// The earliest time at which the cluster will wake this process.
    alarm: Option<Instant>,
    paused_until: Option<Instant>,
}

impl<Output> fmt::Debug for ClientProcess<Output> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientProcess").field("running", &self.running).finish_non_exhaustive()
    }
}

impl<Output: 'static> ClientProcess<Output> {
    pub fn new(seed: u64, settings: Settings) -> Self {
        let port = Port::default();
        let executor = Executor::default();
        ClientProcess {
            client: new_client(&port, (&executor, BACKGROUND), seed, settings),
            port,
            executor,
            job_count: 0,
            running: BTreeSet::new(),
            ended: Rc::default(),
            alarm: None,
            paused_until: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub fn start<F>(&mut self, job: impl FnOnce(Client) -> F) -> JobId
    where
        F: Future<Output = Output> + 'static,
    {
        self.job_count += 1;
        let id = JobId(self.job_count);
        let job = job(self.client.clone());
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

    /// Drops one job, as a program does that stops waiting for a call.
    pub fn drop_job(&mut self, job: JobId) {
        self.running.remove(&job);
        self.executor.kill(job.0);
    }

    /// Stops all jobs and tasks until this time.
    pub fn pause_until(&mut self, end: Instant) {
        self.paused_until = Some(end);
    }

    pub fn deliver(&self, request: Option<RequestId>, event: IoEvent) {
        if let Some(request) = request {
            self.port.answer(request, event);
        }
    }

    /// Runs the jobs until all of them wait. Returns those that have ended.
    pub fn run(&mut self, now: Instant) -> Vec<(JobId, Output)> {
        self.alarm = self.alarm.filter(|alarm| *alarm > now);
        self.paused_until = self.paused_until.filter(|end| *end > now);
        if self.paused_until.is_some() {
            return Vec::new();
        }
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
        let next_timer = self.executor.next_timer().map(|time| Instant(0) + time);
        if let Some(timer) = self.paused_until.or(next_timer)
            && !self.is_idle()
            && self.alarm.is_none_or(|alarm| timer < alarm)
        {
            self.alarm = Some(timer);
            requests.push((None, IoRequest::Sleep(timer)));
        }
        requests
    }
}
