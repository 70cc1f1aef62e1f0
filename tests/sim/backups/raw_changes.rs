//! One query for raw changes, which the client library routes and repeats like a page of a scan.

use std::cell::RefCell;
use std::sync::Arc;

use backup::cluster::RawChangesRequest;
use client::core::batch::PartOutput;
use client::core::scan::{Missing, Next, Scan};
use client::core::txn::Task;
use client::core::{Attempt, Core, Instant, Page, Reply, Request, Settings, StoreRequest};
use client::{RawChanges, Result};
use raftstore::keys::RawCf;
use raftstore::raw_changes::PageRequest;

use super::world::World;
use crate::client_task::{Completion, IoEvent, IoRequest, Progress, RunningTask};
use crate::cluster::{ProgramEvent, attempt_result};
use crate::request::ClientReply;

/// The data are tiny, so pages are short.
const PAGE_KEYS_MAX: u64 = 6;

struct Query<'a> {
    world: &'a World,
    core: &'a RefCell<Core>,
    deadline: Instant,
    request: PageRequest,
    answer: Option<RawChanges>,
}

pub(super) async fn ask(
    world: &World,
    core: &RefCell<Core>,
    deadline: Instant,
    request: RawChangesRequest,
) -> Result<RawChanges> {
    let RawChangesRequest { cf, start, end, limit, query } = request;
    let scan = Scan::new(start.clone(), end.clone(), None);
    let cf = RawCf::ALL[cf as usize];
    let limit = limit.min(world.between(1, PAGE_KEYS_MAX) as u32);
    let request = PageRequest { cf, start, end, limit, query };
    let mut query = Query { world, core, deadline, request, answer: None };
    loop {
        let next = scan.next(&mut core.borrow_mut().regions);
        let task = match next {
            Next::Missing(Missing::Ahead(wanted)) => Task::Learn(wanted),
            Next::Page(page) => {
                query.request.end = page.end.clone();
                Task::Run(Arc::new(Request::Scan(Page { limit, ..page })))
            }
            other => panic!("{other:?} is no first step of a forward scan"),
        };
        if let Completion::Called { output: PartOutput::Reply(_), .. } = query.run(task).await? {
            return Ok(query.answer.expect("a store has answered"));
        }
    }
}

impl Query<'_> {
    fn now(&self) -> Instant {
        Instant(self.world.cluster.borrow().now().0)
    }

    async fn run(&mut self, task: Task) -> Result<Completion> {
        let mut task = RunningTask::new(task, &Settings::default(), self.now(), self.deadline);
        let mut event = IoEvent::Time;
        loop {
            let progress = task.on_event(&mut self.core.borrow_mut(), self.now(), event);
            event = match progress {
                Progress::Ended(result) => return result,
                Progress::Needs(IoRequest::Send(send)) => IoEvent::Attempt(self.send(&send).await),
                Progress::Needs(request) => self.look_up_or_sleep(request).await,
            };
        }
    }

    async fn look_up_or_sleep(&self, request: IoRequest) -> IoEvent {
        let mut mailbox = self.world.mailbox();
        self.world.cluster.borrow_mut().send_for_program(mailbox.address, None, request);
        match mailbox.receive().await {
            ProgramEvent::Io(_, event) => event,
            other => panic!("{other:?} is for no task"),
        }
    }

    async fn send(&mut self, send: &StoreRequest) -> Attempt {
        let mut mailbox = self.world.mailbox();
        let request = self.request.clone();
        self.world.cluster.borrow_mut().query_store_for_program(mailbox.address, send, request);
        let reply = match self.world.within(send.timeout, mailbox.receive()).await {
            Some(ProgramEvent::Store(ClientReply::RawChanges(answer))) => {
                self.answer = Some(*answer);
                return Attempt::Ok(Reply::Pairs(Vec::new()));
            }
            Some(ProgramEvent::Store(reply)) => Some(reply),
            Some(other) => panic!("{other:?} is no reply of a store"),
            None => None,
        };
        attempt_result(reply).expect("only writes are refused")
    }
}
