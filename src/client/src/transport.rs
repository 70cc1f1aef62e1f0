//! All that the driver needs from outside: a clock, random numbers, the stores and the scheduler.

use std::time::Duration;

use futures::future::BoxFuture;
use proto::metapb::{Peer, Region};

use crate::core::raw_extension::RawExtension;
use crate::core::{Attempt, Instant, LookupRange, RouteKey, StoreRequest};
use crate::error::Error;

/// A region, and its leader if the scheduler knows one.
pub type RegionAndLeader = (Region, Option<Peer>);

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoResponse {
    /// Whether the request may have reached the store.
    pub sent: bool,
    /// Cause for the error message.
    pub reason: String,
}

/// The response of a store, before it is decoded.
pub type Response<T> = Result<<<T as Transport>::Sent as SentRequest>::Response, NoResponse>;

/// The network and the clock of a client. A failed call of the scheduler returns its reason, and
/// the driver decides whether to repeat it. Only timestamps are repeated here.
pub trait Transport: Send + Sync + 'static {
    /// What [`Transport::send`] returns.
    type Sent: SentRequest;

    /// The monotonic time.
    fn now(&self) -> Instant;

    /// Waits until this time.
    fn sleep_until(&self, until: Instant) -> impl Future<Output = ()> + Send;

    /// A random number.
    fn random(&self) -> u64;

    /// Sends a request to its store.
    fn send(
        &self,
        request: &StoreRequest,
        extension: Option<&RawExtension>,
    ) -> impl Future<Output = Result<Self::Sent, NoResponse>> + Send;

    /// Reads the response to a request. What belongs to the extension is left there.
    fn decode(
        &self,
        request: &StoreRequest,
        response: Response<Self>,
        extension: Option<&mut RawExtension>,
    ) -> Attempt;

    /// Learns that an attempt has failed. The next one may reach a region that was recovered.
    fn note_failed_attempt(&self);

    /// Asks the scheduler whether stores have other addresses. Returns whether it has answered.
    fn refresh_addresses(&self) -> impl Future<Output = bool> + Send;

    /// Asks the scheduler for the region of a key.
    fn region(
        &self,
        route_key: &RouteKey,
    ) -> impl Future<Output = Result<Option<RegionAndLeader>, String>> + Send;

    /// Asks the scheduler for the first regions of a range.
    fn regions(
        &self,
        wanted: &LookupRange,
    ) -> impl Future<Output = Result<Vec<RegionAndLeader>, String>> + Send;

    /// Asks the scheduler for `count` unused ids. It may return fewer, but at least one.
    fn allocate_ids(&self, count: u32) -> impl Future<Output = Result<Vec<u64>, String>> + Send;

    /// Asks the scheduler for a timestamp, again and again until the budget is used up.
    fn timestamp(&self, budget: Duration) -> impl Future<Output = Result<u64, Error>> + Send;
}

/// A request that waits for its response.
pub trait SentRequest: Send + 'static {
    /// What [`Transport::decode`] reads.
    type Response: Send;

    /// Ends with the response, or when the connection breaks. Dropping the future loses nothing.
    fn response(&mut self) -> impl Future<Output = Result<Self::Response, NoResponse>> + Send;

    /// The earliest time after the start of the request at which the store can count as silent.
    fn time_to_silence(&self) -> Duration;

    /// Ends when the store has answered no request for a short silence.
    fn until_silent(&self) -> BoxFuture<'static, ()>;

    /// Whether the request has not left this process yet.
    fn is_unsent(&self) -> bool;

    /// Stops waiting, and withdraws the request if it is unsent.
    fn give_up(self, reason: String) -> NoResponse;
}
