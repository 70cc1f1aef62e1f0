//! [`Gateway`]: the calls for keys and leases. None of them has a time limit of its own.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, Either, select, try_join};
use security::Role;
use tokio::sync::{Semaphore, mpsc};

use super::breaks::CheckedStore;
use super::error::{Error, Result, require};
use super::identity::Identity;
use super::kv::access::authorize;
use super::kv::prefetch::{add_valued_keys, prefetch_values, rows_of_op};
use super::kv::range::RangeReader;
use super::kv::request::{Reply, Request};
use super::kv::txn;
use super::limits::Limits;
use super::link::{Links, Network};
use super::log::follow::run_links;
use super::log::stored_log::StoredLog;
use super::log::subscriptions::Subscriptions;
use super::log::tail::{Counters, Tail};
use super::observed::Observed;
use super::repair;
use super::state::clock::Contact;
use super::state::draft::Draft;
use super::state::meter::{CallMemory, ResultMemory, wait_for_more};
use super::state::record::Head;
use super::state::view::{Base, View, WantedRow};
use super::store::Store;
use super::tasks::Tasks;
use super::write::queue::Pending;
use super::write::writer::Writer;
use crate::api::{Answer, Op, RangeRequest};

const LOG_READS_MAX: usize = 8;
/// After this time without a record, a read is likely to find no new one.
const QUIET_TIME: Duration = Duration::from_millis(100);
/// After this time without contact to the cluster, the gateway is cut off. etcd waits as long
/// before it tells the same.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// Clones share their state.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) tail: Arc<Tail>,
    pub(crate) writes: mpsc::UnboundedSender<Pending>,
    pub(crate) stored_log: Arc<StoredLog>,
}

impl Gateway {
    /// Reads the end of the log. `writer` is a random number. The calls of the gateway wait for the
    /// returned future, which never ends. During a break in history, the gateway opens and refuses.
    /// Without a network, it writes by itself.
    pub async fn open(
        store: Arc<dyn Store>,
        network: Option<Arc<dyn Network>>,
        limits: Limits,
        writer: u64,
    ) -> Result<(Gateway, BoxFuture<'static, ()>)> {
        let checked = CheckedStore::new(Arc::clone(&store));
        let (view, refusal) = match Box::pin(repair::load(&checked, &limits)).await {
            Err(error) if error.is_break() => {
                let unused = Base { txn: store.begin().await?, applied: Head::initial() };
                (View::new(Arc::new(unused), &limits), Some(error))
            }
            loaded => (loaded?, None),
        };
        let (checks, check_requests) = mpsc::unbounded_channel();
        let (catch_ups, catch_up_requests) = mpsc::unbounded_channel();
        let (links, created_links) = mpsc::unbounded_channel();
        let address = network.as_ref().map(|network| network.address()).unwrap_or_default();
        let linking = network.map(|network| (network, created_links));
        let (writes, write_requests) = mpsc::unbounded_channel();
        let tail = Arc::new(Tail {
            contact: Contact::new(store.now()).into(),
            store: checked,
            limits,
            writer,
            subscriptions: Subscriptions::new(view.head.revision).into(),
            view: Observed::new(view),
            refusal: Observed::new(refusal),
            checks,
            catch_ups,
            links: Links::new(address, links),
            log_reads: Semaphore::new(LOG_READS_MAX),
            scan_window: Semaphore::new(limits.scan_window_bytes as usize),
            over_quota_at: Default::default(),
            space: Default::default(),
            counters: Counters::default(),
        });
        let stored_log = Arc::new(StoredLog::new(&limits));
        let gateway = Gateway { tail: Arc::clone(&tail), writes, stored_log };
        let work = async move {
            let mut tasks = Tasks::default();
            tasks.start(Writer::new(Arc::clone(&tail)).run(write_requests));
            tasks.start(repair::resume_after_breaks(&tail));
            tasks.start(tail.serve_checks(check_requests));
            tasks.start(tail.serve_catch_ups(catch_up_requests));
            if let Some((network, created)) = linking {
                tasks.start(run_links(&tail, network, created));
            }
            tasks.run_until(std::future::pending()).await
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

    /// Whether the alarm NOSPACE is raised, by the stores or by the quota.
    pub fn has_alarm(&self) -> bool {
        let bytes = self.tail.head().bytes;
        let mut over_quota_at = self.tail.over_quota_at.lock();
        // The alarm of the quota ends once the data are smaller than at the refused put.
        over_quota_at.take_if(|bytes_at_refusal| bytes < *bytes_at_refusal);
        over_quota_at.is_some() || self.lacks_space()
    }

    /// Returns whether the quota had raised the alarm. That of the stores ends only by itself.
    pub fn disarm(&self) -> bool {
        self.tail.over_quota_at.lock().take().is_some()
    }

    /// Whether the stores have no space for new data.
    pub fn lacks_space(&self) -> bool {
        self.tail.space.is_raised()
    }

    pub fn counters(&self) -> Vec<metrics::Metric> {
        self.tail.counters.list()
    }

    /// The memory that the index of keys takes.
    pub fn index_weight(&self) -> u64 {
        self.tail.view.borrow().index.read().weight()
    }

    /// The time since the gateway has last read the end of the log.
    pub fn silence(&self) -> Duration {
        self.tail.contact.lock().silence(self.tail.store.now())
    }

    pub fn is_cut_off(&self) -> bool {
        self.silence() >= SILENCE_MAX
    }

    pub async fn until_cut_off(&self) {
        while !self.is_cut_off() {
            self.tail.store.sleep(SILENCE_MAX.saturating_sub(self.silence())).await;
        }
    }

    /// The address of the gateway that has written the last record; empty if it has none.
    pub fn writer_address(&self) -> String {
        String::from_utf8_lossy(&self.tail.view.borrow().writer_address).into_owned()
    }

    pub fn writer_changes(&self) -> u64 {
        self.tail.counters.writer_changes.get()
    }

    /// Whether this gateway has written the last record that it knows.
    pub fn is_writer(&self) -> bool {
        self.tail.head().writer == self.tail.writer
    }

    /// Whether the writer pushes its records to this gateway, or is about to.
    pub fn is_following(&self) -> bool {
        self.tail.is_following()
    }

    /// Reads the end of the log, which also passes its events on to the watches.
    pub async fn sync(&self) -> Result<Head> {
        self.tail.sync().await?;
        let head = self.tail.head();
        require(!head.is_importing(), Error::Importing)?;
        Ok(head)
    }

    /// Syncs, unless the cluster does not answer. Then the last view that is known has to do.
    pub async fn sync_unless_cut_off(&self) -> Result<Head> {
        match select(Box::pin(self.until_cut_off()), Box::pin(self.sync())).await {
            Either::Left(_) | Either::Right((Err(Error::Cluster(_)), _)) => {
                self.refusal().map_or(Ok(self.tail.head()), Err)
            }
            Either::Right((synced, _)) => synced,
        }
    }

    /// Runs `read` on a view that has all acknowledged writes. `rows` are read while the log is.
    pub(crate) async fn read<T, F>(&self, rows: &[WantedRow], read: impl Fn(View) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        loop {
            match self.try_read(rows, &read).await {
                Err(error) => Box::pin(self.tail.recover(error)).await?,
                done => return done,
            }
        }
    }

    /// Makes one attempt of [`Gateway::read`].
    async fn try_read<T, F>(&self, rows: &[WantedRow], read: &impl Fn(View) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut earlier = self.tail.view();
        let since_last_record = self.tail.contact_time().saturating_sub(earlier.stamped_by);
        if !rows.iter().any(|row| row.needs_value) && since_last_record >= QUIET_TIME {
            // The view is probably the newest, so the read runs beside the sync that confirms it.
            let mut view = earlier.clone();
            let speculative = Box::pin(async {
                view.prefetch(rows).await?;
                read(view.windowed(&self.tail)).await
            });
            if let Some(found) = self.sync_during(speculative, earlier.head).await? {
                return found;
            }
        } else {
            try_join(self.tail.sync(), earlier.prefetch(rows)).await?;
        }

        let mut view = self.tail.view();
        require(!view.head.is_importing(), Error::Importing)?;
        view.prefetched = earlier.prefetched;
        view.prefetch(rows).await?;
        read(view.windowed(&self.tail)).await
    }

    /// Like [`Gateway::read`], but without a cluster it reads the last view that it knows.
    async fn read_even_if_cut_off<T, F>(
        &self,
        rows: &[WantedRow],
        read: impl Fn(View) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let newest = Box::pin(self.read(rows, &read));
        if let Either::Right((outcome, _)) = select(Box::pin(self.until_cut_off()), newest).await {
            return outcome;
        }
        if let Some(refusal) = self.refusal() {
            return Err(refusal);
        }
        match read(self.tail.view().with_read_timeout(&self.tail.store, Duration::ZERO)).await {
            Err(Error::Stalled) => Err(Error::NoLeader),
            outcome => outcome,
        }
    }

    /// Syncs during a read of the view at `head`. Gives the read up if that view is not the newest.
    async fn sync_during<T>(
        &self,
        read: impl Future<Output = T> + Unpin,
        head: Head,
    ) -> Result<Option<T>> {
        match select(Box::pin(self.sync()), read).await {
            Either::Left((newest, read)) => {
                Ok(if newest? == head { Some(read.await) } else { None })
            }
            Either::Right((found, syncing)) => Ok((syncing.await? == head).then_some(found)),
        }
    }

    /// Executes a request of the service `KV` whose result is known to be small.
    pub async fn execute(&self, op: Op, caller: &Identity) -> Result<Answer> {
        self.execute_metered(op, caller, &None).await
    }

    /// Executes a request of the service `KV`. Afterwards `memory` covers its result.
    pub async fn execute_within(
        &self,
        op: Op,
        caller: &Identity,
        memory: Arc<dyn ResultMemory>,
    ) -> Result<Answer> {
        self.execute_metered(op, caller, &Some(memory)).await
    }

    async fn execute_metered(
        &self,
        op: Op,
        caller: &Identity,
        memory: &CallMemory,
    ) -> Result<Answer> {
        op.check(&caller.rights, &self.tail.limits)?;
        if op.may_write() {
            let reply = self.write_anywhere(Arc::new(Request::Kv(op)), caller, memory).await?;
            return Ok(reply.answer.expect("it has an answer"));
        }
        let mut rows = Vec::new();
        let op = &op;
        rows_of_op(op, &mut rows);
        let read = |view: View| async move {
            authorize(&view, &caller.login, op).await?;
            let view = view.metered(memory);
            match op {
                Op::Range(range) => {
                    Ok(Answer::Range(RangeReader::open(&view, &[], range).await?.collect().await?))
                }
                _ => Box::pin(read_txn(view, op, &self.tail.limits)).await,
            }
        };
        loop {
            let outcome = match op.is_serializable() {
                true => Box::pin(self.read_even_if_cut_off(&rows, read)).await,
                false => Box::pin(self.read(&rows, read)).await,
            };
            match outcome {
                Err(Error::NoMemory { needed }) => _ = wait_for_more(memory, needed).await,
                outcome => return outcome,
            }
        }
    }

    /// Begins a range request whose result is read in chunks.
    pub async fn stream(&self, range: &RangeRequest, caller: &Identity) -> Result<RangeReader> {
        let op = &Op::Range(range.clone());
        op.check(&caller.rights, &self.tail.limits)?;
        let refusal = |what| Error::Unsupported(format!("RangeStream does not support {what}"));
        require(range.is_unsorted(), refusal("custom sort orders"))?;
        require(range.reads_in_order(), refusal("revision filters"))?;
        let open = |view: View| async move {
            authorize(&view, &caller.login, op).await?;
            RangeReader::open(&view, &[], range).await
        };
        self.read(&[], open).await
    }

    /// Returns the newest revision.
    pub async fn compact(&self, revision: i64, caller: &Identity) -> Result<i64> {
        require(caller.rights.role >= Role::Client, Error::PermissionDenied)?;
        let request = Arc::new(Request::Compact { revision });
        Ok(self.write_anywhere(request, caller, &None).await?.revision)
    }

    /// Grants, renews or revokes a lease.
    pub async fn change_lease(&self, request: Request, caller: &Identity) -> Result<Reply> {
        require(!caller.rights.read_only, Error::PermissionDenied)?;
        self.write_anywhere(Arc::new(request), caller, &None).await
    }
}

/// Executes a transaction that only reads.
async fn read_txn(view: View, op: &Op, limits: &Limits) -> Result<Answer> {
    let mut valued_keys = Vec::new();
    add_valued_keys(op, &mut valued_keys);
    prefetch_values(&view, &valued_keys).await?;
    txn::execute(&mut Draft::new(view, limits), op).await
}
