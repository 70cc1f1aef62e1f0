//! The links from the other gateways, the *forwarding gateways*, to the writer. No invariant
//! depends on them.
//!
//! Each record names the address of its gateway. A forwarding gateway connects there
//! (`log::follow`), forwards its calls (`forward`), and gets the writer's records pushed before
//! their responses (`routing::serve`). A link has two *channels*, each with its own connection, so
//! that pings and renewals never wait behind large values. `wire` translates to the messages of
//! `gateway.proto`.
//!
//! Nobody is elected. A gateway becomes the writer by writing a record: because its link is down,
//! or because it is nearer to the leader of the log than the writer (`routing::takeover`).

pub(super) mod forward;
pub(super) mod wire;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::mpsc::UnboundedReceiver;
use futures::stream::BoxStream;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use self::forward::{Link, State};
use crate::api::link::{FromWriter, ToWriter};
use crate::core::observed::Observed;

/// A forwarding gateway reads more than this weight of records from the cluster.
pub(crate) const PUSH_WEIGHT_MAX: u64 = 32 << 20;

/// The messages of a channel. An error is the last item, and says why the channel has ended.
pub type ChannelResponses = BoxStream<'static, Result<FromWriter, String>>;

/// The connections among gateways.
pub trait Network: Send + Sync {
    /// The address at which the others reach this gateway; empty if it has none.
    fn address(&self) -> String;

    /// Opens a channel on a new connection. The gateway at the other end passes it to
    /// `serve_channel`.
    fn connect(&self, address: &str, requests: UnboundedReceiver<ToWriter>) -> ChannelResponses;
}

pub(crate) struct Links {
    pub(crate) own_address: Bytes,
    /// The links to the gateways that have written lately, by their random numbers.
    pub(crate) outgoing: Mutex<BTreeMap<u64, Arc<Link>>>,
    /// Takes the links that need a task. It is closed if the gateway has no network.
    created: mpsc::UnboundedSender<Arc<Link>>,
    /// The number of channels that this gateway serves.
    pub(crate) incoming: Observed<usize>,
    pub(crate) is_leaving: AtomicBool,
    /// Until this time, a gateway that is nearer to the log leaves the role to this one.
    pub(crate) appointed_until: Mutex<Duration>,
}

impl Links {
    pub(crate) fn new(own_address: String, created: mpsc::UnboundedSender<Arc<Link>>) -> Links {
        Links {
            own_address: own_address.into(),
            outgoing: Mutex::default(),
            created,
            incoming: Observed::new(0),
            is_leaving: AtomicBool::new(false),
            appointed_until: Mutex::default(),
        }
    }

    pub(crate) fn is_up(&self, writer: u64) -> bool {
        self.outgoing.lock().get(&writer).is_some_and(|link| link.state() == State::Up)
    }

    /// The addresses of the gateways that write out of reach, each once, with the reasons.
    pub(crate) fn take_lasting_failures(&self) -> Vec<(String, String)> {
        let failure = |link: &Arc<Link>| Some((link.address.clone(), link.take_lasting_failure()?));
        self.outgoing.lock().values().filter_map(failure).collect()
    }

    /// Returns the link to a gateway, and begins to connect if there is none.
    pub(crate) fn to(&self, writer: u64, address: &[u8]) -> Option<Arc<Link>> {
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
