//! Tokens that carry their user and are signed (RFC 7519), for `--auth-token jwt`. Whoever has the public key
//! can check them, so no member stores them. As in etcd, a token holds until it expires, or until a user or
//! role changes: then requests for keys are refused, and clients log in again.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use quorate::tls::TlsError;
use quorate_env::HashMap;
use quorate_kv::{AuthError, Requester};
use quorate_net::tls::{public_key, signing_key, verification_algorithm};
use ring::hmac;
use rustls::SignatureScheme;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::sign::SigningKey;
use serde_json::{Value, json};
use thiserror::Error;
use x509_cert::der::asn1::{AnyRef, UintRef};
use x509_cert::der::{Decode, Encode, Reader, SliceReader};
use x509_cert::spki::SubjectPublicKeyInfoRef;

/// At most this many checked tokens are remembered.
const MAX_CHECKED: usize = 10_000;

/// How tokens are signed.
#[derive(Clone, Debug)]
pub struct JwtOptions {
    /// The method, such as `RS256`.
    pub method: String,
    /// The file with the public key.
    pub public_key: Option<PathBuf>,
    /// The file with the private key, or with the secret of an `HS` method. A member without it checks
    /// tokens, but nobody can log in there.
    pub private_key: Option<PathBuf>,
    /// A token expires after this time.
    pub ttl: Duration,
}

/// Why the keys cannot be used.
#[derive(Debug, Error)]
pub enum JwtError {
    /// The method does not exist or is not supported.
    #[error(
        "unknown sign-method {0:?}: the supported methods are RS256, RS384, RS512, PS256, PS384, PS512, \
         ES256, ES384, ES512, EdDSA, HS256, HS384 and HS512"
    )]
    Method(String),
    /// There is no key.
    #[error("{0} requires priv-key, or pub-key on a member that only verifies tokens")]
    NoKey(String),
    /// The method needs another kind of key.
    #[error("the key in {} cannot be used with {method}", .file.display())]
    Kind {
        /// The key's file.
        file: PathBuf,
        /// The method.
        method: String,
    },
    /// The public key belongs to another private key.
    #[error("pub-key does not match priv-key")]
    OtherKey,
    /// A file cannot be read.
    #[error(transparent)]
    File(#[from] TlsError),
}

/// Signs tokens and checks them.
#[derive(Debug)]
pub struct Jwt {
    method: String,
    keys: Keys,
    ttl: Duration,
    /// Tokens whose signatures were valid. Checking a signature again would hold up other requests.
    checked: Mutex<HashMap<String, Claims>>,
}

#[derive(Debug)]
enum Keys {
    Secret(hmac::Key),
    Pair {
        private: Option<(Arc<dyn SigningKey>, SignatureScheme)>,
        public: Vec<u8>,
        verify: &'static dyn SignatureVerificationAlgorithm,
        /// The length of each half of an ECDSA signature. Tokens have the two numbers side by side.
        half: Option<usize>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Claims {
    user: String,
    revision: u64,
    /// Seconds since 1970.
    expires: u64,
}

/// The scheme of a method's signatures, and for ECDSA the length of each half.
fn scheme(method: &str) -> Option<(SignatureScheme, Option<usize>)> {
    use SignatureScheme as S;
    Some(match method {
        "RS256" => (S::RSA_PKCS1_SHA256, None),
        "RS384" => (S::RSA_PKCS1_SHA384, None),
        "RS512" => (S::RSA_PKCS1_SHA512, None),
        "PS256" => (S::RSA_PSS_SHA256, None),
        "PS384" => (S::RSA_PSS_SHA384, None),
        "PS512" => (S::RSA_PSS_SHA512, None),
        "ES256" => (S::ECDSA_NISTP256_SHA256, Some(32)),
        "ES384" => (S::ECDSA_NISTP384_SHA384, Some(48)),
        "ES512" => (S::ECDSA_NISTP521_SHA512, Some(66)),
        "EdDSA" => (S::ED25519, None),
        _ => return None,
    })
}

impl Keys {
    #[allow(clippy::disallowed_methods, reason = "a simulation sets the keys itself")]
    fn load(options: &JwtOptions) -> Result<Keys, JwtError> {
        let method = &options.method;
        let secret = match &method[..] {
            "HS256" => Some(hmac::HMAC_SHA256),
            "HS384" => Some(hmac::HMAC_SHA384),
            "HS512" => Some(hmac::HMAC_SHA512),
            _ => None,
        };
        let no_key = || JwtError::NoKey(method.clone());
        if let Some(algorithm) = secret {
            let file = options.private_key.as_ref().ok_or_else(no_key)?;
            let bytes = std::fs::read(file).map_err(|source| TlsError::Read {
                file: file.clone(),
                source,
            })?;
            return Ok(Keys::Secret(hmac::Key::new(algorithm, &bytes)));
        }
        let (scheme, half) = scheme(method).ok_or_else(|| JwtError::Method(method.clone()))?;
        let verify = verification_algorithm(scheme).expect("TLS supports the scheme of every method");
        let wrong_kind = |file: &PathBuf| JwtError::Kind {
            file: file.clone(),
            method: method.clone(),
        };
        let given = options
            .public_key
            .as_ref()
            .map(|file| public_key(file))
            .transpose()?;
        let mut public = given.clone();
        let mut private = None;
        if let Some(file) = &options.private_key {
            let key = signing_key(file)?;
            key.choose_scheme(&[scheme]).ok_or_else(|| wrong_kind(file))?;
            let own = key.public_key().map(SubjectPublicKeyInfoDer::into_owned);
            if given.is_some() && own != given {
                return Err(JwtError::OtherKey);
            }
            (public, private) = (own, Some((key, scheme)));
        }
        let public = public.ok_or_else(no_key)?;
        let info = SubjectPublicKeyInfoRef::from_der(&public).ok();
        let info = info.filter(|info| {
            let kind = info.algorithm.to_der().unwrap_or_default();
            AnyRef::from_der(&kind).is_ok_and(|kind| kind.value() == verify.public_key_alg_id().as_ref())
        });
        let public = info.and_then(|info| info.subject_public_key.as_bytes());
        let file = options.public_key.as_ref().or(options.private_key.as_ref());
        let public = public
            .ok_or_else(|| file.map_or_else(no_key, wrong_kind))?
            .to_vec();
        Ok(Keys::Pair {
            private,
            public,
            verify,
            half,
        })
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Keys::Secret(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair { private, half, .. } => {
                let (key, scheme) = private.as_ref()?;
                let signature = key.choose_scheme(&[*scheme])?.sign(message).ok()?;
                match half {
                    Some(half) => side_by_side(&signature, *half),
                    None => Some(signature),
                }
            }
        }
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Keys::Secret(key) => hmac::verify(key, message, signature).is_ok(),
            Keys::Pair {
                public, verify, half, ..
            } => {
                let signature =
                    half.map_or_else(|| Some(signature.to_vec()), |half| to_asn1(signature, half));
                signature
                    .is_some_and(|signature| verify.verify_signature(public, message, &signature).is_ok())
            }
        }
    }
}

/// The inverse of [`side_by_side`].
fn to_asn1(signature: &[u8], half: usize) -> Option<Vec<u8>> {
    let (r, s) = signature
        .split_at_checked(half)
        .filter(|(_, s)| s.len() == half)?;
    [UintRef::new(r).ok()?, UintRef::new(s).ok()?].to_der().ok()
}

/// Converts an ECDSA signature from ASN.1 to its two numbers side by side, each `half` bytes long.
fn side_by_side(signature: &[u8], half: usize) -> Option<Vec<u8>> {
    let numbers: x509_cert::der::Result<_> = SliceReader::new(signature).ok()?.sequence(|reader| {
        let (r, s) = (UintRef::decode(reader)?, UintRef::decode(reader)?);
        Ok([r, s].map(|number| number.as_bytes().to_vec()))
    });
    let mut out = Vec::with_capacity(2 * half);
    for number in numbers.ok()? {
        out.resize(out.len() + half.checked_sub(number.len())?, 0);
        out.extend(number);
    }
    Some(out)
}

impl Jwt {
    /// Reads the keys.
    ///
    /// # Errors
    /// If they cannot be read or do not fit the method.
    pub fn new(options: &JwtOptions) -> Result<Jwt, JwtError> {
        Ok(Jwt {
            method: options.method.clone(),
            keys: Keys::load(options)?,
            ttl: options.ttl,
            checked: Mutex::default(),
        })
    }

    /// A new token; `None` if this member has no private key.
    pub(crate) fn issue(&self, who: &Requester) -> Option<String> {
        let claims = json!({
            "username": who.user,
            "revision": who.revision,
            "exp": now().saturating_add(self.ttl.as_secs()),
        });
        let head = json!({ "alg": self.method, "typ": "JWT" });
        let message = [head, claims]
            .map(|part| BASE64.encode(part.to_string()))
            .join(".");
        let signature = self.keys.sign(message.as_bytes())?;
        Some(format!("{message}.{}", BASE64.encode(signature)))
    }

    /// The user of a token.
    pub(super) fn user(&self, token: &str) -> Result<Requester, AuthError> {
        let checked = || self.checked.lock().unwrap_or_else(PoisonError::into_inner);
        let known = checked().get(token).cloned();
        let claims = match known {
            Some(claims) => claims,
            None => {
                // The lock is free during this check, so other requests do not wait for it.
                let claims = self.check(token).ok_or(AuthError::InvalidToken)?;
                let mut checked = checked();
                if checked.len() >= MAX_CHECKED {
                    checked.clear();
                }
                checked.insert(token.to_owned(), claims.clone());
                claims
            }
        };
        match claims.expires > now() {
            true => Ok(Requester {
                user: claims.user,
                revision: claims.revision,
            }),
            false => Err(AuthError::InvalidToken),
        }
    }

    fn check(&self, token: &str) -> Option<Claims> {
        let (message, signature) = token.rsplit_once('.')?;
        let (head, claims) = message.split_once('.')?;
        let parse = |part: &str| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        // The token must not choose how it is checked.
        if parse(head)?.get("alg")?.as_str()? != self.method {
            return None;
        }
        if !self
            .keys
            .verify(message.as_bytes(), &BASE64.decode(signature).ok()?)
        {
            return None;
        }
        let claims = parse(claims)?;
        // Other programs may write whole numbers as 1.0.
        let number = |name| {
            let number = claims.get(name)?;
            number.as_u64().or_else(|| Some(number.as_f64()? as u64))
        };
        let time = |name, none| claims.get(name).map_or(Some(none), |_| number(name));
        (time("nbf", 0)? <= now()).then_some(())?;
        Some(Claims {
            user: claims.get("username")?.as_str()?.to_owned(),
            revision: number("revision")?,
            expires: time("exp", u64::MAX)?,
        })
    }
}

fn now() -> u64 {
    let now = quorate_env::wall_clock().duration_since(SystemTime::UNIX_EPOCH);
    now.map_or(0, |now| now.as_secs())
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair};

    use super::*;

    const ETCDS_TOKENS: &str = include_str!("fixtures/etcd-tokens");

    fn options(method: &str) -> JwtOptions {
        JwtOptions {
            method: method.to_owned(),
            public_key: None,
            private_key: None,
            ttl: Duration::from_secs(60),
        }
    }

    fn pem(dir: &TempDir, kind: &str, base64: &str) -> PathBuf {
        let file = dir.0.join(kind);
        std::fs::create_dir_all(&dir.0).expect("a directory");
        let text = format!("-----BEGIN {kind} KEY-----\n{base64}\n-----END {kind} KEY-----\n");
        std::fs::write(&file, text).expect("written");
        file
    }

    fn private(dir: &TempDir, key: impl AsRef<[u8]>) -> PathBuf {
        let key = base64::engine::general_purpose::STANDARD.encode(key);
        pem(dir, "PRIVATE", &key)
    }

    #[test]
    fn tokens_of_etcd_are_accepted() {
        let root = Requester {
            user: "root".to_owned(),
            revision: 4,
        };
        for line in ETCDS_TOKENS.lines().skip(1) {
            let [method, token, key] = line.split(' ').collect::<Vec<_>>()[..] else {
                panic!("three columns: {line}");
            };
            let dir = TempDir::new();
            let mut options = options(method);
            options.public_key = Some(pem(&dir, "PUBLIC", key));
            let jwt = Jwt::new(&options).expect("a key");
            assert_eq!(jwt.user(token), Ok(root.clone()), "{method}");
            assert_eq!(jwt.issue(&root), None, "it only checks tokens");
            let (message, signature) = token.rsplit_once('.').expect("three parts");
            let (head, claims) = message.split_once('.').expect("three parts");
            let other = BASE64.encode(r#"{"exp":9999999999,"revision":9,"username":"root"}"#);
            let none = BASE64.encode(r#"{"alg":"none"}"#);
            for forged in [
                format!("{head}.{other}.{signature}"),
                format!("{none}.{claims}."),
                format!("{message}."),
                format!("{token}AAAA"),
                message.to_owned(),
                String::new(),
            ] {
                assert_eq!(jwt.user(&forged), Err(AuthError::InvalidToken), "{forged}");
            }
        }
    }

    #[test]
    fn a_signed_token_holds_until_it_expires() {
        let random = SystemRandom::new();
        let ann = Requester {
            user: "ann".to_owned(),
            revision: 7,
        };
        let curve = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).expect("a key");
        let edwards = Ed25519KeyPair::generate_pkcs8(&random).expect("a key");
        for (method, key) in [
            ("ES256", curve.as_ref()),
            ("EdDSA", edwards.as_ref()),
            ("HS512", b"secret"),
        ] {
            let dir = TempDir::new();
            let mut options = options(method);
            options.private_key = Some(private(&dir, key));
            let jwt = Jwt::new(&options).expect("a key");
            // Signatures vary in length before they are padded.
            for _ in 0..50 {
                let token = jwt.issue(&ann).expect("a private key");
                assert_eq!(jwt.user(&token), Ok(ann.clone()), "{method}");
            }
            options.ttl = Duration::ZERO;
            let expired = Jwt::new(&options).expect("a key").issue(&ann).expect("a token");
            assert_eq!(jwt.user(&expired), Err(AuthError::InvalidToken), "{method}");
        }
    }

    #[test]
    fn a_token_expires_although_its_signature_is_cached() {
        let dir = TempDir::new();
        let mut options = options("HS256");
        (options.private_key, options.ttl) = (Some(private(&dir, "secret")), Duration::from_secs(86_400));
        let jwt = Jwt::new(&options).expect("a key");
        let ann = Requester {
            user: "ann".to_owned(),
            revision: 7,
        };
        let token = jwt.issue(&ann).expect("a private key");
        assert_eq!(jwt.user(&token), Ok(ann));
        // This has the same effect as waiting for a day.
        let mut checked = jwt.checked.lock().expect("not poisoned");
        checked.get_mut(&token).expect("it is cached").expires = now();
        drop(checked);
        assert_eq!(jwt.user(&token), Err(AuthError::InvalidToken));
    }

    /// Made by `openssl`: a private key in its traditional format, then the public key.
    const RSA_PKCS1: &str = include_str!("fixtures/rsa-pkcs1.pem");
    const P521: &str = include_str!("fixtures/p521.pem");

    #[test]
    fn keys_in_the_formats_of_etcd_sign_and_check_tokens() {
        let ann = Requester {
            user: "ann".to_owned(),
            revision: 7,
        };
        for (method, keys, other) in [("RS256", RSA_PKCS1, "ES512"), ("ES512", P521, "ES384")] {
            let dir = TempDir::new();
            std::fs::create_dir_all(&dir.0).expect("a directory");
            let file = dir.0.join("keys.pem");
            std::fs::write(&file, keys).expect("written");
            let mut options = options(method);
            (options.public_key, options.private_key) = (Some(file.clone()), Some(file));
            let token = Jwt::new(&options).expect(method).issue(&ann).expect("a token");
            options.private_key = None;
            assert_eq!(Jwt::new(&options).expect(method).user(&token), Ok(ann.clone()));
            options.method = other.to_owned();
            assert!(
                matches!(Jwt::new(&options), Err(JwtError::Kind { .. })),
                "{method} as {other}"
            );
        }
    }

    #[test]
    fn keys_that_do_not_fit_are_refused() {
        let why = |options: &JwtOptions| Jwt::new(options).expect_err("refused").to_string();
        assert!(why(&options("ES256K")).contains("unknown sign-method"));
        assert!(why(&options("RS256")).contains("requires priv-key"));
        let dir = TempDir::new();
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).expect("a key");
        let mut options = options("RS256");
        options.private_key = Some(private(&dir, &key));
        assert!(why(&options).contains("cannot be used with RS256"));
        options.method = "EdDSA".to_owned();
        let other = ETCDS_TOKENS
            .lines()
            .last()
            .expect("a line")
            .rsplit(' ')
            .next()
            .expect("a key");
        options.public_key = Some(pem(&dir, "PUBLIC", other));
        assert!(why(&options).contains("does not match priv-key"));
    }

    fn es256() -> Jwt {
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        let (dir, mut options) = (TempDir::new(), options("ES256"));
        options.private_key = Some(private(&dir, key.expect("a key")));
        Jwt::new(&options).expect("a key")
    }

    /// A token with a valid signature, whose second number has `padding` more leading zeros.
    fn signed(jwt: &Jwt, method: &str, not_before: u64, padding: usize) -> String {
        let claims = json!({ "username": "ann", "revision": 7, "nbf": not_before });
        let parts = [json!({ "alg": method }), claims];
        let message = parts.map(|part| BASE64.encode(part.to_string())).join(".");
        let mut signature = jwt.keys.sign(message.as_bytes()).expect("a private key");
        signature.splice(32..32, vec![0; padding]);
        format!("{message}.{}", BASE64.encode(signature))
    }

    #[test]
    fn a_valid_signature_does_not_excuse_another_method_a_later_start_or_padding() {
        let jwt = es256();
        assert!(jwt.user(&signed(&jwt, "ES256", now(), 0)).is_ok());
        for (method, not_before, padding) in [("ES384", 0, 0), ("ES256", now() + 86_400, 0), ("ES256", 0, 1)]
        {
            let user = jwt.user(&signed(&jwt, method, not_before, padding));
            assert_eq!(
                user,
                Err(AuthError::InvalidToken),
                "{method} {not_before} {padding}"
            );
        }
    }

    #[test]
    fn checked_tokens_are_remembered_up_to_a_limit() {
        let jwt = es256();
        let checked = || jwt.checked.lock().expect("not poisoned");
        let claims = jwt.check(&signed(&jwt, "ES256", 0, 0)).expect("valid");
        checked().extend((1..MAX_CHECKED).map(|n| (n.to_string(), claims.clone())));
        for (not_before, remembered) in [(1, MAX_CHECKED), (2, 1)] {
            jwt.user(&signed(&jwt, "ES256", not_before, 0)).expect("valid");
            assert_eq!(checked().len(), remembered);
        }
    }
}
