//! A request of an administrative command: any function of the scheduler's core. Its result goes to
//! a channel once its change is committed.

use scheduler::core::{Change, Error, Scheduler};
use std::fmt;
use std::rc::Rc;
use std::sync::mpsc::Sender;

type Decide = dyn Fn(&mut Scheduler, u64) -> (Change, AdminReply);

#[derive(Clone)]
pub struct AdminCall(Rc<Decide>);

#[derive(Clone)]
pub struct AdminReply(Rc<dyn Fn()>);

impl AdminCall {
    /// `decide` gets the leader's core and its time in milliseconds.
    pub fn new<T: Clone + 'static>(
        decide: impl Fn(&mut Scheduler, u64) -> Result<(Change, T), Error> + 'static,
        caller: Sender<Result<T, Error>>,
    ) -> AdminCall {
        AdminCall(Rc::new(move |core, now_ms| {
            let (change, result) = match decide(core, now_ms) {
                Ok((change, answer)) => (change, Ok(answer)),
                Err(error) => (Change::default(), Err(error)),
            };
            let caller = caller.clone();
            // Sending fails if the caller no longer waits.
            (change, AdminReply(Rc::new(move || drop(caller.send(result.clone())))))
        }))
    }

    pub(super) fn decide(&self, core: &mut Scheduler, now_ms: u64) -> (Change, AdminReply) {
        (self.0)(core, now_ms)
    }
}

impl AdminReply {
    pub fn send(&self) {
        (self.0)();
    }
}

impl fmt::Debug for AdminCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminCall")
    }
}

impl fmt::Debug for AdminReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminReply")
    }
}
