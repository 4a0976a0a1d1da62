//! Checks JSON Web Tokens. A token that we issue names its user. Arbitrary headers and claims with a valid
//! signature are accepted only if they name our method and are in force. No other token is ever accepted.
//!
//! Input: a byte that selects one of these three checks, and the user name, the header and claims, or the token.
#![no_main]

#[allow(dead_code)]
#[path = "../../../../../crates/member/src/gate/auth/jwt.rs"]
mod jwt;

use std::fs;
use std::sync::LazyLock;
use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jwt::{Jwt, JwtOptions};
use libfuzzer_sys::fuzz_target;
use quorate_fuzz::{parts, seed};
use quorate_kv::Requester;
use quorate_testkit::TempDir;
use ring::hmac;
use serde_json::Value;

const SECRET: &str = "secret";
const ETCD_TOKENS: &str = include_str!("../../../../../crates/member/src/gate/auth/fixtures/etcd-tokens");

static HS256: LazyLock<Jwt> = LazyLock::new(|| load("HS256", SECRET));
/// For one method of each family: a verifier, and the only token that its key is known to have signed.
static VERIFIERS: LazyLock<[(Jwt, &str); 3]> = LazyLock::new(|| {
    ["RS256", "ES256", "EdDSA"].map(|method| {
        let line = ETCD_TOKENS.lines().find_map(|line| line.strip_prefix(method));
        let (token, key) = line
            .and_then(|line| line.trim().split_once(' '))
            .expect("a token and a key");
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{key}\n-----END PUBLIC KEY-----\n");
        (load(method, &pem), token)
    })
});

fuzz_target!(init: write_seeds(), |input: &[u8]| {
    let [mode, rest @ ..] = input else { return };
    match (mode % 3, &parts(rest)[..]) {
        (0, [user, ..]) => check_round_trip(user),
        (1, [header, claims, ..]) => check_signed(header, claims),
        (_, [token, ..]) => {
            let token = String::from_utf8_lossy(token);
            for (jwt, signed) in &*VERIFIERS {
                assert_eq!(jwt.user(&token).is_ok(), token == *signed, "{token}");
            }
        }
        (_, []) => unreachable!("there is at least one part"),
    }
});

fn check_round_trip(user: &[u8]) {
    let requester = Requester {
        user: String::from_utf8_lossy(user).into_owned(),
        revision: user.first_chunk().map_or(1, |bytes| u64::from_le_bytes(*bytes)),
    };
    let token = HS256.issue(&requester).expect("it has the secret");
    assert_eq!(HS256.user(&token), Ok(requester));
}

fn check_signed(header: &[u8], claims: &[u8]) {
    let sign = |secret: &str| {
        let message = [header, claims].map(|part| BASE64.encode(part)).join(".");
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
        format!(
            "{message}.{}",
            BASE64.encode(hmac::sign(&key, message.as_bytes()))
        )
    };
    let now = || UNIX_EPOCH.elapsed().expect("after 1970").as_secs() as f64;
    let before = now();
    let Ok(requester) = HS256.user(&sign(SECRET)) else {
        return;
    };
    assert!(HS256.user(&sign("another secret")).is_err());
    let [header, claims] = [header, claims].map(|part| serde_json::from_slice::<Value>(part).expect("JSON"));
    let time = |name| Some(claims.get(name)?.as_f64().expect("a number").floor());
    assert_eq!(header["alg"], "HS256");
    assert_eq!(claims["username"], requester.user);
    assert!(claims["revision"].is_number());
    assert!(time("exp").is_none_or(|expiry| expiry > before));
    assert!(time("nbf").is_none_or(|start| start <= now()));
}

fn load(method: &str, key: &str) -> Jwt {
    let dir = TempDir::new();
    let file = dir.0.join("key");
    fs::write(&file, key).expect("a temporary file");
    let is_secret = method.starts_with("HS");
    let options = JwtOptions {
        method: method.to_owned(),
        public_key: (!is_secret).then(|| file.clone()),
        private_key: is_secret.then_some(file),
        ttl: Duration::from_secs(3600),
    };
    Jwt::new(&options).expect("a valid key")
}

fn write_seeds() {
    seed(&[0], &["root"]);
    let claims = r#"{"username":"root","revision":4,"exp":9999999999,"nbf":1.5e3}"#;
    seed(&[1], &[r#"{"alg":"HS256","typ":"JWT"}"#, claims]);
    for (_, token) in &*VERIFIERS {
        seed(&[2], &[token]);
    }
}
