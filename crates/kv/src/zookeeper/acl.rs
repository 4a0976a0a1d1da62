//! Access control lists: which lists a client may set, and what they allow.

use core::net::IpAddr;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::ErrorCode;
use crate::codec::{DecodeError, Reader, put_bytes, put_int};

/// The bits of [`AclEntry::permissions`].
pub mod permission {
    /// Read the node's data and list its children.
    pub const READ: i32 = 1;
    /// Set its data.
    pub const WRITE: i32 = 2;
    /// Create children.
    pub const CREATE: i32 = 4;
    /// Delete children.
    pub const DELETE: i32 = 8;
    /// Set its ACL.
    pub const ADMIN: i32 = 16;
    /// All of these.
    pub const ALL: i32 = 31;
}

/// The size of the largest list that a client may set. Each change of a node or its children rewrites the list.
const MAX_BYTES: usize = 16 << 10;

/// An identity of a client, or a pattern for identities in an ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    /// `world`, `digest`, `ip`, `sasl` or `x509`; in a request also `auth`; as an identity also `super`.
    pub scheme: Bytes,
    /// Its meaning depends on the scheme.
    pub id: Bytes,
}

/// Grants permissions to the identities that match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AclEntry {
    /// A set of [`permission`] bits.
    pub permissions: i32,
    /// To whom.
    pub id: Id,
}

/// The list of a node, encoded. The default list, which allows everything to everyone, takes no bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acl(pub(super) Bytes);

impl Id {
    /// Creates an identity.
    pub fn new(scheme: &'static str, id: impl Into<Bytes>) -> Id {
        Id {
            scheme: scheme.into(),
            id: id.into(),
        }
    }

    /// The pattern that matches every client.
    pub fn anyone() -> Id {
        Id::new("world", "anyone")
    }

    fn is_anyone(&self) -> bool {
        self.scheme == "world" && self.id == "anyone"
    }

    /// Whether the client has proved this identity, so that the scheme `auth` stands for it.
    fn is_authenticated(&self) -> bool {
        matches!(&self.scheme[..], b"digest" | b"sasl" | b"x509")
    }

    fn is_valid_pattern(&self) -> bool {
        let Ok(id) = str::from_utf8(&self.id) else {
            return false;
        };
        match &self.scheme[..] {
            b"world" => self.is_anyone(),
            b"digest" => id.trim_end_matches(':').split(':').count() == 2,
            b"ip" => network(&self.id).is_some(),
            // A Kerberos principal, `service/host@REALM`, or any name without a realm.
            b"sasl" => id
                .split_once('@')
                .is_none_or(|(name, realm)| name.matches('/').count() <= 1 && !realm.contains(['@', '/'])),
            b"x509" => {
                id.is_empty()
                    || id
                        .split_once('=')
                        .is_some_and(|(attribute, _)| !attribute.is_empty())
            }
            _ => false,
        }
    }

    fn matches(&self, identity: &Id) -> bool {
        if self.scheme != identity.scheme {
            return false;
        }
        if self.scheme != "ip" {
            // As in ZooKeeper, the SASL user `super` matches every SASL entry.
            return self.id == identity.id || self.scheme == "sasl" && identity.id == "super";
        }
        let (Some((base, bits)), Some((address, _))) = (network(&self.id), network(&identity.id)) else {
            return false;
        };
        match (base, address) {
            (IpAddr::V4(base), IpAddr::V4(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros() >= bits
            }
            (IpAddr::V6(base), IpAddr::V6(address)) => {
                (base.to_bits() ^ address.to_bits()).leading_zeros() >= bits
            }
            _ => false,
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_bytes(out, &self.scheme);
        put_bytes(out, &self.id);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<Id, DecodeError> {
        Ok(Id {
            scheme: input.bytes("scheme")?,
            id: input.bytes("identity")?,
        })
    }
}

/// Parses `ADDRESS` or `ADDRESS/BITS`.
fn network(text: &[u8]) -> Option<(IpAddr, u32)> {
    let text = str::from_utf8(text).ok()?;
    let (address, bits) = text
        .split_once('/')
        .map_or((text, None), |(address, bits)| (address, Some(bits)));
    let address = if address.contains('.') {
        // Unlike the standard parser, ZooKeeper accepts leading zeros, and no dotted quad within an IPv6 address.
        let octets: Option<Vec<u8>> = address.split('.').map(|octet| octet.parse().ok()).collect();
        IpAddr::from(<[u8; 4]>::try_from(octets?).ok()?)
    } else {
        address.parse().ok()?
    };
    let all = if address.is_ipv4() { 32 } else { 128 };
    let bits = bits.map_or(Some(all), |bits| bits.parse().ok())?;
    (bits <= all).then_some((address, bits))
}

impl AclEntry {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_int(out, self.permissions.into());
        self.id.encode(out);
    }

    pub(super) fn decode(input: &mut Reader) -> Result<AclEntry, DecodeError> {
        Ok(AclEntry {
            permissions: input.int("permissions")? as i32,
            id: Id::decode(input)?,
        })
    }

    fn is_default(&self) -> bool {
        self.permissions == permission::ALL && self.id.is_anyone()
    }
}

impl Acl {
    /// A list of these entries, unchecked. As in ZooKeeper, an empty list allows everything.
    pub fn new(entries: &[AclEntry]) -> Acl {
        let mut out = Vec::new();
        if !matches!(entries, [only] if only.is_default()) {
            entries.iter().for_each(|entry| entry.encode(&mut out));
        }
        Acl(out.into())
    }

    /// Checks the list in a request, removes duplicates, and replaces the scheme `auth` by the client's identities.
    pub(super) fn resolve(requested: &[AclEntry], identities: &[Id]) -> Result<Acl, ErrorCode> {
        if matches!(requested, [only] if only.is_default()) {
            return Ok(Acl::default());
        }
        let (mut seen, mut entries, mut bytes) = (BTreeSet::new(), Vec::new(), 0);
        for entry in requested.iter().filter(|entry| seen.insert(*entry)) {
            let ids: Vec<&Id> = if entry.id.scheme == "auth" {
                identities.iter().filter(|id| id.is_authenticated()).collect()
            } else {
                Vec::from_iter(entry.id.is_valid_pattern().then_some(&entry.id))
            };
            bytes += ids
                .iter()
                .map(|id| id.scheme.len() + id.id.len() + 3)
                .sum::<usize>();
            if ids.is_empty() || bytes > MAX_BYTES {
                return Err(ErrorCode::InvalidAcl);
            }
            entries.extend(ids.into_iter().map(|id| AclEntry {
                permissions: entry.permissions,
                id: id.clone(),
            }));
        }
        if entries.is_empty() {
            return Err(ErrorCode::InvalidAcl);
        }
        Ok(Acl::new(&entries))
    }

    /// Checks the encoding of a stored list.
    pub(super) fn decode(bytes: Bytes) -> Result<Acl, DecodeError> {
        let mut input = Reader(bytes.clone());
        while !input.0.is_empty() {
            AclEntry::decode(&mut input)?;
        }
        Ok(Acl(bytes))
    }

    /// The size of the encoding, which is also a measure for the work of a check.
    pub fn size(&self) -> usize {
        self.0.len()
    }

    /// The entries, in order.
    pub fn entries(&self) -> impl Iterator<Item = AclEntry> {
        let default = self.0.is_empty().then(|| AclEntry {
            permissions: permission::ALL,
            id: Id::anyone(),
        });
        let mut input = Reader(self.0.clone());
        // The encoding is valid, so decoding fails only at its end.
        default
            .into_iter()
            .chain(std::iter::from_fn(move || AclEntry::decode(&mut input).ok()))
    }

    /// Whether a client with these identities has any of these permissions.
    pub fn allows(&self, permissions: i32, identities: &[Id]) -> bool {
        if self.0.is_empty() || identities.iter().any(|identity| identity.scheme == "super") {
            return true;
        }
        let applies = |id: &Id| id.is_anyone() || identities.iter().any(|identity| id.matches(identity));
        self.entries()
            .any(|entry| entry.permissions & permissions != 0 && applies(&entry.id))
    }

    /// Like [`allows`](Acl::allows), as a result.
    pub fn check(&self, permissions: i32, identities: &[Id]) -> Result<(), ErrorCode> {
        self.allows(permissions, identities)
            .then_some(())
            .ok_or(ErrorCode::NoAuth)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_follow_zookeepers_syntax() {
        for (scheme, id) in [
            ("ip", "010.0.0.001/8"),
            ("ip", "fe80::/10"),
            ("sasl", "a/b@R"),
            ("sasl", "a/b/c"),
        ] {
            assert!(Id::new(scheme, id).is_valid_pattern(), "{id}");
        }
        for (scheme, id) in [
            ("ip", "::ffff:10.0.0.1"),
            ("ip", "10.0.0"),
            ("sasl", "a/b/c@R"),
            ("sasl", "a@b/c"),
        ] {
            assert!(!Id::new(scheme, id).is_valid_pattern(), "{id}");
        }
        assert!(Id::new("ip", "010.0.0.001").matches(&Id::new("ip", "10.0.0.1")));
    }

    #[test]
    fn the_sasl_user_super_matches_only_sasl_entries() {
        let user = Id::new("sasl", "super");
        assert!(Id::new("sasl", "other").matches(&user));
        assert!(!Id::new("digest", "super:hash").matches(&user));
    }

    /// Parses a list of `scheme:id`.
    fn ids(list: &'static str) -> Vec<Id> {
        let parts = list.split_whitespace().map(|id| id.split_once(':').unwrap());
        parts.map(|(scheme, id)| Id::new(scheme, id)).collect()
    }

    fn grant(permissions: i32, ids: Vec<Id>) -> Vec<AclEntry> {
        ids.into_iter().map(|id| AclEntry { permissions, id }).collect()
    }

    #[test]
    fn a_requested_list_is_validated_deduplicated_and_expanded() {
        let valid = "world:anyone digest:u:h ip:10.0.0.1/32 ip:::1/128 sasl:u@R x509: x509:CN=u";
        let proved = "digest:u:h sasl:u x509:CN=u";
        for bits in [permission::READ, permission::ALL] {
            for (requested, client, stored) in [
                (valid, "", Some(valid)),
                ("world:anyone", "", Some("world:anyone")),
                ("sasl:anyone", "", Some("sasl:anyone")),
                ("sasl:b sasl:a sasl:b", "", Some("sasl:b sasl:a")),
                ("auth:", proved, Some(proved)),
                ("auth:", "ip:10.0.0.1 sasl:u super:", Some("sasl:u")),
                ("sasl:u auth:", "ip:10.0.0.1", None),
                ("", proved, None),
            ] {
                let acl = Acl::resolve(&grant(bits, ids(requested)), &ids(client));
                let expected = stored
                    .map(|list| grant(bits, ids(list)))
                    .ok_or(ErrorCode::InvalidAcl);
                assert_eq!(
                    acl.map(|acl| Vec::from_iter(acl.entries())),
                    expected,
                    "{requested}"
                );
            }
        }
        for invalid in
            ids("world:u digest:u digest:u: digest:u:h:x ip:10.0.0.1/33 ip:::1/129 x509:u x509:=u super:")
        {
            let list = grant(permission::ALL, vec![Id::anyone(), invalid]);
            assert_eq!(Acl::resolve(&list, &[]), Err(ErrorCode::InvalidAcl), "{list:?}");
        }
    }

    #[test]
    fn a_list_takes_at_most_16_kib_and_the_default_takes_nothing() {
        let size = |ids| Acl::resolve(&grant(permission::ALL, ids), &[]).map(|acl| acl.size());
        assert_eq!(size(ids("world:anyone world:anyone")), Ok(0));
        // Each entry takes 16 bytes.
        let mut users = Vec::from_iter((0..1024).map(|n| Id::new("sasl", format!("{n:09}"))));
        assert_eq!(size(users.clone()), Ok(16 << 10));
        users[0].id = "0123456789".into();
        assert_eq!(size(users), Err(ErrorCode::InvalidAcl));
    }

    #[test]
    fn a_truncated_list_does_not_decode() {
        let acl = Acl::new(&grant(permission::READ, ids("sasl:u")));
        assert!((1..acl.size()).all(|length| Acl::decode(acl.0.slice(..length)).is_err()));
        assert_eq!(Acl::decode(acl.0.clone()), Ok(acl));
    }

    #[test]
    fn an_entry_grants_only_its_permissions_and_only_to_matching_identities() {
        use permission::{ADMIN, READ, WRITE};
        for (pattern, matching, others) in [
            ("world:anyone", "sasl:u ip:::1", ""),
            ("digest:u:h", "digest:u:h", "digest:u:x sasl:u:h"),
            ("sasl:anyone", "sasl:anyone sasl:super", "sasl:u x509:super"),
            ("x509:CN=u", "x509:CN=u", "x509:CN=v x509:super"),
            ("ip:10.0.0.2", "ip:10.0.0.2", "ip:10.0.0.3 sasl:10.0.0.2"),
            (
                "ip:10.0.0.0/8",
                "ip:10.0.0.0 ip:10.255.0.1",
                "ip:11.0.0.0 ip:a00::",
            ),
            ("ip:fe80::/10", "ip:fe80::1 ip:febf::", "ip:fec0:: ip:254.128.0.0"),
        ] {
            let acl = Acl::new(&[grant(WRITE, ids("digest:writer:h")), grant(READ, ids(pattern))].concat());
            let allowed = |id: &Id| {
                let client = [Id::new("digest", "stranger:h"), id.clone()];
                [READ, READ | ADMIN, WRITE].map(|wanted| acl.allows(wanted, &client))
            };
            for (list, expected) in [
                (matching, [true, true, false]),
                (others, [false; 3]),
                ("super:", [true; 3]),
            ] {
                for id in ids(list) {
                    assert_eq!(allowed(&id), expected, "{pattern} for {id:?}");
                }
            }
        }
    }
}
