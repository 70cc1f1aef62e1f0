//! [`Gateway`]: the calls for keys and leases. None of them has a time limit of its own.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join3, try_join};
use security::{Rights, Role};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::breaks::CheckedStore;
use super::error::{Error, Result};
use super::kv::check::require;
use super::kv::meter::{CallMemory, ResultMemory, wait_for_more};
use super::kv::range::RangeReader;
use super::kv::txn;
use super::lease;
use super::limits::Limits;
use super::log::record::Head;
use super::log::tail::{Counters, Tail};
use super::repair;
use super::state::view::{Base, View};
use super::store::Store;
use super::watch::subscriptions::Subscriptions;
use super::write::draft::Draft;
use super::write::queue::{Ended, Pending};
use super::write::request::{Reply, Request, rows_of_op};
use super::write::writer::Writer;
use crate::api::{Answer, LeasesResponse, Op, RangeRequest, TimeToLiveRequest, TimeToLiveResponse};

const LOG_READS_MAX: usize = 8;
/// Stores limit the use of their reserve within three seconds, so a refusal may not last longer.
const RESERVE_WAIT_MAX: Duration = Duration::from_secs(4);
const RESERVE_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Clones share their state.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) tail: Arc<Tail>,
    writes: mpsc::UnboundedSender<Pending>,
}

impl Gateway {
    /// Reads the end of the log. `writer` is a random number. The calls of the gateway wait for the
    /// returned future, which never ends. During a break in history, the gateway opens and refuses.
    pub async fn open(
        store: Arc<dyn Store>,
        limits: Limits,
        writer: u64,
    ) -> Result<(Gateway, BoxFuture<'static, ()>)> {
        let checked = CheckedStore::new(Arc::clone(&store));
        let (view, refusal) = match Box::pin(repair::load(&checked, &limits)).await {
            Err(error) if error.is_break() => {
                let unused = Base { txn: store.begin().await?, applied: Head::initial() };
                (View::new(Arc::new(unused), store.now(), &limits), Some(error))
            }
            loaded => (loaded?, None),
        };
        let (syncs, sync_requests) = mpsc::unbounded_channel();
        let (writes, write_requests) = mpsc::unbounded_channel();
        let tail = Arc::new(Tail {
            read_at: store.now().into(),
            store: checked,
            limits,
            writer,
            subscriptions: Subscriptions::new(view.head.revision).into(),
            view: tokio::sync::watch::Sender::new(view),
            refusal: tokio::sync::watch::Sender::new(refusal),
            committing: Default::default(),
            syncs,
            log_reads: Semaphore::new(LOG_READS_MAX),
            scan_window: Semaphore::new(limits.scan_window_bytes as usize),
            space: Default::default(),
            counters: Counters::default(),
        });
        let gateway = Gateway { tail: Arc::clone(&tail), writes };
        let work = async move {
            let writing = Box::pin(Writer::new(Arc::clone(&tail)).run(write_requests));
            let resuming = Box::pin(repair::resume_after_breaks(&tail));
            join3(writing, resuming, tail.serve_syncs(sync_requests)).await;
        };
        Ok((gateway, Box::pin(work)))
    }

    /// The newest head that this gateway knows, and that of the last record that it knows to be
    /// applied.
    pub fn heads(&self) -> (Head, Head) {
        let view = self.tail.view.borrow();
        (view.head, view.base.applied)
    }

    /// The error that all requests get at present, if there is one.
    pub fn refusal(&self) -> Option<Error> {
        let refusal = self.tail.refusal.borrow().clone();
        refusal.or_else(|| self.tail.head().is_importing().then_some(Error::Importing))
    }

    /// Waits while a repair is under way.
    pub async fn await_repair(&self) {
        self.tail.await_repair().await;
    }

    /// Whether the alarm NOSPACE is raised.
    pub fn lacks_space(&self) -> bool {
        self.tail.space.is_raised()
    }

    pub fn counters(&self) -> Vec<metrics::Metric> {
        self.tail.counters.list()
    }

    /// The time since the gateway has last read the end of the log.
    pub fn silence(&self) -> Duration {
        let read_at = *self.tail.read_at.lock();
        self.tail.store.now().saturating_sub(read_at)
    }

    /// Reads the end of the log, which also passes its events on to the watches.
    pub async fn sync(&self) -> Result<Head> {
        let head = self.tail.sync().await?.view.head;
        require(!head.is_importing(), Error::Importing).map(|()| head)
    }

    /// Executes a request without checking rights. If the future is dropped, the request may or may
    /// not take effect.
    pub async fn write(&self, request: Request) -> Result<Reply> {
        self.write_metered(request, &None).await
    }

    async fn write_metered(&self, mut request: Request, memory: &CallMemory) -> Result<Reply> {
        let began = self.tail.store.now();
        let mut is_rehearsed = false;
        loop {
            require(!(self.lacks_space() && request.adds_data()), Error::NoSpace)?;
            let (reply, replied) = oneshot::channel();
            self.writes
                .send(Pending { request, is_rehearsed, memory: memory.clone(), reply })
                .map_err(|_| Error::Stopped)?;
            request = match replied.await.map_err(|_| Error::Stopped)? {
                Ended::Executed(outcome) => return outcome,
                Ended::Deferred(request) => request,
                Ended::NoMemory { request: refused, needed } => {
                    wait_for_more(memory, needed).await;
                    request = refused;
                    continue;
                }
                Ended::NoSpace(refused) => {
                    let may_wait = self.tail.store.now() - began < RESERVE_WAIT_MAX;
                    require(may_wait && !refused.adds_data(), Error::NoSpace)?;
                    self.tail.store.sleep(RESERVE_RETRY_PAUSE).await;
                    request = refused;
                    continue;
                }
            };
            Box::pin(self.rehearse(&request, memory)).await?;
            is_rehearsed = true;
        }
    }

    /// Executes a request on a draft that is dropped. Fails if its reads get no answer.
    async fn rehearse(&self, request: &Request, memory: &CallMemory) -> Result {
        let mut view = self.tail.view().metered(memory);
        let mut rows = Vec::new();
        request.add_rows(&mut rows);
        let rehearsal = async {
            view.prefetch(&rows).await?;
            request.execute(&mut Draft::new(view, self.tail.limits.change_weight_max)).await
        };
        match rehearsal.await {
            Err(error @ Error::Cluster(_)) if !error.is_too_old() => Err(error),
            _ => Ok(()),
        }
    }

    /// Runs `read` on a view that has all acknowledged writes, with the timestamp of that view.
    /// `rows` are read while the log is.
    async fn read<T, F>(&self, rows: &[Bytes], read: impl Fn(View, u64) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            let attempt = async {
                let mut earlier = self.tail.view();
                let (synced, ()) = try_join(self.tail.sync(), earlier.prefetch(rows)).await?;
                require(!synced.view.head.is_importing(), Error::Importing)?;
                let mut view = synced.view.clone();
                view.prefetched = earlier.prefetched;
                view.prefetch(rows).await?;
                read(view.windowed(&self.tail), synced.timestamp).await
            };
            match attempt.await {
                Err(error) => Box::pin(self.tail.recover(error)).await?,
                done => return done,
            }
        }
    }

    /// Executes a request of the service `KV` whose result is known to be small.
    pub async fn execute(&self, op: Op, rights: &Rights) -> Result<Answer> {
        self.execute_metered(op, rights, &None).await
    }

    /// Executes a request of the service `KV`. Afterwards `memory` covers its result.
    pub async fn execute_within(
        &self,
        op: Op,
        rights: &Rights,
        memory: Arc<dyn ResultMemory>,
    ) -> Result<Answer> {
        self.execute_metered(op, rights, &Some(memory)).await
    }

    async fn execute_metered(
        &self,
        op: Op,
        rights: &Rights,
        memory: &CallMemory,
    ) -> Result<Answer> {
        op.check(rights)?;
        if op.may_write() {
            let reply = self.write_metered(Request::Kv(op), memory).await?;
            return Ok(reply.answer.expect("it has an answer"));
        }
        let (mut rows, op) = (Vec::new(), &op);
        rows_of_op(op, &mut rows);
        let read = |view: View, _| async move {
            let view = view.metered(memory);
            match op {
                Op::Range(range) => {
                    Ok(Answer::Range(RangeReader::open(&view, &[], range).await?.collect().await?))
                }
                _ => Box::pin(txn::execute(&mut Draft::new(view, 0), op)).await,
            }
        };
        loop {
            match Box::pin(self.read(&rows, read)).await {
                Err(Error::NoMemory { needed }) => wait_for_more(memory, needed).await,
                outcome => return outcome,
            }
        }
    }

    /// Begins a range request whose result is read in chunks.
    pub async fn stream(&self, range: &RangeRequest, rights: &Rights) -> Result<RangeReader> {
        Op::Range(range.clone()).check(rights)?;
        let refusal = |what| Error::Unsupported(format!("RangeStream does not support {what}"));
        require(range.is_unsorted(), refusal("custom sort orders"))?;
        require(range.reads_in_order(), refusal("revision filters"))?;
        self.read(&[], |view, _| async move { RangeReader::open(&view, &[], range).await }).await
    }

    /// Returns the newest revision.
    pub async fn compact(&self, revision: i64, rights: &Rights) -> Result<i64> {
        require(rights.role >= Role::Client, Error::PermissionDenied)?;
        Ok(self.write(Request::Compact { revision }).await?.revision)
    }

    /// Grants, renews or revokes a lease.
    pub async fn change_lease(&self, request: Request, rights: &Rights) -> Result<Reply> {
        require(!rights.read_only, Error::PermissionDenied)?;
        self.write(request).await
    }

    pub async fn time_to_live(
        &self,
        request: TimeToLiveRequest,
        rights: &Rights,
    ) -> Result<TimeToLiveResponse> {
        self.read(&[], |view, timestamp| {
            lease::time_to_live(view, (timestamp, self.tail.store.now()), request, rights)
        })
        .await
    }

    pub async fn leases(&self) -> Result<LeasesResponse> {
        self.read(&[], |view, _| lease::list(view)).await
    }
}
