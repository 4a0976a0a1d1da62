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

/// The verdict on a chain, in the notation of `etcd.txt`, and in uppercase if there is a warning.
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
    TrustStore::new(trusted, lists, Arc::default()).verify(
        &presented[0],
        &presented[1..],
        Purpose::Client,
        now,
    )
}

fn also_for(kind: u8, name: &str) -> Cert {
    leaf().with(ALT_NAMES, false, sequence(&[&dns(HOST), &der(kind, name)]))
}

fn repeating(mut cert: Cert, arc: u8, value: Vec<u8>) -> Cert {
    cert.add(&[0x55, 0x1d, arc], false, value);
    cert
}

fn excluding(cert: Cert, names: &[&[u8]]) -> Cert {
    let subtrees = Vec::from_iter(names.iter().flat_map(|name| sequence(&[name])));
    cert.with(NAME_CONSTRAINTS, false, sequence(&[&der(0xa1, subtrees)]))
}

#[test]
fn a_name_that_is_malformed_or_has_no_domain_below_constraints_is_a_flaw() {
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
    let (valid, without_domain, malformed) = ("bb", "bB", "BB");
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
fn a_malformed_name_constraint_is_a_flaw() {
    let check = |expected, kind, names: &[&[u8]]| {
        for name in names {
            let cert = excluding(leaf(), &[&dns("other.test"), &der(kind, name)]);
            assert_eq!(verdict([cert]), expected, "{kind:x} {}", name.escape_ascii());
        }
    };
    for kind in [DNS, EMAIL, URI] {
        check('b', kind, &[b"", b"a.test", b".a.test"]);
        check('B', kind, &[b".", b"..test", b"test.", b"a b"]);
    }
    check('b', EMAIL, &[b"\"a b\"@test"]);
    check('B', EMAIL, &[b"@test"]);
    check('B', URI, &[b"127.0.0.1", b"::1"]);
    check('b', IP, &[&[0; 8], &[255; 32], &[127, 0, 0, 0, 255, 255, 128, 0]]);
    check('B', IP, &[&[0; 4], &[255; 16], &[127, 0, 0, 0, 255, 0, 128, 0]]);
    for subtrees in [Vec::new(), der(0x31, dns("other.test"))] {
        let cert = leaf().with(NAME_CONSTRAINTS, false, sequence(&[&der(0xa1, &subtrees)]));
        assert_eq!(verdict([cert]), 'B', "{subtrees:?}");
    }
}

#[test]
fn what_is_malformed_never_passes_a_constraint_of_its_type() {
    let (network, address) = ([127, 0, 0, 0, 255, 0, 0, 0], [127, 0, 0, 1]);
    let permitting = |name: &[u8]| {
        let subtrees = [sequence(&[&dns("members.test")]), sequence(&[name])].concat();
        root().with(NAME_CONSTRAINTS, false, sequence(&[&der(0xa0, subtrees)]))
    };
    let cases: [(u8, &[u8], &[u8]); 9] = [
        (DNS, b"a.other.test.", b"other.test"),
        (DNS, b"a..other.test", b"other.test"),
        (DNS, b"caf\xe9.other.test", b"other.test"),
        (DNS, b"a.other.test", b"other.test."),
        (IP, &[127, 0, 0, 1, 0], &network),
        (IP, &address, &[127, 0, 0, 0, 255, 0, 255, 0]),
        (IP, &address, &address),
        (EMAIL, b"a", b"@test"),
        (URI, b"s://a..test", b"test"),
    ];
    for (kind, name, constraint) in cases {
        let leaf = leaf().with(ALT_NAMES, false, sequence(&[&dns(HOST), &der(kind, name)]));
        let constraint = der(kind, constraint);
        for root in [permitting(&constraint), excluding(root(), &[&constraint])] {
            assert_eq!(verdict([leaf.clone(), root]), '-', "{}", name.escape_ascii());
        }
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
        ("A, A>any", "A, A A>any require=5"),
    ] {
        assert_eq!(verdict(accepted), 'b', "{accepted}");
        assert_eq!(verdict(refused), '-', "{refused}");
    }
    assert_eq!(verdict("A, A A>any no-map=5"), 'B', "no policy is demanded");
    let unreadable = middle().with(POLICY_CONSTRAINTS, false, NULL.into());
    assert_eq!(
        self::verdict([leaf(), unreadable, root()]),
        '-',
        "it may be a demand"
    );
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
        ("CCBB", ALT_NAMES, sequence(&[&der(REGISTERED_ID, [0x2a, 1])])),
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
fn repeating_the_subject_key_and_names_of_the_root_is_a_flaw() {
    let twin = leaf().with(BASIC_CONSTRAINTS, true, sequence(&[TRUE]));
    assert_eq!(verdict([leaf(), middle(), twin]), 'B');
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
fn a_certificate_with_an_irregular_serial_number_can_be_revoked() {
    let with = |cert: Cert, serial| Cert {
        serial: der(2, serial),
        ..cert
    };
    let cases: [(&[u8], &[u8], bool); 12] = [
        (&[0x80, 1], &[0x80, 1], true),
        (&[0x8f, 1], &[0, 0x8f, 1], true),
        (&[0x8f, 1], &[0, 0x8f, 2], false),
        (&[0xff, 0x80, 1], &[0, 0xff, 0x80, 1], true),
        (&[0xff, 0x80, 1], &[0, 0x80, 1], true),
        (&[0xff, 0x80, 1], &[0x80, 1], true),
        (&[0, 0, 1], &[0, 0, 1], true),
        (&[0, 0, 1], &[1], true),
        (&[0, 0, 0x80], &[0, 0x80], true),
        (&[], &[0], true),
        (&[0, 0x80], &[0x80], false),
        (&[0xff, 1], &[1], false),
    ];
    for (serial, listed, is_revoked) in cases {
        for certs in [
            vec![with(leaf(), serial), root()],
            vec![leaf(), with(middle(), serial), root()],
        ] {
            let list = revocation_list(&root(), &with(leaf(), listed));
            let error = verify(&Chain::new(certs), vec![list], NOW).err();
            assert_eq!(
                error,
                is_revoked.then_some(CertificateError::Revoked),
                "{serial:?} {listed:?}"
            );
        }
    }
}

#[test]
fn a_common_name_with_more_than_one_reading_names_nobody() {
    let cases: [(u8, &[u8], Option<&str>); 8] = [
        (0x13, b"my_app", Some("my_app")),
        (0x12, b"app@1", Some("app@1")),
        (0x1a, b"app", Some("app")),
        (0x1e, b"root", Some("\u{726f}\u{6f74}")),
        (0x13, b"caf\xc3\xa9", None),
        (0x16, b"caf\xe9", None),
        (0x0c, b"caf\xe9", None),
        (4, b"root", None),
    ];
    for (kind, bytes, expected) in cases {
        // Neither an earlier common name nor an invalid organization changes the result.
        let attributes = [
            (3, der(0x0c, "root")),
            (3, der(kind, bytes)),
            (10, der(0x0c, [0xe9])),
        ];
        let sets = attributes.map(|(arc, value)| der(0x31, attribute(arc, &value)));
        let cert = Cert {
            subject: sequence(&[&sets.concat()]),
            ..leaf()
        };
        assert_eq!(
            super::super::common_name(&cert.encode().into()).as_deref(),
            expected
        );
        assert_eq!(verify(&Chain::new(vec![cert, root()]), Vec::new(), NOW), Ok(()));
    }
}

/// A peer's certificate without hosts and without `clientAuth` as its only usage could speak for any member.
#[test]
fn a_flaw_hides_neither_the_hosts_nor_the_usages() {
    let (client, names) = (der(6, [0x2b, 6, 1, 5, 5, 7, 3, 2]), sequence(&[&dns(HOST)]));
    let plain = || leaf().with(EXTENDED_KEY_USAGE, false, sequence(&[&client]));
    let odd_names = sequence(&[&dns("caf\u{e9}"), &dns(HOST), &der(IP, [1; 5])]);
    for cert in [
        Cert {
            serial: der(2, [0, 1]),
            ..plain()
        },
        Cert {
            serial: der(2, [1; 30]),
            ..plain()
        },
        Cert {
            not_before: utc("2001010000Z"),
            ..plain()
        },
        repeating(plain(), ALT_NAMES, names),
        repeating(plain(), EXTENDED_KEY_USAGE, sequence(&[&client])),
        plain().with(ALT_NAMES, false, odd_names),
        plain().with(EXTENDED_KEY_USAGE, false, sequence(&[&client, NULL])),
    ] {
        assert_eq!(verdict([cert.clone()]).to_ascii_lowercase(), 'c');
        let contents = Contents::of(&cert.encode().into()).unwrap();
        assert_eq!(
            (contents.hosts, contents.for_servers),
            (vec![HOST.to_owned()], false)
        );
    }
}

#[test]
fn a_contradiction_is_named_and_cannot_be_cut_off() {
    let constraints = |domain| sequence(&[&der(0xa0, sequence(&[&dns(domain)]))]);
    let lenient = middle().with(NAME_CONSTRAINTS, false, constraints("members.test"));
    let signed = repeating(lenient, NAME_CONSTRAINTS, constraints("others.test"));
    let mut chain = Chain::new(vec![leaf(), signed, root()]);
    let result = format!("{:?}", verify(&chain, Vec::new(), NOW));
    assert!(result.contains("Contradiction(\"2.5.29.30\")"), "{result}");

    let mut twin = chain.certs[1].clone();
    twin.seal().extensions.pop();
    chain.extra.push(twin);
    assert_eq!(Case::new("", &chain).verdict(), '-');
    std::mem::swap(&mut chain.extra[0], &mut chain.certs[1]);
    assert_eq!(Case::new("", &chain).verdict(), '-');
}

/// OpenSSL 1.1.1 writes the first pair for `req -x509 -addext basicConstraints=CA:FALSE`.
#[test]
fn a_certificate_whose_basic_constraints_disagree_is_only_a_leaf() {
    let (ca, not_ca) = (sequence(&[TRUE]), sequence(&[]));
    for [first, second] in [[&ca, &not_ca], [&not_ca, &ca]] {
        let both = |cert: Cert| {
            repeating(
                cert.with(BASIC_CONSTRAINTS, true, first.clone()),
                BASIC_CONSTRAINTS,
                second.clone(),
            )
        };
        assert_eq!(verdict([both(leaf()), root()]), 'B');
        assert_eq!(verdict([both(leaf())]), 'B', "trusted as itself");
        let other_names = repeating(both(leaf()), ALT_NAMES, sequence(&[&dns("other.test")]));
        assert_eq!(verdict([other_names]), '-');
        for certs in [vec![leaf(), both(root())], vec![leaf(), both(middle()), root()]] {
            let mut chain = Chain::new(certs);
            for presents_all in [false, true] {
                chain.presents_all = presents_all;
                let result = format!("{:?}", verify(&chain, Vec::new(), NOW));
                assert!(result.contains("Contradiction(\"2.5.29.19\")"), "{result}");
            }
        }
    }
}

#[test]
fn warnings_are_bounded_and_need_a_trusted_certificate() {
    let warnings = Arc::<Warnings>::default();
    let present = |chain: &Chain| {
        let [client, _] = Case::new("", chain).verify(&warnings);
        (client.is_ok(), warnings.count())
    };
    let negative = |n| {
        Chain::new(vec![
            Cert {
                serial: der(2, [0x80, n]),
                ..leaf()
            },
            root(),
        ])
    };
    let mut forged = negative(0);
    forged.certs[0].signer = Key::Ed25519(8);
    assert_eq!(present(&forged), (false, 0));
    // Anyone can add certificates to a genuine chain.
    for n in 0..3 {
        let mut chain = Chain::new(vec![leaf(), root()]);
        chain.extra.push(negative(n).certs.remove(0));
        assert_eq!(present(&chain), (true, 1));
    }
    for n in 0..120 {
        assert_eq!(present(&negative(n)), (true, (usize::from(n) + 2).min(100)));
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
        (
            root().with(UNKNOWN, true, NULL.into()),
            Some("it has an unsupported critical extension"),
        ),
        (
            root().with(
                NAME_CONSTRAINTS,
                false,
                sequence(&[&der(0xa0, []), &der(0xa1, [])]),
            ),
            Some("its list of permitted names is empty"),
        ),
        (with_unique_id, Some("it is malformed")),
        (repeating(root(), BASIC_CONSTRAINTS, sequence(&[TRUE])), None),
        (
            repeating(root(), BASIC_CONSTRAINTS, sequence(&[])),
            Some("its basic constraints disagree, so only this certificate itself is accepted"),
        ),
        (
            repeating(
                root().with(KEY_USAGE, true, der(3, [2, 4])),
                KEY_USAGE,
                der(3, [7, 0x80]),
            ),
            Some("it repeats an extension with different values"),
        ),
    ] {
        let store = TrustStore::new(vec![cert.encode().into()], Vec::new(), Arc::default());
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
