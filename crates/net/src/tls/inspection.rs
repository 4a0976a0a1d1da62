//! Checks this side's own certificates as the other side will. Open connections outlive a bad renewal and an expired
//! CA, so without this check nobody would notice either before the next restart.

use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, Error};

use super::Tls;
use super::certificate::{Contents, is_issuer_of};
use super::explain::predicate;
use super::trust::{Purpose, TrustStore};
use super::verify::{AllowedNames, verify_name};

/// A certificate, followed by its issuers in order.
type Chain = Vec<CertificateDer<'static>>;

/// What this side presents, and the rules by which it accepts others.
pub(super) struct Loaded {
    pub serving: Option<Chain>,
    pub outgoing: Option<Chain>,
    pub trust: Option<Arc<TrustStore>>,
    pub names: AllowedNames,
}

impl Loaded {
    /// See [`Tls::ca_expires`].
    pub fn ca_expires(&self) -> Option<SystemTime> {
        let trusted = self.trust.as_ref().map_or(&[][..], |trust| trust.certificates());
        let chains = self.serving.iter().chain(&self.outgoing);
        let of_chains = chains.filter_map(|chain| issuers_expire(chain, trusted));
        // Only the last CA of the file is certain to matter to the other side: nobody may use the others anymore.
        of_chains.chain(trusted.iter().filter_map(expires).max()).min()
    }

    fn verify(&self, chain: &Chain, purpose: Purpose) -> Result<(), CertificateError> {
        let verify = |trust: &Arc<TrustStore>| trust.verify(&chain[0], &chain[1..], purpose, UnixTime::now());
        self.trust.as_ref().map_or(Ok(()), verify)
    }

    fn problem_for_peers(&self, chain: &Chain, purpose: Purpose) -> Option<String> {
        problem_of_leaf(chain, purpose).or_else(|| {
            let verified = self.verify(chain, purpose).map_err(Error::from);
            match verified.and_then(|()| self.names.allow(&chain[0])).err()? {
                Error::InvalidCertificate(why) => Some(describe(&why)),
                other => Some(other.to_string()),
            }
        })
    }
}

impl Tls {
    /// When the first CA expires that connections depend on: an issuer of this side's certificates, or the last of
    /// the trusted ones. A CA does not count if its renewal is trusted too.
    pub fn ca_expires(&self) -> Option<SystemTime> {
        self.configs().ca_expires
    }

    /// Why clients would reject this side's certificate now, and the remedy.
    pub fn problem_for_clients(&self) -> Option<String> {
        let loaded = self.configs().loaded;
        let chain = loaded.serving.as_ref()?;
        problem_of_leaf(chain, Purpose::Server).or_else(|| {
            match loaded.verify(chain, Purpose::Server).err()? {
                // The trusted CAs are those of the clients' certificates, and need not include the server's.
                CertificateError::UnknownIssuer | CertificateError::BadSignature => None,
                why => Some(describe(&why)),
            }
        })
    }

    /// Why peers with the same options and CAs would reject this side's certificates now, in either direction, and
    /// the remedy. They reach this side at any of `hosts`.
    pub fn problem_for_peers(&self, hosts: &[&str]) -> Option<String> {
        if self.options().any_server {
            return None;
        }
        let loaded = self.configs().loaded;
        let serving = loaded.serving.as_ref()?;
        loaded
            .problem_for_peers(serving, Purpose::Server)
            .or_else(|| loaded.problem_for_peers(loaded.outgoing.as_ref()?, Purpose::Client))
            .or_else(|| problem_of_hosts(&serving[0], hosts))
    }
}

fn describe(why: &CertificateError) -> String {
    format!("it {}", predicate(why))
}

fn problem_of_leaf(chain: &Chain, purpose: Purpose) -> Option<String> {
    Contents::of(&chain[0])?.problem(SystemTime::now(), matches!(purpose, Purpose::Server))
}

/// `None` if the certificate is valid for one of the hosts.
fn problem_of_hosts(cert: &CertificateDer<'_>, hosts: &[&str]) -> Option<String> {
    let names = hosts
        .iter()
        .filter_map(|host| ServerName::try_from(host.trim_matches(['[', ']'])).ok());
    let errors: Option<Vec<_>> = names.map(|name| verify_name(cert, &name).err()).collect();
    errors?.first().map(describe)
}

fn expires(cert: &CertificateDer<'_>) -> Option<SystemTime> {
    Some(Contents::of(cert)?.not_after)
}

/// When the issuers on the most durable path to a trusted certificate expire. Without such a path, only the presented
/// issuers are known.
fn issuers_expire(chain: &Chain, trusted: &[CertificateDer<'static>]) -> Option<SystemTime> {
    let paths = (0..chain.len()).flat_map(|last| {
        let roots = trusted
            .iter()
            .filter(move |root| is_issuer_of(root, &chain[last]));
        roots.map(move |root| chain[1..=last].iter().chain([root]).filter_map(expires).min())
    });
    let presented = || chain[1..].iter().filter_map(expires).min();
    paths.flatten().max().or_else(presented)
}
