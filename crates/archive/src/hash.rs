//! The archive's hash function, and the hash of a store's state. Both are part of the format.

use std::fmt;

use bytes::Bytes;
use quorate_kv::{RangeRequest, ReadView};
use ring::digest;

use crate::Error;

/// Bytes of keys and values that are read at a time.
const PAGE_BYTES: usize = 1 << 20;

/// The first half of a SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hash(pub(crate) u128);

impl Hash {
    pub(crate) fn parse(text: &str) -> Option<Hash> {
        u128::from_str_radix(text, 16).ok().map(Hash)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Hashes numbers as eight big-endian bytes, and byte strings after their length.
pub(crate) struct Hasher(digest::Context);

impl Hasher {
    pub(crate) fn new() -> Hasher {
        Hasher(digest::Context::new(&digest::SHA256))
    }

    pub(crate) fn number(&mut self, number: u64) -> &mut Hasher {
        self.0.update(&number.to_be_bytes());
        self
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Hasher {
        self.number(bytes.len() as u64).0.update(bytes);
        self
    }

    pub(crate) fn finish(self) -> Hash {
        let digest = self.0.finish();
        let half = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        Hash(u128::from_be_bytes(*half))
    }
}

/// The hash of the applied index, the revisions, the leases, the users and roles, and the live keys. It does
/// not depend on how the store is laid out, so later releases compute the same value.
///
/// # Errors
/// If the store cannot be read.
pub fn state_hash(view: &ReadView) -> Result<Hash, Error> {
    let contents = view.contents().map_err(Error::io)?;
    let mut hash = Hasher::new();
    hash.number(contents.applied.index.0)
        .number(contents.revision as u64)
        .number(contents.compacted.max(0) as u64);
    hash.number(contents.leases.len() as u64);
    for lease in &contents.leases {
        hash.number(lease.id as u64).number(lease.ttl as u64);
    }
    let auth = &contents.auth;
    hash.number(auth.enabled.into()).number(auth.revision);
    hash.number(auth.users.len() as u64);
    for user in &auth.users {
        let no_password = user.options.as_ref().is_some_and(|options| options.no_password);
        hash.bytes(&user.name)
            .bytes(&user.password)
            .number(no_password.into());
        hash.number(user.roles.len() as u64);
        for role in &user.roles {
            hash.bytes(role.as_bytes());
        }
    }
    hash.number(auth.roles.len() as u64);
    for role in &auth.roles {
        hash.bytes(&role.name).number(role.key_permission.len() as u64);
        for permission in &role.key_permission {
            hash.number(permission.perm_type as u64)
                .bytes(&permission.key)
                .bytes(&permission.range_end);
        }
    }
    let mut request = RangeRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        ..RangeRequest::default()
    };
    loop {
        let page = view.page_of_rows(&request, PAGE_BYTES).map_err(Error::io)?;
        for kv in &page.kvs {
            hash.bytes(&kv.key).bytes(&kv.value);
            for number in [kv.create_revision, kv.mod_revision, kv.version, kv.lease] {
                hash.number(number as u64);
            }
        }
        match page.kvs.last() {
            Some(last) if page.more => request.key = [&last.key[..], &[0]].concat().into(),
            _ => return Ok(hash.finish()),
        }
    }
}
