//! Certificate policies (RFC 5280, section 6.1). etcd demands no particular policy, but a CA can demand that the
//! certificates below it have one in common.
//!
//! The RFC builds a tree of policies. Whether it ends up empty depends only on its lowest level, so only that
//! level is kept.

use std::collections::BTreeSet;

use super::rejection::Rejection;
use super::syntax::{self, natural};
use super::x509::{Extension, Fields, first, leading, oid, sequence_of, tag};

const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

/// The extensions that say how policies apply.
const RULES: [&[u8]; 3] = [
    oid::POLICY_CONSTRAINTS,
    oid::POLICY_MAPPINGS,
    oid::INHIBIT_ANY_POLICY,
];

/// Checks a path, which begins with the leaf and excludes the trusted certificate, whose policies and constraints do
/// not count. Unless a certificate may demand a policy, the policies do not matter either.
pub(super) fn check(path: &[Fields<'_>]) -> Result<(), Rejection> {
    let extensions = || path.iter().flat_map(|cert| &cert.extensions);
    let may_demand = |it: &Extension<'_>| {
        it.oid == oid::POLICY_CONSTRAINTS
            && (!syntax::is_well_formed(it) || matches!(first(tag::SEQUENCE, it.value), Some([0x80, ..])))
    };
    if !extensions().any(may_demand) {
        return Ok(());
    }
    // Malformed policies need no such check: one that cannot be read satisfies no demand.
    if let Some(rule) = extensions().find(|it| RULES.contains(&it.oid) && !syntax::is_well_formed(it)) {
        return Err(Rejection::MalformedExtension(rule.name()));
    }
    let all = [&RULES[..], &[oid::CERTIFICATE_POLICIES]].concat();
    if let Some(extension) = path.iter().find_map(|cert| cert.contradiction(&all)) {
        return Err(Rejection::Contradiction(extension.name()));
    }
    is_satisfied(path).then_some(()).ok_or(Rejection::Policy)
}

/// Whether a path as in [`check`] meets the policy constraints in it, and does not map `anyPolicy`.
pub(super) fn is_satisfied(path: &[Fields<'_>]) -> bool {
    // How many more certificates may go without a policy, may map policies, and may use `anyPolicy`.
    let [mut explicit_policy, mut policy_mapping, mut inhibit_any_policy] = [usize::MAX; 3];
    let mut expected = BTreeSet::from([ANY_POLICY]);
    let mut all_have_policies = true;
    for (at, cert) in path.iter().enumerate().rev() {
        let entries = |oid| {
            cert.extension(oid)
                .and_then(|list| sequence_of(tag::SEQUENCE, list))
                .unwrap_or_default()
        };
        let constraints = cert.extension(oid::POLICY_CONSTRAINTS);
        let constraints = constraints.and_then(|fields| leading([0x80, 0x81], first(tag::SEQUENCE, fields)?));
        let [require_explicit_policy, inhibit_policy_mapping] =
            constraints.unwrap_or_default().map(|count| natural(count?));
        let is_self_issued_ca = at > 0 && cert.issuer() == cert.subject();
        let allows = |set: &BTreeSet<_>, policy| set.contains(policy) || set.contains(ANY_POLICY);

        let policies = entries(oid::CERTIFICATE_POLICIES);
        all_have_policies &= !policies.is_empty();
        let mut valid = BTreeSet::new();
        for policy in policies.iter().filter_map(|entry| first(tag::OID, entry)) {
            if policy != ANY_POLICY {
                valid.extend(allows(&expected, policy).then_some(policy));
            } else if inhibit_any_policy > 0 || is_self_issued_ca {
                valid.extend(&expected);
            }
        }
        if at == 0 {
            return !valid.is_empty() || (explicit_policy > 1 && require_explicit_policy != Some(0));
        }

        expected = valid.clone();
        let mut mapped = Vec::new();
        for mapping in entries(oid::POLICY_MAPPINGS) {
            let Some([Some(from), Some(to)]) = leading([tag::OID; 2], mapping) else {
                return false;
            };
            expected.remove(from);
            if policy_mapping > 0 {
                // Go does not look at mappings below a certificate without policies.
                if all_have_policies && [from, to].contains(&ANY_POLICY) {
                    return false;
                }
                mapped.extend(allows(&valid, from).then_some(to));
            }
        }
        expected.extend(mapped);

        let inhibit_any = cert
            .extension(oid::INHIBIT_ANY_POLICY)
            .and_then(|count| natural(first(tag::INTEGER, count)?));
        for (counter, limit) in [
            (&mut explicit_policy, require_explicit_policy),
            (&mut policy_mapping, inhibit_policy_mapping),
            (&mut inhibit_any_policy, inhibit_any),
        ] {
            *counter = counter
                .saturating_sub(usize::from(!is_self_issued_ca))
                .min(limit.unwrap_or(usize::MAX));
        }
    }
    true
}
