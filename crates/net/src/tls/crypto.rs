//! The cryptography for TLS and for signed tokens: ring, plus RustCrypto for what etcd accepts and ring lacks.
//! That is the curve P-521, and SHA-512 signatures on P-256 and P-384. This file only connects those crates to
//! rustls.

use std::sync::Arc;

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use p521::elliptic_curve::sec1::ToSec1Point;
use p521::elliptic_curve::zeroize::Zeroizing;
use ring::digest::{self, SHA256, SHA384, SHA512};
use ring::rand::{SecureRandom, SystemRandom};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, WebPkiSupportedAlgorithms,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, NamedGroup, PeerMisbehaved, SignatureAlgorithm, SignatureScheme};
use webpki::ring as algs;
use x509_cert::der::Tag;

use super::x509;

/// The key exchange groups that are cheap to compute. Nearly every client offers one of them.
pub(super) static FAST_GROUPS: [&dyn SupportedKxGroup; 2] = [X25519, SECP256R1];

/// The provider with all algorithms and key exchange groups.
pub(super) fn provider() -> CryptoProvider {
    #[allow(
        deprecated,
        reason = "it lacks post-quantum key exchange; the provider that has it takes a minute to build"
    )]
    let ring = rustls::crypto::ring::default_provider();
    CryptoProvider {
        kx_groups: [&FAST_GROUPS[..], &[SECP384R1, &P521Group]].concat(),
        signature_verification_algorithms: ALGORITHMS,
        ..ring
    }
}

/// The algorithm that checks signatures of a scheme, on the one curve that the scheme names.
pub fn verification_algorithm(
    scheme: SignatureScheme,
) -> Option<&'static dyn SignatureVerificationAlgorithm> {
    let (_, algorithms) = ALGORITHMS.mapping.iter().find(|(known, _)| *known == scheme)?;
    algorithms.first().copied()
}

/// In `mapping`, the first algorithm is that of TLS 1.3. In TLS 1.2 an ECDSA scheme names only the hash.
pub(super) static ALGORITHMS: WebPkiSupportedAlgorithms = WebPkiSupportedAlgorithms {
    all: &[
        algs::ECDSA_P256_SHA256,
        algs::ECDSA_P256_SHA384,
        &P256_SHA512,
        algs::ECDSA_P384_SHA256,
        algs::ECDSA_P384_SHA384,
        &P384_SHA512,
        &P521_SHA256,
        &P521_SHA384,
        &P521_SHA512,
        algs::ED25519,
        algs::RSA_PSS_2048_8192_SHA256_LEGACY_KEY,
        algs::RSA_PSS_2048_8192_SHA384_LEGACY_KEY,
        algs::RSA_PSS_2048_8192_SHA512_LEGACY_KEY,
        algs::RSA_PKCS1_2048_8192_SHA256,
        algs::RSA_PKCS1_2048_8192_SHA384,
        algs::RSA_PKCS1_2048_8192_SHA512,
        algs::RSA_PKCS1_2048_8192_SHA256_ABSENT_PARAMS,
        algs::RSA_PKCS1_2048_8192_SHA384_ABSENT_PARAMS,
        algs::RSA_PKCS1_2048_8192_SHA512_ABSENT_PARAMS,
    ],
    mapping: {
        use SignatureScheme as S;
        &[
            (
                S::ECDSA_NISTP384_SHA384,
                &[algs::ECDSA_P384_SHA384, algs::ECDSA_P256_SHA384, &P521_SHA384],
            ),
            (
                S::ECDSA_NISTP256_SHA256,
                &[algs::ECDSA_P256_SHA256, algs::ECDSA_P384_SHA256, &P521_SHA256],
            ),
            (
                S::ECDSA_NISTP521_SHA512,
                &[&P521_SHA512, &P256_SHA512, &P384_SHA512],
            ),
            (S::ED25519, &[algs::ED25519]),
            (S::RSA_PSS_SHA512, &[algs::RSA_PSS_2048_8192_SHA512_LEGACY_KEY]),
            (S::RSA_PSS_SHA384, &[algs::RSA_PSS_2048_8192_SHA384_LEGACY_KEY]),
            (S::RSA_PSS_SHA256, &[algs::RSA_PSS_2048_8192_SHA256_LEGACY_KEY]),
            (S::RSA_PKCS1_SHA512, &[algs::RSA_PKCS1_2048_8192_SHA512]),
            (S::RSA_PKCS1_SHA384, &[algs::RSA_PKCS1_2048_8192_SHA384]),
            (S::RSA_PKCS1_SHA256, &[algs::RSA_PKCS1_2048_8192_SHA256]),
        ]
    },
};

static P256_SHA512: Ecdsa = Ecdsa(Curve::P256, &SHA512, alg_id::ECDSA_SHA512);
static P384_SHA512: Ecdsa = Ecdsa(Curve::P384, &SHA512, alg_id::ECDSA_SHA512);
static P521_SHA256: Ecdsa = Ecdsa(Curve::P521, &SHA256, alg_id::ECDSA_SHA256);
static P521_SHA384: Ecdsa = Ecdsa(Curve::P521, &SHA384, alg_id::ECDSA_SHA384);
static P521_SHA512: Ecdsa = Ecdsa(Curve::P521, &SHA512, alg_id::ECDSA_SHA512);

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

/// ECDSA verification: the curve, the hash function, and the identifier of signatures with that function.
#[derive(Debug)]
struct Ecdsa(Curve, &'static digest::Algorithm, AlgorithmIdentifier);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.1, message);
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    key.verify_prehash(
                        hash.as_ref(),
                        &$curve::ecdsa::Signature::from_der(signature)?,
                    )
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => alg_id::ECDSA_P256,
            Curve::P384 => alg_id::ECDSA_P384,
            Curve::P521 => alg_id::ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.2
    }
}

/// A private key as a signer. `None` if its type or size is not supported.
pub(super) fn signing_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let by_ring = rustls::crypto::ring::sign::any_supported_type(key).ok();
    by_ring.or_else(|| Some(Arc::new(P521Key::parse(key)?)))
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl P521Key {
    fn parse(key: &PrivateKeyDer<'_>) -> Option<P521Key> {
        let sec1 = match key {
            PrivateKeyDer::Sec1(key) => key.secret_sec1_der(),
            PrivateKeyDer::Pkcs8(key) => {
                let [_version, algorithm, key, ..] = x509::elements(key.secret_pkcs8_der())?[..] else {
                    return None;
                };
                if x509::contents(Tag::Sequence, algorithm)? != alg_id::ECDSA_P521.as_ref() {
                    return None;
                }
                x509::contents(Tag::OctetString, key)?
            }
            _ => return None,
        };
        let secret = x509::contents(Tag::OctetString, x509::elements(sec1)?.get(1)?)?;
        // Old encoders drop a leading zero. Anything shorter is a key on another curve.
        if secret.len() < P521_BYTES - 1 {
            return None;
        }
        p521::ecdsa::SigningKey::from_slice(secret).ok().map(P521Key)
    }
}

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&self.scheme())
            .then(|| Box::new(self.clone()) as _)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&alg_id::ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signed: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signed.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}

/// The length of a P-521 scalar or coordinate.
const P521_BYTES: usize = 66;

/// Ephemeral Diffie-Hellman on P-521.
#[derive(Debug)]
struct P521Group;

struct P521Exchange {
    secret: p521::SecretKey,
    public: Vec<u8>,
}

impl SupportedKxGroup for P521Group {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut bytes = Zeroizing::new([0; P521_BYTES]);
        let filled = SystemRandom::new().fill(&mut bytes[..]);
        filled.map_err(|_| Error::FailedToGetRandomBytes)?;
        // 521 random bits are outside the range of scalars with a probability of about 2^-260.
        bytes[0] &= 1;
        let secret = p521::SecretKey::from_slice(&bytes[..]).map_err(|_| Error::FailedToGetRandomBytes)?;
        let public = secret.public_key().to_sec1_point(false).as_bytes().to_vec();
        Ok(Box::new(P521Exchange { secret, public }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}

impl ActiveKeyExchange for P521Exchange {
    fn complete(self: Box<Self>, peer: &[u8]) -> Result<SharedSecret, Error> {
        // TLS allows only uncompressed points. Parsing checks that the point is on the curve.
        let is_uncompressed = peer.len() == self.public.len();
        let peer = p521::PublicKey::from_sec1_bytes(peer)
            .ok()
            .filter(|_| is_uncompressed);
        let shared = self
            .secret
            .diffie_hellman(&peer.ok_or(PeerMisbehaved::InvalidKeyShare)?);
        Ok(SharedSecret::from(&shared.raw_secret_bytes()[..]))
    }

    fn pub_key(&self) -> &[u8] {
        &self.public
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::secp521r1
    }
}
