//! Which web pages may use the HTTP API. A browser sends the requests of any page that its user opens, even
//! to servers on the user's own machine and network, and names the page's origin in a header. Other clients
//! send no such header.

use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use quorate_admin::wire::{Failure, HTTP_PREFIX};
use quorate_member::Code;

use super::{TEXT, text};
use crate::config::ServerConfig;

/// The first segments of the paths that reveal no data. Monitors often send a browser's user agent to these.
const PUBLIC_PATHS: [&str; 6] = ["", "ui", "health", "livez", "readyz", "version"];

const FETCH_SITE: &str = "sec-fetch-site";

/// Why a browser's request is not served.
#[derive(Debug)]
pub(super) enum Refusal {
    /// It comes from a page of this other origin.
    Origin(String),
    /// It names this host, which may have been rebound to the server's address.
    Host(String),
    /// The same for a call of the console, which shows the reason.
    ConsoleHost(String),
}

/// Decides whether a request may be served. Returns the origin that the response must allow, if any.
/// `has_pages` says whether the port has the health checks and the console, rather than Consul's paths.
pub(super) fn check<B>(
    config: &ServerConfig,
    has_pages: bool,
    request: &Request<B>,
) -> Result<Option<HeaderValue>, Refusal> {
    let path = || if has_pages { request.uri().path() } else { "" };
    match page_origin(config, request) {
        PageOrigin::Allowed(origin) => Ok(Some(origin)),
        PageOrigin::Own => match rebound_host(config, request) {
            Some(host) if !is_public(path()) => Err(Refusal::Host(host)),
            _ => Ok(None),
        },
        // The console's files hold no data. A page that can load them can explain why its calls are refused.
        PageOrigin::Refused(_) if path().starts_with("/ui/") => Ok(None),
        PageOrigin::Refused(origin) if !path().starts_with(HTTP_PREFIX) => Err(Refusal::Origin(origin)),
        // The console is usually reached under a name that the member does not know, such as that of a load balancer.
        // It works there over HTTPS, which DNS rebinding cannot imitate.
        PageOrigin::Refused(_) if is_same_https_origin(request.headers()) => Ok(None),
        // Authentication does not make plain HTTP safe: a rebound page could guess passwords.
        PageOrigin::Refused(origin) => Err(match same_origin_host(request) {
            Some(host) => Refusal::ConsoleHost(host_name(host)),
            None => Refusal::Origin(origin),
        }),
    }
}

fn is_public(path: &str) -> bool {
    let first = path.split('/').nth(1);
    first.is_some_and(|first| PUBLIC_PATHS.contains(&first)) && !path.starts_with("//")
}

impl Refusal {
    pub fn into_response(self) -> Response {
        let why = match self {
            Refusal::Origin(origin) => {
                format!("cross-origin requests from {origin:?} are rejected; use --cors to allow them\n")
            }
            Refusal::Host(host) => {
                format!(
                    "browser requests for the host {host:?} are rejected; use --host-whitelist to allow them\n"
                )
            }
            Refusal::ConsoleHost(name) => {
                return quorate_console::http::failed(&Failure {
                    code: Code::PermissionDenied as u8,
                    message: format!(
                        "This member does not know the name `{name}`, so it cannot rule out a cross-origin attack by DNS \
                         rebinding. Start the members with `--host-whitelist={name}`, or open the console over HTTPS or by \
                         IP address."
                    ),
                });
            }
        };
        text(StatusCode::FORBIDDEN, TEXT, why)
    }
}

/// Who sends a request.
#[derive(Debug, PartialEq, Eq)]
enum PageOrigin {
    /// No page, or one of this server's own address. It needs no permission in the response.
    Own,
    /// A page of an allowed origin. The response names the origin, so that the browser lets the page read it.
    Allowed(HeaderValue),
    /// A page of this other origin.
    Refused(String),
}

/// Finds out who sends this request.
fn page_origin<B>(config: &ServerConfig, request: &Request<B>) -> PageOrigin {
    let Some(origin) = request.headers().get(header::ORIGIN) else {
        return PageOrigin::Own;
    };
    let name = String::from_utf8_lossy(origin.as_bytes()).into_owned();
    if config.cors.iter().any(|allowed| allowed == "*") {
        return PageOrigin::Allowed(HeaderValue::from_static("*"));
    }
    if config
        .cors
        .iter()
        .any(|allowed| allowed.eq_ignore_ascii_case(&name))
    {
        return PageOrigin::Allowed(origin.clone());
    }
    match same_origin_host(request) {
        Some(host) if is_known(config, host) => PageOrigin::Own,
        _ => PageOrigin::Refused(name),
    }
}

/// The host of a browser's request without an origin, if that host is not this server's. A page whose name was
/// rebound to this server's address sends `GET` without an origin, which matters where `GET` reads data. Other
/// clients may use any name, so this relies on the user agent.
fn rebound_host<B>(config: &ServerConfig, request: &Request<B>) -> Option<String> {
    let headers = request.headers();
    let agent = headers.get(header::USER_AGENT)?;
    // PowerShell sends no language, unlike a browser whose page has changed the user agent.
    let is_powershell = || {
        agent.to_str().is_ok_and(|agent| agent.contains("PowerShell/"))
            && !headers.contains_key(header::ACCEPT_LANGUAGE)
    };
    if !agent.as_bytes().starts_with(b"Mozilla/")
        || is_powershell()
        // Browsers send this header only over HTTPS or to the local host, and no page can set it.
        || headers.contains_key(FETCH_SITE)
        || config.cors.iter().any(|allowed| allowed == "*")
    {
        return None;
    }
    host(request)
        .filter(|host| !is_known(config, host))
        .map(str::to_owned)
}

/// Whether the browser says that a page from `https://` sends this request to its own origin. The browser has then
/// verified a certificate for that name, ours or a proxy's, which fails for a rebound name. Comparing `Origin` with
/// `Host` would not do: a proxy may change `Host`, and an HTTPS page can post a form to plain HTTP at the same host.
fn is_same_https_origin(headers: &HeaderMap) -> bool {
    let origin = headers.get(header::ORIGIN);
    origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https://"))
        && headers.get(FETCH_SITE).is_some_and(|site| site == "same-origin")
}

/// The host of the request, if the page that sends it is at the same host and port.
fn same_origin_host<B>(request: &Request<B>) -> Option<&str> {
    let origin = request.headers().get(header::ORIGIN)?.to_str().ok()?;
    let (_, page) = origin.split_once("://")?;
    host(request).filter(|host| !host.is_empty() && page.eq_ignore_ascii_case(host))
}

/// The `host:port` that the client asked for.
fn host<B>(request: &Request<B>) -> Option<&str> {
    let named = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    named.or_else(|| request.uri().authority().map(|authority| authority.as_str()))
}

/// The name or address in a URL or in `host:port`, in lower case.
fn host_name(at: &str) -> String {
    let at = at.split_once("://").map_or(at, |(_, rest)| rest);
    let port = at
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = port.map_or(at, |(name, _)| name);
    name.trim_matches(['[', ']']).to_ascii_lowercase()
}

/// Whether a page at this host is one of this server's. An attacker can give any name of their own the
/// address of this server, but no address and no name that is advertised here.
fn is_known(config: &ServerConfig, host: &str) -> bool {
    let name = host_name(host);
    let mut known = config.host_whitelist.iter().chain(&config.member.client_urls);
    name == "localhost"
        || name.parse::<std::net::IpAddr>().is_ok()
        || known.any(|at| at == "*" || host_name(at) == name)
}

/// Lets the browser show the response to a page of this origin.
pub(super) fn allow(headers: &mut HeaderMap, origin: HeaderValue) {
    let named = origin != "*";
    for (name, value) in [
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "accept, content-type, authorization",
        ),
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "POST, GET, OPTIONS, PUT, DELETE",
        ),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    if named {
        // Caches must not give the response to another page.
        headers.insert(header::VARY, HeaderValue::from_static("origin"));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_base::NodeId;

    use super::*;

    #[test]
    fn pages_of_other_origins_are_refused_unless_they_are_allowed() {
        let mut config = ServerConfig::new(NodeId(1), 1, BTreeMap::new(), "unused");
        config.member.client_urls = vec!["http://n1.example:2379".to_owned()];
        let sent = |config: &ServerConfig, origin: Option<&str>, host: &str| {
            let request = Request::post("/v3/kv/put").header(header::HOST, host);
            let request = origin
                .iter()
                .fold(request, |all, origin| all.header(header::ORIGIN, *origin));
            page_origin(config, &request.body(()).expect("a request"))
        };
        let refused = |origin: &str| PageOrigin::Refused(origin.to_owned());
        let own = "127.0.0.1:2379";
        assert_eq!(sent(&config, None, "evil.example"), PageOrigin::Own);
        for host in [own, "localhost:2379", "[::1]:2379", "n1.example:2379"] {
            assert_eq!(
                sent(&config, Some(&format!("http://{host}")), host),
                PageOrigin::Own,
                "{host}"
            );
        }
        for origin in ["http://evil.example", "null", "", "http://127.0.0.1:80"] {
            assert_eq!(sent(&config, Some(origin), own), refused(origin));
        }
        // The attacker's name leads to this server.
        let rebound = "http://evil.example:2379";
        assert_eq!(
            sent(&config, Some(rebound), "evil.example:2379"),
            refused(rebound)
        );
        config.cors = vec!["https://console.example".to_owned()];
        let console = HeaderValue::from_static("https://console.example");
        assert_eq!(
            sent(&config, Some("https://console.example"), own),
            PageOrigin::Allowed(console)
        );
        assert_eq!(sent(&config, Some(rebound), own), refused(rebound));
        config.cors = vec!["*".to_owned()];
        let all = HeaderValue::from_static("*");
        assert_eq!(sent(&config, Some(rebound), own), PageOrigin::Allowed(all));
    }
}
