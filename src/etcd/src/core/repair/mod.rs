//! Makes one history again out of whatever is stored under the prefix.
//!
//! A repair takes these steps, in transactions of a bounded size. Each step may be repeated, so a
//! gateway that takes over from a dead one starts again.
//!
//! 1. It claims the data, which stops all gateways and all other repairs (`claim`).
//! 2. It ends the log, and writes to the rows what the readable records still give (`log`).
//! 3. It gives each row a value that still exists, and deletes all other `blobs`.
//! 4. It counts the keys, and rebuilds the leases (`rows`). It keeps the newest `accounts`.
//! 5. It writes a head with a higher revision (`revision`), which is also the compacted one. So
//!    watches are cancelled, and the trim deletes the old log.

mod accounts;
mod blobs;
mod claim;
mod log;
mod revision;
mod rows;

use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use self::claim::{Claim, Session};
use self::revision::Floor;
use super::breaks::{CheckedStore, HistoryPosition};
use super::error::{Error, Result, require};
use super::keys::{self, APPLIED};
use super::limits::Limits;
use super::log::tail::Tail;
use super::log::trim;
use super::state::accounts::Accounts;
use super::state::record::{Head, key_value};
use super::state::view::View;
use super::store::{PAGE_PAIRS_FIRST, Scanner, Space, Store};
use super::write::turns::Slots;

/// The interval at which a gateway that does not serve looks at its data.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Loads the view of data that need no repair.
pub(super) async fn load(store: &Arc<CheckedStore>, limits: &Limits) -> Result<View> {
    let inspection = store.inspect().await?;
    require(!inspection.needs_repair, Error::Repairing)?;
    View::load(store, inspection.position, limits).await
}

/// Brings a gateway back whenever it has stopped serving. Never ends.
pub(super) async fn resume_after_breaks(tail: &Tail) {
    let mut repairer = Repairer::new(Arc::clone(&tail.store), tail.limits, tail.writer);
    loop {
        tail.refusal.wait_until(Option::is_some).await;
        let outcome = match load(&tail.store, &tail.limits).await {
            Ok(view) => {
                tail.resume(view);
                continue;
            }
            Err(Error::Repairing) => {
                tail.refusal.set(Some(Error::Repairing));
                repairer.accounts = tail.accounts();
                repairer.attempt(tail.head(), Occasion::Break).await
            }
            Err(error) => Err(error),
        };
        let refusal = match outcome {
            Ok(Some(_)) => {
                tail.counters.repairs.increment();
                tail.counters.lost_values.add(repairer.lost_values);
                continue;
            }
            Ok(None) => Error::Repairing,
            Err(error) if error.stops_gateway() => error,
            Err(error) => Error::Break(format!("the gateway cannot repair its data yet: {error}")),
        };
        tail.refusal.set(Some(refusal));
        tail.store.sleep(POLL_INTERVAL).await;
    }
}

/// Repairs the data, also without a break and beside running gateways. Returns the new revision,
/// which with `by` is that much higher, unless a break demands more. `owner` is a random number.
pub async fn raise_revision(
    store: Arc<dyn Store>,
    limits: Limits,
    owner: u64,
    by: Option<i64>,
) -> Result<i64> {
    let prefix = store.prefix();
    let store = CheckedStore::new(store);
    let position = store.inspect().await?.position;
    let known = match View::load(&store, position, &limits).await {
        Ok(view) => view.head,
        Err(Error::Damaged(_) | Error::Repairing) => Head::initial(),
        Err(error) => return Err(error),
    };
    require(!known.is_importing(), Error::Importing)?;
    if known.revision == 1 && !has_remains(&store, position).await? {
        let reason = format!("the prefix \"{}\" has no data of etcd's API", prefix.escape_ascii());
        return Err(Error::Unsupported(reason));
    }
    revision::check_step(known.revision, by.unwrap_or(0))?;
    let mut repairer = Repairer::new(Arc::clone(&store), limits, owner);
    loop {
        if let Some(head) = repairer.attempt(known, Occasion::Command { by }).await? {
            return Ok(head.revision);
        }
        store.sleep(POLL_INTERVAL).await;
    }
}

/// Whether a gateway has written under the prefix. A mistyped one may belong to another program.
async fn has_remains(store: &Arc<CheckedStore>, position: HistoryPosition) -> Result<bool> {
    let txn = store.begin(position).await?;
    if Claim::read(&*txn).await? != Claim::default() {
        return Ok(true);
    }
    let keys_and_log = (keys::all('k').0, keys::LOG_END);
    let mut scanner = Scanner::new(&txn, keys_and_log, PAGE_PAIRS_FIRST);
    while let Some((key, value)) = scanner.next().await? {
        if keys::Position::of(&key).is_ok() || key_value(key, value).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

#[derive(Clone, Copy)]
enum Occasion {
    /// The data are repaired if a break or an unfinished repair demands it.
    Break,
    /// The data are repaired in any case.
    Command { by: Option<i64> },
}

/// The attempts of one process.
struct Repairer {
    store: Arc<CheckedStore>,
    limits: Limits,
    owner: u64,
    /// The last claim of another process.
    foreign_claim: Claim,
    /// The time at which that claim was first seen.
    foreign_claim_since: Duration,
    /// The users and roles that the process has seen last.
    accounts: Arc<Accounts>,
    /// The keys whose newest value the last attempt has found lost.
    lost_values: u64,
}

impl Repairer {
    fn new(store: Arc<CheckedStore>, limits: Limits, owner: u64) -> Repairer {
        Repairer {
            store,
            limits,
            owner,
            foreign_claim: Claim::default(),
            foreign_claim_since: Duration::ZERO,
            accounts: Arc::default(),
            lost_values: 0,
        }
    }

    /// Returns the new head, or `None` if another process does the work or has done it. `known` is
    /// the newest head that the caller has seen.
    async fn attempt(&mut self, known: Head, occasion: Occasion) -> Result<Option<Head>> {
        match Box::pin(self.claim_and_repair(known, occasion)).await {
            Err(error) if error.is_conflict() || error == Error::Repairing => Ok(None),
            outcome => outcome,
        }
    }

    async fn claim_and_repair(&mut self, known: Head, occasion: Occasion) -> Result<Option<Head>> {
        // The claim is read first: a repair that ends after this read makes the commit conflict.
        let position = self.store.inspect().await?.position;
        let txn = self.store.begin(position).await?;
        let mut claim = Claim::read(&*txn).await?;
        let inspection = self.store.inspect().await?;
        let follows_break = inspection.needs_repair;
        if self.is_held_by_other(claim) || inspection.is_too_early {
            return Ok(None);
        }
        match occasion {
            Occasion::Command { by } => claim.by = by,
            Occasion::Break if follows_break || claim.owner.is_some() => {}
            Occasion::Break => return Ok(None),
        }
        let claim = claim.taken_by(self.owner);
        let mut session = Session::new(Arc::clone(&self.store), position, self.limits, claim);
        session.start(&*txn).await?;
        self.repair(session, known, follows_break).await.map(Some)
    }

    fn is_held_by_other(&mut self, claim: Claim) -> bool {
        if claim.owner.is_none_or(|owner| owner == self.owner) {
            return false;
        }
        if self.foreign_claim != claim {
            self.foreign_claim = claim;
            self.foreign_claim_since = self.store.now();
        }
        self.store.now() - self.foreign_claim_since < claim.takeover_time()
    }

    async fn repair(
        &mut self,
        mut session: Session,
        known: Head,
        follows_break: bool,
    ) -> Result<Head> {
        let mut floor = Floor::default();
        floor.add_head(&known);
        let last = log::salvage(&mut session, &mut floor).await?;
        self.lost_values = blobs::reconcile(&mut session, &mut floor).await?;
        let totals = rows::rebuild(&mut session, &mut floor).await?;

        let txn = session.begin().await?;
        let timestamp = txn.timestamp();
        let revision = match session.claim.by {
            Some(by) if follows_break => floor.raised_by(by).max(floor.raised_at(timestamp)),
            Some(by) => floor.raised_by(by),
            None => floor.raised_at(timestamp),
        };
        let mut head = last.after_repair(revision, timestamp);
        head.keys = totals.keys;
        head.bytes = totals.bytes;
        head.leases = totals.leases;
        if totals.has_blobs {
            head.mark_blobs();
        }
        if totals.has_pieces {
            head.mark_pieces();
        }
        let accounts = accounts::salvage(&*txn, &self.accounts.stored, &mut head).await?;
        require(head.is_valid(), Error::Limit("the revision cannot rise further".to_owned()))?;

        let value = Some(head.encode_to_vec().into());
        let mut rows = vec![(APPLIED, value.clone()), (head.position().summary(), value)];
        rows.push(self.store.position_row(timestamp));
        rows.push(trim::row_after_repair(&head));
        rows.extend(accounts);
        rows.extend(Slots::keys().into_iter().map(|key| (key, None)));
        txn.commit(rows, Space::LastReserve).await?;
        Ok(head)
    }
}
