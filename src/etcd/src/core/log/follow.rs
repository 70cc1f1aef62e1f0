//! Keeps a forwarding gateway's links connected, watches them for silence, and takes the pushed
//! records.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::core::Instant;
use client::core::silence::Silence;
use futures::StreamExt;
use futures::channel::mpsc::unbounded;
use tokio::sync::mpsc;

use super::tail::Tail;
use crate::api::Empty;
use crate::api::link::to_writer::Kind;
use crate::api::link::{FromWriter, Hello, Standing};
use crate::core::link::forward::{Channel, Channels, Link, State};
use crate::core::link::{Network, PUSH_WEIGHT_MAX, wire};
use crate::core::state::record::{Head, Record};
use crate::core::tasks::Tasks;

const PING_INTERVAL: Duration = Duration::from_millis(100);
/// Pushed records excuse an unanswered ping for this long. That leaves the time to renew the
/// shortest lease without the writer.
const PING_BEHIND_PUSHES_MAX: Duration = Duration::from_millis(500);
/// Calls wait this long for a new link. That is enough for TLS over 150 ms.
const CONNECT_WAIT: Duration = Duration::from_millis(600);
/// After this silence the connections are closed, and the forwarded writes time out.
const DEAD_AFTER: Duration = Duration::from_secs(3);
/// The bulk channel is pinged after this silence.
const BULK_PING_AFTER: Duration = Duration::from_millis(500);
/// After this silence the bulk channel is not used. It stays open, because it may only be slow.
const BULK_STALLED_AFTER: Duration = Duration::from_secs(3);
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// A link ends when its gateway has not been the writer for this long.
const UNUSED_MAX: Duration = Duration::from_secs(30);

impl Tail {
    pub(crate) fn hello_to(&self, writer: u64, wants_records: bool) -> Hello {
        Hello {
            cluster_id: self.store.cluster_id(),
            prefix: self.store.prefix(),
            writer,
            wants_records,
        }
    }

    /// The link to the gateway of the last record, in any state.
    pub(crate) fn current_link(&self) -> Option<Arc<Link>> {
        let view = self.view.borrow();
        if view.head.writer == self.writer {
            return None;
        }
        let link = self.links.to(view.head.writer, &view.writer_address)?;
        link.note_use(view.head.sequence, self.store.now());
        Some(link)
    }

    /// Whether another gateway is the writer, and is not known to be out of reach.
    pub(crate) fn is_following(&self) -> bool {
        self.current_link().is_some_and(|link| link.state() != State::Down)
    }

    /// Waits while the link connects. Returns `None` if this gateway has to write by itself.
    pub(crate) async fn link_to_writer(&self) -> Option<Arc<Link>> {
        loop {
            let link = self.current_link()?;
            let changed = link.state_changed.notified();
            match link.state() {
                State::Connecting => changed.await,
                State::Up => return Some(Arc::clone(&link)),
                State::Down => return None,
            }
        }
    }
}

/// Runs all links of a gateway.
pub(crate) async fn run_links(
    tail: &Tail,
    network: Arc<dyn Network>,
    mut created: mpsc::UnboundedReceiver<Arc<Link>>,
) {
    let network = &*network;
    let mut running = Tasks::default();
    while let Some(link) = running.run_until(created.recv()).await {
        running.start(run_link(tail, network, link));
    }
}

/// Connects a link again whenever its session ends, and removes it once it is no longer used.
async fn run_link(tail: &Tail, network: &dyn Network, link: Arc<Link>) {
    loop {
        let ended = Session::new(tail, &link).run(network).await;
        link.close();
        if let Err(reason) = ended {
            link.note_failure(reason, tail.store.now());
        }
        if link.unused_for(tail.store.now()) >= UNUSED_MAX {
            break;
        }
        tail.store.sleep(RECONNECT_PAUSE).await;
    }
    tail.links.outgoing.lock().remove(&link.writer);
}

/// The life of one pair of channels.
struct Session<'a> {
    tail: &'a Tail,
    link: &'a Link,
    /// What the writer has last said of itself on the vital channel.
    standing: Option<Standing>,
    has_bulk_channel: bool,
    /// When the unanswered ping or hello was sent.
    pinged_at: Option<Duration>,
    /// The whole intervals since then. A pause of this gateway counts as one.
    quiet: Duration,
    silence: Silence,
    /// The whole intervals since the last message of the bulk channel.
    bulk_quiet: Duration,
    /// Pushed records that are ahead of the view, each with the head that it follows.
    early: VecDeque<(Head, Arc<Record>)>,
}

impl<'a> Session<'a> {
    fn new(tail: &'a Tail, link: &'a Link) -> Session<'a> {
        Session {
            tail,
            link,
            standing: None,
            has_bulk_channel: false,
            pinged_at: Some(tail.store.now()),
            quiet: Duration::ZERO,
            silence: Silence::default(),
            bulk_quiet: Duration::ZERO,
            early: VecDeque::new(),
        }
    }

    /// Ends when the link is not needed any more, or with the reason of its failure.
    async fn run(mut self, network: &dyn Network) -> Result<(), String> {
        let (vital, vital_requests) = unbounded();
        let (bulk, bulk_requests) = unbounded();
        let mut vital_responses = network.connect(&self.link.address, vital_requests);
        let mut bulk_responses = network.connect(&self.link.address, bulk_requests);
        self.link.open(Channels { vital, bulk });
        self.greet(Channel::Vital);
        self.greet(Channel::Bulk);
        let mut tick = self.tail.store.sleep(PING_INTERVAL);
        loop {
            tokio::select! {
                biased;
                () = &mut tick => {
                    tick = self.tail.store.sleep(PING_INTERVAL);
                    self.on_tick()?;
                }
                message = vital_responses.next() => self.on_message(Channel::Vital, message)?,
                message = bulk_responses.next() => self.on_message(Channel::Bulk, message)?,
            }
            let is_over = self.standing == Some(Standing::Leaving)
                || self.link.unused_for(self.tail.store.now()) >= UNUSED_MAX;
            self.link.set_state(if is_over { State::Down } else { self.state() });
            if is_over && !self.link.has_calls() {
                return Ok(());
            }
        }
    }

    fn greet(&self, channel: Channel) {
        let hello = self.tail.hello_to(self.link.writer, channel == Channel::Bulk);
        self.link.send(channel, Kind::Hello(hello));
    }

    fn is_connected(&self) -> bool {
        self.standing.is_some() && self.has_bulk_channel
    }

    fn state(&self) -> State {
        if !self.is_connected() {
            return if self.quiet < CONNECT_WAIT { self.link.state() } else { State::Down };
        }
        let is_serving = self.standing == Some(Standing::Serving);
        let is_heard = self.quiet < self.silence.short() && self.bulk_quiet < BULK_STALLED_AFTER;
        if is_serving && is_heard { State::Up } else { State::Down }
    }

    fn on_tick(&mut self) -> Result<(), String> {
        // A catch-up that has failed, or has ended since the last push, leaves records behind.
        self.take_early_records();
        self.bulk_quiet += PING_INTERVAL;
        if self.bulk_quiet == BULK_PING_AFTER {
            self.link.send(Channel::Bulk, Kind::Ping(Empty {}));
        }
        if self.pinged_at.is_none() {
            let now = self.tail.store.now();
            self.pinged_at = Some(now);
            self.silence.on_request(Instant::default() + now);
            self.link.send(Channel::Vital, Kind::Ping(Empty {}));
            return Ok(());
        }
        self.quiet += PING_INTERVAL;
        if self.quiet < DEAD_AFTER { Ok(()) } else { Err(format!("no answer in {DEAD_AFTER:?}")) }
    }

    fn on_message(
        &mut self,
        channel: Channel,
        message: Option<Result<FromWriter, String>>,
    ) -> Result<(), String> {
        let message = message.ok_or("it has closed the connection")??;
        if channel == Channel::Bulk {
            self.bulk_quiet = Duration::ZERO;
        }
        if message.standing.is_some() {
            self.link.is_appointed.store(message.is_appointed, Relaxed);
            self.on_standing(channel, message.standing());
        } else if self.is_connected() && self.excuses_silence(&message) {
            self.quiet = Duration::ZERO;
        }
        for pushed in message.records {
            self.early.push_back(wire::record_of(pushed).map_err(|error| error.to_string())?);
        }
        self.take_early_records();
        if message.has_gap {
            self.tail.catch_up(Vec::new());
        }
        message.responses.into_iter().for_each(|response| self.link.on_response(response));
        Ok(())
    }

    /// A response shows that the writer hears this gateway. Pushed records do not, but they may
    /// hold up the answer to a ping for a while.
    fn excuses_silence(&self, message: &FromWriter) -> bool {
        let now = self.tail.store.now();
        let is_ping_recent = self.pinged_at.is_none_or(|at| now - at < PING_BEHIND_PUSHES_MAX);
        !message.responses.is_empty() || is_ping_recent
    }

    fn on_standing(&mut self, channel: Channel, standing: Standing) {
        match channel {
            Channel::Vital => self.standing = Some(standing),
            Channel::Bulk if self.has_bulk_channel => return,
            Channel::Bulk => self.has_bulk_channel = true,
        }
        if self.is_connected() && self.pinged_at.take().is_some() {
            let now = self.tail.store.now();
            self.quiet = Duration::ZERO;
            self.silence.on_answer(Instant::default() + now, false);
        }
    }

    /// Adds to the view what follows it. Later records wait while the gap is read from the cluster,
    /// or a gateway that forwards to a busy writer would never get into step.
    fn take_early_records(&mut self) {
        let newest_weight = self.early.back().map_or(0, |(_, record)| record.head.log_weight);
        while let Some((previous, record)) = self.early.pop_front() {
            let is_ahead = previous.position() > self.tail.head().position();
            if is_ahead && newest_weight.saturating_sub(previous.log_weight) <= PUSH_WEIGHT_MAX {
                self.tail.catch_up(Vec::new());
                self.early.push_front((previous, record));
                return;
            }
            if self.tail.accepts_pushes() {
                self.tail.append(&previous, record, self.tail.contact_time());
            }
        }
    }
}
