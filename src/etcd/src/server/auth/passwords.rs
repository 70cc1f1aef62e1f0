//! Hashes and compares passwords, and bounds how fast anybody can guess one.
//!
//! A hash takes a processor for some 50 ms. So it runs on another thread, at most half of the
//! processors hash, and the logins of one address wait behind each other, not in front of others.

use std::net::IpAddr;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::core::{AuthError, Error, Result};

/// bcrypt ignores further bytes.
const PASSWORD_BYTES_MAX: usize = 72;
/// An address may give this many wrong passwords for a user at once, and then one a second.
const FAILURES_AT_ONCE: u32 = 10;
const FAILURE_INTERVAL: Duration = Duration::from_secs(1);
const ADDRESSES_MAX: NonZero<usize> = NonZero::new(1024).unwrap();
/// To push a user out of this many takes longer than to wait for its failures to be forgiven.
const USERS_PER_ADDRESS_MAX: NonZero<usize> = NonZero::new(256).unwrap();

/// When the failures of an address are forgiven, by the checksum of the user's name.
type Failures = LruCache<u32, Instant>;

pub(crate) struct Passwords {
    cost: u32,
    threads: Arc<Semaphore>,
    addresses: Mutex<LruCache<IpAddr, Arc<tokio::sync::Mutex<Failures>>>>,
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Passwords {
        let threads = std::thread::available_parallelism().map_or(1, NonZero::get).div_ceil(2);
        let addresses = Mutex::new(LruCache::new(ADDRESSES_MAX));
        Passwords { cost, threads: Arc::new(Semaphore::new(threads)), addresses }
    }

    pub(crate) async fn hash(&self, password: String) -> Result<Bytes> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::Limit(format!("a password has at most {PASSWORD_BYTES_MAX} bytes")));
        }
        let cost = self.cost;
        let hash = self.on_other_thread(move || bcrypt::hash(password, cost)).await?;
        hash.map(Bytes::from).map_err(|error| Error::Refused(error.to_string()))
    }

    /// Without a hash it fails as slowly, so that the time does not tell which users exist.
    pub(crate) async fn compare(
        &self,
        from: IpAddr,
        user: &str,
        password: String,
        hash: Option<Bytes>,
    ) -> Result {
        let unseen = || Arc::new(Failures::new(USERS_PER_ADDRESS_MAX).into());
        let of_address = Arc::clone(self.addresses.lock().get_or_insert(from, unseen));
        let mut failures = of_address.lock_owned().await;
        let user = crc32c::crc32c(user.as_bytes());
        let now = Instant::now();
        let forgiven_at = failures.get(&user).map_or(now, |at| now.max(*at)) + FAILURE_INTERVAL;
        if forgiven_at > now + FAILURES_AT_ONCE * FAILURE_INTERVAL {
            return Err(AuthError::TooManyAttempts.into());
        }
        let cost = self.cost;
        // The failure counts also if the client does not wait for it.
        let comparing = move || {
            let is_right = match hash {
                Some(hash) => bcrypt::verify(password, &String::from_utf8_lossy(&hash)),
                None => bcrypt::hash(password, cost).map(|_| false),
            };
            if is_right.unwrap_or(false) {
                return Ok(());
            }
            failures.put(user, forgiven_at);
            Err(AuthError::WrongPassword.into())
        };
        self.on_other_thread(comparing).await?
    }

    async fn on_other_thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let working = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(working).await.map_err(|_| Error::Stopped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn guessing_stops_only_that_user_at_that_address() {
        let passwords = Passwords::new(4);
        let hash = passwords.hash("right".to_owned()).await.unwrap();
        let log_in = async |host: u8, user, password: &str| {
            passwords
                .compare([10, 0, 0, host].into(), user, password.into(), Some(hash.clone()))
                .await
        };
        let mut guesses = 0;
        while log_in(1, "app", "wrong").await == Err(AuthError::WrongPassword.into()) {
            guesses += 1;
            assert!(guesses < 1_000, "nothing stops the guesses");
        }
        assert!(guesses >= FAILURES_AT_ONCE);
        assert_eq!(log_in(2, "app", "right").await, Ok(()));
        assert_eq!(log_in(1, "other", "right").await, Ok(()));
    }
}
