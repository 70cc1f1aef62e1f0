//! Elections, and locks, which are elections without values.
//!
//! Each candidate has the key `NAME/LEASE`, and the oldest key leads. etcd's Go library and
//! `etcdctl` use the same keys through the other services, so all of them exclude each other.
//!
//! A client may repeat its call at another gateway, so several calls may share one key. A call that
//! is given up must therefore not delete a key with which another may have won. It *withdraws* a
//! key that does not lead, or one that it has created and no other call has written since.

use std::pin::pin;

use bytes::Bytes;
use client::KeyRange;
use tokio::sync::mpsc;

use crate::api::compare::{Relation, Target};
use crate::api::election::{CampaignResponse, Candidate, LeaderResponse};
use crate::api::{
    Answer, Compare, DeleteRequest, Header, KeyValue, Op, PutRequest, RangeRequest, RangeResponse,
    RequestOp, SortOrder, SortTarget, TxnRequest, TxnResponse,
};
use crate::core::error::{Error, Result};
use crate::core::gateway::Gateway;
use crate::core::identity::Identity;
use crate::core::keys::RequestedKeys;
use crate::core::kv::range::RangeReader;

/// Finds the oldest candidate.
fn candidates(name: &[u8]) -> RangeRequest {
    let KeyRange { start: key, end: range_end } = KeyRange::prefix([name, b"/"].concat());
    let sort_order = SortOrder::Ascend.into();
    let sort_target = SortTarget::Create.into();
    RangeRequest { key, range_end, sort_order, sort_target, limit: 1, ..Default::default() }
}

fn txn(
    condition: Compare,
    then: impl IntoIterator<Item = Op>,
    otherwise: impl IntoIterator<Item = Op>,
) -> Op {
    let wrap = |op| RequestOp { op: Some(op) };
    Op::Txn(TxnRequest {
        compare: vec![condition],
        success: then.into_iter().map(wrap).collect(),
        failure: otherwise.into_iter().map(wrap).collect(),
    })
}

/// The state of a candidate after it has written its key.
struct Entry {
    revision: i64,
    /// Whether the key is new.
    is_creator: bool,
    leads: bool,
}

impl Candidate {
    /// A candidate that has not entered yet.
    pub fn new(name: Bytes, lease: i64) -> Candidate {
        let sign = if lease < 0 { "-" } else { "" };
        let number = lease.unsigned_abs();
        let key = [&name, format!("/{sign}{number:x}").as_bytes()].concat().into();
        Candidate { name, key, create_revision: 0, lease }
    }

    /// Without a value, or without a lease, the key keeps the one that it has.
    fn put(&self, value: Option<Bytes>) -> Op {
        Op::Put(PutRequest {
            key: self.key.clone(),
            ignore_value: value.is_none(),
            value: value.unwrap_or_default(),
            ignore_lease: self.lease == 0,
            lease: self.lease,
            prev_kv: true,
        })
    }

    fn delete(&self) -> Op {
        Op::Delete(DeleteRequest { key: self.key.clone(), ..Default::default() })
    }

    /// Holds if the key was created at the candidate's revision, or with 0 does not exist.
    fn is_current(&self) -> Compare {
        let key = self.key.clone();
        let create_revision = self.create_revision;
        Compare { target: Target::Create.into(), key, create_revision, ..Default::default() }
    }

    /// Holds if no candidate is older than this one.
    fn is_oldest(&self) -> Compare {
        let RangeRequest { key, range_end, .. } = candidates(&self.name);
        Compare {
            key,
            range_end,
            target: Target::Create.into(),
            relation: Relation::Greater.into(),
            create_revision: self.create_revision - 1,
            ..Default::default()
        }
    }

    /// The transaction that deletes the key, unless another call may have won with it.
    fn withdrawal(&self, is_creator: bool) -> Op {
        // This holds if nobody has written the key since its creation.
        let is_unshared = Compare {
            key: self.key.clone(),
            target: Target::Mod.into(),
            mod_revision: self.create_revision,
            ..Default::default()
        };
        let delete_if = |condition| txn(condition, Some(self.delete()), None);
        let if_leading = if is_creator { Some(delete_if(is_unshared)) } else { None };
        let if_waiting = Some(delete_if(self.is_current()));
        txn(self.is_oldest(), if_leading, if_waiting)
    }
}

impl Gateway {
    /// Returns the first key of a range, and the newest revision.
    async fn first(
        &self,
        range: RangeRequest,
        caller: &Identity,
    ) -> Result<(Option<KeyValue>, i64)> {
        let Answer::Range(found) = self.execute(Op::Range(range), caller).await? else {
            unreachable!("a range has its own answer")
        };
        Ok((found.kvs.into_iter().next(), found.header.unwrap_or_default().revision))
    }

    /// Like [`Gateway::first`], but waits for the end of an outage.
    async fn await_first(
        &self,
        range: &RangeRequest,
        caller: &Identity,
    ) -> Result<(Option<KeyValue>, i64)> {
        loop {
            match self.first(range.clone(), caller).await {
                Err(error) => self.tail.outlast(error).await?,
                found => return found,
            }
        }
    }

    async fn transact(&self, txn: Op, caller: &Identity) -> Result<TxnResponse> {
        let answer = self.in_time(Box::pin(self.execute(txn, caller)).as_mut()).await?;
        let Answer::Txn(done) = answer else { unreachable!("a transaction has its own answer") };
        Ok(done)
    }

    /// Writes the key of a candidate, and sets its revision.
    async fn enter(
        &self,
        own: &mut Candidate,
        value: Option<Bytes>,
        caller: &Identity,
    ) -> Result<Entry> {
        own.create_revision = 0;
        let oldest = Op::Range(RangeRequest { keys_only: true, ..candidates(&own.name) });
        let create = [own.put(Some(value.clone().unwrap_or_default())), oldest.clone()];
        let share = [own.put(value), oldest];
        let done = self.transact(txn(own.is_current(), create, share), caller).await?;
        let answers = Vec::from_iter(done.responses.iter().flat_map(|response| &response.answer));
        let [Answer::Put(put), Answer::Range(oldest)] = answers[..] else {
            unreachable!("each operation has its own answer")
        };
        let revision = done.header.unwrap_or_default().revision;
        own.create_revision = put.prev_kv.as_ref().map_or(revision, |kv| kv.create_revision);
        let leads = oldest.kvs.first().is_some_and(|kv| kv.create_revision == own.create_revision);
        Ok(Entry { revision, is_creator: done.succeeded, leads })
    }

    /// Waits until no older candidate is left. Returns the revision at which this one leads, or
    /// `None` if its key is gone.
    async fn await_lead(&self, own: &Candidate, entry: &Entry) -> Result<Option<i64>> {
        if entry.leads {
            return Ok(Some(entry.revision));
        }
        let up_to_own = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: own.create_revision,
            keys_only: true,
            limit: 0,
            ..candidates(&own.name)
        };
        loop {
            let line = match self.read_since(entry.revision, &up_to_own).await {
                Ok(line) => line,
                Err(error) => {
                    self.tail.outlast(error).await?;
                    continue;
                }
            };
            let revision = line.header.unwrap_or_default().revision;
            let is_older = |kv: &&KeyValue| kv.create_revision < own.create_revision;
            let Some(ahead) = line.kvs.iter().find(is_older) else {
                return Ok(line.kvs.iter().any(|kv| kv.key == own.key).then_some(revision));
            };
            let awaited = RequestedKeys::new(&ahead.key, &Bytes::new());
            drop(line);
            self.next_change(awaited, revision).await?;
        }
    }

    /// Reads a range from any view that has `revision`, which the call has written. Each such view
    /// was the newest at some time during the call, so the read is linearizable without a sync. A
    /// pushed record therefore hands a lock over without a request to the cluster.
    async fn read_since(&self, revision: i64, range: &RangeRequest) -> Result<RangeResponse> {
        if !self.tail.position().is_ok_and(|(head, _)| head.revision >= revision) {
            self.sync().await?;
        }
        RangeReader::open(&self.tail.view(), &[], range).await?.collect().await
    }

    /// Waits until a candidate leads; a lock has no value. If `given_up` ends first, the candidate
    /// is withdrawn. So this future must not be dropped with its call.
    pub async fn campaign(
        &self,
        mut own: Candidate,
        value: Option<Bytes>,
        caller: &Identity,
        given_up: impl Future<Output = ()>,
    ) -> Result<CampaignResponse> {
        let mut given_up = pin!(given_up);
        let mut entry = self.enter(&mut own, value.clone(), caller).await?;
        loop {
            let led = tokio::select! {
                biased;
                () = &mut given_up => break,
                led = Box::pin(self.await_lead(&own, &entry)) => led?,
            };
            if let Some(revision) = led {
                return Ok(CampaignResponse { header: Header::at(revision), leader: Some(own) });
            }
            // The lease has ended, or another call has withdrawn the key.
            entry = match self.enter(&mut own, value.clone(), caller).await {
                Err(Error::LeaseNotFound) => {
                    return Err(Error::Election("mutex: session is expired"));
                }
                entered => entered?,
            };
        }
        while let Err(error) = self.transact(own.withdrawal(entry.is_creator), caller).await {
            self.tail.outlast(error).await?;
        }
        Err(Error::Stopped)
    }

    /// Gives the leader another value. Returns the newest revision.
    pub async fn proclaim(&self, own: &Candidate, value: Bytes, caller: &Identity) -> Result<i64> {
        let put = txn(own.is_current(), Some(own.put(Some(value))), None);
        let done = self.transact(put, caller).await?;
        if !done.succeeded {
            return Err(Error::Election("election: not leader"));
        }
        Ok(done.header.unwrap_or_default().revision)
    }

    /// Returns the newest revision.
    pub async fn resign(&self, own: &Candidate, caller: &Identity) -> Result<i64> {
        let done = self.transact(txn(own.is_current(), Some(own.delete()), None), caller).await?;
        Ok(done.header.unwrap_or_default().revision)
    }

    pub async fn leader(&self, name: &[u8], caller: &Identity) -> Result<LeaderResponse> {
        match self.first(candidates(name), caller).await? {
            (None, _) => Err(Error::Election("election: no leader")),
            (kv, revision) => Ok(LeaderResponse { header: Header::at(revision), kv }),
        }
    }

    /// Sends the present leader, and each later leader or value.
    pub async fn observe(
        &self,
        name: &[u8],
        caller: &Identity,
        responses: &mpsc::Sender<LeaderResponse>,
    ) -> Result {
        let mut range = candidates(name);
        let mut last = None;
        loop {
            let (kv, newest) = match self.await_first(&range, caller).await {
                Err(Error::Compacted) => {
                    range.revision = 0;
                    continue;
                }
                found => found?,
            };
            let revision = if range.revision == 0 { newest } else { range.revision };
            if kv.is_some() && kv != last {
                last.clone_from(&kv);
                let response = LeaderResponse { header: Header::at(revision), kv };
                responses.send(response).await.map_err(|_| Error::Stopped)?;
            }
            range.revision = self.next_change(range.keys(), revision).await?;
        }
    }
}
