//! Serves the reads of all handlers, under a lease or a read permit.
//!
//! A read starts on a network thread. If it needs the disk, or is not done within a slice, the
//! thread takes a snapshot for it and goes on with other work, while another thread reads from the
//! beginning ([`super::long_reads`]).
//!
//! The steps see a read as an [`AnyRead`], so that they are compiled once for all handlers. It
//! stays on the stack unless it goes to another thread.

use std::ops::ControlFlow;
use std::sync::Arc;

use ::txn::ReplyMemory;
use ::txn::executor::Unavailable;
use admission::{LARGE_BYTES, Reservation};
use engine::reads::{self, NeedsDisk};
use parking_lot::Mutex;
use raftstore::{ReadMiss, ReadPermit, RegionError, Reply, RequestHeader};
use tokio::time::Instant;

use super::context::KvRequest;
use super::handlers::{KvHandlers, ReadHandler, RegionRead};
use super::origin::{ClientKind, Origin};
use super::prefetch::WantedKey;
use super::sink::{Encoded, KvResponse, ResponseSink};
use crate::backend::{
    IsAbandoned, LongRead, ReadError, ReadThread, RegionReader, ResultMemory, RunQueue,
};

/// A long read starts once it has the memory for a result of this size.
const FIRST_RESULT_BYTES: usize = 2 << 20;

impl KvHandlers {
    /// Serves a read: at once under the lease, else with a read permit, on the thread that sends
    /// the response.
    pub(crate) fn read<H: ReadHandler>(
        &self,
        request: H::Request,
        sink: ResponseSink<H::Response>,
    ) {
        let parsed = self.check_cluster(request.context()).and_then(|()| H::parse(request));
        let (header, handler) = match parsed {
            Ok(parsed) => parsed,
            Err(invalid) => return sink.send(self.reject(invalid)),
        };
        self.read_granted(header, handler, sink);
    }

    pub(super) fn read_granted<H: RegionRead>(
        &self,
        header: RequestHeader,
        mut handler: H,
        sink: ResponseSink<H::Response>,
    ) {
        if let Some(response) = handler.check_memory_locks(self.txn_runner.concurrency()) {
            return sink.send(response);
        }
        let mut read = Reading { handler, response: None };
        match self.start_under_lease(&header, &mut read, sink.origin()) {
            Ok(started) => self.end_read(started, read, sink),
            Err(ReadMiss::Refused(error)) => {
                sink.send(self.region_error(error.in_view(header.view)))
            }
            Err(ReadMiss::NoLease) => self.read_by_permit(header, read.handler, sink),
        }
    }

    fn read_by_permit<H: RegionRead>(
        &self,
        header: RequestHeader,
        handler: H,
        sink: ResponseSink<H::Response>,
    ) {
        self.counters.reads_by_quorum.increment();
        if let Some(id) = header.support_id.filter(|_| sink.origin().may_forward_support)
            && let Some(permit) = self.backend.permit_by_support(&header, id)
        {
            self.counters.reads_by_forwarded_support.increment();
            return self.run_permitted_read(&header, &permit, handler, sink);
        }
        let handlers = self.clone();
        let kept_header = header.clone();
        let reply = Reply::new(move |permit: Result<ReadPermit, RegionError>| match permit {
            // The store loop grants the permit, and must not read.
            Ok(permit) => sink.defer(move |sink| {
                handlers.run_permitted_read(&kept_header, &permit, handler, sink);
            }),
            Err(error) => handler.on_refusal(&handlers, &kept_header, error, sink),
        });
        self.backend.request_permit(header, reply);
    }

    fn run_permitted_read<H: RegionRead>(
        &self,
        header: &RequestHeader,
        permit: &ReadPermit,
        handler: H,
        sink: ResponseSink<H::Response>,
    ) {
        let mut read = Reading { handler, response: None };
        match self.start_with_permit(permit, &mut read, sink.origin()) {
            Ok(started) => self.end_read(started, read, sink),
            Err(error) => read.handler.on_refusal(self, header, error, sink),
        }
    }

    /// Sends the response to a read that its lease or permit has covered, or goes on with it.
    fn end_read<H: RegionRead>(
        &self,
        started: Started,
        mut read: Reading<H>,
        sink: ResponseSink<H::Response>,
    ) {
        match started {
            Started::Done(outcome) => read.respond(self, outcome, sink),
            Started::Unfinished(pool, snapshot) => {
                read.discard_response();
                let origin = sink.origin().clone();
                let sink = Arc::new(Mutex::new(Some(sink)));
                let pending =
                    PendingRead { read: Box::new(Queued { read, sink }), snapshot, origin };
                match pool {
                    Pool::Disk => self.queue_disk_read(pending),
                    Pool::Read => self.queue_long_read(pending),
                }
            }
        }
    }

    fn start_under_lease(
        &self,
        header: &RequestHeader,
        read: &mut dyn AnyRead,
        origin: &Origin,
    ) -> Result<Started, ReadMiss> {
        let mut started = None;
        self.backend.read_now(header, &mut |reader| {
            started = Some(self.start_read(read, reader, origin))
        })?;
        self.counters.reads_by_lease.increment();
        Ok(started.unwrap_or_else(Started::skipped))
    }

    fn start_with_permit(
        &self,
        permit: &ReadPermit,
        read: &mut dyn AnyRead,
        origin: &Origin,
    ) -> Result<Started, RegionError> {
        let mut started = None;
        let outcome = self.backend.read_with_permit(permit, &mut |reader| {
            started = Some(self.start_read(read, reader, origin));
        });
        self.counters.permitted_reads_run.increment();
        outcome.map(|()| started.unwrap_or_else(Started::skipped))
    }

    /// Reads for a slice of the network thread.
    fn start_read(
        &self,
        read: &mut dyn AnyRead,
        reader: &RegionReader<'_>,
        origin: &Origin,
    ) -> Started {
        let reader = reader
            .at_time(self.backend.expiry_time().map(|time| time.earliest))
            .with_reply_bytes_max(origin.client.reply_bytes_max())
            .with_slice(self.long_reads.limits().slice);
        let go_on = |pool| Started::Unfinished(pool, Box::new(reader.start_long_read()));
        let is_bulk = read.is_bulk();
        let attempt = || match is_bulk {
            true => reads::in_bulk(|| read.run(&reader)),
            false => read.run(&reader),
        };
        match reads::without_waiting(attempt) {
            Err(NeedsDisk) if is_bulk => go_on(Pool::Read),
            Err(NeedsDisk) => go_on(Pool::Disk),
            Ok(Err(ReadError::Interrupted)) => go_on(Pool::Read),
            Ok(Err(error)) => Started::Done(Err(error)),
            Ok(Ok(..LARGE_BYTES)) => Started::Done(Ok(None)),
            Ok(Ok(bytes)) => match self.try_reserve(origin, bytes) {
                Some(memory) => Started::Done(Ok(Some(memory))),
                None => go_on(Pool::Read),
            },
        }
    }

    /// Passes a read to a disk thread, or refuses it if too many wait for one.
    fn queue_disk_read(&self, mut pending: PendingRead) {
        if self.long_reads.is_disk_busy() && pending.origin.client.retries_reads() {
            return pending.read.respond(self, Err(ReadError::Overloaded));
        }
        self.counters.disk_reads.increment();
        let handlers = self.clone();
        self.long_reads.run_on_disk_thread(move || handlers.read_from_disk(pending));
    }

    /// Reads on a disk thread. A read with much work, or without memory, goes on as a long one.
    fn read_from_disk(&self, mut pending: PendingRead) {
        let PendingRead { read: queued, snapshot, origin } = &mut pending;
        if queued.is_abandoned() {
            return;
        }
        let read = queued.reading();
        self.long_reads.prefetch(&snapshot.snapshot, &read.wanted_keys());
        let memory = Arc::new(ResultMemory::new(self.memory_for(origin), usize::MAX));
        let thread = ReadThread::without_turns(memory.clone(), self.batch_bytes_max);
        let attempt = || snapshot.run(&thread, |reader| read.run(reader));
        let outcome = reads::without_large_blocks(attempt).unwrap_or(Err(ReadError::Interrupted));
        let is_done = match &outcome {
            Ok(bytes) => memory.grow_to(*bytes),
            Err(error) => !matches!(error, ReadError::Interrupted | ReadError::Overloaded),
        };
        if !is_done {
            read.discard_response();
            drop(memory.take());
            return self.queue_long_read(pending);
        }
        queued.respond(self, outcome.map(|bytes| memory_until_sent(&memory, bytes)));
    }

    /// Passes a read to a read thread, or refuses it if too many wait for one.
    fn queue_long_read(&self, mut pending: PendingRead) {
        if self.long_reads.is_full() && pending.origin.client.retries_reads() {
            return pending.read.respond(self, Err(ReadError::Overloaded));
        }
        self.counters.long_reads.increment();
        let mut handlers = self.clone();
        handlers.long_reads = self.long_reads.for_read_thread();
        let deadline = Instant::now() + self.long_reads.limits().memory_wait;
        let mut wait = MemoryWait { wanted_bytes: FIRST_RESULT_BYTES, deadline };
        self.long_reads
            .run(move |run_queue| handlers.try_long_read(&mut pending, &mut wait, run_queue));
    }

    /// Makes one attempt on a read thread. Returns `Continue` if the read must wait for memory.
    fn try_long_read(
        &self,
        pending: &mut PendingRead,
        wait: &mut MemoryWait,
        run_queue: &Arc<RunQueue>,
    ) -> ControlFlow<()> {
        let PendingRead { read: queued, snapshot, origin } = pending;
        let reservation = self.try_reserve(origin, wait.wanted_bytes);
        // Clients retry after a timeout. Reads that nobody waits for would delay the others until
        // these time out too.
        if queued.is_abandoned() {
            return ControlFlow::Break(());
        }
        let Some(reservation) = reservation else {
            if origin.client.retries_reads() && Instant::now() >= wait.deadline {
                queued.respond(self, Err(ReadError::Overloaded));
                return ControlFlow::Break(());
            }
            return ControlFlow::Continue(());
        };

        let memory = Arc::new(ResultMemory::new(reservation, usize::MAX));
        let is_abandoned = queued.abandonment_check();
        let thread = ReadThread::new(run_queue, memory.clone(), self.batch_bytes_max, is_abandoned);
        // The client may have gone while the read waited for its first turn.
        if queued.is_abandoned() {
            return ControlFlow::Break(());
        }
        let outcome = snapshot.run(&thread, |reader| queued.reading().run(reader));
        if matches!(outcome, Err(ReadError::Overloaded)) {
            // The read releases its memory while it waits for more, and then starts again.
            wait.wanted_bytes = 2 * memory.wanted_bytes();
            return ControlFlow::Continue(());
        }

        let outcome = outcome.map(|bytes| memory_until_sent(&memory, bytes));
        // The next read gets its turn before this one sends its response.
        drop(thread);
        drop(memory);
        queued.respond(self, outcome);
        ControlFlow::Break(())
    }

    fn failed_read<R: KvResponse>(&self, error: ReadError, client: ClientKind) -> R {
        let error = match error {
            ReadError::Invalid(invalid) => return self.reject(invalid),
            ReadError::Overloaded => return self.unavailable(Unavailable::Overloaded, client),
            ReadError::NoClusterTime => {
                return self.unavailable(Unavailable::NoClusterTime, client);
            }
            ReadError::Region(error) => error,
            ReadError::Engine(error) => {
                self.backend.engine_failed(&error);
                RegionError::StoreStopped { reason: error.to_string() }
            }
            // A long read ends early only when the store stops, or its client has gone.
            ReadError::Interrupted => RegionError::StaleCommand,
        };
        self.region_error(error)
    }
}

/// Takes the reservation of a finished read, resized to hold both its result and the encoded copy.
fn memory_until_sent(memory: &ResultMemory, encoded_bytes: usize) -> Option<Reservation> {
    let result_bytes = memory.wanted_bytes().max(encoded_bytes);
    let mut reservation = memory.take()?;
    reservation.resize(result_bytes + encoded_bytes);
    Some(reservation)
}

/// How a read has ended. A large result comes with its memory.
type Outcome = Result<Option<Reservation>, ReadError>;

/// What a network thread has achieved within its slice.
enum Started {
    Done(Outcome),
    Unfinished(Pool, Box<LongRead>),
}

impl Started {
    /// The backend has reported success without running the read.
    fn skipped() -> Started {
        Started::Done(Err(ReadError::Region(RegionError::StaleCommand)))
    }
}

/// The threads on which a read goes on.
enum Pool {
    /// The read needs the disk.
    Disk,
    /// The read takes longer, or has to wait for memory.
    Read,
}

/// A [`RegionRead`] of any type.
trait AnyRead {
    fn is_bulk(&self) -> bool;

    fn wanted_keys(&self) -> Vec<WantedKey>;

    /// Keeps the response, and returns its encoded size.
    fn run(&mut self, reader: &RegionReader<'_>) -> Result<usize, ReadError>;

    fn discard_response(&mut self);
}

/// A read, and the response of its last run.
struct Reading<H: RegionRead> {
    handler: H,
    response: Option<H::Response>,
}

impl<H: RegionRead> Reading<H> {
    fn respond(
        &mut self,
        handlers: &KvHandlers,
        outcome: Outcome,
        sink: ResponseSink<H::Response>,
    ) {
        match outcome {
            Ok(memory) => {
                sink.send_counted(self.response.take().expect("the read has run"), memory);
            }
            Err(error) => {
                let response = handlers.failed_read(error, sink.client());
                sink.send(response);
            }
        }
    }
}

impl<H: RegionRead> AnyRead for Reading<H> {
    fn is_bulk(&self) -> bool {
        self.handler.is_bulk()
    }

    fn wanted_keys(&self) -> Vec<WantedKey> {
        self.handler.wanted_keys()
    }

    fn run(&mut self, reader: &RegionReader<'_>) -> Result<usize, ReadError> {
        Ok(self.response.insert(self.handler.run(reader)?).encoded_len())
    }

    fn discard_response(&mut self) {
        self.response = None;
    }
}

/// A read that has left its network thread.
struct PendingRead {
    read: Box<dyn AnyQueued>,
    snapshot: Box<LongRead>,
    origin: Origin,
}

/// What a long read waits for between its attempts.
struct MemoryWait {
    /// The next attempt begins with the memory for a result of this size.
    wanted_bytes: usize,
    /// A client that repeats reads waits for memory until then.
    deadline: Instant,
}

/// A [`Queued`] read of any type.
trait AnyQueued: Send {
    fn reading(&mut self) -> &mut dyn AnyRead;

    fn is_abandoned(&self) -> bool;

    /// A function that tells whether the client has gone, even while the read runs.
    fn abandonment_check(&self) -> IsAbandoned;

    fn respond(&mut self, handlers: &KvHandlers, outcome: Outcome);
}

/// A read with its sink.
struct Queued<H: RegionRead> {
    read: Reading<H>,
    sink: Arc<Mutex<Option<ResponseSink<H::Response>>>>,
}

impl<H: RegionRead> AnyQueued for Queued<H> {
    fn reading(&mut self) -> &mut dyn AnyRead {
        &mut self.read
    }

    fn is_abandoned(&self) -> bool {
        self.sink.lock().as_ref().is_none_or(ResponseSink::is_abandoned)
    }

    fn abandonment_check(&self) -> IsAbandoned {
        let sink = self.sink.clone();
        Box::new(move || sink.lock().as_ref().is_none_or(ResponseSink::is_abandoned))
    }

    fn respond(&mut self, handlers: &KvHandlers, outcome: Outcome) {
        let sink = self.sink.lock().take().expect("a read is answered once");
        self.read.respond(handlers, outcome, sink);
    }
}
