//! Peer URLs, which operators write, and the peer addresses that the replicated membership stores.

/// A member as the cluster was founded with it, or as it was found when this member joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub name: String,
    /// Where its peers reach it, as URLs, in order of preference.
    pub peer_urls: Vec<String>,
}

/// A peer URL as members know each other's addresses: `host:port`, and `https://host:port` over TLS. The URL
/// of a socket in the file system stays as it is.
pub fn peer_address(url: &str) -> String {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    if scheme.starts_with("unix") {
        return url.to_owned();
    }
    let address = rest.split('/').next().unwrap_or_default();
    match scheme.eq_ignore_ascii_case("https") {
        true => format!("https://{address}"),
        false => address.to_owned(),
    }
}

/// The peer URL of such an address.
pub fn peer_url(address: &str) -> String {
    match address.contains("://") {
        true => address.to_owned(),
        false => format!("http://{address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_addresses_are_cut_from_urls() {
        for (url, address) in [
            ("http://127.0.0.1:2380", "127.0.0.1:2380"),
            ("http://[::1]:2380/", "[::1]:2380"),
            ("https://n1.example:2380", "https://n1.example:2380"),
            ("unix://run/n1.sock", "unix://run/n1.sock"),
        ] {
            assert_eq!(peer_address(url), address);
            assert_eq!(peer_address(&peer_url(address)), address);
        }
    }
}
