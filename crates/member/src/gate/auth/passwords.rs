//! Hashes passwords with bcrypt, which takes tens of milliseconds on purpose. So hashes run on tokio's
//! blocking threads, a few at a time, and each address has at most one login among them.
//!
//! Each new wrong password costs a pause, for which only logins of the same user from the same address
//! [wait](super::login_queue). A password that was right before needs no second hash, and does not wait.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_env::HashMap;
use ring::hmac;
use tokio::time::Instant;

use tokio::sync::Semaphore;

use super::login_queue::{LoginQueue, Mac};
use crate::{Error, LoginError};

/// After a wrong password, the next login of that user from that address waits.
const PAUSE: Duration = Duration::from_millis(500);
/// The log shows this many characters of a rejected name.
const MAX_LOGGED_CHARS: usize = 128;
/// bcrypt ignores what a password has beyond this many bytes.
const MAX_BYTES: usize = 72;

/// Clones share everything.
#[derive(Clone, Debug)]
pub(crate) struct Passwords(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    cost: u32,
    /// Hashes that may run at once: half the machine's cores.
    workers: Semaphore,
    queue: LoginQueue,
    /// When an [`Unchecked`] login was last logged.
    unchecked_logged: Mutex<Option<Instant>>,
    /// Passwords that were right, by user.
    known: Mutex<HashMap<String, Known>>,
    /// The key of every [`Mac`]. It never leaves the process.
    key: hmac::Key,
    /// Compared for users who do not exist, so that their logins take as long as others.
    dummy_hash: Mutex<Option<Bytes>>,
}

/// A password that was right.
#[derive(Debug)]
struct Known {
    /// The user's stored hash.
    hash: Bytes,
    password_mac: hmac::Tag,
    /// Whether a leader has confirmed that `hash` was current at one of the checks.
    is_confirmed: bool,
}

impl Passwords {
    pub fn new(cost: u32) -> Passwords {
        let cores = quorate_env::thread::cores();
        let key = quorate_env::random_bytes::<32>().map(|secret| hmac::Key::new(hmac::HMAC_SHA256, &secret));
        Passwords(Arc::new(Shared {
            cost,
            workers: Semaphore::new(cores.div_ceil(2)),
            queue: LoginQueue::default(),
            unchecked_logged: Mutex::default(),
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
        let failed =
            |error: &dyn std::fmt::Display| Error::Internal(format!("cannot hash the password: {error}"));
        let salt = quorate_env::random_bytes().map_err(|error| failed(&error))?;
        let hashed = self
            .0
            .work(move || bcrypt::hash_with_salt(password, cost, salt))
            .await?;
        Ok(hashed
            .map_err(|error| failed(&error))?
            .format_for_version(bcrypt::Version::TwoB))
    }

    /// Whether [`check`](Passwords::check) has accepted this password for this hash before.
    pub fn is_known(&self, user: &str, password: &str, hash: &Bytes) -> bool {
        self.confirmation(user, password, hash).is_some()
    }

    /// Whether the password is known, and was also [confirmed](Passwords::confirm).
    pub fn is_confirmed(&self, user: &str, password: &str, hash: &Bytes) -> bool {
        self.confirmation(user, password, hash) == Some(true)
    }

    /// `None` if the password is not known.
    fn confirmation(&self, user: &str, password: &str, hash: &Bytes) -> Option<bool> {
        let known = lock(&self.0.known);
        let known = known.get(user).filter(|known| known.hash == hash)?;
        hmac::verify(&self.0.key, significant(password), known.password_mac.as_ref()).ok()?;
        Some(known.is_confirmed)
    }

    /// Notes that the hash of a successful check came from a linearizable read.
    pub fn confirm(&self, user: &str, hash: Option<&Bytes>) {
        if let Some(known) = lock(&self.0.known).get_mut(user) {
            known.is_confirmed |= Some(&known.hash) == hash;
        }
    }

    /// Whether a password is that of `user`, whose stored hash is `hash`; `None` if there is no such user. A login
    /// whose client hangs up leaves the queue. Once its hash has begun, it runs to its end, so that a wrong password
    /// is logged and costs its pause.
    pub async fn check(
        &self,
        from: Option<IpAddr>,
        user: &str,
        password: &str,
        hash: Option<&Bytes>,
    ) -> Result<bool, Error> {
        let is_known = || hash.is_some_and(|hash| self.is_known(user, password, hash));
        if is_known() {
            return Ok(true);
        }
        let shared = self.0.clone();
        let (name, bytes) = (shared.mac(&[user.as_bytes()]), user.len() + password.len());
        let unchecked = Unchecked {
            shared: &self.0,
            from,
            user,
        };
        let head = shared.queue.enter(from, name, bytes).await?;
        // After a restart, many requests with one password arrive together. So do those with an outdated password:
        // a repetition is not a guess, and costs no pause of its own.
        let attempt = shared.mac(&[hash.map_or(&[], |hash| &hash[..]), significant(password)]);
        let is_right = is_known();
        if is_right || head.was_rejected(&attempt) {
            unchecked.dismiss();
            return Ok(is_right);
        }
        let turn = head.turn_to_hash().await;
        unchecked.dismiss();
        let (user, password, hash) = (user.to_owned(), significant(password).to_vec(), hash.cloned());
        let checked = quorate_env::spawn(async move {
            let is_right = shared.verify(&user, password, hash).await?;
            drop(turn);
            if !is_right {
                warn(&user, from, "rejected a login");
                tokio::time::sleep(PAUSE).await;
                head.reject(attempt);
            }
            Ok(is_right)
        });
        let checked = checked.await;
        checked.map_err(|error| Error::Internal(format!("cannot verify the password: {error}")))?
    }
}

/// Logs a login that ends while it waits. Its sender has learned that the password is not a known one.
struct Unchecked<'a> {
    shared: &'a Shared,
    from: Option<IpAddr>,
    user: &'a str,
}

impl Unchecked<'_> {
    fn dismiss(self) {
        std::mem::forget(self);
    }
}

impl Drop for Unchecked<'_> {
    fn drop(&mut self) {
        let mut logged = lock(&self.shared.unchecked_logged);
        if logged.is_none_or(|at| at.elapsed() >= PAUSE) {
            *logged = Some(Instant::now());
            warn(
                self.user,
                self.from,
                "a login was abandoned or refused while it waited",
            );
        }
    }
}

fn warn(user: &str, from: Option<IpAddr>, what: &str) {
    let user: String = user.chars().take(MAX_LOGGED_CHARS).collect();
    tracing::warn!(user, from = from.map(tracing::field::display), "{what}");
}

/// The part of a password that bcrypt uses.
fn significant(password: &str) -> &[u8] {
    &password.as_bytes()[..password.len().min(MAX_BYTES)]
}

impl Shared {
    /// Hashes the password, and remembers it if it is right.
    async fn verify(
        self: &Arc<Shared>,
        user: &str,
        password: Vec<u8>,
        hash: Option<Bytes>,
    ) -> Result<bool, Error> {
        let (exists, hash) = match hash {
            Some(hash) => (true, hash),
            None => (false, self.dummy_hash().await?),
        };
        let password_mac = hmac::sign(&self.key, &password);
        let text = String::from_utf8_lossy(&hash).into_owned();
        // A client may have stored a text that is no bcrypt hash. Then no password is right.
        let matches = self.work(move || bcrypt::verify(password, &text).unwrap_or(false));
        let is_right = matches.await? && exists;
        if is_right {
            lock(&self.known).insert(
                user.to_owned(),
                Known {
                    hash,
                    password_mac,
                    is_confirmed: false,
                },
            );
        }
        Ok(is_right)
    }

    fn mac(&self, parts: &[&[u8]]) -> Mac {
        let mut context = hmac::Context::with_key(&self.key);
        for part in parts {
            context.update(&part.len().to_le_bytes());
            context.update(part);
        }
        let tag = context.sign();
        tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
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
        let worked = quorate_env::spawn_blocking(work).await;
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

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use tokio::time::Instant;

    use super::super::login_queue::MAX_WAITING_PER_USER;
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
        let known = || passwords.is_known("ann", "right", &hash);
        assert!(!known() && check("right", Some(&hash)).await && known());
        let other = Bytes::from(passwords.hash("other".to_owned()).await.expect("a hash"));
        assert!(!check("right", Some(&other)).await, "the password has changed");
    }

    /// Every user has the password "right", and all clients have one address.
    struct Logins(Passwords, Bytes);

    impl Logins {
        async fn new() -> Logins {
            let passwords = Passwords::new(4);
            let hash = passwords.hash("right".to_owned()).await.expect("a hash");
            Logins(passwords, hash.into())
        }

        async fn check(&self, user: &str, password: &str) -> Result<bool, Error> {
            let from = Some(IpAddr::from([127, 0, 0, 1]));
            self.0.check(from, user, password, Some(&self.1)).await
        }

        /// Sends these wrong passwords for "ann", and then the right one for `user`. Returns how many pauses that
        /// login takes on the paused clock.
        async fn pauses_behind(&self, wrong: &[&str], user: &str) -> u128 {
            let mut wrong: Vec<_> = wrong.iter().map(|it| Box::pin(self.check("ann", it))).collect();
            for login in &mut wrong {
                assert!(login.now_or_never().is_none());
            }
            let (rejected, pauses) = tokio::join!(join_all(wrong), self.pauses(user));
            assert!(rejected.iter().all(|it| matches!(it, Ok(false))));
            pauses
        }

        async fn pauses(&self, user: &str) -> u128 {
            let began = Instant::now();
            assert!(self.check(user, "right").await.expect("checked"));
            began.elapsed().as_millis() / PAUSE.as_millis()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn each_guess_costs_a_pause_for_its_user_only() {
        let (logins, guesses) = (Logins::new().await, ["a", "b", "c", "d"]);
        assert_eq!(logins.pauses_behind(&guesses, "bob").await, 0);
        assert_eq!(logins.pauses_behind(&guesses, "ann").await, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_logins_with_the_same_wrong_password_share_one_pause() {
        let outdated = ["old", "older"].repeat(50);
        assert_eq!(Logins::new().await.pauses_behind(&outdated, "ann").await, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_hangs_up_leaves_the_queue_but_not_a_pause_that_has_begun() {
        let logins = Logins::new().await;
        for guess in ["a", "b", "c", "d"] {
            assert!(logins.check("ann", guess).now_or_never().is_none());
        }
        assert!(lock(&logins.0.0.unchecked_logged).is_some());
        assert_eq!(logins.pauses("ann").await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_refuses_only_its_user() {
        let logins = Logins::new().await;
        let mut waiting: Vec<_> = (0..=MAX_WAITING_PER_USER)
            .map(|_| Box::pin(logins.check("ann", "old")))
            .collect();
        let ended: Vec<_> = waiting.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert!(matches!(
            ended[..],
            [Err(Error::Login(LoginError::TooManyAttempts))]
        ));
        assert_eq!(logins.pauses("bob").await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_password_is_checked_again_after_it_has_become_the_users() {
        let before = Logins::new().await;
        let hash = before.0.hash("new".to_owned()).await.expect("a hash");
        let after = Logins(before.0.clone(), hash.into());
        let checked = tokio::join!(before.check("ann", "new"), after.check("ann", "new"));
        assert!(matches!(checked, (Ok(false), Ok(true))), "{checked:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_oversized_login_is_checked_but_never_waits() {
        let (logins, long) = (Logins::new().await, "p".repeat(5000));
        for (user, password) in [("ann", long.as_str()), (long.as_str(), "wrong")] {
            let (first, second) = tokio::join!(logins.check(user, password), logins.check(user, password));
            assert!(matches!(first, Ok(false)));
            assert!(matches!(second, Err(Error::Login(LoginError::TooManyAttempts))));
        }
    }

    #[tokio::test]
    async fn a_new_password_has_at_most_72_bytes() {
        let passwords = Passwords::new(4);
        assert!(passwords.hash("p".repeat(72)).await.is_ok());
        let refused = passwords.hash("p".repeat(73)).await;
        assert!(matches!(refused, Err(Error::Login(LoginError::PasswordTooLong))));
    }

    #[tokio::test(start_paused = true)]
    async fn the_password_of_the_dummy_hash_admits_nobody() {
        let passwords = Passwords::new(4);
        let hash = passwords.0.dummy_hash().await.expect("a hash");
        for (user, hash) in [("nobody", None), ("ann", Some(&hash))] {
            let is_right = passwords.check(None, user, "dummy", hash).await;
            assert_eq!(is_right.expect("checked"), hash.is_some());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_accepted_password_waits_for_no_hash_and_no_pause() {
        let logins = Logins::new().await;
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(logins.check("ann", "right")));
        assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
        assert!(matches!(first.await, Ok(true)));
        assert!(matches!(second.now_or_never(), Some(Ok(true))));
        assert_eq!(logins.pauses_behind(&["a", "b"], "ann").await, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_logins_are_logged_once_in_each_pause() {
        let Passwords(shared) = &Passwords::new(4);
        for is_logged in [true, false, true, false] {
            drop(Unchecked {
                shared,
                from: None,
                user: "ann",
            });
            assert_eq!(*lock(&shared.unchecked_logged) == Some(Instant::now()), is_logged);
            tokio::time::advance(PAUSE / 2).await;
        }
    }
}
