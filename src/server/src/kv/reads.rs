//! Serves the reads of all handlers, under a lease or a read permit.
//!
//! A read starts on a network thread. If it needs the disk, or is not done within a slice, the
//! thread takes a snapshot for it and goes on with other work, while another thread reads from the
//! beginning ([`super::long_reads`]).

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
use super::sink::{Encoded, KvResponse, ResponseSink};
use crate::backend::{LongRead, ReadError, ReadThread, RegionReader, ResultMemory, RunQueue};

/// A long read starts once it has the memory for a result of this size.
const FIRST_RESULT_BYTES: usize = 2 << 20;

impl KvHandlers {
    /// Serves a read: at once under the lease, else with a read permit, on the thread that sends
    /// the response.
    pub(crate) fn read<H: ReadHandler>(
        &self,
        request: H::Request,
        sink: impl ResponseSink<H::Response>,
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
        sink: impl ResponseSink<H::Response>,
    ) {
        if let Some(response) = handler.check_memory_locks(self.txn_runner.concurrency()) {
            return sink.send(response);
        }
        let mut started = None;
        let mut read = |reader: &RegionReader<'_>| {
            started = Some(self.start_read(&handler, reader, sink.origin()));
        };
        match self.backend.read_now(&header, &mut read) {
            Ok(()) => {
                self.counters.reads_by_lease.increment();
                self.end_read(started, handler, sink);
            }
            Err(ReadMiss::Refused(error)) => {
                sink.send(self.region_error(error.in_view(header.view)))
            }
            Err(ReadMiss::NoLease) => self.read_by_permit(header, handler, sink),
        }
    }

    fn read_by_permit<H: RegionRead>(
        &self,
        header: RequestHeader,
        handler: H,
        sink: impl ResponseSink<H::Response>,
    ) {
        self.counters.reads_by_quorum.increment();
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
        sink: impl ResponseSink<H::Response>,
    ) {
        let mut started = None;
        let mut read = |reader: &RegionReader<'_>| {
            started = Some(self.start_read(&handler, reader, sink.origin()));
        };
        let outcome = self.backend.read_with_permit(permit, &mut read);
        self.counters.permitted_reads_run.increment();
        match outcome {
            Ok(()) => self.end_read(started, handler, sink),
            Err(error) => handler.on_refusal(self, header, error, sink),
        }
    }

    /// Reads for a slice of the network thread.
    fn start_read<H: RegionRead>(
        &self,
        handler: &H,
        reader: &RegionReader<'_>,
        origin: &Origin,
    ) -> StartedRead<H::Response> {
        let reader = reader
            .at_time((self.clock)())
            .with_reply_bytes_max(origin.client.reply_bytes_max())
            .with_slice(self.long_reads.limits().slice);
        let long = || StartedRead::Long(Box::new(reader.start_long_read()));
        let read = || match handler.is_bulk() {
            true => reads::in_bulk(|| handler.run(&reader)),
            false => handler.run(&reader),
        };
        match reads::without_waiting(read) {
            Err(NeedsDisk) if handler.is_bulk() => long(),
            Err(NeedsDisk) => StartedRead::Uncached(Box::new(reader.start_long_read())),
            Ok(Err(ReadError::Interrupted)) => long(),
            Ok(Err(error)) => StartedRead::Done(Err(error)),
            Ok(Ok(response)) => match response.encoded_len() {
                ..LARGE_BYTES => StartedRead::Done(Ok(response)),
                bytes => match self.try_reserve(origin, bytes) {
                    Some(memory) => StartedRead::Large(response, memory),
                    None => long(),
                },
            },
        }
    }

    /// Sends the response to a read that its lease or permit has covered, or goes on with it.
    fn end_read<H: RegionRead>(
        &self,
        started: Option<StartedRead<H::Response>>,
        handler: H,
        sink: impl ResponseSink<H::Response>,
    ) {
        match started {
            Some(StartedRead::Done(outcome)) => {
                let response = self.read_response(outcome, sink.client());
                sink.send(response);
            }
            Some(StartedRead::Large(response, memory)) => sink.send_counted(response, Some(memory)),
            Some(StartedRead::Long(long_read)) => self.queue_long_read(long_read, handler, sink),
            Some(StartedRead::Uncached(read)) => self.queue_disk_read(read, handler, sink),
            // The backend reported success without running the closure.
            None => sink.send(self.region_error(RegionError::StaleCommand)),
        }
    }

    /// Passes a read to a disk thread, or refuses it if too many wait for one.
    fn queue_disk_read<H: RegionRead>(
        &self,
        read: Box<LongRead>,
        handler: H,
        sink: impl ResponseSink<H::Response>,
    ) {
        if self.long_reads.is_disk_busy() && sink.client().retries_reads() {
            let response = self.unavailable(Unavailable::Overloaded, sink.client());
            return sink.send(response);
        }
        self.counters.disk_reads.increment();
        let handlers = self.clone();
        self.long_reads.run_on_disk_thread(move || handlers.read_from_disk(read, handler, sink));
    }

    /// Reads on a disk thread. A read with much work, or without memory, goes on as a long one.
    fn read_from_disk<H: RegionRead>(
        &self,
        read: Box<LongRead>,
        handler: H,
        sink: impl ResponseSink<H::Response>,
    ) {
        if sink.is_abandoned() {
            return;
        }
        self.long_reads.prefetch(&read.snapshot, &handler.wanted_keys());
        let memory = Arc::new(ResultMemory::new(self.memory_for(sink.origin()), usize::MAX));
        let thread = ReadThread::without_turns(memory.clone(), self.batch_bytes_max);
        let attempt = || read.run(&thread, |reader| handler.run(reader));
        let outcome = reads::without_large_blocks(attempt).unwrap_or(Err(ReadError::Interrupted));
        let is_done = match &outcome {
            Ok(response) => memory.grow_to(response.encoded_len()),
            Err(error) => !matches!(error, ReadError::Interrupted | ReadError::Overloaded),
        };
        if !is_done {
            drop(memory.take());
            return self.queue_long_read(read, handler, sink);
        }
        let response = self.read_response(outcome, sink.client());
        let reservation = memory_until_sent(&memory, response.encoded_len());
        sink.send_counted(response, reservation);
    }

    /// Passes a read to a read thread, or refuses it if too many wait for one.
    fn queue_long_read<H: RegionRead>(
        &self,
        long_read: Box<LongRead>,
        handler: H,
        sink: impl ResponseSink<H::Response>,
    ) {
        if self.long_reads.is_full() && sink.client().retries_reads() {
            let response = self.unavailable(Unavailable::Overloaded, sink.client());
            return sink.send(response);
        }
        self.counters.long_reads.increment();
        let mut handlers = self.clone();
        handlers.long_reads = self.long_reads.for_read_thread();
        let mut pending = PendingRead {
            deadline: Instant::now() + self.long_reads.limits().memory_wait,
            wanted_bytes: FIRST_RESULT_BYTES,
            origin: sink.origin().clone(),
            sink: Arc::new(Mutex::new(Some(sink))),
        };
        self.long_reads.run(move |run_queue| {
            handlers.try_long_read(&long_read, &handler, run_queue, &mut pending)
        });
    }

    /// Makes one attempt on a read thread. Returns `Continue` if the read must wait for memory.
    fn try_long_read<H: RegionRead>(
        &self,
        long_read: &LongRead,
        handler: &H,
        run_queue: &Arc<RunQueue>,
        pending: &mut PendingRead<impl ResponseSink<H::Response>>,
    ) -> ControlFlow<()> {
        let client = pending.origin.client;
        let sink = pending.sink.clone();
        let is_abandoned = move || sink.lock().as_ref().is_none_or(ResponseSink::is_abandoned);
        let reservation = self.try_reserve(&pending.origin, pending.wanted_bytes);
        // Clients retry after a timeout. Reads that nobody waits for would delay the others until
        // these time out too.
        if is_abandoned() {
            return ControlFlow::Break(());
        }
        let Some(reservation) = reservation else {
            if client.retries_reads() && Instant::now() >= pending.deadline {
                let response = self.unavailable(Unavailable::Overloaded, client);
                pending.take_sink().send(response);
                return ControlFlow::Break(());
            }
            return ControlFlow::Continue(());
        };

        let memory = Arc::new(ResultMemory::new(reservation, usize::MAX));
        let thread = ReadThread::new(
            run_queue,
            memory.clone(),
            self.batch_bytes_max,
            Box::new(is_abandoned.clone()),
        );
        // The client may have gone while the read waited for its first turn.
        if is_abandoned() {
            return ControlFlow::Break(());
        }
        let outcome = long_read.run(&thread, |reader| handler.run(reader));
        if matches!(outcome, Err(ReadError::Overloaded)) {
            // The read releases its memory while it waits for more, and then starts again.
            pending.wanted_bytes = 2 * memory.wanted_bytes();
            return ControlFlow::Continue(());
        }

        let response = self.read_response(outcome, client);
        let reservation = memory_until_sent(&memory, response.encoded_len());
        // The next read gets its turn before this one sends its response.
        drop(thread);
        drop(memory);
        pending.take_sink().send_counted(response, reservation);
        ControlFlow::Break(())
    }

    fn read_response<R: KvResponse>(&self, outcome: Result<R, ReadError>, client: ClientKind) -> R {
        match outcome {
            Ok(response) => response,
            Err(ReadError::Invalid(invalid)) => self.reject(invalid),
            Err(ReadError::Region(error)) => self.region_error(error),
            Err(ReadError::Engine(error)) => {
                self.backend.engine_failed(&error);
                self.region_error(RegionError::StoreStopped { reason: error.to_string() })
            }
            Err(ReadError::Overloaded) => self.unavailable(Unavailable::Overloaded, client),
            // A long read ends early only when the store stops, or its client has gone.
            Err(ReadError::Interrupted) => self.region_error(RegionError::StaleCommand),
        }
    }
}

/// Takes the reservation of a finished read, resized to hold both its result and the encoded copy.
fn memory_until_sent(memory: &ResultMemory, encoded_bytes: usize) -> Option<Reservation> {
    let result_bytes = memory.wanted_bytes().max(encoded_bytes);
    let mut reservation = memory.take()?;
    reservation.resize(result_bytes + encoded_bytes);
    Some(reservation)
}

/// A long read between its attempts.
struct PendingRead<S> {
    origin: Origin,
    sink: Arc<Mutex<Option<S>>>,
    /// The next attempt begins with the memory for a result of this size.
    wanted_bytes: usize,
    /// A client that repeats reads waits for memory until then.
    deadline: Instant,
}

impl<S> PendingRead<S> {
    fn take_sink(&self) -> S {
        self.sink.lock().take().expect("a read is answered once")
    }
}

/// What a network thread has achieved within its slice.
enum StartedRead<R> {
    Done(Result<R, ReadError>),
    /// The read is done, and the memory for its large result is reserved.
    Large(R, Reservation),
    /// The read takes longer, or has to wait for memory.
    Long(Box<LongRead>),
    /// The read needs the disk.
    Uncached(Box<LongRead>),
}
