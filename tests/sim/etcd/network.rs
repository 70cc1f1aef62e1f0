//! The links among gateways: ordered streams with delays, behind cuts in either direction.
//!
//! A cut holds messages back, as TCP does. A machine without power closes no connection, so the end
//! of its streams waits behind the cut too.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use etcd::api::link::{FromWriter, ToWriter};
use etcd::core::{ChannelResponses, Network, serve_channel};
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::join;
use futures::{Stream, StreamExt, stream};

use super::clients::anonymous;
use super::world::World;

/// A channel that a gateway has asked for.
struct Dial {
    to: usize,
    requests: UnboundedReceiver<ToWriter>,
    responses: UnboundedSender<FromWriter>,
}

/// The address of a gateway is its number.
struct Port {
    number: usize,
    dials: UnboundedSender<Dial>,
}

impl Network for Port {
    fn address(&self) -> String {
        self.number.to_string()
    }

    fn connect(&self, address: &str, requests: UnboundedReceiver<ToWriter>) -> ChannelResponses {
        let (responses, received) = unbounded();
        // A damaged record may have any address.
        let to = address.parse().unwrap_or(usize::MAX);
        self.dials.unbounded_send(Dial { to, requests, responses }).expect("the network runs");
        received.map(Ok).boxed()
    }
}

impl World {
    pub(super) fn port(self: &Rc<World>, number: usize) -> Arc<dyn Network> {
        let (dials, mut dialed) = unbounded();
        let world = Rc::clone(self);
        self.spawn(async move {
            while let Some(dial) = dialed.next().await {
                world.open_channel(number, dial);
            }
        });
        Arc::new(Port { number, dials })
    }

    pub(super) fn cut(&self, from: usize, to: usize, time: Duration) {
        let mut cuts = self.cuts.borrow_mut();
        let until = cuts.entry((from, to)).or_default();
        *until = (self.now() + time).max(*until);
    }

    fn open_channel(self: &Rc<World>, from: usize, Dial { to, requests, responses }: Dial) {
        let Some(gateway) = self.gateways.get(to) else { return };
        let (delivered, arriving) = unbounded();
        let (sender, mut sent) = tokio::sync::mpsc::channel(1);
        self.carry(from, to, requests, delivered);
        self.carry(to, from, stream::poll_fn(move |context| sent.poll_recv(context)), responses);
        if let Some(gateway) = gateway.borrow().clone() {
            self.executor.spawn(to, async move {
                // The follower sees the end of the channel.
                let _ = serve_channel(&gateway, &anonymous().rights, arriving, &sender).await;
            });
        }
    }

    /// Delivers the messages of a stream, and then its end.
    fn carry<M: 'static>(
        self: &Rc<World>,
        from: usize,
        to: usize,
        messages: impl Stream<Item = M> + 'static,
        receiver: UnboundedSender<M>,
    ) {
        let world = Rc::clone(self);
        self.spawn(async move {
            let (wire, mut in_flight) = unbounded::<(Duration, Option<M>)>();
            let with_end = messages.map(Some).chain(stream::iter([None]));
            let timed = with_end.map(|message| Ok((world.now() + world.link_delay, message)));
            let delivering = async {
                while let Some((arrival, message)) = in_flight.next().await {
                    let cut_until = world.cuts.borrow().get(&(from, to)).copied();
                    let arrival = cut_until.unwrap_or_default().max(arrival);
                    world.sleep(arrival.saturating_sub(world.now())).await;
                    // The receiver may be gone.
                    message.into_iter().for_each(|message| drop(receiver.unbounded_send(message)));
                }
            };
            let (sent, ()) = join(timed.forward(wire), delivering).await;
            sent.expect("the wire outlasts its messages");
        });
    }
}
