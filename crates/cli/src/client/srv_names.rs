//! The names that servers found by `--discovery-srv` must prove with `--insecure-discovery=false`.
//!
//! DNS answers are not authenticated. If a certificate only had to match the host in an SRV record, a forged
//! record could send the client, and its password, to any host that has a certificate of its own (RFC 6125,
//! section 6.2.1). So the verified name is always the domain that the user gave, or a name below it.

use std::collections::BTreeMap;

use crate::urls::Url;

/// Maps each host outside `domain` to `domain`. The other hosts are verified by their own names.
///
/// etcdctl 3.4 verifies every host against the domain. etcdctl 3.7 configures the same, but its gRPC library
/// replaces the name with the host's. Certificates within the domain that work with 3.7 thus work here.
pub fn required(endpoints: &[String], domain: &str) -> BTreeMap<String, String> {
    let domain = domain.trim_end_matches('.').to_ascii_lowercase();
    let suffix = format!(".{domain}");
    // The same parser has produced the endpoints, so these are the hosts that are dialed.
    let urls = endpoints.iter().filter_map(|endpoint| Url::parse(endpoint).ok());
    let outside = urls.filter(|url| !url.host.to_ascii_lowercase().ends_with(&suffix));
    // As in a URL, an IPv6 address has brackets.
    let host = |url: Url| {
        if url.host.contains(':') {
            format!("[{}]", url.host)
        } else {
            url.host
        }
    };
    outside.map(|url| (host(url), domain.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_outside_the_domain_must_prove_the_domain() {
        for (host, is_outside) in [
            ("n1.example.org", false),
            ("N1.Zone.Example.ORG", false),
            ("n1.other.org", true),
            ("badexample.org", true),
            ("example.org.other.org", true),
            ("10.0.0.1", true),
            ("[::1]", true),
        ] {
            let names = required(&[format!("https://{host}:2379")], "Example.org.");
            assert_eq!(
                names.get(host).map(String::as_str),
                is_outside.then_some("example.org"),
                "{host}"
            );
        }
    }
}
