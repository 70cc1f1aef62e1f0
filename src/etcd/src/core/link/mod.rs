//! The links from the other gateways, the *followers*, to the writer. No invariant depends on them.
//!
//! Each record names the address of its gateway. A follower connects there (`follow`), forwards its
//! calls (`forward`), and gets the writer's records pushed before their responses (`serve`). A link
//! has two *lanes*, each with its own connection, so that pings and renewals never wait behind
//! large values. `wire` translates to the messages of `gateway.proto`.
//!
//! Nobody is elected. A gateway becomes the writer by writing a record: because its link is down,
//! or because it is clearly nearer to the log than the writer (`takeover`).

pub(super) mod follow;
pub(super) mod forward;
pub(super) mod serve;
pub(super) mod takeover;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use self::forward::{Link, State};
use self::takeover::LogCalls;
use super::log::tail::Tail;
use crate::api::link::{FromWriter, ToWriter};

/// The messages of a lane. An error is the last item, and says why the lane has ended.
pub type LaneResponses = BoxStream<'static, Result<FromWriter, String>>;

/// The connections among gateways.
pub trait Network: Send + Sync {
    /// The address at which the others reach this gateway; empty if it has none.
    fn address(&self) -> String;

    /// Opens a lane on a new connection. The gateway at the other end passes it to
    /// [`serve::serve_lane`].
    fn connect(&self, address: &str, requests: UnboundedReceiver<ToWriter>) -> LaneResponses;
}

pub(crate) struct Links {
    pub(crate) own_address: Bytes,
    /// The links to the gateways that have written lately, by their random numbers.
    outgoing: Mutex<BTreeMap<u64, Arc<Link>>>,
    /// Takes the links that need a task. It is closed if the gateway has no network.
    created: mpsc::UnboundedSender<Arc<Link>>,
    /// The number of lanes that this gateway serves.
    incoming: watch::Sender<usize>,
    is_leaving: AtomicBool,
    log_calls: Mutex<LogCalls>,
}

impl Links {
    pub(crate) fn new(own_address: String, created: mpsc::UnboundedSender<Arc<Link>>) -> Links {
        Links {
            own_address: own_address.into(),
            outgoing: Mutex::default(),
            created,
            incoming: watch::Sender::new(0),
            is_leaving: AtomicBool::new(false),
            log_calls: Mutex::default(),
        }
    }

    pub(crate) fn is_up(&self, writer: u64) -> bool {
        self.outgoing.lock().get(&writer).is_some_and(|link| link.state() == State::Up)
    }

    pub(crate) fn note_log_distance(&self, time: Duration) {
        self.log_calls.lock().add(time);
    }

    /// The addresses of the gateways that write out of reach, each once, with the reasons.
    pub(crate) fn take_lasting_failures(&self) -> Vec<(String, String)> {
        let failure = |link: &Arc<Link>| Some((link.address.clone(), link.take_lasting_failure()?));
        self.outgoing.lock().values().filter_map(failure).collect()
    }

    /// Returns the link to a gateway, and begins to connect if there is none.
    fn to(&self, writer: u64, address: &[u8]) -> Option<Arc<Link>> {
        let mut outgoing = self.outgoing.lock();
        if let Some(link) = outgoing.get(&writer) {
            return Some(Arc::clone(link));
        }
        let address = str::from_utf8(address).ok().filter(|address| !address.is_empty())?;
        let link = Arc::new(Link::new(writer, address.to_owned()));
        self.created.send(Arc::clone(&link)).ok()?;
        outgoing.insert(writer, Arc::clone(&link));
        Some(link)
    }
}

impl Tail {
    /// The link to the gateway of the last record, in any state.
    pub(crate) fn current_link(&self) -> Option<Arc<Link>> {
        let view = self.view.borrow();
        let writer = Some(view.head.writer).filter(|writer| *writer != self.writer)?;
        let link = self.links.to(writer, &view.writer_address)?;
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
