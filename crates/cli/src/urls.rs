//! The URLs in etcd's flags. They have a scheme, a host and a port, and nothing else; or they name a socket
//! in the file system.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use quorate_server::Address;

/// `http://host:port` or `https://host:port`, and for servers `unix://path` or `unixs://path`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Url {
    /// `https` or `unixs`.
    pub tls: bool,
    /// `unix` or `unixs`.
    pub is_socket: bool,
    /// Host name or address, or the path of the socket. An IPv6 address is without its brackets.
    pub host: String,
    /// TCP port.
    pub port: u16,
}

/// What is wrong with a URL.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum UrlError {
    /// Another scheme, or none.
    #[error("{0:?}: the URL must start with http:// or https://")]
    Scheme(String),
    /// Not `host:port`.
    #[error("{0:?}: expected a URL of the form http://host:port")]
    Form(String),
    /// A host name where an address to listen on is needed.
    #[error("{0:?}: a listen URL requires an IP address or localhost, not a host name")]
    NoAddress(String),
}

impl Url {
    /// Parses the URL of a port. It accepts a final slash, as etcd does.
    pub fn parse(text: &str) -> Result<Url, UrlError> {
        match Url::parse_with_sockets(text)? {
            url if url.is_socket => Err(UrlError::Scheme(text.to_owned())),
            url => Ok(url),
        }
    }

    /// Parses any URL that a server may have.
    pub fn parse_with_sockets(text: &str) -> Result<Url, UrlError> {
        let url = text.trim();
        // etcd takes `unix:/path`, too.
        let short = || url.split_once(':').filter(|(_, path)| path.starts_with('/'));
        let (scheme, rest) = url.split_once("://").or_else(short).unwrap_or_default();
        let socket = |tls| match rest {
            "" => Err(UrlError::Form(text.to_owned())),
            path => Ok(Url {
                tls,
                is_socket: true,
                host: path.to_owned(),
                port: 0,
            }),
        };
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            "unix" => return socket(false),
            "unixs" => return socket(true),
            _ => return Err(UrlError::Scheme(text.to_owned())),
        };
        let form = || UrlError::Form(text.to_owned());
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let (host, port) = rest.rsplit_once(':').ok_or_else(form)?;
        let port = port.parse().map_err(|_| form())?;
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(v6) if v6.parse::<std::net::Ipv6Addr>().is_ok() => v6,
            Some(_) => return Err(form()),
            None if host.is_empty() || host.contains([':', '/', '@', '?', '#', ' ']) => return Err(form()),
            None => host,
        };
        Ok(Url {
            tls,
            is_socket: false,
            host: host.to_owned(),
            port,
        })
    }

    /// Parses a server's list of URLs, separated by commas. It must not be empty.
    pub fn parse_list(text: &str) -> Result<Vec<Url>, UrlError> {
        text.split(',').map(Url::parse_with_sockets).collect()
    }

    /// The address to bind.
    pub fn listen_address(&self) -> Result<Address, UrlError> {
        if self.is_socket {
            return Ok(Address::Unix(self.host.clone().into()));
        }
        let ip = match self.host.as_str() {
            "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            host => host.parse().map_err(|_| UrlError::NoAddress(self.to_string()))?,
        };
        Ok(Address::Tcp(SocketAddr::new(ip, self.port)))
    }

    /// Whether this is the "all interfaces" address. Nobody can connect to it from elsewhere.
    pub fn is_unspecified(&self) -> bool {
        self.host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
    }

    /// `host:port`, with brackets where needed.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// The `host:port` that etcd's client connects to, given an endpoint without its scheme. The client is more
/// lenient than the server: it ignores a path, allows brackets around any host, and takes an empty host for
/// this machine.
pub fn dial_address(endpoint: &str) -> String {
    let address = endpoint.split_once('/').map_or(endpoint, |(address, _)| address);
    let Some((host, port)) = address.rsplit_once(':') else {
        return endpoint.to_owned();
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    match bare.filter(|bare| !bare.contains(':')).unwrap_or(host) {
        "" => format!("localhost:{port}"),
        host => format!("{host}:{port}"),
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_socket {
            let scheme = if self.tls { "unixs" } else { "unix" };
            return write!(f, "{scheme}://{}", self.host);
        }
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_urls_are_printed_in_normal_form() {
        for (text, back) in [
            ("http://127.0.0.1:2379", "http://127.0.0.1:2379"),
            (" http://localhost:1/ ", "http://localhost:1"),
            ("http://[::1]:2379", "http://[::1]:2379"),
            ("HTTP://Host:1", "http://Host:1"),
            ("HTTPS://Host:1/", "https://Host:1"),
        ] {
            assert_eq!(Url::parse(text).unwrap().to_string(), back);
        }
        for text in [
            "http://a",
            "http://:1",
            "http://a:b",
            "http://a:1/x",
            "http://a:70000",
            "http://::1:1",
            "http://[a]:1",
        ] {
            assert_eq!(Url::parse(text), Err(UrlError::Form(text.to_owned())));
        }
        assert!(matches!(Url::parse("unixs://a:1"), Err(UrlError::Scheme(_))));
        for socket in ["unix://localhost:1", "unixs:///run/n1.sock"] {
            let url = Url::parse_with_sockets(socket).unwrap();
            assert_eq!(url.to_string(), socket);
            assert!(matches!(url.listen_address(), Ok(Address::Unix(_))));
        }
        let short = Url::parse_with_sockets("unix:/run/n1.sock").unwrap();
        assert_eq!(short.to_string(), "unix:///run/n1.sock");
        assert!(matches!(
            Url::parse_with_sockets("unix://"),
            Err(UrlError::Form(_))
        ));
        assert!(matches!(Url::parse("127.0.0.1:2379"), Err(UrlError::Scheme(_))));
        assert!(matches!(Url::parse_list(""), Err(UrlError::Scheme(_))));
    }

    #[test]
    fn listening_needs_an_address() {
        let listen = |text| Url::parse(text).unwrap().listen_address();
        assert_eq!(listen("http://localhost:1").unwrap().to_string(), "127.0.0.1:1");
        assert_eq!(listen("http://[::]:1").unwrap().to_string(), "[::]:1");
        assert!(matches!(
            listen("http://example.org:1"),
            Err(UrlError::NoAddress(_))
        ));
        assert!(Url::parse("http://0.0.0.0:1").unwrap().is_unspecified());
    }
}
