//! The tokens of users who have logged in. A login goes through the log, so every member knows the token. As
//! in etcd, each member counts the token's lifetime for itself, and begins again when the token is used
//! there. A logout goes through the log too.
//!
//! A member that restarts may not know a token any more, and one that installs a snapshot forgets them; the client
//! logs in again then.
//!
//! A token is `secret.index`: random letters, and the index of the login's entry. The log and the members
//! have only the secret's hash.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_env::HashMap;
use quorate_kv::{Auth, AuthError};
use quorate_proto::quoratepb::Login;
use ring::digest::{SHA256, digest};
use tokio::time::Instant;

/// At most this many tokens may live. Beyond that, the tenth of them that would expire first is removed.
const MAX_LIVE: usize = 100_000;

/// The index in a token that one member has issued without the log. No entry has it.
pub(crate) const LOCAL_INDEX: u64 = 0;

/// The pause between two logouts of tokens that this member does not know.
const UNKNOWN_LOGOUT_PAUSE: Duration = Duration::from_millis(500);

/// Random letters in a token. They have 114 bits.
const SECRET: usize = 20;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

#[derive(Debug)]
pub(crate) struct Tokens {
    ttl: Duration,
    live: Mutex<Live>,
    unknown_logouts: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Live {
    /// By the hashes of their secrets.
    tokens: HashMap<Bytes, Token>,
    /// Expired tokens are removed when there are this many.
    sweep_at: usize,
}

#[derive(Debug)]
struct Token {
    user: String,
    /// The hash of the user's password at the login. A snapshot may bring another password, or another user
    /// of the same name: the token is invalid then.
    password: Bytes,
    index: u64,
    expires: Instant,
}

impl Live {
    /// Makes room if there are too many tokens.
    fn drop_oldest(&mut self) {
        if self.tokens.len() < MAX_LIVE {
            return;
        }
        let mut ends: Vec<Instant> = self.tokens.values().map(|token| token.expires).collect();
        let (_, end, _) = ends.select_nth_unstable(MAX_LIVE / 10);
        let end = *end;
        self.tokens.retain(|_, token| token.expires > end);
    }
}

impl Tokens {
    pub fn new(ttl: Duration) -> Tokens {
        Tokens {
            ttl,
            live: Mutex::default(),
            unknown_logouts: tokio::sync::Mutex::default(),
        }
    }

    fn live(&self) -> MutexGuard<'_, Live> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn add(&self, auth: &Auth, login: &Login, index: u64) {
        let Some(user) = auth.users().get(&login.user) else {
            return;
        };
        let now = Instant::now();
        let token = Token {
            user: login.user.clone(),
            password: user.password.clone(),
            index,
            expires: now + self.ttl,
        };
        let mut live = self.live();
        live.tokens
            .insert(Bytes::copy_from_slice(&login.token_hash), token);
        if live.tokens.len() >= live.sweep_at {
            live.tokens.retain(|_, token| token.expires > now);
            live.drop_oldest();
            live.sweep_at = (live.tokens.len() * 2 + 64).min(MAX_LIVE);
        }
    }

    /// Ends the tokens of a user.
    pub fn end(&self, user: &str) {
        self.live().tokens.retain(|_, token| token.user != user);
    }

    /// Ends the token whose secret has this hash. Returns whether this member knew it.
    pub fn revoke(&self, hash: &[u8]) -> bool {
        self.live().tokens.remove(hash).is_some()
    }

    /// Waits for a turn to replicate the logout of an unknown token. Anybody can ask for that, and would otherwise fill
    /// the log. Returns false if too many others are waiting.
    pub async fn pace_unknown_logout(&self) -> bool {
        let Ok(_turn) = tokio::time::timeout(10 * UNKNOWN_LOGOUT_PAUSE, self.unknown_logouts.lock()).await
        else {
            return false;
        };
        tokio::time::sleep(UNKNOWN_LOGOUT_PAUSE).await;
        true
    }

    /// Ends the tokens that have come through the log.
    pub fn end_replicated(&self) {
        self.live().tokens.retain(|_, token| token.index == LOCAL_INDEX);
    }

    pub fn clear(&self) {
        self.live().tokens.clear();
    }

    /// The user of a token, whose lifetime begins again.
    pub fn user(&self, token: &str, auth: &Auth) -> Result<String, AuthError> {
        let (secret, index) = split(token).ok_or(AuthError::InvalidToken)?;
        let now = Instant::now();
        let mut live = self.live();
        let known = live.tokens.get_mut(&hash(secret)[..]);
        let known = known.filter(|known| {
            let user = auth.users().get(&known.user);
            known.index == index
                && known.expires > now
                && user.is_some_and(|user| user.password == known.password)
        });
        let known = known.ok_or(AuthError::InvalidToken)?;
        known.expires = now + self.ttl;
        Ok(known.user.clone())
    }
}

/// The secret of a new token.
pub(crate) fn new_secret() -> String {
    let mut secret = String::with_capacity(SECRET);
    while secret.len() < SECRET {
        let bytes: [u8; SECRET] = quorate_env::random_bytes().expect("the system has random numbers");
        // Bytes from 208 on would make some letters more likely than others.
        let fair = bytes.iter().filter(|byte| **byte < 208);
        let letters = fair.map(|byte| char::from(LETTERS[usize::from(*byte) % LETTERS.len()]));
        secret.extend(letters.take(SECRET - secret.len()));
    }
    secret
}

/// What members keep of a secret.
pub(crate) fn hash(secret: &str) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, secret.as_bytes()).as_ref())
}

/// The [`hash`] of a token's secret. A signed token has no such part, and is hashed whole.
pub(crate) fn hash_of_token(token: &str) -> Bytes {
    hash(split(token).map_or(token, |(secret, _)| secret))
}

/// The token for a login that was applied at `index`.
pub(crate) fn join(secret: &str, index: u64) -> String {
    format!("{secret}.{index}")
}

/// A token's secret, and the index of its login.
pub(crate) fn split(token: &str) -> Option<(&str, u64)> {
    let (secret, index) = token.split_once('.')?;
    Some((secret, index.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_base::{LogId, StateMachine};
    use quorate_kv::{AuthChange, Command, Kv, Options};
    use quorate_proto::etcdserverpb::AuthUserAddRequest;
    use quorate_proto::quoratepb::auth_command::Change;
    use quorate_testkit::disk::MemDisk;

    use super::*;

    fn with_user(name: &str, hashed_password: &str) -> Arc<Auth> {
        let mut kv = Kv::open(Arc::new(MemDisk::default()), Options::default()).expect("a store");
        let add = Command::Auth(AuthChange(Change::UserAdd(AuthUserAddRequest {
            name: name.into(),
            hashed_password: hashed_password.into(),
            ..Default::default()
        })));
        kv.apply(LogId::new(1, 1), &add.encode()).expect("a new user");
        kv.auth().clone()
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_unknown_logouts_is_refused_instead_of_queued() {
        let (tokens, began) = (Tokens::new(Duration::from_secs(60)), Instant::now());
        let turns = futures_util::future::join_all((0..1000).map(|_| tokens.pace_unknown_logout())).await;
        assert!(turns[0] && !turns[999]);
        assert!(began.elapsed() <= 12 * UNKNOWN_LOGOUT_PAUSE);
    }

    #[test]
    fn a_token_needs_the_index_the_user_and_the_password_of_its_login() {
        let (tokens, auth) = (Tokens::new(Duration::from_secs(86_400)), with_user("ann", "old"));
        let login = Login {
            user: "ann".into(),
            token_hash: hash("secret"),
            revision: auth.revision(),
        };
        tokens.add(&auth, &login, 7);
        for (token, auth) in [
            ("secret.8", &auth),
            ("other.7", &auth),
            ("secret.7", &with_user("ann", "new")),
            ("secret.7", &with_user("bob", "old")),
        ] {
            assert_eq!(tokens.user(token, auth), Err(AuthError::InvalidToken), "{token}");
        }
        assert_eq!(tokens.user("secret.7", &auth), Ok("ann".into()));
    }

    #[test]
    fn secrets_are_letters_and_differ() {
        let (one, two) = (new_secret(), new_secret());
        assert_ne!(one, two);
        assert!(one.len() == SECRET && one.bytes().all(|letter| letter.is_ascii_alphabetic()));
        assert_eq!(split(&join(&one, 17)), Some((&one[..], 17)));
        for wrong in ["", "abc", "abc.", "abc.x", "abc.1.2", "abc.-1"] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn all_letters_of_a_secret_are_equally_likely() {
        let mut counts = [0_u32; 128];
        for letter in (0..5000 * LETTERS.len() / SECRET).flat_map(|_| new_secret().into_bytes()) {
            counts[usize::from(letter)] += 1;
        }
        // Over eight standard deviations. One more byte value for a letter would add about 1200.
        let counts = LETTERS.map(|letter| counts[usize::from(letter)]);
        assert!(
            counts.iter().all(|count| count.abs_diff(5000) < 600),
            "{counts:?}"
        );
    }

    fn add_all(tokens: &Tokens, auth: &Auth, numbers: std::ops::Range<usize>) {
        let mut login = Login {
            user: "ann".into(),
            ..Login::default()
        };
        for number in numbers {
            login.token_hash = Bytes::copy_from_slice(&number.to_le_bytes());
            tokens.add(auth, &login, 7);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn later_logins_remove_expired_tokens() {
        let (tokens, auth) = (Tokens::new(Duration::from_secs(60)), with_user("ann", ""));
        add_all(&tokens, &auth, 0..100);
        tokio::time::advance(tokens.ttl).await;
        add_all(&tokens, &auth, 100..400);
        assert_eq!(tokens.live().tokens.len(), 300);
    }

    #[tokio::test(start_paused = true)]
    async fn only_at_the_limit_are_the_oldest_tokens_removed() {
        let (tokens, auth) = (Tokens::new(Duration::from_secs(60)), with_user("ann", ""));
        let oldest = MAX_LIVE / 8;
        add_all(&tokens, &auth, 0..oldest);
        tokio::time::advance(Duration::from_secs(1)).await;
        add_all(&tokens, &auth, oldest..MAX_LIVE - 1);
        assert_eq!(tokens.live().tokens.len(), MAX_LIVE - 1);
        add_all(&tokens, &auth, MAX_LIVE - 1..MAX_LIVE);
        assert_eq!(tokens.live().tokens.len(), MAX_LIVE - oldest);
    }
}
