//! One gRPC call or HTTP request, from its headers until its response is written.
//!
//! A call reads its request as whole [`messages`]: memory is reserved by the length prefix, by the
//! size after gzip, and by the size after decoding ([`schema`]), each before it is allocated. A
//! [`response`] counts until it is written. A Raft link has only the limit of its [`link_body`].

pub(crate) mod authorize;
pub(crate) mod deadline;
pub(crate) mod limit;
mod link_body;
mod members_only;
pub(crate) mod message_body;
mod messages;
mod read_ahead;
pub(crate) mod response;
pub(crate) mod schema;
pub(crate) mod unary;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::http::{HeaderMap, Uri};

use crate::account::Account;
use crate::account::memory::{Reservation, is_large};
use crate::account::retries::{Fingerprint, Place};
use crate::account::traffic::Traffic;
use crate::call_table::has_mark;
use crate::declaration::Mark;
use crate::refusals::Exceeded;

/// The task of a call, and tonic's buffers.
const CALL_BYTES: usize = 16 << 10;
/// What a header needs besides its name and value.
const HEADER_BYTES: usize = 128;
/// A call that would have to wait longer for its caller's rate is refused.
const DELAY_MAX: Duration = Duration::from_secs(1);
/// The pause before the answer to a request that has found no memory. TiKV's client for Rust makes
/// ten attempts, the first ones almost without a pause.
const REFUSAL_PAUSE: Duration = Duration::from_millis(250);
/// Seconds for which a unary call waits for memory.
pub(crate) const UNARY_CHECKS_MAX: u32 = 5;
/// Characters of a path that the log or an error repeats.
const PATH_CHARS_MAX: usize = 100;

pub(crate) struct Call {
    pub(crate) account: Arc<Account>,
    pub(crate) traffic: Arc<Traffic>,
    uri: Uri,
    /// Whether it carries a part of a stream, which the relay has counted as one call.
    pub(crate) is_relayed_part: bool,
    memory: Reservation,
    /// tonic keeps a copy of the request, or of the largest one of a stream, as long as the call.
    request: Mutex<Reservation>,
    refusal: OnceLock<Exceeded>,
    /// A large request that was discarded, and its place in the queue for memory.
    pub(crate) discarded: tokio::sync::Mutex<Option<(Fingerprint, Place)>>,
}

impl Call {
    pub(crate) fn new(account: Arc<Account>, traffic: Arc<Traffic>, uri: Uri) -> Call {
        account.calls.fetch_add(1, Relaxed);
        traffic.calls.fetch_add(1, Relaxed);
        let memory = account.memory.count(0);
        let request = Mutex::new(memory.another());
        let (refusal, discarded) = Default::default();
        Call { account, traffic, uri, is_relayed_part: false, memory, request, refusal, discarded }
    }

    /// Checks the number of calls, and reserves their memory.
    pub(crate) fn admit(&mut self, headers: &HeaderMap) -> Result<(), Exceeded> {
        let max = self.account.limits.calls_max.get();
        if self.account.calls.load(Relaxed) > max && self.is_counted() {
            return Err(Exceeded::Calls { max });
        }
        let headers = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let headers: usize = headers.map(|bytes| bytes + HEADER_BYTES).sum();
        let path = self.uri.path_and_query().map_or(0, |path| path.as_str().len());
        let mut memory = self.memory.another();
        let fits = self.try_reserve(&mut memory, CALL_BYTES + headers + path);
        self.memory = memory;
        if fits { Ok(()) } else { Err(Exceeded::Memory) }
    }

    /// Makes `memory` cover `bytes`, unless the call must wait. If its caller has no room, a vital
    /// call takes a small amount from the reserve.
    pub(crate) fn try_reserve(&self, memory: &mut Reservation, bytes: usize) -> bool {
        if memory.try_reserve(bytes) {
            return true;
        }
        let mut of_reserve = self.account.reserve.count(0);
        let fits = self.is_vital() && !is_large(bytes) && of_reserve.try_reserve(bytes);
        if fits {
            *memory = of_reserve;
        }
        fits
    }

    /// Whether the call is a probe, or renews leases. Its failure can end a process or a lock.
    fn is_vital(&self) -> bool {
        self.is_probe() || has_mark(self.uri.path(), Mark::Renewal)
    }

    /// Waits until the rate of the caller allows the call.
    pub(crate) async fn pace(&self) -> Result<(), Exceeded> {
        if self.is_counted() { self.account.pace(1, DELAY_MAX).await } else { Ok(()) }
    }

    fn is_counted(&self) -> bool {
        !self.is_relayed_part && !self.is_probe()
    }

    fn is_probe(&self) -> bool {
        has_mark(self.uri.path(), Mark::Probe)
    }

    /// The start of the path, for a log or an error.
    fn shown_path(&self) -> String {
        self.uri.path().chars().take(PATH_CHARS_MAX).flat_map(char::escape_default).collect()
    }

    /// Logs and counts the refusal, and remembers it for the response.
    pub(crate) fn refuse(&self, exceeded: Exceeded) -> Status {
        self.account.refuse(&self.shown_path(), exceeded);
        self.refusal.get_or_init(|| exceeded).status()
    }

    pub(crate) fn refusal(&self) -> Option<Exceeded> {
        self.refusal.get().copied()
    }

    /// After a refusal for lack of memory, waits until the caller should try again.
    pub(crate) async fn prepare_retry(&self) {
        let mut discarded = self.discarded.lock().await;
        let Some((_, place)) = &mut *discarded else {
            return tokio::time::sleep(REFUSAL_PAUSE).await;
        };
        if let Place::Waiting(granted) = place
            && let Some(memory) = self.account.wait_for_grant(granted, UNARY_CHECKS_MAX).await
        {
            *place = Place::Granted(memory);
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.account.calls.fetch_sub(1, Relaxed);
        self.traffic.calls.fetch_sub(1, Relaxed);
        if let Some((request, place)) = self.discarded.get_mut().take() {
            self.account.retries.keep(request, place, &self.traffic);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZero;

    use futures::FutureExt;
    use security::CallerLimits;

    use super::*;
    use crate::account::{Accounts, CallerId};

    #[tokio::test]
    async fn a_caller_beyond_its_limits_can_still_check_the_health() {
        let requests_per_second = NonZero::<u64>::MIN;
        let calls_max = NonZero::<usize>::MIN;
        let limits = CallerLimits { requests_per_second, calls_max, ..CallerLimits::default() };
        let log = slog::Logger::root(slog::Discard, slog::o!());
        let account =
            Accounts::new(Default::default(), log).get(CallerId::Name("a".into()), limits);
        let traffic = Traffic::new(account.clone());
        let call = |path| Call::new(account.clone(), traffic.clone(), Uri::from_static(path));
        let _open = call("/tikvpb.Tikv/BatchCommands");
        account.pace(1_000_000, DELAY_MAX).await.unwrap();

        let outcome = |path| {
            let mut call = call(path);
            (call.admit(&HeaderMap::new()), call.pace().now_or_never())
        };
        for path in ["/grpc.health.v1.Health/Check", "/livez", "/readyz", "/health"] {
            assert_eq!(outcome(path), (Ok(()), Some(Ok(()))), "{path}");
        }
        let refused = (Err(Exceeded::Calls { max: 1 }), Some(Err(Exceeded::Rate { max: 1 })));
        assert_eq!(outcome("/grpc.health.v1.Health/Watch"), refused);
        assert_eq!(outcome("/tikvpb.Tikv/RawGet"), refused);
    }

    #[tokio::test]
    async fn probes_and_renewals_are_admitted_when_the_pool_is_full() {
        let traffic = crate::account::traffic::tests::traffic();
        let account = &traffic.account;
        let call = |path| Call::new(account.clone(), traffic.clone(), Uri::from_static(path));
        let mut held = Vec::new();
        while account.memory.pool.used() < account.shared.limits.pool_bytes {
            held.push(account.memory.count(CALL_BYTES));
        }
        assert_eq!(call("/etcdserverpb.KV/Put").admit(&HeaderMap::new()), Err(Exceeded::Memory));
        for path in ["/livez", "/readyz", "/health", "/etcdserverpb.Lease/LeaseKeepAlive"] {
            let mut vital = call(path);
            assert_eq!(vital.admit(&HeaderMap::new()), Ok(()), "{path}");
            assert!(vital.try_reserve(&mut account.memory.count(0), 1 << 10));
            assert!(!vital.try_reserve(&mut account.memory.count(0), 1 << 20));
        }
    }
}
