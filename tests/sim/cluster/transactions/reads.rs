//! Transactional reads: check the memory locks, get a lease or permit, then take the snapshot.

use super::commands::view;
use super::watches::compare_pages;
use crate::cluster::Cluster;
use crate::invariants::fresh_reads::FreshReads;
use crate::invariants::{Failure, point_cost, walks};
use crate::process::StoreReply;
use crate::request::ClientReply;
use crate::txn::node::{TxnRead, TxnStoreReply};
use crate::txn::wire::{Respond, TxnRequest};
use raftstore::Reply;
use raftstore::error::RegionError;
use raftstore::local_reader::{ReadMiss, ReadPermit};
use raftstore::msg::{ReadRequest, StoreMsg};
use txn::RegionSnapshot;
use txn::concurrency::{Concurrency, Leadership};
use txn::read::{Get, MvccGet, Read};

impl Cluster {
    pub(super) fn read_versions(
        &mut self,
        store: usize,
        ask: TxnRequest,
        (mut read, respond): (Read, Respond),
    ) -> Result<(), Failure> {
        let TxnRequest { attempt, header, position, .. } = ask;
        let process = &self.processes[store];
        let now = self.queue.now();
        let Some(running) = &process.running else { return Ok(()) };
        if let Err(reply) = read.prepare(&*running.txn.concurrency) {
            self.reply_to(attempt, ClientReply::Transacted(respond(reply)));
            return Ok(());
        }
        let read = TxnRead { attempt, region: header.region, position, read, respond };
        let clock = process.clock;
        let engine = process.engine();
        let taken = running.reader.read_granted(
            &header,
            || clock.read(now),
            |grant| view(engine.as_ref(), grant),
        );
        match taken {
            Ok(taken) => self.answer_read(store, &read, "lease", taken),
            Err(ReadMiss::Refused(error)) => {
                self.reply_to(attempt, ClientReply::Error(error));
                Ok(())
            }
            Err(ReadMiss::NoLease) => {
                if let Some(permit) = self.permit_by_support(store, &header) {
                    return self.read_with(store, &read, &permit);
                }
                let reply_sender = self.processes[store].reply_sender();
                let reply = Reply::new(move |permit| {
                    let _ =
                        reply_sender.send(StoreReply::Txn(TxnStoreReply::MayRead(read, permit)));
                });
                self.handle_msg(store, StoreMsg::Read(ReadRequest { header, reply }));
                Ok(())
            }
        }
    }

    pub(super) fn read_with(
        &mut self,
        store: usize,
        read: &TxnRead,
        permit: &ReadPermit,
    ) -> Result<(), Failure> {
        let engine = self.processes[store].engine();
        match permit.read_granted(|grant| view(engine.as_ref(), grant)) {
            Ok(taken) => self.answer_read(store, read, "permit", taken),
            Err(error) => {
                self.reply_to(read.attempt, ClientReply::Error(error));
                Ok(())
            }
        }
    }

    fn answer_read(
        &mut self,
        store: usize,
        read: &TxnRead,
        by: &str,
        (leadership, view): (Leadership, RegionSnapshot),
    ) -> Result<(), Failure> {
        let region = read.region.get();
        let applied = self.apply_state(store, region).applied_index.0;
        FreshReads::served(store, region, applied, read.position, by)?;
        let keys = match &read.read {
            Read::Get(Get { key, .. }) | Read::Mvcc(MvccGet { key, .. }) => {
                std::slice::from_ref(key)
            }
            Read::BatchGet(get) => &get.keys,
            Read::Scan(_) | Read::ScanLock(_) | Read::Changes(_) => &[],
        };
        let engine = &self.processes[store].engine;
        let request = (read.read.name(), keys);
        let (mut reply, cost) = point_cost::check(engine, request, || read.read.read(&view));
        cost?;
        walks::check(&view, keys)?;
        if let (Read::Changes(_), Ok(scanned), Some(running)) =
            (&read.read, &reply, &self.processes[store].running)
        {
            let recent = running.txn.concurrency.recent_commits().clone();
            let Leadership { region, term, version } = leadership;
            let writes = running.reader.change_index().writes(region, raft::Term(term), version);
            let summarized =
                view.clone().with_newest_commit(writes.map(|writes| writes.newest_commit.into()));
            let cached = read.read.read(&summarized.with_recent_commits(recent, leadership));
            cached.iter().try_for_each(|cached| compare_pages(cached, scanned))?;
            reply = cached;
        }
        let answer = match reply {
            Ok(reply) => {
                assert_eq!(reply.corruption(), None, "transactional data cannot be read");
                ClientReply::Transacted((read.respond)(reply))
            }
            Err(txn::Error::KeyNotInRegion { key }) => {
                ClientReply::Error(RegionError::KeyNotInRegion {
                    key,
                    region: read.region,
                    start_key: view.range().lower.clone(),
                    end_key: view.range().upper.clone().unwrap_or_default(),
                })
            }
            Err(error) => panic!("transactional data cannot be read: {error}"),
        };
        self.reply_to(read.attempt, answer);
        Ok(())
    }
}
