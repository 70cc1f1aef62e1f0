//! Ports for servers under test that are restarted at the same address.
//!
//! A port the system picks (port 0) may be picked again, for anybody, while its server is down.
//! These lie below the range it picks from (32768 on for Linux, 49152 on elsewhere), and a test
//! process asks for each only once.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU16, Ordering};

/// The first port handed out, and how many there are.
const FIRST: u16 = 10_000;
const COUNT: u16 = 22_000;
/// Test processes that run side by side begin this far apart.
const APART: u32 = 501;

/// Returns a free port that the system gives to no other program while the test runs.
pub(crate) fn port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = (std::process::id().wrapping_mul(APART) % u32::from(COUNT)) as u16;
    let candidates = std::iter::repeat_with(|| NEXT.fetch_add(1, Ordering::Relaxed) % COUNT);
    let ports = candidates.map(|next| FIRST + (start + next) % COUNT);
    let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    ports.take(usize::from(COUNT)).find(free).expect("a free port")
}
