//! The tokens that clients get for their passwords.
//!
//! A token is signed with a key in the accounts, so a login writes nothing, and holds at every
//! gateway. It names the fingerprint of the password, so it ends with that. As at a member of etcd,
//! it also ends at a gateway that has not seen it for its time to live.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use client::timestamp::physical_ms;
use lru::LruCache;
use parking_lot::Mutex;
use prost::Message;
use ring::hmac;

use crate::api::link::Login;
use crate::api::link::login::Proof;
use crate::core::error::{AuthError, Result, require};
use crate::core::gateway::Gateway;
use crate::core::state::accounts::Accounts;

/// Beyond this number, the client of the longest unused token has to log in again.
const USED_TOKENS_MAX: NonZeroUsize = NonZeroUsize::new(65_536).unwrap();

/// The signed part of a token.
#[derive(Message)]
struct Claims {
    #[prost(string, tag = 1)]
    user: String,
    #[prost(fixed64, tag = 2)]
    fingerprint: u64,
    /// The time is that of the cluster's timestamps, so the clocks of gateways need not agree.
    #[prost(uint64, tag = 3)]
    issued_ms: u64,
}

struct Used {
    login: Login,
    at: Duration,
}

/// A login whose password is yet to be compared.
pub struct Challenge {
    user: String,
    accounts: Arc<Accounts>,
    /// The newest revision of the keys.
    pub revision: i64,
}

impl Challenge {
    /// Returns `None` if there is no such user, or the user has no password.
    pub fn password_hash(&self) -> Option<Bytes> {
        let user = self.accounts.stored.users.get(&self.user)?;
        Some(user.password_hash.clone()).filter(|hash| !hash.is_empty())
    }

    pub fn accounts_revision(&self) -> u64 {
        self.accounts.stored.revision()
    }
}

pub struct Tokens {
    gateway: Gateway,
    time_to_live: Duration,
    used: Mutex<LruCache<String, Used>>,
}

impl Tokens {
    pub fn new(gateway: Gateway, time_to_live: Duration) -> Tokens {
        // A cache that is created with its limit allocates all of it at once.
        let mut used = LruCache::unbounded();
        used.resize(USED_TOKENS_MAX);
        Tokens { gateway, time_to_live, used: Mutex::new(used) }
    }

    /// Begins a login. Without a cluster it uses the last known accounts, so that operators can log
    /// in during an outage. If the password was changed meanwhile, the token ends as soon as the
    /// gateway learns of that.
    pub async fn challenge(&self, user: &str) -> Result<Challenge> {
        let head = self.gateway.sync_unless_cut_off().await?;
        let accounts = self.gateway.tail.accounts();
        require(accounts.stored.is_enabled, AuthError::NotEnabled.into())?;
        Ok(Challenge { user: user.to_owned(), accounts, revision: head.revision })
    }

    /// Returns the token for a client that has given the right password.
    pub fn issue(&self, challenge: &Challenge) -> Result<String> {
        let Challenge { user, accounts, .. } = challenge;
        let fingerprint = accounts.fingerprint(user).ok_or(AuthError::WrongPassword)?;
        let claims = Claims { user: user.clone(), fingerprint, issued_ms: self.now_ms() };
        let signed = BASE64.encode(claims.encode_to_vec());
        let signature = hmac::sign(&accounts.stored.key(), signed.as_bytes());
        Ok(format!("{signed}.{}", BASE64.encode(signature)))
    }

    /// Finds out whose token this is. Each request checks whether that login is still valid.
    pub async fn identify(&self, token: &str) -> Result<Login> {
        if let Some(login) = self.recall(token).or_else(|| self.verify(token)) {
            return Ok(login);
        }
        // Authentication may just have been enabled at another gateway.
        self.gateway.sync_unless_cut_off().await?;
        Ok(self.verify(token).unwrap_or_else(Login::with_invalid_token))
    }

    fn recall(&self, token: &str) -> Option<Login> {
        let now = self.gateway.tail.store.now();
        let mut all = self.used.lock();
        let used = all.get_mut(token).filter(|used| now < used.at + self.time_to_live)?;
        used.at = now;
        Some(used.login.clone())
    }

    fn verify(&self, token: &str) -> Option<Login> {
        let (signed, signature) = token.split_once('.')?;
        let accounts = self.gateway.tail.accounts();
        // Anybody can sign with an empty key.
        if accounts.stored.secret.is_empty() {
            return None;
        }
        let key = accounts.stored.key();
        hmac::verify(&key, signed.as_bytes(), &BASE64.decode(signature).ok()?).ok()?;
        let claims = Claims::decode(&BASE64.decode(signed).ok()?[..]).ok()?;
        let age = Duration::from_millis(self.now_ms().saturating_sub(claims.issued_ms));
        if age >= self.time_to_live {
            return None;
        }
        let login = Login::of(&claims.user, Proof::Password(claims.fingerprint));
        let used = Used { login: login.clone(), at: self.gateway.tail.store.now() };
        self.used.lock().put(token.to_owned(), used);
        Some(login)
    }

    fn now_ms(&self) -> u64 {
        physical_ms(self.gateway.tail.store.expected_timestamp())
    }
}
