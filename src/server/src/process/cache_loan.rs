//! Lends memory of the engine's cache to the calls of clients.
//!
//! The budget has no room for a full cache beside a full pool for calls. The pool is nearly empty
//! most of the time, so a smaller cache would slow down reads for nothing. Instead the cache
//! shrinks by what calls use beyond their usual share.

use std::time::Duration;

use admission::Acceptor;
use engine::Engine;

use crate::config::MemoryShares;

/// A request reserves its memory before it is received and copied, which leaves some time to react.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Each check returns at most one part in this many of the loan. The allocator keeps freed pages
/// for a moment, and a bulk load has pauses.
const REPAYMENT_PARTS: usize = 16;

/// Adjusts the loan as long as the future is polled.
pub(super) async fn run(engine: &dyn Engine, acceptor: &Acceptor, shares: MemoryShares) {
    let mut loan_bytes = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let next = next_loan(loan_bytes, acceptor.call_memory_bytes(), shares);
        if next != loan_bytes {
            engine.lend_memory(next);
            loan_bytes = next;
        }
    }
}

fn next_loan(loan_bytes: usize, call_bytes: usize, shares: MemoryShares) -> usize {
    let needed = call_bytes.saturating_sub(shares.usual_calls);
    needed.max(loan_bytes - loan_bytes.div_ceil(REPAYMENT_PARTS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loan_is_taken_at_once_and_repaid_gradually() {
        let shares = MemoryShares::new(384 << 20);
        assert_eq!(next_loan(0, 48 << 20, shares), 0);
        assert_eq!(next_loan(0, 80 << 20, shares), 32 << 20);
        assert_eq!(next_loan(32 << 20, 0, shares), 30 << 20);
        assert_eq!(next_loan(1, 0, shares), 0);
    }
}
