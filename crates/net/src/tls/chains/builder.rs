//! Encodes certificates from raw fields, so that each field can be wrong. The output is deterministic.

use std::sync::LazyLock;

use p256::ecdsa::signature::hazmat::PrehashSigner;
use ring::digest::{self, Algorithm};
use ring::signature::{Ed25519KeyPair, KeyPair};

pub const HOST: &str = "n1.members.test";
pub const COMMON_NAME: &str = "leaf";

// The last arcs of the extensions under 2.5.29.
pub const SUBJECT_KEY_ID: u8 = 14;
pub const KEY_USAGE: u8 = 15;
pub const ALT_NAMES: u8 = 17;
pub const BASIC_CONSTRAINTS: u8 = 19;
pub const NAME_CONSTRAINTS: u8 = 30;
pub const CRL_POINTS: u8 = 31;
pub const POLICIES: u8 = 32;
pub const POLICY_MAPPINGS: u8 = 33;
pub const AUTHORITY_KEY_ID: u8 = 35;
pub const POLICY_CONSTRAINTS: u8 = 36;
pub const EXTENDED_KEY_USAGE: u8 = 37;
pub const INHIBIT_ANY_POLICY: u8 = 54;
pub const UNKNOWN: u8 = 99;

pub const NULL: &[u8] = &[5, 0];
pub const TRUE: &[u8] = &[1, 1, 0xff];
pub const ANY_USAGE: &[u8] = &[6, 4, 0x55, 0x1d, 37, 0];
pub const ANY_POLICY: &[u8] = &[6, 4, 0x55, 0x1d, 32, 0];
pub const POLICY_A: &[u8] = &[6, 2, 0x2a, 1];
pub const POLICY_B: &[u8] = &[6, 2, 0x2a, 2];

pub fn der(tag: u8, contents: impl AsRef<[u8]>) -> Vec<u8> {
    let contents = contents.as_ref();
    let header = match u16::try_from(contents.len()).unwrap().to_be_bytes() {
        [0, short @ ..0x80] => vec![tag, short],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    [&header, contents].concat()
}

pub fn sequence(elements: &[&[u8]]) -> Vec<u8> {
    der(0x30, elements.concat())
}

pub fn bit_string(bytes: &[u8]) -> Vec<u8> {
    der(3, [&[0], bytes].concat())
}

/// An attribute of a name. The common name has the arc 3, the organization 10.
pub fn attribute(arc: u8, value: &[u8]) -> Vec<u8> {
    sequence(&[&[6, 3, 0x55, 4, arc], value])
}

pub fn name(common_name: &str) -> Vec<u8> {
    sequence(&[&der(0x31, attribute(3, &der(0x0c, common_name)))])
}

pub fn dns(name: &str) -> Vec<u8> {
    der(0x82, name)
}

pub fn policies(ids: &[&[u8]]) -> Vec<u8> {
    der(
        0x30,
        ids.iter().flat_map(|id| sequence(&[id])).collect::<Vec<_>>(),
    )
}

pub fn utc(time: &str) -> Vec<u8> {
    der(0x17, time)
}

pub fn generalized(time: &str) -> Vec<u8> {
    der(0x18, time)
}

/// A key pair, derived from a number.
#[derive(Clone, Copy)]
pub enum Key {
    Ed25519(u8),
    /// The key is always the same. It signs with this hash function.
    P256(&'static Algorithm),
}

static ED25519: LazyLock<Vec<Ed25519KeyPair>> = LazyLock::new(|| {
    let pair = |n| Ed25519KeyPair::from_seed_unchecked(&[n; 32]).unwrap();
    (0..=u8::MAX).map(pair).collect()
});
static P256: LazyLock<p256::ecdsa::SigningKey> =
    LazyLock::new(|| p256::ecdsa::SigningKey::from_slice(&[1; 32]).unwrap());

pub fn p256_public_key(compress: bool) -> Vec<u8> {
    let point = P256.verifying_key().to_sec1_point(compress);
    let algorithm = sequence(&[&rustls::pki_types::alg_id::ECDSA_P256]);
    sequence(&[&algorithm, &bit_string(point.as_bytes())])
}

impl Key {
    pub fn signature_algorithm(self) -> Vec<u8> {
        let id: &[u8] = match self {
            Key::Ed25519(_) => &[0x2b, 0x65, 0x70],
            Key::P256(hash) => match hash.output_len() {
                20 => &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1],
                32 => &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2],
                _ => &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4],
            },
        };
        sequence(&[&der(6, id)])
    }

    pub fn public(self) -> Vec<u8> {
        let Key::Ed25519(n) = self else {
            return p256_public_key(false);
        };
        let key = ED25519[usize::from(n)].public_key();
        sequence(&[&self.signature_algorithm(), &bit_string(key.as_ref())])
    }

    pub fn sign(self, message: &[u8]) -> Vec<u8> {
        match self {
            Key::Ed25519(n) => ED25519[usize::from(n)].sign(message).as_ref().to_vec(),
            Key::P256(hash) => {
                let hash = digest::digest(hash, message);
                let signature: p256::ecdsa::Signature = P256.sign_prehash(hash.as_ref()).unwrap();
                signature.to_der().as_bytes().to_vec()
            }
        }
    }
}

#[derive(Clone)]
pub struct Extension {
    pub id: Vec<u8>,
    pub critical: bool,
    pub value: Vec<u8>,
}

/// The fields of a certificate, each with its tag and length.
#[derive(Clone)]
pub struct Cert {
    /// Empty in version 1.
    pub version: Vec<u8>,
    pub serial: Vec<u8>,
    /// The signature algorithm inside and outside the signed part.
    pub algorithms: [Vec<u8>; 2],
    pub issuer: Vec<u8>,
    pub not_before: Vec<u8>,
    pub not_after: Vec<u8>,
    pub subject: Vec<u8>,
    pub public_key: Vec<u8>,
    pub after_public_key: Vec<u8>,
    pub extensions: Vec<Extension>,
    pub signer: Key,
    /// What the signature covers, if that is not these fields.
    pub signed: Option<Vec<u8>>,
    /// Changes the finished certificate.
    pub damage: fn(&mut Vec<u8>),
}

impl Cert {
    /// A self-signed certificate of version 3 without extensions.
    pub fn new(common_name: &str, key: u8) -> Cert {
        let signer = Key::Ed25519(key);
        Cert {
            version: der(0xa0, [2, 1, 2]),
            serial: der(2, [1, key]),
            algorithms: [signer.signature_algorithm(), signer.signature_algorithm()],
            issuer: name(common_name),
            not_before: utc("200101000000Z"),
            not_after: generalized("21200101000000Z"),
            subject: name(common_name),
            public_key: signer.public(),
            after_public_key: Vec::new(),
            extensions: Vec::new(),
            signer,
            signed: None,
            damage: |_| {},
        }
    }

    pub fn authority(common_name: &str, key: u8) -> Cert {
        Cert::new(common_name, key).with(BASIC_CONSTRAINTS, true, sequence(&[TRUE]))
    }

    pub fn into_version_1(mut self) -> Cert {
        self.version.clear();
        self.extensions.clear();
        self
    }

    pub fn with(mut self, arc: u8, critical: bool, value: Vec<u8>) -> Cert {
        self.set(arc, critical, value);
        self
    }

    /// Adds or replaces an extension.
    pub fn set(&mut self, arc: u8, critical: bool, value: Vec<u8>) {
        self.remove(arc);
        self.add(&[0x55, 0x1d, arc], critical, value);
    }

    pub fn add(&mut self, id: &[u8], critical: bool, value: Vec<u8>) {
        let id = id.to_vec();
        self.extensions.push(Extension { id, critical, value });
    }

    pub fn remove(&mut self, arc: u8) {
        self.extensions.retain(|other| other.id != [0x55, 0x1d, arc]);
    }

    pub fn sign_with(&mut self, key: Key) {
        self.signer = key;
        self.algorithms = [key.signature_algorithm(), key.signature_algorithm()];
    }

    /// Fixes the signature, so that later changes are forgeries.
    pub fn seal(&mut self) -> &mut Cert {
        self.signed = Some(self.signed_part());
        self
    }

    fn signed_part(&self) -> Vec<u8> {
        let encode = |extension: &Extension| {
            let critical = if extension.critical { TRUE } else { &[] };
            sequence(&[&der(6, &extension.id), critical, &der(4, &extension.value)])
        };
        let mut extensions = self.extensions.iter().map(encode).collect::<Vec<_>>().concat();
        if !extensions.is_empty() {
            extensions = der(0xa3, sequence(&[&extensions]));
        }
        sequence(&[
            &self.version,
            &self.serial,
            &self.algorithms[0],
            &self.issuer,
            &sequence(&[&self.not_before, &self.not_after]),
            &self.subject,
            &self.public_key,
            &self.after_public_key,
            &extensions,
        ])
    }

    pub fn encode(&self) -> Vec<u8> {
        let fields = self.signed_part();
        let signature = self.signer.sign(self.signed.as_ref().unwrap_or(&fields));
        let mut cert = sequence(&[&fields, &self.algorithms[1], &bit_string(&signature)]);
        (self.damage)(&mut cert);
        cert
    }
}

/// The number of the key of every leaf.
pub const LEAF_KEY: u8 = 0;

/// Certificates from the leaf upwards. The last one is trusted, and the others are presented.
#[derive(Clone)]
pub struct Chain {
    pub certs: Vec<Cert>,
    /// The trusted certificate is presented too, as it must be if it is the leaf.
    pub presents_all: bool,
    /// Presented directly after the leaf.
    pub extra: Vec<Cert>,
    /// Trusted too, and first in the CA file.
    pub also_trusted: Vec<Cert>,
}

impl Chain {
    /// Lets each of these self-signed certificates issue the previous one.
    pub fn new(mut certs: Vec<Cert>) -> Chain {
        for at in 1..certs.len() {
            certs[at - 1].issuer = certs[at].subject.clone();
            certs[at - 1].signer = certs[at].signer;
        }
        Chain {
            presents_all: certs.len() == 1,
            certs,
            extra: Vec::new(),
            also_trusted: Vec::new(),
        }
    }

    /// The presented and the trusted certificates.
    pub fn encode(&self) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let mut presented: Vec<_> = self.certs.iter().map(Cert::encode).collect();
        let mut trusted: Vec<_> = self.also_trusted.iter().map(Cert::encode).collect();
        trusted.extend(presented.last().cloned());
        if !self.presents_all {
            presented.pop();
        }
        presented.splice(1..1, self.extra.iter().map(Cert::encode));
        (presented, trusted)
    }
}
