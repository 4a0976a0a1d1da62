//! The identities of a connection, and how a client adds one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::{BufMut, Bytes};
use quorate_kv::zookeeper::Id;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use subtle::ConstantTimeEq;

use crate::jute::put_string;

/// Every write carries the identities into the log.
const MAX_BYTES: usize = 16 << 10;

/// A check compares each identity with each entry of an ACL.
const MAX_IDENTITIES: usize = 32;

/// How much of a `digest` name the audit log shows.
const MAX_CLAIMED_BYTES: usize = 64;

/// The secrets with which a member authenticates clients.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Credentials {
    /// The `digest` identity that passes all ACLs, as `user:hash`.
    pub super_digest: Option<String>,
    /// The passwords for SASL DIGEST-MD5, by user.
    pub sasl_users: BTreeMap<String, String>,
    /// When a client must prove an identity before it uses the tree.
    pub are_required: Required,
}

/// When clients without a verified identity are refused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Required {
    /// While the cluster has authentication enabled.
    #[default]
    WithAuthentication,
    /// Also while it is disabled.
    Always,
    /// As in ZooKeeper, only ACLs protect nodes.
    Never,
}

impl Required {
    /// Whether they are refused in this state of the cluster.
    pub fn applies(self, is_auth_enabled: bool) -> bool {
        match self {
            Required::WithAuthentication => is_auth_enabled,
            Required::Always => true,
            Required::Never => false,
        }
    }
}

/// The value of `--zookeeper-require-auth`, which is empty if the flag is not set.
impl fmt::Display for Required {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Required::WithAuthentication => "",
            Required::Always => "true",
            Required::Never => "false",
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("sasl_users", &self.sasl_users.keys())
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Identities(pub Arc<[Id]>);

impl Identities {
    /// Whether the server has verified one. Anybody can claim a `digest` identity.
    pub fn has_verified(&self) -> bool {
        self.0
            .iter()
            .any(|id| matches!(&id.scheme[..], b"sasl" | b"x509" | b"super"))
    }

    /// Handles an `auth` request. Returns whether it succeeded. Any password gives a `digest` identity.
    pub fn authenticate(&mut self, scheme: &[u8], secret: &[u8], credentials: &Credentials) -> bool {
        match scheme {
            b"digest" => {
                let id = [user_of(secret), b":", hash_of(secret).as_bytes()].concat();
                let is_super = credentials
                    .super_digest
                    .as_ref()
                    .is_some_and(|known| known.as_bytes().ct_eq(&id).into());
                self.add(Id::new("digest", id), is_super)
            }
            // The transport has supplied these.
            b"ip" | b"x509" => self.0.iter().any(|id| id.scheme == scheme),
            _ => false,
        }
    }

    /// Returns false if the connection has too many identities.
    pub fn add(&mut self, id: Id, is_super: bool) -> bool {
        let mut ids = self.0.to_vec();
        for id in is_super
            .then(|| Id::new("super", Bytes::new()))
            .into_iter()
            .chain([id])
        {
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        let fits = ids.len() <= MAX_IDENTITIES
            && ids.iter().map(|id| id.scheme.len() + id.id.len()).sum::<usize>() <= MAX_BYTES;
        if fits {
            self.0 = ids.into();
        }
        fits
    }

    /// The identities other than the address, as `scheme:name` with commas between them. They have no hash of a password.
    /// Anybody can claim `digest` names, so those are cut and come last.
    pub fn user(&self) -> Option<String> {
        let name = |id: &Id| {
            let mut name = &id.id[..];
            if id.scheme == "digest" {
                name = user_of(&id.id);
                // A secret without a colon is its own user, and may be a password.
                if id.id.ends_with(hash_of(name).as_bytes()) {
                    name = b"";
                }
                name = &name[..name.len().min(MAX_CLAIMED_BYTES)];
            }
            String::from_utf8_lossy(&[&id.scheme[..], b":", name].concat()).into_owned()
        };
        let mut ids = Vec::from_iter(self.0.iter().filter(|id| id.scheme != "ip"));
        ids.sort_by_key(|id| id.scheme == "digest");
        let names = Vec::from_iter(ids.into_iter().map(name));
        (!names.is_empty()).then(|| names.join(","))
    }

    /// Appends the reply to `whoAmI`.
    pub fn put_description(&self, out: &mut Vec<u8>) {
        out.put_i32(self.0.len() as i32);
        for id in self.0.iter() {
            put_string(out, &id.scheme);
            put_string(
                out,
                if id.scheme == "digest" {
                    user_of(&id.id)
                } else {
                    &id.id
                },
            );
        }
    }
}

fn user_of(digest: &[u8]) -> &[u8] {
    digest.split(|byte| *byte == b':').next().unwrap_or_default()
}

fn hash_of(secret: &[u8]) -> String {
    BASE64_STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, secret))
}
