//! Hashes passwords with bcrypt, which takes tens of milliseconds on purpose. So hashes run on tokio's
//! blocking threads, a few at a time, and each address has at most one login among them.
//!
//! A wrong password costs its sender a pause. Only logins from the same address wait for it, so guessing
//! locks nobody out who logs in from elsewhere. A password that was right before needs no second hash.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ring::hmac;
use ring::rand::SystemRandom;
use tokio::sync::Semaphore;

use crate::Error;

/// After a wrong password the next login from that address waits.
const PAUSE: Duration = Duration::from_millis(500);
/// At most this many logins from one address may wait.
const MAX_WAITING: usize = 1000;
/// bcrypt ignores what a password has beyond this many bytes.
const MAX_BYTES: usize = 72;

/// Why a password or token could not be processed. A wrong password is `quorate_kv::AuthError::Failed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoginError {
    /// The password is longer than bcrypt allows.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// A hash from the client is not base64. The text is etcd's, although it does not name the cause.
    #[error("auth: authentication failed, password was given for no password user")]
    InvalidHash,
    /// Too many logins from the caller's address are waiting.
    #[error("etcdserver: too many logins from your address wait")]
    TooManyAttempts,
    /// This member has only the public key for signed tokens.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnlyKey,
}

/// Clones share everything.
#[derive(Clone, Debug)]
pub(crate) struct Passwords(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cost: u32,
    /// Hashes that may run at once: half the machine's cores.
    workers: Semaphore,
    /// One login at a time from each address.
    logins_by_address: Mutex<HashMap<Option<IpAddr>, Arc<Semaphore>>>,
    /// Passwords that were right, by user.
    known: Mutex<HashMap<String, Known>>,
    /// The key of [`Known::credentials_mac`]. It never leaves the process.
    key: hmac::Key,
    /// Compared for users who do not exist, so that their logins take as long as others.
    dummy_hash: Mutex<Option<Bytes>>,
}

/// A password that was right.
#[derive(Debug)]
struct Known {
    /// The user's stored hash.
    hash: Bytes,
    credentials_mac: hmac::Tag,
}

impl Passwords {
    pub fn new(cost: u32) -> Passwords {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        Passwords(Arc::new(Shared {
            cost,
            workers: Semaphore::new(cores.div_ceil(2)),
            logins_by_address: Mutex::default(),
            known: Mutex::default(),
            key: key.expect("the system has random numbers"),
            dummy_hash: Mutex::default(),
        }))
    }

    /// The hash to store for a new password.
    pub async fn hash(&self, password: String) -> Result<String, Error> {
        if password.len() > MAX_BYTES {
            return Err(LoginError::PasswordTooLong.into());
        }
        let cost = self.0.cost;
        let hashed = self.0.work(move || bcrypt::hash(password, cost)).await?;
        hashed.map_err(|error| Error::Internal(format!("cannot hash the password: {error}")))
    }

    /// Whether [`check`](Passwords::check) has accepted this password for this hash before.
    pub fn is_known(&self, user: &str, password: &str, hash: &Bytes) -> bool {
        self.0.is_known(user, hash, &[user, "\0", password].concat())
    }

    /// Whether a password is that of `user`, whose stored hash is `hash`; `None` if there is no such user. A
    /// check that has begun runs to its end even if the client hangs up, so a wrong password is always logged
    /// and costs its pause.
    pub async fn check(
        &self,
        from: Option<IpAddr>,
        user: &str,
        password: &str,
        hash: Option<&Bytes>,
    ) -> Result<bool, Error> {
        let credentials = [user, "\0", password].concat();
        if hash.is_some_and(|hash| self.0.is_known(user, hash, &credentials)) {
            return Ok(true);
        }
        let login = Login {
            shared: self.0.clone(),
            from,
            user: user.to_owned(),
            password: password.to_owned(),
            hash: hash.cloned(),
        };
        let checked = tokio::spawn(login.check(credentials)).await;
        checked.map_err(|error| Error::Internal(format!("cannot verify the password: {error}")))?
    }
}

/// A login whose password must be hashed.
struct Login {
    shared: Arc<Shared>,
    from: Option<IpAddr>,
    user: String,
    password: String,
    hash: Option<Bytes>,
}

impl Login {
    async fn check(self, credentials: String) -> Result<bool, Error> {
        let shared = &self.shared;
        let network = self.from.map(network);
        let logins = {
            let mut by_address = lock(&shared.logins_by_address);
            by_address.retain(|_, logins| Arc::strong_count(logins) > 1);
            by_address
                .entry(network)
                .or_insert_with(|| Arc::new(Semaphore::new(1)))
                .clone()
        };
        if Arc::strong_count(&logins) > MAX_WAITING {
            return Err(LoginError::TooManyAttempts.into());
        }
        let _permit = logins.acquire().await.expect("it is never closed");
        // After a restart, many requests with one password arrive together.
        if self
            .hash
            .as_ref()
            .is_some_and(|hash| shared.is_known(&self.user, hash, &credentials))
        {
            return Ok(true);
        }
        let (exists, stored) = match &self.hash {
            Some(hash) => (true, hash.clone()),
            None => (false, shared.dummy_hash().await?),
        };
        let (password, text) = (self.password, String::from_utf8_lossy(&stored).into_owned());
        // A client may have stored a text that is no bcrypt hash. Then no password is right.
        let is_right = shared
            .work(move || bcrypt::verify(password, &text).unwrap_or(false))
            .await?;
        if is_right && exists {
            let known = Known {
                hash: stored,
                credentials_mac: hmac::sign(&shared.key, credentials.as_bytes()),
            };
            lock(&shared.known).insert(self.user, known);
            return Ok(true);
        }
        let from = self.from.map(tracing::field::display);
        tracing::warn!(user = self.user, from, "rejected a login");
        tokio::time::sleep(PAUSE).await;
        Ok(false)
    }
}

impl Shared {
    fn is_known(&self, user: &str, hash: &Bytes, credentials: &str) -> bool {
        let known = lock(&self.known);
        let known = known.get(user).filter(|known| known.hash == hash);
        let is_same = |known: &Known| {
            hmac::verify(&self.key, credentials.as_bytes(), known.credentials_mac.as_ref()).is_ok()
        };
        known.is_some_and(is_same)
    }

    async fn dummy_hash(self: &Arc<Shared>) -> Result<Bytes, Error> {
        if let Some(hash) = &*lock(&self.dummy_hash) {
            return Ok(hash.clone());
        }
        let hash = Bytes::from(Passwords(self.clone()).hash("dummy".to_owned()).await?);
        *lock(&self.dummy_hash) = Some(hash.clone());
        Ok(hash)
    }

    async fn work<R: Send + 'static>(&self, work: impl FnOnce() -> R + Send + 'static) -> Result<R, Error> {
        let _worker = self.workers.acquire().await.expect("it is never closed");
        let worked = tokio::task::spawn_blocking(work).await;
        worked.map_err(|error| Error::Internal(format!("cannot hash the password: {error}")))
    }
}

/// Decodes a hash that the client computed itself and sent as base64.
///
/// # Errors
/// If it is not base64 of a text.
pub fn stored_hash(given: &str) -> Result<String, LoginError> {
    let hash = STANDARD
        .decode(given)
        .ok()
        .and_then(|hash| String::from_utf8(hash).ok());
    hash.ok_or(LoginError::InvalidHash)
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whoever has one IPv6 address usually has its whole /64 network, so these 2^64 addresses count as one.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_password_is_hashed_until_it_is_known() {
        let passwords = Passwords::new(4);
        let hash = Bytes::from(passwords.hash("right".to_owned()).await.expect("a hash"));
        let check = async |password: &str, hash: Option<&Bytes>| {
            passwords
                .check(None, "ann", password, hash)
                .await
                .expect("checked")
        };
        assert!(!check("wrong", Some(&hash)).await && !check("right", None).await);
        let known = || passwords.0.is_known("ann", &hash, "ann\0right");
        assert!(!known() && check("right", Some(&hash)).await && known());
        let other = Bytes::from(passwords.hash("other".to_owned()).await.expect("a hash"));
        assert!(!check("right", Some(&other)).await, "the password has changed");
    }

    #[tokio::test]
    async fn a_client_that_hangs_up_does_not_skip_the_pause() {
        let passwords = Passwords::new(4);
        let from = Some(IpAddr::from([127, 0, 0, 1]));
        let guess = passwords.check(from, "ann", "a guess", None);
        assert!(
            tokio::time::timeout(Duration::ZERO, guess).await.is_err(),
            "it takes a while"
        );
        let began = std::time::Instant::now();
        assert!(
            !passwords
                .check(from, "ann", "another", None)
                .await
                .expect("checked")
        );
        assert!(began.elapsed() >= 2 * PAUSE, "both guesses cost a pause");
    }
}
