//! Runs the work of which there is more with more regions.
//!
//! Reports of regions and the later steps of walks take turns. However many of them are under way,
//! they occupy one thread, and add one step at most to the wait of a timestamp or a Raft message.

use raft::Term;

use super::{Driver, Refusal};
use crate::core::walk::Walk;
use crate::core::{self, Scheduler};

impl Driver {
    /// Takes the report of a region, in turn with the other work over regions. Stores check every
    /// instruction, so the leadership is not confirmed. That saves a round trip for each region.
    pub(in crate::server) async fn take_report<R>(
        &self,
        step: impl FnOnce(&mut Scheduler, u64) -> R,
    ) -> Result<R, Refusal> {
        self.await_regions().await;
        let (_, answer) = self.unconfirmed_in_turn(step).await?;
        Ok(answer)
    }

    async fn unconfirmed_in_turn<R>(
        &self,
        step: impl FnOnce(&mut Scheduler, u64) -> R,
    ) -> Result<(Term, R), Refusal> {
        let _turn = self.region_work.lock().await;
        self.unconfirmed(step)
    }

    /// Takes a walk, and returns its result once the leadership is confirmed.
    pub(in crate::server) async fn walk<W: Walk>(
        &self,
        begin: impl FnOnce(&Scheduler, u64) -> Result<W, core::Error>,
    ) -> Result<W::Output, Refusal> {
        self.await_regions().await;
        let (term, output) = self.unconfirmed_walk(begin).await?;
        self.confirm(term).await?;
        Ok(output?)
    }

    /// The first step takes no turn, because most walks are look-ups that need no other.
    pub(super) async fn unconfirmed_walk<W: Walk>(
        &self,
        begin: impl FnOnce(&Scheduler, u64) -> Result<W, core::Error>,
    ) -> Result<(Term, Result<W::Output, core::Error>), Refusal> {
        let (term, begun) = self.unconfirmed(|core, now_ms| {
            begin(core, now_ms).map(|mut walk| (walk.step(core, now_ms), walk))
        })?;
        let (mut has_more, mut walk) = match begun {
            Ok(begun) => begun,
            Err(error) => return Ok((term, Err(error))),
        };
        while has_more == Ok(true) {
            tokio::task::yield_now().await;
            let stepped = self.unconfirmed_in_turn(|core, now_ms| walk.step(core, now_ms)).await?;
            if stepped.0 != term {
                return Err(self.refusal());
            }
            has_more = stepped.1;
        }
        Ok((term, has_more.map(|_| walk.finish())))
    }
}
