//! Sends generated messages to all services of a store or scheduler that runs in this process, with
//! its real threads and the in-memory engine.
//!
//! A run panics if any thread panics, a call gets no answer, the process exceeds a limit of memory,
//! too few requests get past validation, or the server does not serve afterwards. The seed decides
//! the messages, but for ids, terms and timestamps, which depend on the timing of the threads.

mod calls;
mod connection;
mod forged_region;
mod report;
mod scheduler_run;
mod servers;
mod store_run;

use std::sync::{Once, OnceLock};
use std::time::Duration;

pub use self::report::Report;

/// Resident memory of the whole process: servers, their data and the generator.
const MEMORY_MIB_MAX: u64 = 256;

static FIRST_PANIC: OnceLock<String> = OnceLock::new();

/// Calls the store's services without a connection. Each request in a batch counts as a message.
pub fn store_in_process(seed: u64, messages: u64) -> Report {
    supervise(store_run::run(seed, messages, false))
}

/// Calls the store over TCP. Each call counts as one message.
pub fn store_on_the_wire(seed: u64, messages: u64) -> Report {
    supervise(store_run::run(seed, messages, true))
}

pub fn scheduler_on_the_wire(seed: u64, messages: u64) -> Report {
    supervise(scheduler_run::run(seed, messages))
}

fn supervise(run: impl Future<Output = Report>) -> Report {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FIRST_PANIC.get_or_init(|| panic.to_string());
            print(panic);
        }));
    });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let mut run = Box::pin(run);
        loop {
            let ended = tokio::time::timeout(Duration::from_millis(500), &mut run).await;
            assert_eq!(FIRST_PANIC.get(), None, "a thread has panicked");
            let peak_mib = peak_memory_mib();
            assert!(peak_mib <= Some(MEMORY_MIB_MAX), "{peak_mib:?} MiB of memory");
            if let Ok(report) = ended {
                return Report { peak_mib, ..report };
            }
        }
    })
}

/// `None` on systems other than Linux.
fn peak_memory_mib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib: u64 = status.split("VmHWM:").nth(1)?.split_whitespace().next()?.parse().ok()?;
    Some(kib >> 10)
}
