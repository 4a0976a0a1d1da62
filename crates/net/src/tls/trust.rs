//! Decides whether a certificate is trusted, by the rules of Go's `crypto/x509`, which etcd uses.
//!
//! webpki builds the chain and checks signatures, validity periods, name constraints and revocation. It follows
//! the rules of the public web, which differ from Go's in both directions:
//!
//! - It refuses version 1, `CA:TRUE` in a leaf, critical certificate policies, and an extension that is repeated with
//!   the same value. So it gets a [`Normalized`] copy of each certificate, while signatures are checked against the
//!   original bytes.
//! - It takes only a name and a key from a trusted certificate. Go also checks that this certificate is valid
//!   and may issue others, and accepts a leaf that is itself trusted. Those checks are made here.
//! - It ignores certificate policies, which [`policy`] checks.
//!
//! Go also refuses malformed fields that decide nothing. Here those only cause [`Warnings`].
//!
//! Two certificates can have the same copy, and then the signature of one vouches for both. So whatever decides
//! about an intermediate CA must be read from its copy, never from the original.

use std::cell::Cell;
use std::ptr;
use std::sync::Arc;

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, TrustAnchor,
    UnixTime,
};
use rustls::{CertificateError, DistinguishedName};
use webpki::{
    CertRevocationList, EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeId, KeyPurposeIdIter,
    RevocationOptionsBuilder, UnknownStatusPolicy, VerifiedPath,
};
use x509_cert::der::Tag;

use super::crypto::ALGORITHMS;
use super::flaws::Warnings;
use super::rejection::{self, Rejection};
use super::x509::{self, Fields, oid};
use super::{names, policy};

/// What a certificate is presented for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Server,
    Client,
}

/// The encoded `anyExtendedKeyUsage`.
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 37, 0];

impl Purpose {
    /// Its encoded extended key usage.
    pub fn usage(self) -> &'static [u8] {
        match self {
            Purpose::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            Purpose::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
        }
    }

    pub fn is_allowed_by(self, cert: &Fields<'_>) -> bool {
        [self.usage(), ANY_USAGE]
            .iter()
            .any(|usage| cert.has_usage(usage).unwrap_or(true))
    }
}

/// How many certificates the search for a path may visit. Go gives up after as many candidates. webpki allows
/// 200,000 and parses all intermediates again for each, before it has checked any signature.
const MAX_SEARCH_STEPS: u32 = 100;

/// Checks the extended key usage. webpki does that once in each step of its search, so this also limits the steps.
struct Search {
    purpose: Purpose,
    steps: Cell<u32>,
}

impl ExtendedKeyUsageValidator for Search {
    fn validate(&self, usages: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        if self.steps.replace(self.steps.get() + 1) > MAX_SEARCH_STEPS {
            // Unlike most errors, this one ends the search.
            return Err(webpki::Error::MaximumPathBuildCallsExceeded);
        }
        let usages = usages.collect::<Result<Vec<_>, _>>()?;
        let allowed = [self.purpose.usage(), ANY_USAGE].map(KeyPurposeId::new);
        if usages.is_empty() || usages.iter().any(|usage| allowed.contains(usage)) {
            return Ok(());
        }
        #[allow(deprecated, reason = "its successor has fields that only webpki can fill")]
        Err(webpki::Error::RequiredEkuNotFound)
    }
}

/// A presented certificate, and a copy in the form that webpki parses.
pub(super) struct Normalized<'a> {
    original: Fields<'a>,
    pub der: CertificateDer<'static>,
}

impl<'a> Normalized<'a> {
    /// The other side's own certificate. Whether it could also issue certificates is irrelevant.
    pub fn leaf(cert: &'a [u8]) -> Result<Normalized<'a>, CertificateError> {
        let leaf = Normalized::new(cert, true).ok_or(CertificateError::BadEncoding)?;
        // The basic constraints may contradict each other. The copy then has none.
        if let Some(rejection) = Fields::parse(&leaf.der)
            .as_ref()
            .and_then(rejection::contradiction)
        {
            return Err(rejection.into());
        }
        // A peer whose hosts are unknown could speak for any member.
        let mut extensions = leaf.original.extensions.iter();
        match extensions.find(|it| it.oid == oid::SUBJECT_ALT_NAME && names::listed(it.value).is_none()) {
            Some(unreadable) => Err(Rejection::MalformedExtension(unreadable.name()).into()),
            None => Ok(leaf),
        }
    }

    /// A version 1 certificate has no basic constraints, and neither has its copy: webpki refuses that as an
    /// intermediate CA.
    fn new(cert: &'a [u8], is_leaf: bool) -> Option<Normalized<'a>> {
        let original = Fields::parse(cert).filter(|cert| !cert.has_other_fields)?;
        let is_ca_leaf = is_leaf && (original.ca_constraints().is_some() || original.is_ambiguous_ca());
        let der =
            original.as_version_3(|extension| !(is_ca_leaf && extension.oid == oid::BASIC_CONSTRAINTS))?;
        Some(Normalized { original, der })
    }
}

/// A signature algorithm that is asked about a [`Normalized`] copy and checks the original instead.
#[derive(Debug)]
struct OverOriginal<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    /// The signed part of each copy and of its original.
    signed: &'a [(&'a [u8], &'a [u8])],
}

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let pair = self.signed.iter().find(|(copy, _)| *copy == message);
        // Other messages are revocation lists.
        let message = pair.map_or(message, |(_, original)| original);
        self.algorithm.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}

/// The trusted certificates and the revocation lists.
#[derive(Debug, Default)]
pub(super) struct TrustStore {
    certificates: Vec<CertificateDer<'static>>,
    /// One for each of `certificates`, in the same order.
    anchors: Vec<TrustAnchor<'static>>,
    /// The certificates that were skipped, for [`unusable`](TrustStore::unusable).
    malformed: Vec<CertificateDer<'static>>,
    revocation_lists: Vec<CertRevocationList<'static>>,
    warnings: Arc<Warnings>,
}

impl TrustStore {
    /// Malformed certificates are skipped, since a system's bundle may have some.
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        revocation_lists: Vec<CertRevocationList<'static>>,
        warnings: Arc<Warnings>,
    ) -> TrustStore {
        let mut store = TrustStore {
            revocation_lists,
            warnings,
            ..TrustStore::default()
        };
        for cert in certificates {
            let anchor_of =
                |cert: &CertificateDer<'_>| Some(webpki::anchor_from_trusted_cert(cert).ok()?.to_owned());
            // webpki is more lenient with a trusted certificate of version 1 than with its copy. That is
            // the copy of a leaf, since `check_issuers` reads the basic constraints from the original.
            let anchor = Normalized::new(&cert, true)
                .and_then(|copy| anchor_of(&cert).or_else(|| anchor_of(&copy.der)));
            if let Some(anchor) = anchor {
                store.anchors.push(anchor);
                store.certificates.push(cert);
            } else {
                store.malformed.push(cert);
            }
        }
        store
    }

    pub fn is_empty(&self) -> bool {
        self.anchors.is_empty()
    }

    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// The trusted certificates that cannot issue certificates for all of these purposes, with the reason.
    pub fn unusable(
        &self,
        purposes: &[Purpose],
        now: UnixTime,
    ) -> impl Iterator<Item = (&CertificateDer<'static>, &'static str)> {
        let why_not = move |cert: &Fields<'_>| {
            if cert.is_ambiguous_ca() {
                return Some("its basic constraints disagree, so only this certificate itself is accepted");
            }
            if !cert.is_version_1 && cert.ca_constraints().is_none() {
                return Some("it lacks CA:TRUE, so only this certificate itself is accepted");
            }
            if !cert.may_sign_certificates() {
                return Some("its key usage lacks keyCertSign");
            }
            if unknown_critical(cert).is_some() {
                return Some("it has an unsupported critical extension");
            }
            if permits_empty_list(cert).is_some() {
                return Some("its list of permitted names is empty");
            }
            let mut errors = purposes.iter().map(|purpose| check_usable(cert, *purpose, now));
            Some(match errors.find_map(Result::err)? {
                CertificateError::Expired => "it has expired",
                CertificateError::NotValidYet => "it is not valid yet",
                CertificateError::InvalidPurpose => "its extended key usage lacks serverAuth or clientAuth",
                _ => "its validity period is malformed",
            })
        };
        let certificates = self.certificates.iter();
        let unusable = certificates.filter_map(move |cert| Some((cert, why_not(&Fields::parse(cert)?)?)));
        unusable.chain(self.malformed.iter().map(|cert| {
            match Fields::parse(cert).as_ref().and_then(rejection::contradiction) {
                Some(_) => (cert, "it repeats an extension with different values"),
                None => (cert, "it is malformed"),
            }
        }))
    }

    /// Warns of the flaws of the trusted certificates now, instead of at their first use.
    pub fn warn_of_flaws(&self) {
        for cert in self.certificates.iter().filter_map(|cert| Fields::parse(cert)) {
            self.warnings.check(&cert);
        }
    }

    /// The names of the trusted certificates.
    pub fn subjects(&self) -> Vec<DistinguishedName> {
        let subjects = self.anchors.iter().map(|anchor| &anchor.subject);
        subjects
            .map(|name| DistinguishedName::in_sequence(name))
            .collect()
    }

    /// Checks everything about a presented certificate except its host names.
    pub fn verify(
        &self,
        cert: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let mut presented = vec![Normalized::leaf(cert)?];
        presented.extend(
            intermediates
                .iter()
                .filter_map(|cert| Normalized::new(cert, false)),
        );
        let leaf = EndEntityCert::try_from(&presented[0].der);
        let leaf = leaf.map_err(|error| self.classify(error, &presented))?;
        let is_trusted_itself = self.certificates.iter().any(|trusted| trusted[..] == cert[..]);
        let path = if is_trusted_itself {
            check_usable(&presented[0].original, purpose, now)?;
            vec![presented[0].original.clone()]
        } else {
            self.verify_chain(&leaf, &presented, purpose, now)?
        };
        self.check_listed(&presented, is_trusted_itself)?;
        self.warnings.check_path(&path, intermediates);
        Ok(())
    }

    /// Returns the originals of the path, from the leaf to the trusted certificate.
    fn verify_chain<'a>(
        &'a self,
        leaf: &EndEntityCert<'_>,
        presented: &[Normalized<'a>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<Vec<Fields<'a>>, CertificateError> {
        let signed = presented
            .iter()
            .map(|cert| Some((Fields::parse(&cert.der)?.signed, cert.original.signed)));
        let signed = signed.collect::<Option<Vec<_>>>();
        let signed = &signed.ok_or(CertificateError::BadEncoding)?;
        let wrapped = ALGORITHMS.all.iter();
        let wrapped: Vec<_> = wrapped
            .map(|&algorithm| OverOriginal { algorithm, signed })
            .collect();
        let algorithms: Vec<_> = wrapped.iter().map(|algorithm| algorithm as _).collect();

        let lists: Vec<_> = self.revocation_lists.iter().collect();
        // The builder fails only if there are no lists.
        let revocation = RevocationOptionsBuilder::new(&lists).ok();
        let revocation = revocation.map(|lists| lists.with_status_policy(UnknownStatusPolicy::Allow).build());

        // After a refusal webpki looks for another path, as when a file has an expired CA and its renewal.
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            self.check_issuers(path, purpose, now).map_err(|why| {
                refusal.set(Some(why));
                webpki::Error::UnknownIssuer
            })
        };
        let intermediates: Vec<_> = presented[1..].iter().map(|cert| cert.der.clone()).collect();
        let verified = leaf.verify_for_usage(
            &algorithms,
            &self.anchors,
            &intermediates,
            now,
            Search {
                purpose,
                steps: Cell::new(0),
            },
            revocation,
            Some(&check_path),
        );
        let path = verified.map_err(|error| match refusal.take() {
            Some(why) => why.into(),
            None => self.classify(error, presented),
        })?;
        let original = |copy: &webpki::Cert<'_>| presented.iter().find(|cert| cert.der == copy.der());
        let issuers = path.intermediate_certificates().filter_map(original);
        let below = presented[..1]
            .iter()
            .chain(issuers)
            .map(|cert| cert.original.clone());
        Ok(below.chain([self.root_of(&path)]).collect())
    }

    fn root_of(&self, path: &VerifiedPath<'_>) -> Fields<'_> {
        let at = self
            .anchors
            .iter()
            .position(|anchor| ptr::eq(anchor, path.anchor()));
        let root = at.and_then(|at| Fields::parse(&self.certificates[at]));
        root.expect("a path ends at an anchor, and `new` has parsed each of them")
    }

    /// What Go demands of the issuers in a chain, and webpki does not.
    fn check_issuers(
        &self,
        path: &VerifiedPath<'_>,
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Rejection> {
        let root = self.root_of(path);
        // Version 1 has no way to mark a CA, so being trusted suffices.
        if !root.is_version_1 {
            let constraints = root
                .ca_constraints()
                .ok_or_else(|| rejection::contradiction(&root).unwrap_or(Rejection::IssuerNotCa))?;
            let depth = path.intermediate_certificates().count();
            if constraints
                .path_len_constraint
                .is_some_and(|max| depth > max.into())
            {
                return Err(Rejection::PathTooLong);
            }
        }
        let mut copies = vec![path.end_entity().der()];
        copies.extend(path.intermediate_certificates().map(webpki::Cert::der));
        let parse = |copy| Fields::parse(copy).expect("`Normalized` has encoded it");
        let mut chain: Vec<_> = copies.iter().map(|copy| parse(copy)).collect();
        policy::check(&chain)?;
        chain.push(root.clone());
        for issuer in &chain[1..] {
            if let Some(rejection) = unknown_critical(issuer).or_else(|| permits_empty_list(issuer)) {
                return Err(rejection);
            }
            if !issuer.may_sign_certificates() {
                return Err(Rejection::IssuerNotCa);
            }
        }
        check_usable(&root, purpose, now).map_err(|error| match error {
            CertificateError::InvalidPurpose => Rejection::CaPurpose,
            _ => Rejection::CaNotValidNow,
        })
    }

    /// webpki never looks up a trusted certificate in the revocation lists, and etcd looks up all that are
    /// presented. A trusted self-signed leaf has no CA to revoke it, so any list may.
    fn check_listed(
        &self,
        presented: &[Normalized<'_>],
        is_trusted_itself: bool,
    ) -> Result<(), CertificateError> {
        for (at, Normalized { original, .. }) in presented.iter().enumerate() {
            let by_any_list = at == 0 && is_trusted_itself && original.issuer() == original.subject();
            let issuer = x509::contents(Tag::Sequence, original.issuer());
            // webpki compares bytes, but a CA may list a padded serial number in its shortest encoding, and a
            // negative one as the unsigned number that the warning shows.
            let signed = [original.serial(), shortest(original.serial())];
            let unsigned = signed.map(|serial| [&[0], serial].concat());
            let serials = [signed, unsigned.each_ref().map(|serial| shortest(serial))].concat();
            for list in &self.revocation_lists {
                let applies = by_any_list || issuer == Some(list.issuer());
                if applies
                    && serials
                        .iter()
                        .any(|serial| !matches!(list.find_serial(serial), Ok(None)))
                {
                    return Err(CertificateError::Revoked);
                }
            }
        }
        Ok(())
    }

    /// Finds the cause of an error of webpki in the certificates that were involved.
    fn classify(&self, error: webpki::Error, presented: &[Normalized<'_>]) -> CertificateError {
        let mut involved: Vec<_> = presented.iter().map(|cert| cert.original.clone()).collect();
        let trusted = self.certificates.iter().filter_map(|cert| Fields::parse(cert));
        let is_issuer = |ca: &Fields<'_>| {
            presented
                .iter()
                .any(|cert| cert.original.issuer() == ca.subject())
        };
        involved.extend(trusted.filter(is_issuer));
        rejection::classify(error, &involved)
    }
}

/// The contents of an integer without padding.
fn shortest(mut integer: &[u8]) -> &[u8] {
    while let [0, ..0x80, ..] | [0xff, 0x80..=0xff, ..] = integer {
        integer = &integer[1..];
    }
    if integer.is_empty() { &[0] } else { integer }
}

/// Refuses a critical extension that may be a constraint which nothing here enforces. webpki does not look for one in a
/// trusted certificate.
fn unknown_critical(issuer: &Fields<'_>) -> Option<Rejection> {
    const HARMLESS: [&[u8]; 8] = [
        oid::SUBJECT_KEY_ID,
        oid::AUTHORITY_KEY_ID,
        oid::AUTHORITY_INFO_ACCESS,
        oid::CERTIFICATE_TIMESTAMPS,
        oid::CERTIFICATE_POLICIES,
        oid::POLICY_MAPPINGS,
        oid::POLICY_CONSTRAINTS,
        oid::INHIBIT_ANY_POLICY,
    ];
    let is_known = |id| oid::NAMES_AND_CONSTRAINTS.contains(&id) || HARMLESS.contains(&id);
    let unknown = issuer
        .extensions
        .iter()
        .find(|it| it.critical && !is_known(it.oid))?;
    Some(Rejection::CriticalExtension(unknown.name()))
}

/// Refuses name constraints that webpki would read as permitting any name, and that may mean none.
fn permits_empty_list(issuer: &Fields<'_>) -> Option<Rejection> {
    let mut extensions = issuer.extensions.iter();
    let empty =
        extensions.find(|it| it.oid == oid::NAME_CONSTRAINTS && names::permits_empty_list(it.value))?;
    Some(Rejection::MalformedExtension(empty.name()))
}

/// Checks the validity period and the extended key usage of a trusted certificate.
fn check_usable(cert: &Fields<'_>, purpose: Purpose, now: UnixTime) -> Result<(), CertificateError> {
    let (not_before, not_after) = cert.validity().ok_or(CertificateError::BadEncoding)?;
    if now < not_before {
        Err(CertificateError::NotValidYet)
    } else if now > not_after {
        Err(CertificateError::Expired)
    } else if !purpose.is_allowed_by(cert) {
        Err(CertificateError::InvalidPurpose)
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, CustomExtension, IsCa, KeyPair};

    use super::*;

    /// A store, and two of its certificates that differ only in whether their policies are critical.
    fn certificates() -> (TrustStore, [CertificateDer<'static>; 2]) {
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "leaf");
        let key = KeyPair::generate().unwrap();
        let policies = vec![0x30, 7, 0x30, 5, 6, 3, 0x2a, 3, 4];
        params.custom_extensions = vec![CustomExtension::from_oid_content(&[2, 5, 29, 32], policies)];
        let plain = params.signed_by(&key, &ca).unwrap();
        params.custom_extensions[0].set_criticality(true);
        let with_policies = params.signed_by(&key, &ca).unwrap();
        let store = TrustStore::new(vec![ca.der().clone()], Vec::new(), Arc::default());
        (store, [plain.into(), with_policies.into()])
    }

    #[test]
    fn a_signature_over_the_normalized_copy_does_not_count() {
        let (store, [plain, with_policies]) = certificates();
        let verify = |cert: &[u8]| store.verify(&cert.into(), &[], Purpose::Client, UnixTime::now());
        assert_eq!((verify(&plain), verify(&with_policies)), (Ok(()), Ok(())));
        let mut parts = x509::elements(&plain).unwrap();
        parts[0] = Fields::parse(&with_policies).unwrap().signed;
        let forged = x509::encode(Tag::Sequence, &parts).unwrap();
        assert_eq!(Normalized::leaf(&forged).unwrap().der, plain);
        assert_eq!(verify(&forged), Err(CertificateError::BadSignature));
    }

    #[test]
    fn no_changed_or_truncated_certificate_is_accepted() {
        let (store, [_, cert]) = certificates();
        let verify = |cert: &[u8]| store.verify(&cert.into(), &[], Purpose::Client, UnixTime::now());
        for at in 0..cert.len() {
            assert!(verify(&cert[..at]).is_err(), "{at} bytes");
            for bit in 0..8 {
                let mut changed = cert.to_vec();
                changed[at] ^= 1 << bit;
                assert!(verify(&changed).is_err(), "bit {bit} of byte {at}");
            }
        }
    }
}
