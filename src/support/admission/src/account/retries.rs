//! Memory that is kept for the next attempt of a refused unary call.
//!
//! Such a call cannot wait with its request unread. So the request is discarded, and the refusal
//! is sent when its memory has been granted. Clients send the request again, and it finds that
//! memory by its first bytes. Otherwise new requests could take the memory before each attempt.
//! An attempt that times out leaves its place in the queue to the next one.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::memory::Reservation;
use super::traffic::Traffic;

/// A place is kept this long while its connection is quiet, and up to [`TICKS_MAX`] while it is
/// not: the next attempt may be behind other requests.
const QUIET_TICKS_MAX: u32 = 2;
const TICKS_MAX: u32 = 15;
/// A connection that reads less between two ticks is quiet.
const QUIET_BYTES: u64 = 256 << 10;
/// Maximum number of places that are kept for one caller.
const KEPT_MAX: usize = 2048;
/// The first bytes of a message, from which its [`Fingerprint`] is taken.
pub(crate) const START_BYTES: usize = 1024;
/// A fingerprint usually covers the key and the start of the value.
const FINGERPRINT_BYTES: usize = 768;

#[derive(PartialEq, Eq)]
pub(crate) struct Fingerprint {
    length: usize,
    start: Vec<u8>,
}

impl Fingerprint {
    /// Leaves out a short first field: that is the context, which changes with the region.
    pub(crate) fn of(start: &[u8], length: usize) -> Fingerprint {
        let context = match *start {
            [0x0a, bytes @ ..0x80, ..] => 2 + usize::from(bytes),
            _ => 0,
        };
        let start = start.iter().skip(context).take(FINGERPRINT_BYTES).copied().collect();
        Fingerprint { length: length.saturating_sub(context), start }
    }
}

/// A place in the queue for memory.
pub(crate) enum Place {
    Waiting(oneshot::Receiver<Reservation>),
    Granted(Reservation),
}

struct Kept {
    request: Fingerprint,
    place: Place,
    connection: Weak<Traffic>,
    read_bytes: u64,
    ticks: u32,
    quiet_ticks: u32,
}

#[derive(Default)]
pub(crate) struct Retries(Mutex<Vec<Kept>>);

impl Retries {
    pub(crate) fn keep(&self, request: Fingerprint, place: Place, traffic: &Arc<Traffic>) {
        let connection = Arc::downgrade(traffic);
        let read_bytes = traffic.read_bytes();
        let mut kept = self.0.lock();
        if kept.len() < KEPT_MAX {
            kept.push(Kept { request, place, connection, read_bytes, ticks: 0, quiet_ticks: 0 });
        }
    }

    pub(crate) fn take(&self, request: &Fingerprint) -> Option<Place> {
        let mut kept = self.0.lock();
        let index = kept.iter().position(|kept| kept.request == *request)?;
        Some(match kept.remove(index).place {
            Place::Waiting(mut granted) => match granted.try_recv() {
                Ok(memory) => Place::Granted(memory),
                Err(_) => Place::Waiting(granted),
            },
            granted => granted,
        })
    }

    /// Gives up the places of requests that were not repeated.
    pub(crate) fn tick(&self) {
        self.0.lock().retain_mut(|kept| {
            let read_bytes = kept.connection.upgrade().map_or(0, |traffic| traffic.read_bytes());
            let is_quiet = read_bytes < kept.read_bytes + QUIET_BYTES;
            kept.read_bytes = read_bytes;
            kept.quiet_ticks = if is_quiet { kept.quiet_ticks + 1 } else { 0 };
            kept.ticks += 1;
            kept.quiet_ticks < QUIET_TICKS_MAX && kept.ticks < TICKS_MAX
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::account::memory::Pool;
    use crate::account::traffic::tests::traffic;

    #[tokio::test]
    async fn a_place_is_kept_for_the_same_request_in_any_region_until_its_connection_is_quiet() {
        let pool = Pool::new(1 << 20);
        let retries = Retries::default();
        let traffic = traffic();
        let of = |message: &[u8]| Fingerprint::of(message, message.len());
        let (grant, granted) = oneshot::channel();
        retries.keep(of(b"\x0a\x01Rfirst"), Place::Granted(pool.share().count(1)), &traffic);
        retries.keep(of(b"\x0a\x01Rlater"), Place::Waiting(granted), &traffic);
        for _ in 0..5 {
            traffic.count_read(1 << 20);
            retries.tick();
        }
        assert!(grant.send(pool.share().count(2)).is_ok());
        assert!(retries.take(&of(b"\x0a\x01Rother")).is_none());
        assert!(matches!(retries.take(&of(b"\x0a\x02SSlater")), Some(Place::Granted(_))));
        (0..QUIET_TICKS_MAX).for_each(|_| retries.tick());
        assert_eq!(pool.used(), 0);
    }
}
