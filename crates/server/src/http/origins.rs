//! Which web pages may use the HTTP API. A browser sends the requests of any page that its user opens, even
//! to servers on the user's own machine and network, and names the page's origin in a header. Other clients
//! send no such header.

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Request, Uri, header};

use crate::config::ServerConfig;

/// Who sends a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PageOrigin {
    /// No page, or one of this server's own address. It needs no permission in the response.
    Own,
    /// A page of an allowed origin. The response names the origin, so that the browser lets the page read it.
    Allowed(HeaderValue),
    /// A page of this other origin.
    Refused(String),
}

/// Finds out who sends this request.
pub(super) fn page_origin<B>(config: &ServerConfig, request: &Request<B>) -> PageOrigin {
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
    let host = host(request.headers(), request.uri()).unwrap_or_default();
    let page = name.split_once("://").map_or("", |(_, host)| host);
    match !host.is_empty() && page.eq_ignore_ascii_case(&host) && is_known(config, &host) {
        true => PageOrigin::Own,
        false => PageOrigin::Refused(name),
    }
}

/// The host of a browser's request without an origin, if that host is not this server's. A page whose name was
/// rebound to this server's address sends `GET` without an origin, which matters where `GET` reads data. Other
/// clients may use any name, so this relies on the user agent.
pub(super) fn rebound_host<B>(config: &ServerConfig, request: &Request<B>) -> Option<String> {
    let agent = request.headers().get(header::USER_AGENT)?;
    // PowerShell sends no language, unlike a browser whose page has changed the user agent.
    let is_powershell = agent.to_str().is_ok_and(|agent| agent.contains("PowerShell/"))
        && !request.headers().contains_key(header::ACCEPT_LANGUAGE);
    if !agent.as_bytes().starts_with(b"Mozilla/")
        || is_powershell
        || request.headers().contains_key(header::ORIGIN)
        || config.cors.iter().any(|allowed| allowed == "*")
    {
        return None;
    }
    host(request.headers(), request.uri()).filter(|host| !is_known(config, host))
}

/// Whether the browser says that a page from `https://` sends this request to its own origin. The browser has then
/// verified a certificate for that name, ours or a proxy's, which fails for a rebound name. Comparing `Origin` with
/// `Host` would not do: a proxy may change `Host`, and an HTTPS page can post a form to plain HTTP at the same host.
pub(super) fn is_same_https_origin(headers: &HeaderMap) -> bool {
    let origin = headers.get(header::ORIGIN);
    origin.is_some_and(|origin| origin.as_bytes().starts_with(b"https://"))
        && headers
            .get("sec-fetch-site")
            .is_some_and(|site| site == "same-origin")
}

/// The host name of the request, if the page that sends it is at the same host and port.
pub(super) fn same_origin_name(request: &Parts) -> Option<String> {
    let (_, page) = request
        .headers
        .get(header::ORIGIN)?
        .to_str()
        .ok()?
        .split_once("://")?;
    let host = host(&request.headers, &request.uri)?;
    (!host.is_empty() && page.eq_ignore_ascii_case(&host)).then(|| host_name(&host))
}

/// The `host:port` that the client asked for.
fn host(headers: &HeaderMap, uri: &Uri) -> Option<String> {
    let named = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let named = named.or_else(|| uri.authority().map(|authority| authority.as_str()));
    named.map(str::to_owned)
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
    let mut known = config.host_whitelist.iter().chain(&config.advertise_clients);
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
        config.advertise_clients = vec!["http://n1.example:2379".to_owned()];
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
