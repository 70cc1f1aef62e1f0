//! Earlier names of public items, so that programs that use them still compile. Nothing in this
//! workspace uses them, except `tests/library/published_names.rs`.
//!
//! Each module below is re-exported by the module whose name it has. Structs are type aliases, for
//! which the compiler warns. Enums, functions and modules are re-exports, for which it does not;
//! the variants of an enum could not be imported through an alias.

#![allow(deprecated, reason = "some aliases are re-exported under several paths")]

use std::time::Duration;

use bytes::Bytes;
use proto::ids::RegionId;
use proto::kvrpcpb::LockInfo;
use proto::metapb::{Peer, Region};

use crate::core::cache::RegionCache;
use crate::core::session::SessionPool;
use crate::core::txn::{Command, RegionFanout, Resolver};
use crate::core::{Core, Request, RouteKey};
use crate::{Client, Error, Result};

/// Declares `$old` as a deprecated alias of the struct `$new`.
macro_rules! alias {
    ($old:ident = $new:ty) => {
        #[doc(hidden)]
        #[deprecated = concat!("use `", stringify!($new), "`")]
        pub type $old = $new;
    };
}

impl crate::core::txn::buffer::Buffer {
    /// Locks the keys that a transaction has read, unless it has nothing to commit.
    #[doc(hidden)]
    #[deprecated = "use `Commit::serializable`, which needs no locks for reads"]
    pub fn lock_reads(&mut self, keys: impl IntoIterator<Item = Bytes>) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        keys.into_iter().try_for_each(|key| self.lock(key))
    }
}

pub(crate) mod root {
    alias!(LocksWanted = crate::ResolveLocksOptions);
    alias!(Swept = crate::ResolveLocksReport);
    #[doc(hidden)]
    #[deprecated = "use `TxnFuture`"]
    pub type Body<'t, T, E> = crate::TxnFuture<'t, T, E>;
}

pub(crate) mod core {
    pub use super::call::Question;
    pub use super::request::{Anchor, Body, Send, Wanted};
    pub use crate::core::session as lane;
}

pub(crate) mod batch {
    pub use crate::core::batch::PartOutput as End;
}

pub(crate) mod call {
    pub use crate::core::SchedulerRequest as Question;
}

pub(crate) mod classify {
    alias!(Verdict = crate::core::classify::Classification);
}

pub(crate) mod request {
    pub use crate::core::route_key::successor;
    pub use crate::core::{Payload as Body, RouteKey as Anchor};
    alias!(Send = crate::core::StoreRequest);
    alias!(Wanted = crate::core::LookupRange);
}

pub(crate) mod session {
    alias!(Lane = crate::core::session::Session);
    alias!(LanePool = crate::core::session::SessionPool);
}

pub(crate) mod txn_status {
    pub use crate::core::txn_status::TxnStatus as Fate;
    alias!(Decided = crate::core::txn_status::TxnStatusCache);
}

pub(crate) mod txn {
    pub use super::{machine::End, region_fanout::Spread};
    pub use crate::core::txn::region_fanout as spread;
    pub use crate::core::{txn_command as command, txn_status as decided};

    #[doc(hidden)]
    pub mod lock_page {
        pub use crate::compat::root::{LocksWanted, Swept};
        alias!(LockPage = crate::core::txn::resolve_locks::ResolveLocks);
    }
}

pub(crate) mod acquire {
    alias!(Wish = crate::core::txn::acquire::LockRequest);
    alias!(Ended = crate::core::txn::acquire::AcquireOutcome);
}

pub(crate) mod commit {
    alias!(Ended = crate::core::txn::commit::CommitOutcome);
}

pub(crate) mod key_error {
    pub use crate::core::txn::key_error::{
        KeyErrorKind as Obstacle, classify_key_error as obstacle,
    };
}

pub(crate) mod machine {
    pub use crate::core::txn::TaskOutput as End;
}

pub(crate) mod region_fanout {
    pub use crate::core::txn::region_fanout::FanoutEvent as Taken;
    pub use crate::core::txn::region_fanout::undetermined_as_timeout as without_doubt;
    alias!(Spread = crate::core::txn::RegionFanout);
}

#[doc(hidden)]
impl Client {
    #[deprecated = "use `put_with_ttl`"]
    pub async fn put_for(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl_seconds: u64,
    ) -> Result<()> {
        self.put_with_ttl(key, value, ttl_seconds).await
    }

    #[deprecated = "use `wait_for_background_tasks`"]
    pub async fn settle(&self, timeout: Duration) -> bool {
        self.wait_for_background_tasks(timeout).await
    }
}

#[doc(hidden)]
impl Core {
    #[deprecated = "use `update_regions`"]
    pub fn adopt(&mut self, regions: impl IntoIterator<Item = (Region, Option<Peer>)>) -> usize {
        self.update_regions(regions)
    }
}

#[doc(hidden)]
impl RegionCache {
    #[deprecated = "use `predecessors` and `insert`"]
    pub fn adopt(&mut self, region: Region, leader: Option<Peer>) -> Option<Vec<RegionId>> {
        let others = self.predecessors(&region);
        self.insert(region, leader).then_some(others)
    }

    #[deprecated = "use `mark_stale`"]
    pub fn doubt(&mut self, id: RegionId) {
        self.mark_stale(id);
    }
}

#[doc(hidden)]
impl Request {
    #[deprecated = "use `route_key`"]
    pub fn anchor(&self) -> RouteKey {
        self.route_key()
    }
}

#[doc(hidden)]
impl Command {
    #[deprecated = "use `route_key`"]
    pub fn anchor(&self) -> RouteKey {
        self.route_key()
    }
}

#[doc(hidden)]
impl RegionFanout {
    #[deprecated = "use `is_quiescent`"]
    pub fn is_waiting(&self) -> bool {
        self.is_quiescent()
    }

    #[deprecated = "every command can be split, so this is always `None`"]
    pub fn take_failure(&mut self) -> Option<Error> {
        None
    }
}

#[doc(hidden)]
impl Resolver {
    #[deprecated = "use `rollback_all`"]
    pub fn ending(locks: Vec<LockInfo>, budget: Duration) -> Resolver {
        Resolver::rollback_all(locks, budget)
    }
}

#[doc(hidden)]
impl SessionPool {
    #[deprecated = "use `is_open_in`"]
    pub fn is_known(&self, client_id: u64, region: RegionId) -> bool {
        self.is_open_in(client_id, region)
    }

    #[deprecated = "use `mark_open`"]
    pub fn opened(&mut self, client_id: u64, region: RegionId) {
        self.mark_open(client_id, region);
    }

    #[deprecated = "use `retire_idle_in`"]
    pub fn retire_all_at(&mut self, region: RegionId) {
        self.retire_idle_in(region);
    }
}
