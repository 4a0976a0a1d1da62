//! The boundaries of each rule, with one chain on either side. The generated chains combine defects with forms and
//! positions instead, so a case there costs about fifty chains.

use rustls::CertificateError;
use webpki::{CertRevocationList, OwnedCertRevocationList};

use super::forms::{leaf, middle, root};
use super::*;

const EMAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;
const REGISTERED_ID: u8 = 0x88;

/// The verdict on a chain, in the notation of `etcd.txt`.
fn verdict(certs: impl Into<Vec<Cert>>) -> char {
    Case::new("", &Chain::new(certs.into())).verdict()
}

fn verify(
    chain: &Chain,
    lists: Vec<CertRevocationList<'static>>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let (presented, trusted) = chain.encode();
    let [presented, trusted] =
        [presented, trusted].map(|all| Vec::from_iter(all.into_iter().map(CertificateDer::from)));
    TrustStore::new(trusted, lists).verify(&presented[0], &presented[1..], Purpose::Client, now)
}

fn also_for(kind: u8, name: &str) -> Cert {
    leaf().with(ALT_NAMES, false, sequence(&[&dns(HOST), &der(kind, name)]))
}

fn excluding(cert: Cert, names: &[&[u8]]) -> Cert {
    let subtrees = Vec::from_iter(names.iter().flat_map(|name| sequence(&[name])));
    cert.with(NAME_CONSTRAINTS, false, sequence(&[&der(0xa1, subtrees)]))
}

#[test]
fn a_name_must_be_well_formed_and_below_constraints_needs_a_domain() {
    let (network, unknown) = (
        der(IP, [127, 9, 0, 0, 255, 255, 0, 0]),
        der(REGISTERED_ID, [0x2a, 1]),
    );
    let roots = [root(), excluding(root(), &[&unknown, &network])];
    let check = |expected: &str, kind, names: &[&str]| {
        for name in names {
            let verdicts = roots.clone().map(|root| verdict([also_for(kind, name), root]));
            assert_eq!(String::from_iter(verdicts), expected, "{name:?}");
        }
    };
    let (valid, without_domain, malformed) = ("bb", "b-", "--");
    check(valid, DNS, &["a", "a_b.test"]);
    check(without_domain, DNS, &["a..test", "a.test.", ".test", "a b.test"]);
    check(malformed, DNS, &["caf\u{e9}.test"]);
    check(valid, EMAIL, &["a.b@test", "a+b\\ c@test", "\"a b@c\"@test"]);
    check(
        without_domain,
        EMAIL,
        &["a", "@test", "a..b@test", "a b@test", "a@test."],
    );
    check(
        without_domain,
        EMAIL,
        &["\"a@test", "a\"@test", "\"a\nb\"@test", "\"a\"b@test"],
    );
    check(valid, URI, &["a+b://u:p@test:1/%20?%#%2f", "//test/a:b"]);
    check(
        without_domain,
        URI,
        &["urn:%", "a/b", "s://test.:1", "s://127.0.0.1", "s://[::1]"],
    );
    check(
        malformed,
        URI,
        &[":a", "1:a", "a_b:c", "s://a/\n", "s://a/\u{e9}"],
    );
    check(malformed, URI, &["s://a/%2z", "s://a/%20%", "s://a/#%"]);
    check(
        malformed,
        URI,
        &["s://a..b", "s://a^b", "s://[a]", "s://a:1x", "s://u^@a"],
    );
}

#[test]
fn each_name_constraint_must_be_well_formed() {
    let check = |expected, kind, names: &[&[u8]]| {
        for name in names {
            let cert = excluding(leaf(), &[&dns("other.test"), &der(kind, name)]);
            assert_eq!(verdict([cert]), expected, "{kind:x} {}", name.escape_ascii());
        }
    };
    for kind in [DNS, EMAIL, URI] {
        check('b', kind, &[b"", b"a.test", b".a.test"]);
        check('-', kind, &[b".", b"..test", b"test.", b"a b"]);
    }
    check('b', EMAIL, &[b"\"a b\"@test"]);
    check('-', EMAIL, &[b"@test"]);
    check('-', URI, &[b"127.0.0.1", b"::1"]);
    check('b', IP, &[&[0; 8], &[255; 32], &[127, 0, 0, 0, 255, 255, 128, 0]]);
    check('-', IP, &[&[0; 4], &[255; 16], &[127, 0, 0, 0, 255, 0, 128, 0]]);
    for subtrees in [Vec::new(), der(0x31, dns("other.test"))] {
        let cert = leaf().with(NAME_CONSTRAINTS, false, sequence(&[&der(0xa1, &subtrees)]));
        assert_eq!(verdict([cert]), '-', "{subtrees:?}");
    }
}

/// Each path begins at the leaf and omits the root. `A>B` maps a policy, `self` is a self-issued certificate, and
/// `require`, `no-map` and `no-any` take effect after that many further certificates.
#[test]
fn policies_follow_rfc_5280() {
    let policy = |name: &str| match name {
        "A" => POLICY_A,
        "B" => POLICY_B,
        "any" => ANY_POLICY,
        _ => panic!("unknown policy {name}"),
    };
    let verdict = |path: &str| {
        let mut certs = vec![leaf(), middle(), Cert::authority("upper", 3)];
        certs.truncate(path.split(',').count());
        for (at, words) in path.split(',').enumerate() {
            let mut constraints = Vec::new();
            for word in words.split_whitespace() {
                let count = |text: &str| [text.parse::<u8>().unwrap()];
                match word.split_once(['=', '>']) {
                    Some(("require", n)) => constraints.extend(der(0x80, count(n))),
                    Some(("no-map", n)) => constraints.extend(der(0x81, count(n))),
                    Some(("no-any", n)) => certs[at].set(INHIBIT_ANY_POLICY, false, der(2, count(n))),
                    Some((from, to)) => {
                        let mapping = sequence(&[policy(from), policy(to)]);
                        certs[at].set(POLICY_MAPPINGS, false, sequence(&[&mapping]));
                    }
                    None if word == "self" => certs[at + 1].subject = certs[at].subject.clone(),
                    None => certs[at].set(POLICIES, false, policies(&[policy(word)])),
                }
            }
            certs[at].set(POLICY_CONSTRAINTS, false, sequence(&[&constraints]));
        }
        certs.push(root());
        verdict(certs)
    };
    for (accepted, refused) in [
        ("require=1", "require=0"),
        ("A, A require=0", "B, A require=0"),
        ("B, A require=2", "B, A require=1"),
        ("B, A self, A require=2", "B, A, A require=2"),
        ("A, any, A require=0", "B, any, A require=0"),
        ("any, A require=0 no-any=1", "any, A require=0 no-any=0"),
        (
            "A, any self, A require=0 no-any=0",
            "any self, A require=0 no-any=0",
        ),
        ("B, A A>B require=0", "A, A A>B require=0"),
        ("B, A A>B, A require=0 no-map=1", "B, A A>B, A require=0 no-map=0"),
        ("A, A>any", "A, A A>any"),
    ] {
        assert_eq!(verdict(accepted), 'b', "{accepted}");
        assert_eq!(verdict(refused), '-', "{refused}");
    }
}

#[test]
fn each_position_in_a_chain_has_its_requirements() {
    // The verdicts with the change in a trusted leaf, a leaf, an intermediate CA and a root.
    let verdicts = |change: &dyn Fn(&mut Cert)| {
        String::from_iter([(1, 0), (3, 0), (3, 1), (3, 2)].map(|(length, at)| {
            let mut certs = [leaf(), middle(), root()];
            change(&mut certs[at]);
            verdict(&certs[..length])
        }))
    };
    let [server, client, email] = [1, 2, 4].map(|arc| der(6, [0x2b, 6, 1, 5, 5, 7, 3, arc]));
    for (expected, arc, value) in [
        ("ssss", EXTENDED_KEY_USAGE, sequence(&[&email, &server])),
        ("cccc", EXTENDED_KEY_USAGE, sequence(&[&client])),
        ("bbbb", EXTENDED_KEY_USAGE, sequence(&[ANY_USAGE, &email])),
        ("bb--", BASIC_CONSTRAINTS, sequence(&[])),
        ("bbb-", BASIC_CONSTRAINTS, sequence(&[TRUE, &der(2, [0])])),
        ("bbbb", BASIC_CONSTRAINTS, sequence(&[TRUE, &der(2, [1])])),
        ("bb--", KEY_USAGE, der(3, [7, 0x80])),
        ("bbbb", KEY_USAGE, der(3, [2, 0x84])),
        ("----", UNKNOWN, NULL.to_vec()),
        ("----", ALT_NAMES, sequence(&[&der(REGISTERED_ID, [0x2a, 1])])),
    ] {
        assert_eq!(
            verdicts(&|cert| cert.set(arc, true, value.clone())),
            expected,
            "{arc} {value:?}"
        );
    }
    assert_eq!(verdicts(&|cert| *cert = cert.clone().into_version_1()), "cc-b");
    // Only etcd accepts a unique identifier.
    assert_eq!(
        verdicts(&|cert| cert.after_public_key = der(0x82, [0, 1])),
        "----"
    );
}

#[test]
fn a_chain_must_not_repeat_the_subject_key_and_names_of_its_root() {
    let twin = leaf().with(BASIC_CONSTRAINTS, true, sequence(&[TRUE]));
    assert_eq!(verdict([leaf(), middle(), twin]), '-');
    assert_eq!(
        verdict([leaf(), middle(), Cert::authority(COMMON_NAME, LEAF_KEY)]),
        'b'
    );
}

#[test]
fn a_trusted_certificate_is_valid_from_its_first_to_its_last_second() {
    const YEAR_2030: u64 = 1_893_456_000;
    for certs in [vec![leaf()], vec![leaf(), root()]] {
        let mut chain = Chain::new(certs);
        chain.also_trusted.push(middle());
        let trusted = chain.certs.last_mut().unwrap();
        (trusted.not_before, trusted.not_after) = (utc("300101000001Z"), utc("300101000002Z"));
        let times =
            [0, 1, 2, 3].map(|second| UnixTime::since_unix_epoch(Duration::from_secs(YEAR_2030 + second)));
        assert_eq!(
            times.map(|now| verify(&chain, Vec::new(), now).is_ok()),
            [false, true, true, false]
        );
    }
}

fn revocation_list(issuer: &Cert, revoked: &Cert) -> CertRevocationList<'static> {
    let (algorithm, from, until) = (&issuer.algorithms[0], &issuer.not_before, &issuer.not_after);
    let entries = sequence(&[&sequence(&[&revoked.serial, from])]);
    let number = sequence(&[&der(6, [0x55, 0x1d, 20]), &der(4, der(2, [1]))]);
    let (version, extensions) = (der(2, [1]), der(0xa0, sequence(&[&number])));
    let signed = sequence(&[
        &version,
        algorithm,
        &issuer.subject,
        from,
        until,
        &entries,
        &extensions,
    ]);
    let list = sequence(&[&signed, algorithm, &bit_string(&issuer.signer.sign(&signed))]);
    OwnedCertRevocationList::from_der(&list).unwrap().into()
}

#[test]
fn a_list_revokes_only_what_its_ca_issued_and_a_trusted_self_signed_leaf() {
    let issued = Chain::new(vec![leaf(), root()]);
    let mut issued_and_trusted = issued.clone();
    issued_and_trusted.also_trusted.push(issued.certs[0].clone());
    let named_like_its_ca = Chain::new(vec![leaf(), Cert::authority(COMMON_NAME, 3)]);
    let mut self_signed = Chain::new(vec![leaf()]);
    self_signed.extra.push(root());
    // Whether the lists of the root and of an unrelated CA revoke the chain.
    for (what, chain, listed, expected) in [
        ("issued", &issued, leaf(), [true, false]),
        ("not listed", &issued, middle(), [false, false]),
        ("issued and trusted", &issued_and_trusted, leaf(), [true, false]),
        ("named like its CA", &named_like_its_ca, leaf(), [false, false]),
        ("self-signed", &self_signed, leaf(), [true, true]),
        ("presented but unused", &self_signed, root(), [true, false]),
    ] {
        let errors =
            [root(), middle()].map(|ca| verify(chain, vec![revocation_list(&ca, &listed)], NOW).err());
        assert_eq!(
            errors,
            expected.map(|revoked| revoked.then_some(CertificateError::Revoked)),
            "{what}"
        );
    }
}

#[test]
fn only_trusted_certificates_that_cannot_issue_others_are_reported() {
    let mut with_unique_id = root();
    with_unique_id.after_public_key = der(0x82, [0, 1]);
    for (cert, expected) in [
        (root().into_version_1(), None),
        (
            leaf(),
            Some("it lacks CA:TRUE, so only this certificate itself is accepted"),
        ),
        (
            root().with(KEY_USAGE, true, der(3, [7, 0x80])),
            Some("its key usage lacks keyCertSign"),
        ),
        (with_unique_id, Some("it is malformed")),
    ] {
        let store = TrustStore::new(vec![cert.encode().into()], Vec::new());
        let reason = store.unusable(&[Purpose::Client], NOW).next();
        assert_eq!(reason.map(|(_, why)| why), expected);
    }
}

#[test]
fn a_short_key_is_blamed_for_a_bad_signature_only_if_an_issuer_has_it() {
    let key = sequence(&[&der(2, [0x7f; 128]), &der(2, [1, 0, 1])]);
    let algorithm = sequence(&[&rustls::pki_types::alg_id::RSA_ENCRYPTION]);
    for (name, expected) in [("root", "ShortRsaKey(1023)"), ("unrelated", "BadSignature")] {
        let mut chain = Chain::new(vec![leaf(), middle(), root()]);
        chain.certs[1].signer = Key::Ed25519(8);
        chain.also_trusted.push(Cert::authority(name, 7));
        chain.also_trusted[0].public_key = sequence(&[&algorithm, &bit_string(&key)]);
        let result = format!("{:?}", verify(&chain, Vec::new(), NOW));
        assert!(result.contains(expected), "{name}: {result}");
    }
}

#[test]
fn one_allowed_name_of_any_kind_suffices() {
    let (cert, host) = (also_for(DNS, "*.etcd").encode().into(), HOST.try_into().unwrap());
    // Each list is empty, has another name, or has another name and one of the certificate.
    for lengths in (0..27).map(|n: usize| [n % 3, n / 3 % 3, n / 9]) {
        let names = AllowedNames {
            common: ["other", COMMON_NAME].map(String::from)[..lengths[0]].to_vec(),
            hosts: ["other.test", HOST].map(|name| name.try_into().unwrap())[..lengths[1]].to_vec(),
            wildcards: ["*.members.test", "*.ETCD"].map(String::from)[..lengths[2]].to_vec(),
        };
        let servers = Servers {
            accepted: Accepted::Any,
            names,
        };
        let is_accepted = servers.verify_server_cert(&cert, &[], &host, &[], NOW).is_ok();
        assert_eq!(
            is_accepted,
            lengths == [0; 3] || lengths.contains(&2),
            "{lengths:?}"
        );
    }
}

#[test]
fn a_wildcard_stands_for_exactly_one_label() {
    let cert = leaf().with(ALT_NAMES, false, sequence(&[&dns("*.test"), &dns("*.etcd")]));
    let cert = cert.encode().into();
    let covers = |host: &str| super::super::verify::verify_name(&cert, &host.try_into().unwrap()).is_ok();
    assert_eq!(["a.etcd", "a.ETCD.", "a.test"].map(covers), [true; 3]);
    assert_eq!(["etcd", "a.b.etcd", "a.other"].map(covers), [false; 3]);
}

// etcd rejects a chain in each of the next three tests. Released versions accept them, so they must keep working.

#[test]
fn constraints_of_an_unknown_type_demand_no_domain() {
    let root = excluding(root(), &[&der(REGISTERED_ID, [0x2a, 1])]);
    assert_eq!(verdict([also_for(EMAIL, "a"), root]), 'b');
}

#[test]
fn a_tab_in_a_quoted_mailbox_need_not_be_escaped() {
    let verdict = |name| verdict([excluding(leaf(), &[&der(EMAIL, name)]), root()]);
    assert_eq!(["\"a\\\tb\"@test", "\"a\tb\"@test"].map(verdict), ['b', 'b']);
}

#[test]
fn the_search_for_a_path_tries_101_issuers_including_the_root() {
    for (dead_ends, expected) in [(99, 'b'), (100, '-')] {
        let mut chain = Chain::new(vec![leaf(), middle(), root()]);
        chain.extra.extend((0..dead_ends).map(|n| Cert {
            issuer: name("nobody"),
            ..Cert::authority("middle", 10 + n)
        }));
        assert_eq!(Case::new("", &chain).verdict(), expected, "{dead_ends}");
    }
}
