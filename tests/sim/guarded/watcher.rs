//! A client that follows all keys through the API. It leaves its node at random, even after the
//! first message, and resumes at any node from the last cursor that it was sent.

use std::rc::Rc;
use std::time::Duration;

use client::KeyRange;
use futures::channel::mpsc;
use futures::{SinkExt, StreamExt};
use proto::keyspb::{WatchRequest, WatchResponse};
use tonic::{Code, Status};

use super::history::Watched;
use super::messages::{cursor, is_expected, range, timestamp_of};
use super::node::{self, any_node};
use super::world::World;

/// The watcher leaves a node that has sent nothing for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Watcher {
    world: Rc<World>,
}

impl Watcher {
    /// Starts at the last commit.
    pub(super) fn new(world: &Rc<World>) -> Watcher {
        let watcher = Watcher { world: Rc::clone(world) };
        let acknowledged = world.history.borrow().acknowledged;
        watcher.start_at(acknowledged);
        watcher
    }

    fn start_at(&self, after: u64) {
        let watched = Watched { after, cursor: after, changes: Vec::new() };
        self.world.history.borrow_mut().watches.push(watched);
    }

    fn cursor(&self) -> u64 {
        self.world.history.borrow().watches.last().expect("it has started").cursor
    }

    /// Goes on for as long as `goes_on` holds for the cursor.
    pub(super) async fn follow_while(&self, goes_on: impl Fn(u64) -> bool) {
        let world = &self.world;
        while goes_on(self.cursor()) {
            let mut messages = self.connect();
            while goes_on(self.cursor())
                && let Some(Some(message)) = world.within(SILENCE_MAX, messages.next()).await
            {
                self.on_message(message);
                if world.chance(200) {
                    break;
                }
            }
            drop(messages);
            world.sleep(world.time_up_to(&[20, 200])).await;
        }
    }

    /// Begins a watch at any node. Its messages end if the node crashes.
    fn connect(&self) -> mpsc::Receiver<Result<WatchResponse, Status>> {
        let range = Some(range(KeyRange::default()));
        let request = WatchRequest { range, after: cursor(self.cursor()) };
        let (mut sender, messages) = mpsc::channel(0);
        let call = node::call(&self.world, any_node(&self.world), async move |node| {
            // Sending fails once the watcher has left.
            _ = match api::watch(&node, request).await {
                Ok(messages) => messages.map(Ok).forward(sender).await,
                Err(status) => sender.send(Err(status)).await,
            };
        });
        // A call whose result nobody awaits may be dropped.
        self.world.executor.spawn(crate::executor::WORLD, async move { _ = call.await });
        messages
    }

    fn on_message(&self, message: Result<WatchResponse, Status>) {
        match message {
            // No commit is so large that it takes several messages, so each has a cursor.
            Ok(WatchResponse { changes, at }) => {
                let mut history = self.world.history.borrow_mut();
                let watched = history.watches.last_mut().expect("it has started");
                watched.changes.extend(changes);
                watched.cursor = timestamp_of(&at);
            }
            // Garbage collection has passed the cursor.
            Err(status) if status.code() == Code::OutOfRange => {
                let latest = self.world.cluster.borrow().latest_timestamp();
                self.start_at(latest);
            }
            Err(status) if is_expected(&status) => {}
            Err(status) => self.world.violate("a watch fails only for a fault", status.to_string()),
        }
    }
}
