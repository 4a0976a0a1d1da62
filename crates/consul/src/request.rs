//! [`Request`]: the decoded URL, token and body, and the options that all reads share.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::num::IntErrorKind;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{self, HeaderMap, Method, header};
use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use quorate_member::budget::Link;
use quorate_member::units::parse_duration;
use quorate_member::{Caller, Consul, QueryOptions};

use crate::body::Content;
use crate::error::{Error, bad_request, invalid};
use crate::text::{Quoted, is_unprintable};
use crate::{Frontend, Peer};

const DEFAULT_WAIT: Duration = Duration::from_secs(300);
const MAX_WAIT: Duration = Duration::from_secs(600);
const MAX_PARAMETERS: usize = 64;
/// The parameters that clients may add to any request.
const COMMON: [&str; 12] = [
    "dc",
    "ns",
    "partition",
    "token",
    "pretty",
    "index",
    "wait",
    "stale",
    "max_stale",
    "consistent",
    "leader",
    "cached",
];

/// What Go escapes in a query.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

pub(crate) struct Request {
    pub frontend: Frontend,
    pub link: Arc<Link>,
    pub caller: Caller,
    /// The client behind a load balancer. It only tells instances apart, and grants nothing.
    pub forwarded_for: Option<IpAddr>,
    pub method: Method,
    pub path: Bytes,
    parameters: Vec<(Bytes, Bytes)>,
    pub body: Content,
    /// A header that selects a feature of Consul Enterprise, and that feature.
    scope_header: Option<(&'static str, &'static str)>,
}

/// `None` if an escape is invalid.
fn unescape(text: &[u8]) -> Option<Bytes> {
    let is_valid = |rest: &[u8]| {
        rest.first_chunk::<2>()
            .is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit))
    };
    let mut escapes = text.split(|byte| *byte == b'%').skip(1);
    escapes.all(is_valid).then(|| percent_decode(text).collect())
}

fn parameters(query: &str) -> Option<Vec<(Bytes, Bytes)>> {
    let decode = |text: &str| unescape(text.replace('+', " ").as_bytes());
    let pairs = query.split('&').filter(|pair| !pair.is_empty());
    let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs
        .map(|(name, value)| decode(name).zip(decode(value)))
        .collect()
}

fn header_token(headers: &HeaderMap) -> Option<&[u8]> {
    let own = headers.get("x-consul-token").map(|token| token.as_bytes());
    own.filter(|token| !token.is_empty()).or_else(|| {
        let (scheme, token) = headers
            .get(header::AUTHORIZATION)?
            .as_bytes()
            .split_at_checked(7)?;
        scheme
            .eq_ignore_ascii_case(b"bearer ")
            .then(|| token.trim_ascii())
    })
}

fn forwarded_for(headers: &HeaderMap) -> Option<IpAddr> {
    headers
        .get("x-forwarded-for")?
        .to_str()
        .ok()?
        .split(',')
        .next()?
        .trim()
        .parse()
        .ok()
}

impl Request {
    /// The body is read first, so that the connection stays usable after any error.
    pub async fn receive(
        frontend: Frontend,
        peer: Peer,
        request: http::Request<Body>,
    ) -> Result<Request, Error> {
        let (parts, body) = request.into_parts();
        let awaits_continue = parts.headers.contains_key(header::EXPECT);
        let body = Content::receive(&frontend.handle, &peer.link, body, awaits_continue).await?;
        // A query may block for minutes, and must not keep memory for a body that it ignores.
        let body = if parts.method == Method::PUT {
            body
        } else {
            Content::empty()
        };
        let path = unescape(parts.uri.path().as_bytes());
        let path = path.ok_or_else(|| bad_request("Invalid escape in the path"))?;
        if path
            .utf8_chunks()
            .any(|chunk| chunk.valid().contains(is_unprintable))
        {
            return Err(bad_request("Unprintable character in the path"));
        }
        let query = parts.uri.query().unwrap_or_default();
        if query.split('&').nth(MAX_PARAMETERS).is_some() {
            return Err(bad_request(format!(
                "More than {MAX_PARAMETERS} query parameters"
            )));
        }
        let parameters = parameters(query);
        let mut request = Request {
            frontend,
            link: peer.link,
            caller: Caller::default(),
            forwarded_for: forwarded_for(&parts.headers),
            method: parts.method,
            path,
            parameters: parameters.ok_or_else(|| invalid("Invalid escape in the query"))?,
            body,
            scope_header: [
                ("X-Consul-Namespace", "Namespaces"),
                ("X-Consul-Partition", "Partitions"),
            ]
            .into_iter()
            .find(|(name, _)| parts.headers.get(*name).is_some_and(|value| !value.is_empty())),
        };
        let token = request.nonempty("token").map(|token| &token[..]);
        let token = token.or_else(|| header_token(&parts.headers));
        request.caller.credentials.token = token.map(|token| String::from_utf8_lossy(token).into());
        request.caller.address = peer.address.map(|address| address.ip());
        Ok(request)
    }

    pub fn handle(&self) -> &Arc<Consul> {
        &self.frontend.handle
    }

    /// The first parameter with this name.
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.parameters
            .iter()
            .find_map(|(other, value)| (other == name).then_some(value))
    }

    /// Switches count by their presence, whatever their value.
    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn nonempty(&self, name: &str) -> Option<&Bytes> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// All values of a parameter.
    pub fn texts(&self, name: &str) -> impl Iterator<Item = String> {
        let named = self.parameters.iter().filter(move |(other, _)| other == name);
        named.map(|(_, value)| String::from_utf8_lossy(value).into_owned())
    }

    /// The first value of a parameter that is not empty.
    pub fn text(&self, name: &str) -> Option<String> {
        self.texts(name).find(|text| !text.is_empty())
    }

    /// Checks the scope, and refuses all but the common and the `supported` parameters.
    pub fn check_parameters(&self, supported: &[&str]) -> Result<(), Error> {
        for (name, value) in &self.parameters {
            let asks_nothing = value.is_empty() && (name == "filter" || name == "near");
            if !asks_nothing && !COMMON.iter().chain(supported).any(|known| name == known) {
                return Err(bad_request(format!(
                    "Quorate does not support the parameter {} in this request",
                    Quoted(name)
                )));
            }
        }
        self.check_scope()
    }

    /// A parameter that must be an unsigned number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, Error> {
        let parse = |value: &Bytes| {
            let text = String::from_utf8_lossy(value);
            let why = match text.parse::<u64>() {
                Ok(number) if !text.starts_with('+') => return Ok(number),
                Err(error) if *error.kind() == IntErrorKind::PosOverflow => "value out of range",
                _ => "invalid syntax",
            };
            Err(invalid(format!(
                "strconv.ParseUint: parsing {}: {why}",
                Quoted(value)
            )))
        };
        self.get(name).map(parse).transpose()
    }

    /// Fails if several of these parameters are present.
    pub fn check_exclusive(&self, names: &[&str]) -> Result<(), Error> {
        if names.iter().filter(|name| self.has(name)).count() <= 1 {
            return Ok(());
        }
        let mut sorted: Vec<_> = self
            .parameters
            .iter()
            .filter(|(name, _)| name != "token")
            .collect();
        sorted.sort_by_key(|(name, _)| name);
        Err(bad_request(format!(
            "Conflicting flags: {}",
            encode_query(sorted)
        )))
    }

    /// The URL of this request with another path.
    pub fn location(&self, path: &[u8]) -> String {
        let mark = if self.parameters.is_empty() { "" } else { "?" };
        format!(
            "{}{mark}{}",
            percent_encode(path, PATH),
            encode_query(&self.parameters)
        )
    }

    /// Refuses a request that is meant for other data than this cluster's.
    pub fn check_scope(&self) -> Result<(), Error> {
        if let Some((name, feature)) = self.scope_header {
            return Err(bad_request(format!(
                "Bad request: Invalid header: {name:?} - {feature} is a Consul Enterprise feature"
            )));
        }
        for (name, feature) in [("ns", "Namespaces"), ("partition", "Partitions")] {
            if self.nonempty(name).is_some() {
                return Err(bad_request(format!(
                    "Bad request: Invalid query parameter: {name:?} - {feature} is a Consul Enterprise feature"
                )));
            }
        }
        match self.nonempty("dc") {
            Some(name) if *name != self.frontend.options.datacenter => Err(invalid("No path to datacenter")),
            _ => Ok(()),
        }
    }

    /// The consistency mode, and how long to block.
    pub fn query_options(&self) -> Result<QueryOptions, Error> {
        let duration = |text: &Bytes| parse_duration(&String::from_utf8_lossy(text)).ok();
        let positive = |nanos: i64| {
            u64::try_from(nanos)
                .ok()
                .filter(|nanos| *nanos > 0)
                .map(Duration::from_nanos)
        };
        let max_stale = self.nonempty("max_stale").map(|text| {
            let malformed = || bad_request(format!("Invalid max_stale value {}", Quoted(text)));
            duration(text).ok_or_else(malformed)
        });
        let max_stale = max_stale.transpose()?.and_then(positive);
        let stale = self.has("stale") || max_stale.is_some();
        for (mode, is_set) in [("stale", stale), ("cached", self.has("cached"))] {
            if is_set && self.has("consistent") {
                return Err(bad_request(format!(
                    "Cannot specify ?{mode} with ?consistent, conflicting semantics."
                )));
            }
        }
        let wait = self
            .nonempty("wait")
            .map(|text| duration(text).ok_or_else(|| bad_request("Invalid wait time")));
        let wait = wait
            .transpose()?
            .and_then(positive)
            .unwrap_or(DEFAULT_WAIT)
            .min(MAX_WAIT);
        let index = self.nonempty("index").map_or(Ok(None), |_| self.number("index"));
        let index = index.map_err(|_| bad_request("Invalid index"))?.unwrap_or(0);
        let is_too_stale = max_stale.is_some_and(|max| self.handle().time_without_leader() > Some(max));
        Ok(QueryOptions {
            stale: stale && !is_too_stale,
            index,
            wait: if index == 0 { wait } else { with_jitter(wait) },
        })
    }
}

fn encode_query<'a>(parameters: impl IntoIterator<Item = &'a (Bytes, Bytes)>) -> String {
    let pair = |(name, value): &(Bytes, Bytes)| {
        format!("{}={}", percent_encode(name, QUERY), percent_encode(value, QUERY))
    };
    parameters
        .into_iter()
        .map(pair)
        .collect::<Vec<_>>()
        .join("&")
        .replace("%20", "+")
}

/// Adds up to a sixteenth, so that queries that began together do not time out together.
fn with_jitter(wait: Duration) -> Duration {
    wait + wait / 16 * u32::from(RandomState::new().hash_one(()) as u8) / 256
}
