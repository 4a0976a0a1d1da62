//! Who may use the gateway. Every local user and every page in the browser can reach a loopback port, so the
//! gateway checks the request's host and origin, and `quorate ui` also requires a session.

use std::sync::{Mutex, PoisonError};

use axum::http::{HeaderMap, header};

/// The header in which the page sends its session. Unlike a cookie, it does not go to other ports of the host.
const SESSION_HEADER: &str = "x-quorate-session";

/// The one-time token and the session that it is exchanged for. The token appears in the terminal and in the
/// browser's history, so it must be worthless after its use.
#[derive(Debug)]
pub struct Access {
    token: Mutex<Option<String>>,
    session: String,
}

impl Access {
    /// Returns the token too.
    pub fn new() -> Result<(Access, String), getrandom::Error> {
        let token = secret()?;
        let access = Access {
            token: Mutex::new(Some(token.clone())),
            session: secret()?,
        };
        Ok((access, token))
    }

    /// The session, for the first caller with the right token.
    pub fn redeem(&self, given: &str) -> Option<&str> {
        let mut token = self.token.lock().unwrap_or_else(PoisonError::into_inner);
        token.take_if(|token| equal(token.as_bytes(), given.as_bytes()))?;
        Some(&self.session)
    }

    /// Whether a request has the session.
    pub fn admits(&self, headers: &HeaderMap) -> bool {
        let given = headers.get(SESSION_HEADER);
        given.is_some_and(|given| equal(self.session.as_bytes(), given.as_bytes()))
    }
}

fn secret() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// Compares in a time that does not depend on where the two differ.
fn equal(secret: &[u8], given: &[u8]) -> bool {
    let difference = secret.iter().zip(given).fold(0, |all, (a, b)| all | (a ^ b));
    secret.len() == given.len() && std::hint::black_box(difference) == 0
}

/// Whether the request names a loopback host, which defeats DNS rebinding, and comes from no other page than ours.
/// The port is not compared, since a tunnel may change it.
pub fn is_own_origin(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(header::HOST).and_then(|host| host.to_str().ok()) else {
        return false;
    };
    let with_port = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = with_port.map_or(host, |(name, _)| name);
    let origin = headers.get(header::ORIGIN);
    matches!(name, "127.0.0.1" | "localhost" | "[::1]")
        && origin.is_none_or(|origin| *origin == format!("http://{host}"))
}
