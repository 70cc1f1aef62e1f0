//! Takes a write to the gateway that executes it, and repeats it as long as it has had no effect.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::api::{Answer, DeleteResponse, Header, Op};
use crate::core::error::{Error, Result, require};
use crate::core::gateway::Gateway;
use crate::core::identity::Identity;
use crate::core::kv::request::{Outcome, Reply, Request};
use crate::core::link::wire;
use crate::core::state::draft::Draft;
use crate::core::state::meter::{CallMemory, wait_for_more};
use crate::core::write::queue::{IfReplaced, Pending};

/// A request that has missed the writer this often is executed where it has arrived.
const MISSES_MAX: u32 = 3;
/// A forwarded request reserves this much for its result at first.
const RESULT_BYTES_FIRST: usize = 60 << 10;
/// Stores limit the use of their reserve within three seconds, so a refusal may not last longer.
const RESERVE_WAIT_MAX: Duration = Duration::from_secs(4);
const RESERVE_RETRY_PAUSE: Duration = Duration::from_millis(200);

impl Gateway {
    /// Executes a request without checking rights. If the future is dropped, the request may or may
    /// not take effect.
    pub async fn write(&self, request: Request) -> Result<Reply> {
        let request = Arc::new(request);
        let caller = &Identity::trusted();
        match *request {
            Request::Import(_) | Request::TakeOver => {
                self.write_here(request, caller, &None, IfReplaced::Execute).await
            }
            // Another writer finds this work by itself.
            Request::CompactByAge { .. }
            | Request::Expire { .. }
            | Request::Tick
            | Request::ContinueDeletion => {
                self.write_here(request, caller, &None, IfReplaced::Return).await
            }
            _ => self.write_anywhere(request, caller, &None).await,
        }
    }

    /// Executes a request of a client.
    pub(crate) async fn write_anywhere(
        &self,
        request: Arc<Request>,
        caller: &Identity,
        memory: &CallMemory,
    ) -> Result<Reply> {
        self.check_quota(&request)?;
        let mut misses = 0;
        let mut covered_bytes = 0;
        loop {
            self.check_space(&request)?;
            let outcome = if misses == MISSES_MAX {
                self.write_here(Arc::clone(&request), caller, memory, IfReplaced::Execute).await
            } else if let Some(link) = self.tail.link_to_writer().await {
                self.tail.counters.forwarded_writes.increment();
                let call = wire::call_of(&request, caller, result_bytes(memory, covered_bytes));
                link.call(call).await.and_then(|outcome| wire::reply_to(&request, outcome))
            } else {
                self.write_here(Arc::clone(&request), caller, memory, IfReplaced::Return).await
            };
            match outcome {
                Err(Error::NotWriter) => {
                    misses += 1;
                    self.tail.sync().await?;
                }
                Err(Error::NoMemory { needed }) if memory.is_some() => {
                    covered_bytes = wait_for_more(memory, needed).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Has this gateway's writer execute a request. If the request has to wait, it does so here
    /// and is queued again, so that it does not hold up the other requests of the writer.
    pub(crate) async fn write_here(
        &self,
        mut request: Arc<Request>,
        caller: &Identity,
        memory: &CallMemory,
        mut if_replaced: IfReplaced,
    ) -> Result<Reply> {
        if let Request::Renew { id } = *request
            && let Some(reply) = self.renew_kept(id, &caller.login).await?
        {
            return Ok(reply);
        }
        let began = self.tail.store.now();
        let mut caller = caller.clone();
        let mut rehearsal_time = None;
        loop {
            self.check_space(&request)?;
            let (reply, replied) = oneshot::channel();
            let pending = Pending {
                request: Arc::clone(&request),
                caller: caller.clone(),
                rehearsal_time,
                if_replaced,
                memory: memory.clone(),
                reply,
            };
            self.writes.send(pending).map_err(|_| Error::Stopped)?;
            match replied.await.map_err(|_| Error::Stopped)? {
                Ok(Outcome::Done(reply)) => return Ok(reply),
                Ok(Outcome::Continued(rest)) => {
                    request = Arc::new(rest);
                    caller = Identity::trusted();
                    if_replaced = IfReplaced::Execute;
                }
                Ok(Outcome::DeletionBegun(sequence)) => {
                    return Box::pin(self.result_of_deletion(sequence)).await.ok_or(Error::Timeout);
                }
                Err(Error::Deleting) => self.tail.await_deletion().await,
                Err(error @ Error::TooManyChanges { .. }) => match &*request {
                    Request::Kv(Op::Delete(delete)) if !delete.prev_kv => {
                        request = Arc::new(Request::BeginDeletion(delete.clone()));
                    }
                    _ => return Err(error),
                },
                Err(Error::Stalled) => {
                    let took = Box::pin(self.rehearse(&request, &caller, memory)).await?;
                    *rehearsal_time.get_or_insert_default() += took;
                }
                Err(Error::NoSpace) if !request.adds_data() => {
                    require(self.tail.store.now() - began < RESERVE_WAIT_MAX, Error::NoSpace)?;
                    self.tail.store.sleep(RESERVE_RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for the end of a large deletion. Returns `None` if its result cannot be read.
    async fn result_of_deletion(&self, sequence: u64) -> Option<Reply> {
        self.tail.await_deletion().await;
        let last = self.tail.view().last_deletion().await.ok()?;
        let deletion = last.filter(|last| last.sequence == sequence)?;
        let revision = if deletion.deleted > 0 {
            deletion.revision_before.checked_add(1)?
        } else {
            deletion.revision_before
        };
        let header = Header::at(revision);
        let response = DeleteResponse { header, deleted: deletion.deleted, prev_kvs: Vec::new() };
        Some(Reply { revision, answer: Some(Answer::Delete(response)), ttl: 0 })
    }

    /// Puts that are under way do not count, so together they may exceed the quota.
    fn check_quota(&self, request: &Request) -> Result {
        let (Request::Kv(op), Some(quota_bytes)) = (request, self.tail.limits.quota_bytes) else {
            return Ok(());
        };
        let bytes = self.tail.head().bytes;
        if op.may_put() && bytes.saturating_add(op.encoded_len() as u64) > quota_bytes {
            *self.tail.over_quota_at.lock() = Some(bytes);
            return Err(Error::NoSpace);
        }
        Ok(())
    }

    fn check_space(&self, request: &Request) -> Result {
        require(!(self.lacks_space() && request.adds_data()), Error::NoSpace)
    }

    /// Executes a request on a draft that is dropped, and returns how long that took. Fails if its
    /// reads get no answer.
    async fn rehearse(
        &self,
        request: &Request,
        caller: &Identity,
        memory: &CallMemory,
    ) -> Result<Duration> {
        let began = self.tail.store.now();
        let mut view = self.tail.view().metered(memory);
        // An expiry reads its keys only if the time has come.
        let now = self.tail.contact_time();
        view.head.clock_ms = view.clock_ms_at(now);
        view.stamped_by = now;
        let mut rows = Vec::new();
        request.add_rows(&mut rows);
        let rehearsal = async {
            view.prefetch(&rows).await?;
            request.execute(&mut Draft::new(view, &self.tail.limits), caller).await
        };
        match rehearsal.await {
            Err(error @ Error::Cluster(_)) if !error.is_too_old() => Err(error),
            _ => Ok(self.tail.store.now() - began),
        }
    }
}

/// The size of the result that the writer may send, of which `covered_bytes` are reserved already.
fn result_bytes(memory: &CallMemory, covered_bytes: usize) -> Option<usize> {
    let wanted = covered_bytes.max(RESULT_BYTES_FIRST);
    let memory = memory.as_ref()?;
    if memory.try_cover(wanted) { Some(wanted) } else { Some(covered_bytes) }
}
