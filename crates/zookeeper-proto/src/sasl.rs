//! The server's side of SASL DIGEST-MD5 (RFC 2831), without a security layer. ZooKeeper uses none either.

use std::collections::BTreeMap;

use md5::{Digest, Md5};
use subtle::ConstantTimeEq;

/// The realm that ZooKeeper's clients expect.
const REALM: &str = "zk-sasl-md5";

/// The RFC's limit for a response.
const MAX_RESPONSE_BYTES: usize = 4096;

/// Why SASL authentication failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SaslError {
    /// No users are configured.
    #[error("no SASL users are configured; see --zookeeper-jaas-file")]
    NotConfigured,
    /// The client began with a token, as Kerberos does.
    #[error("the only supported mechanism is DIGEST-MD5; Kerberos is not supported")]
    Mechanism,
    /// The response is not valid, or not expected now.
    #[error("the client's response is malformed")]
    Malformed,
    /// The user does not exist or has another password.
    #[error("wrong user name or password")]
    Rejected,
}

#[derive(Debug)]
pub(crate) struct Sasl {
    nonce: [u8; 16],
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    New,
    Challenged,
    /// A nonce is used once.
    Done,
}

impl Sasl {
    pub fn new(nonce: [u8; 16]) -> Sasl {
        let state = State::New;
        Sasl { nonce, state }
    }

    /// Returns the token to send, and the user's name once it is verified.
    pub fn step(
        &mut self,
        token: &[u8],
        users: &BTreeMap<String, String>,
    ) -> Result<(String, Option<String>), SaslError> {
        let nonce = hex(&self.nonce);
        match std::mem::replace(&mut self.state, State::Done) {
            State::New if !token.is_empty() => Err(SaslError::Mechanism),
            State::New if users.is_empty() => Err(SaslError::NotConfigured),
            State::New => {
                self.state = State::Challenged;
                Ok((
                    format!(
                        "realm=\"{REALM}\",nonce=\"{nonce}\",qop=\"auth\",charset=utf-8,algorithm=md5-sess"
                    ),
                    None,
                ))
            }
            State::Challenged => {
                verify(token, &nonce, users).map(|(proof, user)| (format!("rspauth={proof}"), Some(user)))
            }
            State::Done => Err(SaslError::Malformed),
        }
    }
}

/// Returns the server's proof and the user.
fn verify(
    response: &[u8],
    nonce: &str,
    users: &BTreeMap<String, String>,
) -> Result<(String, String), SaslError> {
    let text = str::from_utf8(response)
        .ok()
        .filter(|text| text.len() <= MAX_RESPONSE_BYTES);
    let directives = text.and_then(directives).ok_or(SaslError::Malformed)?;
    let optional = |name| directives.get(name).map(String::as_str);
    let required = |name| optional(name).ok_or(SaslError::Malformed);
    let (user, cnonce, uri) = (
        required("username")?,
        required("cnonce")?,
        required("digest-uri")?,
    );
    let (count, realm) = (required("nc")?, optional("realm").unwrap_or_default());
    if required("nonce")? != nonce || count != "00000001" || optional("qop").is_some_and(|qop| qop != "auth")
    {
        return Err(SaslError::Malformed);
    }
    let authorized = optional("authzid");
    let password = users
        .get(user)
        .filter(|_| authorized.is_none_or(|id| id == user))
        .ok_or(SaslError::Rejected)?;

    let secret = Md5::digest([latin1(user), latin1(realm), latin1(password)].join(&b':'));
    let parts = [&secret[..], nonce.as_bytes(), cnonce.as_bytes()]
        .into_iter()
        .chain(authorized.map(str::as_bytes));
    let key = hex(&Md5::digest(parts.collect::<Vec<_>>().join(&b':')));
    let sign = |method| {
        let request = hex(&Md5::digest(format!("{method}:{uri}")));
        hex(&Md5::digest(format!(
            "{key}:{nonce}:{count}:{cnonce}:auth:{request}"
        )))
    };
    if sign("AUTHENTICATE")
        .as_bytes()
        .ct_eq(required("response")?.as_bytes())
        .into()
    {
        Ok((sign(""), user.to_owned()))
    } else {
        Err(SaslError::Rejected)
    }
}

/// Parses a list of `name=value` and `name="value"`. `None` if it is malformed or repeats a name.
fn directives(mut text: &str) -> Option<BTreeMap<String, String>> {
    let mut found = BTreeMap::new();
    loop {
        text = text.trim_start_matches([',', ' ', '\t', '\r', '\n']);
        if text.is_empty() {
            return Some(found);
        }
        let (name, rest) = text.split_once('=')?;
        let mut value = String::new();
        if let Some(quoted) = rest.trim_start().strip_prefix('"') {
            let mut chars = quoted.chars();
            loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => value.push(chars.next()?),
                    other => value.push(other),
                }
            }
            text = chars.as_str();
        } else {
            let (token, after) = rest.split_once(',').unwrap_or((rest, ""));
            value.push_str(token.trim());
            text = after;
        }
        if found.insert(name.trim().to_ascii_lowercase(), value).is_some() {
            return None;
        }
    }
}

/// The RFC hashes a string as ISO 8859-1 if that is possible, and otherwise as UTF-8.
fn latin1(text: &str) -> Vec<u8> {
    let narrow: Result<_, _> = text.chars().map(u8::try_from).collect();
    narrow.unwrap_or_else(|_| text.as_bytes().to_vec())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example in section 4 of the RFC.
    const RESPONSE: &str = "charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",\
        nc=00000001,cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",\
        response=d388dad90d4bbd760a152321f2143af7,qop=auth";

    fn users(password: &str) -> BTreeMap<String, String> {
        BTreeMap::from([("chris".to_owned(), password.to_owned())])
    }

    #[test]
    fn verifies_the_example_of_the_rfc() {
        let verified = verify(RESPONSE.as_bytes(), "OA6MG9tEQGm2hh", &users("secret"));
        assert_eq!(
            verified,
            Ok(("ea40f60335c427b5527b84dbabcdfffd".into(), "chris".into()))
        );
    }

    #[test]
    fn rejects_wrong_passwords_replays_and_truncated_responses() {
        let verified = verify(RESPONSE.as_bytes(), "OA6MG9tEQGm2hh", &users("other"));
        assert_eq!(verified, Err(SaslError::Rejected));
        assert_eq!(
            verify(RESPONSE.as_bytes(), "fresh", &users("secret")),
            Err(SaslError::Malformed)
        );
        for length in 0..RESPONSE.len() - ",qop=auth".len() {
            assert!(verify(&RESPONSE.as_bytes()[..length], "OA6MG9tEQGm2hh", &users("secret")).is_err());
        }
    }

    #[test]
    fn refuses_kerberos_and_a_server_without_users() {
        assert_eq!(
            Sasl::new([0; 16]).step(b"\x60\x82", &users("secret")),
            Err(SaslError::Mechanism)
        );
        assert_eq!(
            Sasl::new([0; 16]).step(b"", &BTreeMap::new()),
            Err(SaslError::NotConfigured)
        );
    }

    #[test]
    fn a_response_must_follow_the_rfc() {
        use SaslError::{Malformed, Rejected};
        // Each of these has the right signature for its authorization ID.
        let acting_as = |id, signature| {
            RESPONSE.replace("d388dad90d4bbd760a152321f2143af7", signature) + ",authzid=" + id
        };
        for (response, error) in [
            (RESPONSE.replace(",qop=auth", ""), None),
            (RESPONSE.replace("qop=auth", "qop=auth-int"), Some(Malformed)),
            (RESPONSE.replace("nc=00000001", "nc=00000002"), Some(Malformed)),
            (format!("{RESPONSE},Username=chris"), Some(Malformed)),
            (format!("{RESPONSE:4096}"), None),
            (format!("{RESPONSE:4097}"), Some(Malformed)),
            (acting_as("chris", "b1b19eb65cf78f4fa5b9fc515757b655"), None),
            (
                acting_as("super", "702a5310712bb54daedb835bfdb5dec7"),
                Some(Rejected),
            ),
        ] {
            let verified = verify(response.as_bytes(), "OA6MG9tEQGm2hh", &users("secret"));
            assert_eq!(verified.err(), error, "{response}");
        }
    }

    #[test]
    fn a_challenge_allows_one_attempt() {
        let (mut sasl, nonce) = (Sasl::new([0xab; 16]), "ab".repeat(16));
        let (challenge, user) = sasl.step(b"", &users("secret")).unwrap();
        assert!(challenge.contains(&nonce) && user.is_none(), "{challenge}");
        let guess = RESPONSE.replace("OA6MG9tEQGm2hh", &nonce);
        for error in [SaslError::Rejected, SaslError::Malformed] {
            assert_eq!(sasl.step(guess.as_bytes(), &users("secret")), Err(error));
        }
    }
}
