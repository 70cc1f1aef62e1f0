//! The cluster that is saved and followed, with the state that its operations and readers share.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use backup::Cluster;
use backup::list::Listed;
use bytes::Bytes;
use proto::flotillapb::HistoryRequest;
use proto::flotillapb::history_request::OpenBreak;

use super::connection::Connection;
use super::contents::Contents;
use super::disk::Disk;
use super::pairs::{Operation, Reader};
use super::world::World;
use super::write_order::RawWrite;
use crate::failure::Failure;

pub(super) const EXACT: &str = "a reader gets a state that the cluster once had";
pub(super) const DURABLE: &str = "a backup that was reported can be restored";
pub(super) const CONTINUES: &str = "backups outlast the faults of their cluster";

/// A backup for the second part of the drill.
pub(super) struct Backup {
    pub(super) disk: Disk,
    pub(super) path: PathBuf,
    pub(super) contents: Contents,
    /// Whether its directory also has a moment from before a loss.
    pub(super) follows_loss: bool,
}

pub(super) struct Source {
    pub(super) world: Rc<World>,
    /// The client of the drill itself.
    pub(super) client: Connection,
    /// The operations that have begun, each with the time of its end.
    pub(super) operations: RefCell<Vec<(Operation, Duration)>>,
    pub(super) has_operations_left: Cell<bool>,
    /// What the readers have got. It is compared at the end, when all locks are resolved.
    pub(super) results: RefCell<Vec<(Reader, Contents)>>,
    pub(super) raw_writes: RefCell<Vec<RawWrite>>,
}

impl Source {
    pub(super) fn new(world: &Rc<World>) -> Source {
        Source {
            world: Rc::clone(world),
            client: Connection::fast(world),
            operations: RefCell::default(),
            has_operations_left: Cell::new(true),
            results: RefCell::default(),
            raw_writes: RefCell::default(),
        }
    }

    /// Whether all faults and operations have ended.
    pub(super) fn is_settled(&self) -> bool {
        !self.world.has_faults() && !self.has_operations_left.get()
    }

    pub(super) fn has_begun(&self, is_wanted: impl Fn(Operation) -> bool) -> bool {
        self.operations.borrow().iter().any(|(operation, _)| is_wanted(*operation))
    }

    /// Counts the operations that have run since a reader took its position.
    pub(super) fn count_pairs(&self, reader: Reader, since: Duration) {
        for (operation, _) in self.operations.borrow().iter().filter(|(_, end)| *end > since) {
            self.world.counts.borrow_mut().pairs.count(*operation, reader);
        }
    }

    pub(super) fn add_result(&self, reader: Reader, contents: &Contents) {
        self.results.borrow_mut().push((reader, contents.clone()));
    }

    /// Most readers take all keys, and some the first group.
    pub(super) fn draw_prefix(&self) -> Bytes {
        if self.world.chance(200) { "a".into() } else { Bytes::new() }
    }

    /// Whether a restore must treat the newest backup as one from after a loss. Fails if a loss
    /// lies between a listed moment and that backup, and reading it has named none.
    pub(super) fn follows_loss(
        &self,
        listed: &[Listed],
        newest: &Contents,
        has_named_loss: bool,
    ) -> Result<bool, Failure> {
        let last = newest.header.timestamp;
        let losses = self.world.ledger.borrow().losses(&newest.header.prefix);
        let mut earlier = losses.into_iter().filter(|loss| *loss < last);
        let has_lost =
            earlier.any(|loss| listed.iter().any(|one| *one.span.moments.start() <= loss));
        if has_lost && !has_named_loss {
            return Err(Failure::new(EXACT, format!("no loss is named before {last}")));
        }
        // A backup cannot know that a recovery has happened to lose nothing.
        Ok(has_named_loss && self.has_begun(Operation::loses_data))
    }

    pub(super) async fn open_break(&self, one: &OpenBreak) {
        let request = HistoryRequest { open: Some(one.clone()), ..HistoryRequest::default() };
        self.world.insist(async || self.client.history(request.clone()).await).await;
    }

    pub(super) async fn close_break(&self, one: &OpenBreak) {
        let request = HistoryRequest { close: Some(one.clone()), ..HistoryRequest::default() };
        self.world.insist(async || self.client.history(request.clone()).await).await;
    }
}
