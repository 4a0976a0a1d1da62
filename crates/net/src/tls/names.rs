//! Subject alternative names and name constraints, and their syntax as far as Go checks it. webpki compares the names
//! with the constraints. It refuses a name if that name, or a constraint of its type, is one that it cannot read.

use std::net::{IpAddr, Ipv6Addr};

use super::x509::{Fields, first, is_made_of, oid, split, tag, values};

/// The tag and the contents of a `GeneralName`.
pub(super) type Name<'a> = (u8, &'a [u8]);

const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
const IP: u8 = 0x87;

/// Whether Go knows this type of name.
pub(super) fn is_known(name: &Name<'_>) -> bool {
    matches!(name.0, EMAIL | DNS | URI | IP)
}

/// The names in a `subjectAltName`, valid or not. `None` if it is not a list.
pub(super) fn listed(extension: &[u8]) -> Option<Vec<Name<'_>>> {
    values(first(tag::SEQUENCE, extension)?)
}

/// The host name or IP address, if this name is one.
pub(super) fn host((kind, name): Name<'_>) -> Option<String> {
    match kind {
        DNS => ascii(name).map(str::to_owned),
        IP => {
            let v4 = <[u8; 4]>::try_from(name).map(IpAddr::from);
            let ip = v4.or_else(|_| <[u8; 16]>::try_from(name).map(IpAddr::from));
            ip.ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}

/// Whether `nameConstraints` has only an empty list of permitted names. That could mean any name or none.
pub(super) fn permits_empty_list(extension: &[u8]) -> bool {
    matches!(
        first(tag::SEQUENCE, extension),
        Some([0xa0, 0] | [0xa0, 0, 0xa1, 0])
    )
}

/// The names in a `subjectAltName`, unless one is malformed.
pub(super) fn alternative(extension: &[u8]) -> Option<Vec<Name<'_>>> {
    let is_valid = |&(kind, name): &Name<'_>| match kind {
        EMAIL | DNS => name.is_ascii(),
        URI => ascii(name).and_then(uri_host).is_some(),
        IP => matches!(name.len(), 4 | 16),
        _ => true,
    };
    listed(extension).filter(|names| names.iter().all(is_valid))
}

/// The permitted and the excluded names in `nameConstraints`, unless there is none or one is malformed.
pub(super) fn constraints(extension: &[u8]) -> Option<Vec<Name<'_>>> {
    let subtrees = match values(first(tag::SEQUENCE, extension)?)?[..] {
        [(0xa0, permitted), (0xa1, excluded)] => [values(permitted)?, values(excluded)?].concat(),
        [(0xa0 | 0xa1, either)] => values(either)?,
        _ => return None,
    };
    let base = |(outer, subtree)| {
        let (kind, name, _distances) = split(subtree).filter(|_| outer == tag::SEQUENCE)?;
        Some((kind, name))
    };
    let names = subtrees.into_iter().map(base).collect::<Option<Vec<_>>>()?;
    let is_suffix = |name: &str| name != "." && is_domain(name.strip_prefix('.').unwrap_or(name));
    let is_valid = |&(kind, name): &Name<'_>| match kind {
        EMAIL if name.contains(&b'@') => ascii(name).is_some_and(is_mailbox),
        EMAIL | DNS => ascii(name).is_some_and(is_suffix),
        URI => ascii(name).is_some_and(|name| is_suffix(name) && name.parse::<IpAddr>().is_err()),
        IP => {
            let mask = name[name.len() / 2..].iter();
            let bits = mask.flat_map(|byte| (0..8).map(move |bit| (byte << bit) < 0x80));
            matches!(name.len(), 8 | 32) && bits.is_sorted()
        }
        _ => true,
    };
    (!names.is_empty() && names.iter().all(is_valid)).then_some(names)
}

/// Whether a path, from the leaf upwards, has no name below a constraint that lacks a valid domain. Go demands
/// that of each name, even if only other types of name are constrained.
pub(super) fn are_comparable(path: &[Fields<'_>]) -> bool {
    let constrains = |cert: &Fields<'_>| {
        let names = cert.extension(oid::NAME_CONSTRAINTS).and_then(constraints);
        names.is_some_and(|names| names.iter().any(is_known))
    };
    let is_host = |host: &str| {
        !host.is_empty() && is_domain(host) && !host.contains([':', '[']) && host.parse::<IpAddr>().is_err()
    };
    let below = &path[..path.iter().rposition(constrains).unwrap_or(0)];
    let names = below
        .iter()
        .filter_map(|cert| alternative(cert.extension(oid::SUBJECT_ALT_NAME)?));
    names.flatten().all(|(kind, name)| match kind {
        EMAIL => ascii(name).is_some_and(is_mailbox),
        DNS => ascii(name).is_some_and(is_domain),
        URI => ascii(name).and_then(uri_host).is_some_and(is_host),
        _ => true,
    })
}

fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// RFC 5321, section 4.1.2, with backslash escapes also outside quotes.
fn is_mailbox(address: &str) -> bool {
    let is_quoted = address.starts_with('"');
    let (mut rest, mut local) = (address[usize::from(is_quoted)..].chars(), String::new());
    loop {
        match rest.next() {
            Some('\\') => local.extend(rest.next()),
            Some('"') if is_quoted => {
                return !local.contains(['\0', '\r', '\n'])
                    && rest.as_str().strip_prefix('@').is_some_and(is_domain);
            }
            Some('@') if !is_quoted => {
                return !local.split('.').any(str::is_empty) && is_domain(rest.as_str());
            }
            Some(next) if is_quoted || is_made_of([next as u8], b"!#$%&'*+-./=?^_`{|}~") => local.push(next),
            _ => return false,
        }
    }
}

/// The host of a URI reference without its port, which is empty if there is none. `None` if the URI is malformed.
fn uri_host(uri: &str) -> Option<&str> {
    let has_valid_escapes = |text: &str| {
        let is_hex = |digits: &str| digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        text.split('%')
            .skip(1)
            .all(|rest| rest.get(..2).is_some_and(is_hex))
    };
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.contains(|c: char| c.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let mut rest = uri.split('?').next()?;
    if let Some((scheme, after)) = rest.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        if !scheme.starts_with(|c: char| c.is_ascii_alphabetic()) || !is_made_of(scheme, b"+-.") {
            return None;
        }
        // What follows the scheme in a URI such as `urn:uuid:1` is opaque.
        rest = if after.starts_with('/') { after } else { "" };
    }
    let authority = rest.strip_prefix("//").unwrap_or_default().split('/').next()?;
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (host, port) = address
        .rsplit_once(':')
        .filter(|_| !address.ends_with(']'))
        .unwrap_or((address, ""));
    let is_host = match host.strip_prefix('[') {
        Some(literal) => literal
            .strip_suffix(']')?
            .split("%25")
            .next()?
            .parse::<Ipv6Addr>()
            .is_ok(),
        None => is_made_of(host.replace("%25", ""), b"!\"$&'()*+,-.:;<=>]_~"),
    };
    let is_valid = is_host
        && is_domain(address)
        && port.bytes().all(|digit| digit.is_ascii_digit())
        && is_made_of(user, b"!$%&'()*+,-.:;=@_~")
        && has_valid_escapes(rest);
    is_valid.then_some(host)
}
