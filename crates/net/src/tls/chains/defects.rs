//! Changes to one certificate of a chain. Only etcd decides which of them matter: many are harmless in some
//! positions, and some are here to show that Quorate does not refuse too much.

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};
use rustls::pki_types::alg_id;

use super::builder::*;

/// Changes the certificate at an index.
type Change = Box<dyn Fn(&mut Chain, usize)>;

#[derive(Default)]
pub struct Defects {
    /// These need no other certificate, so they also apply to one that is presented but unused.
    pub of_one: Vec<(String, Change)>,
    /// These concern an issuer and what it has issued.
    pub of_issuer: Vec<(String, Change)>,
}

impl Defects {
    pub fn all() -> Defects {
        let mut all = Defects::default();
        all.validity();
        all.signatures();
        all.fields();
        all.subjects();
        all.usages();
        all.extensions();
        all.alternative_names();
        all.name_constraints();
        all.issuers();
        all
    }

    fn cert(&mut self, name: &str, change: impl Fn(&mut Cert) + 'static) {
        let change = move |chain: &mut Chain, at: usize| change(&mut chain.certs[at]);
        self.of_one.push((name.to_owned(), Box::new(change)));
    }

    fn issuer(&mut self, name: &str, change: impl Fn(&mut Chain, usize) + 'static) {
        self.of_issuer.push((name.to_owned(), Box::new(change)));
    }

    fn extension(&mut self, name: &str, arc: u8, critical: bool, value: impl Into<Vec<u8>>) {
        let value = value.into();
        self.cert(name, move |cert| cert.set(arc, critical, value.clone()));
    }

    fn validity(&mut self) {
        for (name, time) in [
            ("not yet valid", generalized("21190101000000Z")),
            (
                "not yet valid, with a time zone",
                generalized("21190101000000+0100"),
            ),
            ("not yet valid, without seconds", utc("4912312359Z")),
            ("start with a time zone", utc("200101000000-0130")),
            ("start without seconds", utc("2001010000Z")),
            ("start in the year 1", generalized("00010101000000Z")),
            ("start in 1950", utc("500101000000Z")),
            ("start on February 29", utc("200229000000Z")),
            ("start on February 30", utc("200230000000Z")),
            ("start with a fraction", generalized("20200101000000.5Z")),
            ("start with the zone +0000", utc("200101000000+0000")),
            (
                "start as a GeneralizedTime without seconds",
                generalized("202001010000Z"),
            ),
            ("start without a zone", generalized("20200101000000")),
            ("start that is no time", NULL.to_vec()),
        ] {
            self.cert(name, move |cert| cert.not_before = time.clone());
        }
        for (name, time) in [
            ("expired", utc("210101000000Z")),
            ("expired in 1969", utc("690101000000Z")),
            ("end in the year 9999", generalized("99991231235959Z")),
            ("end that is no time", utc("never")),
        ] {
            self.cert(name, move |cert| cert.not_after = time.clone());
        }
    }

    fn signatures(&mut self) {
        self.cert("bad signature", |cert| {
            cert.damage = |der| *der.last_mut().unwrap() ^= 1
        });
        self.cert("signature that is no bit string", |cert| {
            cert.damage = |der| *der.iter_mut().nth_back(66).unwrap() = 4
        });
        self.cert("signed by another key", |cert| cert.signer = Key::Ed25519(8));
        self.cert("wrong issuer name", |cert| cert.issuer = name("nobody"));
        self.cert("serial changed after signing", |cert| {
            cert.seal().serial = der(2, [7])
        });
        // These forge what differs between a certificate and its copy for webpki.
        self.cert("CA:TRUE added after signing", |cert| {
            cert.remove(BASIC_CONSTRAINTS);
            cert.seal().set(BASIC_CONSTRAINTS, true, sequence(&[TRUE]));
        });
        self.cert("CA:TRUE removed after signing", |cert| {
            cert.set(BASIC_CONSTRAINTS, true, sequence(&[TRUE]));
            cert.seal().remove(BASIC_CONSTRAINTS);
        });
        self.cert("policies added after signing", |cert| {
            cert.remove(POLICIES);
            cert.seal().set(POLICIES, true, policies(&[POLICY_A]));
        });
        self.cert("policies made critical after signing", |cert| {
            cert.set(POLICIES, false, policies(&[POLICY_A]));
            cert.seal().set(POLICIES, true, policies(&[POLICY_A]));
        });
        self.cert("made version 1 after signing", |cert| {
            *cert = cert.clone().into_version_1();
            cert.version = der(0xa0, [2, 1, 2]);
            cert.seal().version.clear();
        });
        let other = || Key::P256(&SHA256).signature_algorithm();
        self.cert("other inner algorithm", move |cert| cert.algorithms[0] = other());
        self.cert("other outer algorithm", move |cert| cert.algorithms[1] = other());
        self.cert("algorithm of another key type", move |cert| {
            cert.algorithms = [other(), other()]
        });
        self.cert("algorithm without identifier", |cert| {
            cert.algorithms = [sequence(&[NULL]), sequence(&[NULL])];
        });
    }

    fn fields(&mut self) {
        self.cert("version 1", |cert| *cert = cert.clone().into_version_1());
        self.cert("version 2", |cert| cert.version = der(0xa0, [2, 1, 1]));
        self.cert("version 4", |cert| cert.version = der(0xa0, [2, 1, 3]));
        self.cert("version 1 with extensions", |cert| {
            *cert = cert.clone().into_version_1();
            let ca = sequence(&[&[6, 3, 0x55, 0x1d, BASIC_CONSTRAINTS], &der(4, sequence(&[TRUE]))]);
            cert.after_public_key = der(0xa3, sequence(&[&ca]));
        });
        self.cert("unique identifier", |cert| {
            cert.after_public_key = der(0x82, [0, 1])
        });
        for (name, serial) in [
            ("serial 0", &[0][..]),
            ("long serial", &[1; 30]),
            ("negative serial", &[0x80, 1]),
            ("padded serial", &[0, 1]),
            ("empty serial", &[]),
        ] {
            self.cert(name, move |cert| cert.serial = der(2, serial));
        }
        self.cert("truncated", |cert| {
            cert.damage = |der| der.truncate(der.len() - 1)
        });
        self.cert("trailing byte", |cert| cert.damage = |der| der.push(0));
    }

    fn subjects(&mut self) {
        let common = |tag, text: &[u8]| attribute(3, &der(tag, text));
        let set = |attributes: &[Vec<u8>]| der(0x31, attributes.concat());
        let (own, other) = (common(0x0c, b"leaf"), common(0x0c, b"x"));
        let organization = |tag, text: &[u8]| set(&[own.clone(), attribute(10, &der(tag, text))]);
        for (name, subject) in [
            ("other common name", set(&[common(0x0c, b"other")])),
            ("common name in a PrintableString", set(&[common(0x13, b"leaf")])),
            (
                "common name in a BMPString",
                set(&[common(0x1e, b"\0l\0e\0a\0f")]),
            ),
            (
                "BMPString with the bytes of the common name",
                set(&[common(0x1e, b"leaf")]),
            ),
            (
                "OCTET STRING with the bytes of the common name",
                set(&[common(4, b"leaf")]),
            ),
            ("common name in a VisibleString", set(&[common(0x1a, b"leaf")])),
            (
                "common name, then an unreadable one",
                [der(0x31, &own), der(0x31, common(0x13, b"caf\xe9"))].concat(),
            ),
            (
                "common name, then another",
                [der(0x31, &own), der(0x31, &other)].concat(),
            ),
            (
                "common name, then another in one set",
                set(&[own.clone(), other.clone()]),
            ),
            (
                "common name after another in one set",
                set(&[other.clone(), own.clone()]),
            ),
            (
                "subject with Latin-1 in a T61String",
                organization(0x14, b"caf\xe9"),
            ),
            (
                "subject with an asterisk in a PrintableString",
                organization(0x13, b"a*b&c"),
            ),
            (
                "subject with an underscore in a PrintableString",
                organization(0x13, b"a_b"),
            ),
            ("subject with invalid UTF-8", organization(0x0c, b"caf\xe9")),
            (
                "subject with an invalid IA5String",
                organization(0x16, b"caf\xe9"),
            ),
            ("subject with an invalid NumericString", organization(0x12, b"1a")),
            (
                "subject with a surrogate in a BMPString",
                organization(0x1e, b"\xd8\x3d\xde\x00"),
            ),
            ("subject that is no name", NULL.to_vec()),
        ] {
            let subject = sequence(&[&subject]);
            let rename = move |chain: &mut Chain, at: usize| {
                let old = std::mem::replace(&mut chain.certs[at].subject, subject.clone());
                for cert in chain.certs.iter_mut().filter(|cert| cert.issuer == old) {
                    cert.issuer = subject.clone();
                }
            };
            self.of_one.push((name.to_owned(), Box::new(rename)));
        }
        self.cert("issuer that is no name", |cert| cert.issuer = sequence(&[NULL]));
    }

    fn usages(&mut self) {
        self.cert("no basic constraints", |cert| cert.remove(BASIC_CONSTRAINTS));
        for (name, fields) in [
            ("CA:FALSE", &[][..]),
            ("explicit CA:FALSE", &[1, 1, 0]),
            ("CA:TRUE that is not DER", &[1, 1, 1]),
            ("path length 0", &[1, 1, 0xff, 2, 1, 0]),
            ("path length 1", &[1, 1, 0xff, 2, 1, 1]),
            ("negative path length", &[1, 1, 0xff, 2, 1, 0xff]),
        ] {
            self.extension(name, BASIC_CONSTRAINTS, true, sequence(&[fields]));
        }
        self.extension("key usage keyCertSign", KEY_USAGE, true, [3, 2, 2, 4]);
        self.extension("key usage digitalSignature", KEY_USAGE, true, [3, 2, 7, 0x80]);
        self.extension(
            "key usage with padding bits set",
            KEY_USAGE,
            true,
            [3, 2, 2, 0x85],
        );
        self.extension("malformed key usage", KEY_USAGE, true, NULL);
        let usage = |arc| der(6, [0x2b, 6, 1, 5, 5, 7, 3, arc]);
        for (name, usages) in [
            ("only for servers", usage(1)),
            ("only for clients", usage(2)),
            ("only for email", usage(4)),
            ("for email and any usage", [&usage(4), ANY_USAGE].concat()),
            ("extended key usage with a NULL", [ANY_USAGE, NULL].concat()),
            (
                "extended key usage with a padded identifier",
                [ANY_USAGE, &[6, 2, 0x80, 1]].concat(),
            ),
        ] {
            self.extension(name, EXTENDED_KEY_USAGE, false, sequence(&[&usages]));
        }
    }

    fn extensions(&mut self) {
        self.extension("unknown extension", UNKNOWN, false, NULL);
        self.extension("unknown critical extension", UNKNOWN, true, NULL);
        self.cert("extension with a malformed identifier", |cert| {
            cert.add(&[0x2a, 0x81], false, NULL.into())
        });
        self.cert("critical certificate timestamps", |cert| {
            cert.add(&[0x2b, 6, 1, 4, 1, 0xd6, 0x79, 2, 4, 2], true, der(4, [0, 0]));
        });
        let (client, server) = (
            der(6, [0x2b, 6, 1, 5, 5, 7, 3, 2]),
            der(6, [0x2b, 6, 1, 5, 5, 7, 3, 1]),
        );
        let permits = |domain| sequence(&[&der(0xa0, sequence(&[&dns(domain)]))]);
        let twice = |value: Vec<u8>| [value.clone(), value];
        self.cert("unknown extension twice, then critical", |cert| {
            cert.set(UNKNOWN, false, NULL.into());
            cert.add(&[0x55, 0x1d, UNKNOWN], true, NULL.into());
        });
        for (name, arc, values) in [
            (
                "two subject key identifiers",
                SUBJECT_KEY_ID,
                [der(4, [1]), der(4, [2])],
            ),
            ("CA:TRUE twice", BASIC_CONSTRAINTS, twice(sequence(&[TRUE]))),
            (
                "CA:TRUE, then path length 0",
                BASIC_CONSTRAINTS,
                [sequence(&[TRUE]), sequence(&[TRUE, &der(2, [0])])],
            ),
            ("the same key usage twice", KEY_USAGE, twice(der(3, [2, 0x84]))),
            (
                "two key usages",
                KEY_USAGE,
                [der(3, [2, 0x84]), der(3, [7, 0x80])],
            ),
            (
                "only for clients, twice",
                EXTENDED_KEY_USAGE,
                twice(sequence(&[&client])),
            ),
            (
                "for clients, then for servers",
                EXTENDED_KEY_USAGE,
                [sequence(&[&client]), sequence(&[&server])],
            ),
            ("the same names twice", ALT_NAMES, twice(sequence(&[&dns(HOST)]))),
            (
                "permits the domain twice",
                NAME_CONSTRAINTS,
                twice(permits("members.test")),
            ),
            (
                "permits another domain twice",
                NAME_CONSTRAINTS,
                twice(permits("others.test")),
            ),
            (
                "permits the domain, then another",
                NAME_CONSTRAINTS,
                [permits("members.test"), permits("others.test")],
            ),
            (
                "no demand for a policy, then one",
                POLICY_CONSTRAINTS,
                [sequence(&[]), sequence(&[&der(0x80, [0])])],
            ),
            ("unknown extension twice", UNKNOWN, [NULL.to_vec(), NULL.to_vec()]),
            (
                "CA:TRUE, then CA:FALSE",
                BASIC_CONSTRAINTS,
                [sequence(&[TRUE]), sequence(&[])],
            ),
            (
                "CA:FALSE, then CA:TRUE",
                BASIC_CONSTRAINTS,
                [sequence(&[]), sequence(&[TRUE])],
            ),
            (
                "policies twice",
                POLICIES,
                [policies(&[POLICY_A]), policies(&[POLICY_B])],
            ),
            (
                "names twice",
                ALT_NAMES,
                [sequence(&[&dns(HOST)]), sequence(&[&dns("other.test")])],
            ),
        ] {
            self.cert(name, move |cert| {
                cert.set(arc, false, values[0].clone());
                cert.add(&[0x55, 0x1d, arc], false, values[1].clone());
            });
        }
        let url = der(0x86, "http://localhost/ca");
        for (name, arc, value) in [
            ("subject key identifier", SUBJECT_KEY_ID, der(4, [1])),
            (
                "authority key identifier",
                AUTHORITY_KEY_ID,
                sequence(&[&der(0x80, [1])]),
            ),
            (
                "distribution points",
                CRL_POINTS,
                sequence(&[&sequence(&[&der(0xa0, der(0xa0, &url))])]),
            ),
            ("other policy", POLICIES, policies(&[POLICY_B])),
            (
                "policy mapping",
                POLICY_MAPPINGS,
                sequence(&[&sequence(&[POLICY_A, POLICY_B])]),
            ),
            (
                "demand for a policy",
                POLICY_CONSTRAINTS,
                sequence(&[&der(0x80, [0])]),
            ),
            ("inhibitAnyPolicy", INHIBIT_ANY_POLICY, der(2, [0])),
        ] {
            self.extension(name, arc, false, value.clone());
            self.extension(&format!("critical {name}"), arc, true, value);
            self.extension(&format!("malformed {name}"), arc, false, sequence(&[&[0x80]]));
        }
        self.extension(
            "one policy twice",
            POLICIES,
            false,
            policies(&[POLICY_A, POLICY_A]),
        );
        // Go stops reading after the fields that it knows.
        let padded = sequence(&[&der(0x80, [1]), &[0x1c, 9]]);
        self.extension(
            "authority key identifier, then garbage",
            AUTHORITY_KEY_ID,
            false,
            padded,
        );
        self.extension("empty policies", POLICIES, false, sequence(&[]));
        let notice = sequence(&[&sequence(&[
            &der(6, [0x2b, 6, 1, 5, 5, 7, 2, 1]),
            &der(0x16, "a"),
        ])]);
        self.extension(
            "policy with a qualifier",
            POLICIES,
            false,
            sequence(&[&sequence(&[POLICY_A, &notice])]),
        );
        let by_serial = sequence(&[&der(0xa1, der(0xa4, name("root"))), &der(0x82, [1])]);
        self.extension(
            "authority named by its serial",
            AUTHORITY_KEY_ID,
            false,
            by_serial,
        );
        self.cert("extension with a UUID as identifier", |cert| {
            cert.add(&[&[0x69][..], &[0x81; 17], &[1]].concat(), false, NULL.into())
        });
        self.cert("no policies", |cert| cert.remove(POLICIES));
        let access = sequence(&[&sequence(&[&der(6, [0x2b, 6, 1, 5, 5, 7, 48, 2]), &url])]);
        for (name, critical, value) in [
            ("information access", false, access.clone()),
            ("critical information access", true, access),
            ("malformed information access", false, sequence(&[NULL])),
        ] {
            self.cert(name, move |cert| {
                cert.add(&[0x2b, 6, 1, 5, 5, 7, 1, 1], critical, value.clone())
            });
        }
    }

    fn alternative_names(&mut self) {
        for host in [
            "other.members.test",
            "*.test",
            "*.n1.members.test",
            "n*.members.test",
            "N1.Members.Test",
        ] {
            self.extension(
                &format!("only for {host}"),
                ALT_NAMES,
                false,
                sequence(&[&dns(host)]),
            );
        }
        let registered = der(0x88, [0x2a, 1]);
        self.extension(
            "critical names of no known type",
            ALT_NAMES,
            true,
            sequence(&[&registered]),
        );
        for (name, other) in [
            ("also for a registered identifier", registered),
            ("also for an IP address", der(0x87, [127, 9, 0, 1])),
            ("also for an IP address of 5 bytes", der(0x87, [127, 0, 0, 1, 0])),
            ("also for a truncated name", vec![0x82, 9, b'a']),
        ] {
            self.extension(name, ALT_NAMES, false, sequence(&[&dns(HOST), &other]));
        }
        let hosts = ["other.test", "a..test", "a.test.", "caf\u{e9}.test"].map(|text| (0x82, text));
        let mailboxes = [
            "a.b@members.test",
            "\"a b\"@members.test",
            "nobody",
            "a..b@members.test",
            "a@b.",
            "a+b\\ c@members.test",
            "\"a@members.test",
        ];
        let uris = [
            "spiffe://members.test/a%20b?%",
            "https://user@members.test:2379",
            "urn:uuid:1",
            "https://127.0.0.1:2379/",
            "https://[::1]/",
            "https://a..test/",
            "https://a b/",
            "https://a:port/",
            "https://a/%zz",
            ":a",
            "spiffe://members.test/ns/a",
            "https://a b@members.test/",
            "https://members.test/#%",
            "https://[a]/",
            "members.test/a b",
            "1:a",
        ];
        let others = mailboxes
            .map(|text| (0x81, text))
            .into_iter()
            .chain(uris.map(|text| (0x86, text)));
        for (tag, text) in hosts.into_iter().chain(others) {
            let names = sequence(&[&dns(HOST), &der(tag, text)]);
            self.extension(
                &format!("also for {}", text.escape_default()),
                ALT_NAMES,
                false,
                names,
            );
        }
    }

    fn name_constraints(&mut self) {
        let (permits, excludes) = (0xa0, 0xa1);
        for (name, kind, base) in [
            ("permits the domain", permits, dns("members.test")),
            ("permits another domain", permits, dns("others.test")),
            ("permits a suffix of a label", permits, dns("bers.test")),
            (
                "permits only subdomains of the host",
                permits,
                dns(".n1.members.test"),
            ),
            ("excludes the host", excludes, dns(HOST)),
            ("excludes the domain in uppercase", excludes, dns(".MEMBERS.test")),
            ("excludes all hosts", excludes, dns("")),
            ("excludes another domain", excludes, dns("others.test")),
            ("excludes a malformed domain", excludes, dns("a..test")),
            (
                "excludes a malformed network",
                excludes,
                der(0x87, [127, 0, 0, 0, 255, 0, 255, 0]),
            ),
            ("excludes a mailbox", excludes, der(0x81, "a@others.test")),
            (
                "excludes a malformed mailbox",
                excludes,
                der(0x81, "@others.test"),
            ),
            (
                "excludes URIs with an IP address",
                excludes,
                der(0x86, "127.0.0.1"),
            ),
        ] {
            self.extension(
                name,
                NAME_CONSTRAINTS,
                true,
                sequence(&[&der(kind, sequence(&[&base]))]),
            );
        }
        let unknown = sequence(&[&der(permits, sequence(&[&der(0x88, [0x2a, 1])]))]);
        self.extension(
            "name constraints of no known type",
            NAME_CONSTRAINTS,
            false,
            unknown.clone(),
        );
        self.extension(
            "critical name constraints of no known type",
            NAME_CONSTRAINTS,
            true,
            unknown,
        );
        self.extension("empty name constraints", NAME_CONSTRAINTS, false, sequence(&[]));
        self.extension(
            "permits an empty list",
            NAME_CONSTRAINTS,
            false,
            sequence(&[&der(permits, [])]),
        );
    }

    fn issuers(&mut self) {
        for (name, hash, compress) in [
            ("signs with SHA-1", &SHA1_FOR_LEGACY_USE_ONLY, false),
            ("signs with SHA-256", &SHA256, false),
            ("signs with SHA-512", &SHA512, false),
            ("signs with SHA-512 and a compressed key", &SHA512, true),
        ] {
            self.issuer(name, move |chain, at| {
                chain.certs[at].public_key = p256_public_key(compress);
                chain.certs[at - 1].sign_with(Key::P256(hash));
            });
        }
        self.issuer("has another key", |chain, at| {
            chain.certs[at].public_key = Key::Ed25519(8).public()
        });
        self.issuer("has the name and key of what it issued", |chain, at| {
            let (subject, key) = (
                chain.certs[at - 1].subject.clone(),
                chain.certs[at - 1].public_key.clone(),
            );
            let signer = if at == 1 {
                Key::Ed25519(LEAF_KEY)
            } else {
                chain.certs[at - 2].signer
            };
            (chain.certs[at - 1].issuer, chain.certs[at - 1].signer) = (subject.clone(), signer);
            (chain.certs[at].subject, chain.certs[at].public_key) = (subject, key);
        });
        // The genuine certificate must not lend its signature to the forged one, in either order.
        for (name, forged_first) in [
            ("follows a twin with a forged policy", true),
            ("precedes such a twin", false),
        ] {
            self.issuer(name, move |chain, at| {
                chain.certs[at].remove(POLICIES);
                let mut twin = chain.certs[at].clone();
                twin.seal().set(POLICIES, true, policies(&[POLICY_A]));
                if !forged_first {
                    std::mem::swap(&mut twin, &mut chain.certs[at]);
                }
                chain.extra.push(twin);
            });
        }
        let rsa = |algorithm: &[u8], bytes| {
            let key = sequence(&[&der(2, vec![0x7f; bytes]), &der(2, [1, 0, 1])]);
            sequence(&[&sequence(&[algorithm]), &bit_string(&key)])
        };
        let raw = |algorithm: &[u8], key: &[u8]| sequence(&[&sequence(&[algorithm]), &bit_string(key)]);
        for (name, key) in [
            ("beside an unused RSA key", rsa(&alg_id::RSA_ENCRYPTION, 256)),
            (
                "beside an unused RSA key of over 8192 bits",
                rsa(&alg_id::RSA_ENCRYPTION, 1025),
            ),
            (
                "beside an unused key on secp256k1",
                raw(&alg_id::ECDSA_P256K1, &[4; 65]),
            ),
            (
                "beside an unused key that is not on its curve",
                raw(&alg_id::ECDSA_P256, &[4; 65]),
            ),
            ("beside an unused key of an unknown type", raw(POLICY_A, &[1])),
            (
                "beside an unused Ed25519 key that is short",
                raw(&alg_id::ED25519, &[1]),
            ),
        ] {
            self.issuer(name, move |chain, _| {
                chain.extra.push(Cert::authority("unused", 7));
                chain.extra[0].public_key = key.clone();
            });
        }
    }
}
