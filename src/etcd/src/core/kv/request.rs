//! The requests that pass the log, and what each does to a draft.

use client::timestamp::physical_ms;

use super::check::check_lengths;
use super::prefetch::rows_of_op;
use super::{access, accounts, deletion, lease, txn};
use crate::api::link::Login;
use crate::api::link::account_change::Kind as AccountChange;
use crate::api::{Answer, DeleteRequest, KeyValue, Op};
use crate::core::error::{Error, Result, require};
use crate::core::identity::Identity;
use crate::core::keys::{self, PRESENT};
use crate::core::state::accounts::StoredAccounts;
use crate::core::state::draft::{Draft, Progress};
use crate::core::state::lease::Lease;
use crate::core::state::record::Head;
use crate::core::state::stored::StoredKv;
use crate::core::state::view::{View, WantedRow};
use crate::core::store::PAGE_PAIRS_FIRST;

/// Revisions stay so far below the largest number that they cannot reach it by counting.
const RAISED_REVISION_MAX: i64 = 1 << 62;

#[derive(Debug)]
pub enum Request {
    Kv(Op),
    /// Begins a deletion that has turned out too large for one record.
    BeginDeletion(DeleteRequest),
    ContinueDeletion,
    ChangeAccounts(AccountChange),
    Compact {
        revision: i64,
    },
    /// Compacts up to the marked revision and marks the newest, if the mark has this age.
    CompactByAge {
        age_ms: u64,
    },
    Grant {
        id: i64,
        ttl: i64,
    },
    Renew {
        id: i64,
    },
    Revoke {
        id: i64,
    },
    Expire {
        id: i64,
    },
    /// Writes a record in any case, which stores the lease clock.
    Tick,
    /// Writes a record in any case, which makes this gateway the writer.
    TakeOver,
    Import(Import),
}

/// The steps of an import, in their order. Between the first and the last, all other requests are
/// refused. `run` is a random number other than 0; an import that begins later ends an earlier one.
#[derive(Debug)]
pub enum Import {
    /// Also deletes what an earlier import has left.
    Begin {
        run: u64,
    },
    Keys {
        run: u64,
        kvs: Vec<KeyValue>,
    },
    Leases {
        run: u64,
        leases: Vec<ImportedLease>,
    },
    Accounts {
        run: u64,
        accounts: StoredAccounts,
    },
    /// No history is imported, so the new revision is also the compacted one.
    Finish {
        run: u64,
        revision: i64,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImportedLease {
    pub id: i64,
    pub granted_seconds: i64,
    pub left_seconds: i64,
}

#[derive(Debug, Default)]
pub struct Reply {
    /// The newest revision after the request.
    pub revision: i64,
    pub answer: Option<Answer>,
    /// The seconds of a granted or renewed lease.
    pub ttl: i64,
}

pub(crate) enum Outcome {
    Done(Reply),
    /// The request was too large for one record, and this one does the rest.
    Continued(Request),
    /// A large deletion has begun with the record of this sequence.
    DeletionBegun(u64),
}

impl Request {
    /// Whether the request is refused while the stores have no space, as in etcd.
    pub(crate) fn adds_data(&self) -> bool {
        match self {
            Request::Kv(op) => op.may_put(),
            Request::Grant { .. } | Request::Import(_) => true,
            // It could not end within the reserve, and would keep all other deletions waiting.
            Request::BeginDeletion(_) => true,
            _ => false,
        }
    }

    /// Adds the rows that the request is known to read.
    pub(crate) fn add_rows(&self, rows: &mut Vec<WantedRow>) {
        match self {
            Request::Kv(op) => rows_of_op(op, rows),
            Request::Grant { id, .. }
            | Request::Renew { id }
            | Request::Revoke { id }
            | Request::Expire { id } => rows.push(WantedRow::with_value(keys::lease(*id))),
            _ => {}
        }
    }

    /// Whether the request may have events, apart from the steps of a large deletion.
    fn may_change_keys(&self) -> bool {
        matches!(
            self,
            Request::Kv(_)
                | Request::BeginDeletion(_)
                | Request::Revoke { .. }
                | Request::Expire { .. }
        )
    }

    async fn authorize(&self, view: &View, login: &Login) -> Result {
        match self {
            Request::Kv(op) => access::authorize(view, login, op).await,
            Request::BeginDeletion(delete) => {
                access::authorize(view, login, &Op::Delete(delete.clone())).await
            }
            Request::Grant { .. } => view.accounts.admit(login).map(drop),
            Request::Renew { id } | Request::Revoke { id } => {
                access::authorize_lease(view, login, *id).await
            }
            _ => view.accounts.admit(login)?.require_root(),
        }
    }

    /// After an error the draft has to be rolled back.
    pub(crate) async fn execute(&self, draft: &mut Draft, caller: &Identity) -> Result<Outcome> {
        let is_import = matches!(self, Request::Import(_));
        require(!draft.view.head.is_importing() || is_import, Error::Importing)?;
        require(!(draft.has_deletion && self.may_change_keys()), Error::Deleting)?;
        self.authorize(&draft.view, &caller.login).await?;

        let mut reply = Reply::default();
        let head = &mut draft.view.head;
        match *self {
            Request::Kv(ref op) => reply.answer = Some(txn::execute(draft, op).await?),
            Request::BeginDeletion(ref delete) => {
                deletion::begin(draft, delete);
                return Ok(Outcome::DeletionBegun(draft.view.head.sequence));
            }
            Request::ContinueDeletion => Box::pin(deletion::step(draft)).await?,
            Request::ChangeAccounts(ref change) => accounts::change(draft, change)?,
            Request::Compact { revision } => {
                require(revision > head.compacted, Error::Compacted)?;
                require(revision <= head.revision, Error::FutureRevision)?;
                compact(head, revision);
            }
            Request::CompactByAge { age_ms } => {
                if is_compaction_due(head, head.timestamp, age_ms) {
                    compact(head, head.mark_revision);
                }
            }
            Request::Grant { id, ttl } => reply.ttl = lease::grant(draft, id, ttl).await?,
            Request::Renew { id } => reply.ttl = lease::renew(draft, id).await?,
            Request::Revoke { id } => {
                let progress = Box::pin(lease::revoke(draft, id, &caller.rights)).await?;
                if progress == Progress::Unfinished {
                    return Ok(Outcome::Continued(Request::Expire { id }));
                }
            }
            Request::Expire { id } => {
                if Box::pin(lease::expire(draft, id)).await? == Progress::Unfinished {
                    return Ok(Outcome::Continued(Request::Expire { id }));
                }
            }
            // Any change makes the writer commit the record.
            Request::Tick | Request::TakeOver => head.log_weight += 1,
            Request::Import(ref step) => {
                if Box::pin(import(draft, step)).await? == Progress::Unfinished {
                    let begin = Import::Begin { run: draft.view.head.import };
                    return Ok(Outcome::Continued(Request::Import(begin)));
                }
            }
        }
        Ok(Outcome::Done(Reply { revision: draft.view.head.revision, ..reply }))
    }
}

/// Every compaction sets a new mark, so none happens by age while a client compacts more often.
fn compact(head: &mut Head, revision: i64) {
    head.compacted = head.compacted.max(revision);
    head.mark_revision = head.revision;
    head.mark_ms = physical_ms(head.timestamp);
}

pub(crate) fn is_compaction_due(head: &Head, timestamp: u64, age_ms: u64) -> bool {
    head.revision > head.compacted.max(1) && physical_ms(timestamp).abs_diff(head.mark_ms) >= age_ms
}

fn raise(head: &mut Head, revision: i64) -> Result {
    let too_high = || Error::Limit(format!("a revision is at most {RAISED_REVISION_MAX}"));
    require(revision <= RAISED_REVISION_MAX, too_high())?;
    head.revision = head.revision.max(revision);
    compact(head, head.revision);
    Ok(())
}

/// Fails if a gateway cannot store a key of etcd.
pub(crate) fn check_imported(kv: &KeyValue) -> Result {
    check_lengths(&kv.key, &kv.value)?;
    if kv.key.is_empty() || !StoredKv::from(kv.clone()).is_valid() {
        let key = kv.key.escape_ascii();
        return Err(Error::Limit(format!("{key} has no valid revisions or version")));
    }
    Ok(())
}

/// Executes a step of an import. Only [`Import::Begin`] may need several records.
async fn import(draft: &mut Draft, step: &Import) -> Result<Progress> {
    let head = &mut draft.view.head;
    if let Import::Keys { run, .. }
    | Import::Leases { run, .. }
    | Import::Accounts { run, .. }
    | Import::Finish { run, .. } = step
    {
        let reason = "another import has begun, or a break in history has interrupted this one";
        require(head.import == *run, Error::Unsupported(reason.to_owned()))?;
    }
    match step {
        Import::Begin { run } => {
            let is_repeated = head.is_importing();
            require(is_repeated || head.is_unused(), Error::NotEmpty)?;
            head.import = *run;
            head.leases = 0;
            head.keys = 0;
            head.bytes = 0;
            let rows_before = draft.rows.len();
            let progress = clear(draft).await?;
            // Only an earlier import's rows may be deleted; others may belong to another program.
            require(is_repeated || draft.rows.len() == rows_before, Error::NotEmpty)?;
            return Ok(progress);
        }
        Import::Keys { kvs, .. } => {
            for kv in kvs {
                check_imported(kv)?;
                draft.import(kv.clone().into());
                if kv.lease != 0 {
                    draft.set((keys::attachment(kv.lease, &kv.key), Some(PRESENT)));
                }
            }
        }
        Import::Leases { leases, .. } => {
            for own in leases {
                let lease = Lease::new(draft, own.granted_seconds, own.left_seconds);
                lease::replace(draft, own.id, None, Some(lease));
            }
        }
        Import::Accounts { accounts, .. } => accounts::import(draft, accounts)?,
        Import::Finish { revision, .. } => {
            raise(head, (*revision).max(head.revision + 1))?;
            head.import = 0;
        }
    }
    Ok(Progress::Finished)
}

/// Deletes the rows of all keys and leases, or as many as fit into one step.
async fn clear(draft: &mut Draft) -> Result<Progress> {
    for kind in keys::ROW_KINDS {
        let mut cursor = draft.view.scan(keys::all(kind), PAGE_PAIRS_FIRST);
        cursor.omit_values();
        while let Some((key, _)) = cursor.next().await? {
            if draft.is_step_full() {
                return Ok(Progress::Unfinished);
            }
            draft.set((key, None));
        }
    }
    Ok(Progress::Finished)
}
