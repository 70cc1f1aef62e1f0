//! Runs futures in virtual time. Ready tasks run in the order of their numbers, so the order in
//! which they were woken changes nothing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures::future::{BoxFuture, LocalBoxFuture};

/// The process of everything but the gateways.
pub(crate) const WORLD: usize = usize::MAX;

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a panic ends the run")
}

#[derive(Default)]
struct Schedule {
    now: Duration,
    ready: BTreeSet<u64>,
    timers: BTreeMap<Duration, Vec<Waker>>,
}

#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<Mutex<Schedule>>);

impl Clock {
    pub(crate) fn now(&self) -> Duration {
        lock(&self.0).now
    }

    pub(crate) fn sleep(&self, time: Duration) -> BoxFuture<'static, ()> {
        let clock = self.clone();
        let end = self.now() + time;
        let mut registered: Option<Waker> = None;
        Box::pin(std::future::poll_fn(move |context| {
            let mut schedule = lock(&clock.0);
            if schedule.now >= end {
                return Poll::Ready(());
            }
            // The future may have moved to another task.
            if !registered.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                let waker = registered.insert(context.waker().clone());
                schedule.timers.entry(end).or_default().push(waker.clone());
            }
            Poll::Pending
        }))
    }
}

/// It does not keep the schedule alive, whose timers hold wakers.
struct TaskWaker(std::sync::Weak<Mutex<Schedule>>, u64);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.0.upgrade().inspect(|schedule| _ = lock(schedule).ready.insert(self.1));
    }
}

struct Task {
    process: usize,
    future: LocalBoxFuture<'static, ()>,
    waker: Waker,
}

#[derive(Default)]
struct Tasks {
    all: BTreeMap<u64, Task>,
    spawned: u64,
    paused_until: BTreeMap<usize, Duration>,
}

/// Tasks that were started through a [`Spawner`], each with its process.
type NewTasks = Mutex<Vec<(usize, BoxFuture<'static, ()>)>>;

/// Starts tasks in one process, for code that must be `Send`.
pub(crate) struct Spawner {
    process: usize,
    new_tasks: std::sync::Weak<NewTasks>,
}

impl Spawner {
    /// Drops the task if the executor is gone.
    pub(crate) fn spawn(&self, task: BoxFuture<'static, ()>) {
        if let Some(new_tasks) = self.new_tasks.upgrade() {
            lock(&new_tasks).push((self.process, task));
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Executor {
    pub(crate) clock: Clock,
    tasks: Rc<RefCell<Tasks>>,
    new_tasks: Arc<NewTasks>,
}

impl Executor {
    pub(crate) fn spawner(&self, process: usize) -> Spawner {
        Spawner { process, new_tasks: Arc::downgrade(&self.new_tasks) }
    }

    fn adopt_new_tasks(&self) {
        let new_tasks = std::mem::take(&mut *lock(&self.new_tasks));
        for (process, task) in new_tasks {
            self.spawn(process, task);
        }
    }

    pub(crate) fn spawn(&self, process: usize, future: impl Future<Output = ()> + 'static) {
        let mut tasks = self.tasks.borrow_mut();
        tasks.spawned += 1;
        let id = tasks.spawned;
        let waker = Waker::from(Arc::new(TaskWaker(Arc::downgrade(&self.clock.0), id)));
        waker.wake_by_ref();
        tasks.all.insert(id, Task { process, future: Box::pin(future), waker });
    }

    /// Drops the tasks of another process than the caller's, and those that they start as they are
    /// dropped.
    pub(crate) fn kill(&self, process: usize) {
        self.tasks.borrow_mut().paused_until.remove(&process);
        loop {
            self.adopt_new_tasks();
            let mut tasks = self.tasks.borrow_mut();
            let killed =
                Vec::from_iter(tasks.all.extract_if(.., |_, task| task.process == process));
            drop(tasks);
            if killed.is_empty() {
                return;
            }
        }
    }

    pub(crate) fn pause(&self, process: usize, time: Duration) {
        self.tasks.borrow_mut().paused_until.insert(process, self.clock.now() + time);
    }

    /// Runs until `is_over` holds or no task can go on, and drops all tasks. Returns a hash of
    /// their steps.
    pub(crate) fn run_until(&self, is_over: impl Fn() -> bool) -> u64 {
        let mut hash = 0_u64;
        while !is_over() {
            let mut schedule = lock(&self.clock.0);
            if let Some(id) = schedule.ready.pop_first() {
                let now = schedule.now;
                drop(schedule);
                hash = (hash ^ id ^ now.as_nanos() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
                self.poll(id, now);
            } else if let Some((time, wakers)) = schedule.timers.pop_first() {
                schedule.now = time;
                drop(schedule);
                wakers.into_iter().for_each(Waker::wake);
            } else {
                break;
            }
        }
        drop(self.tasks.take());
        hash
    }

    /// When the next timer expires.
    pub(crate) fn next_timer(&self) -> Option<Duration> {
        lock(&self.clock.0).timers.keys().next().copied()
    }

    /// Follows the clock of another event queue: sets the time, and runs tasks until all wait.
    pub(crate) fn advance_to(&self, now: Duration) {
        let mut schedule = lock(&self.clock.0);
        schedule.now = now;
        let expired: Vec<_> = schedule.timers.extract_if(..=now, |_, _| true).collect();
        drop(schedule);
        expired.into_iter().flat_map(|(_, wakers)| wakers).for_each(Waker::wake);
        let next_ready = || {
            self.adopt_new_tasks();
            lock(&self.clock.0).ready.pop_first()
        };
        while let Some(id) = next_ready() {
            self.poll(id, now);
        }
    }

    fn poll(&self, id: u64, now: Duration) {
        let Some(mut task) = self.tasks.borrow_mut().all.remove(&id) else { return };
        let paused_until = self.tasks.borrow().paused_until.get(&task.process).copied();
        if let Some(end) = paused_until.filter(|end| *end > now) {
            lock(&self.clock.0).timers.entry(end).or_default().push(task.waker.clone());
        } else if task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready() {
            return;
        }
        self.tasks.borrow_mut().all.insert(id, task);
    }
}
