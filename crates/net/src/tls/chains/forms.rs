//! The forms of valid chains.

use super::builder::*;

pub fn leaf() -> Cert {
    Cert::new(COMMON_NAME, LEAF_KEY).with(ALT_NAMES, false, sequence(&[&dns(HOST)]))
}

pub fn root() -> Cert {
    Cert::authority("root", 1)
}

pub fn middle() -> Cert {
    Cert::authority("middle", 2)
}

fn with_policy(cert: Cert) -> Cert {
    cert.with(POLICIES, true, policies(&[POLICY_A]))
}

pub fn all() -> Vec<(String, Chain)> {
    let mut forms = Vec::new();
    // All but the first differ from the copy that webpki sees.
    for (name, leaf) in [
        ("plain leaf", leaf()),
        ("version 1 leaf", leaf().into_version_1()),
        (
            "CA:TRUE leaf",
            leaf().with(BASIC_CONSTRAINTS, true, sequence(&[TRUE])),
        ),
        ("leaf with critical policies", with_policy(leaf())),
    ] {
        for (shape, issuers) in [
            ("self-signed and trusted", vec![]),
            ("issued by the root", vec![root()]),
            ("issued by an intermediate", vec![middle(), root()]),
        ] {
            let certs = [vec![leaf.clone()], issuers].concat();
            forms.push((format!("{name}, {shape}"), Chain::new(certs)));
        }
    }

    let mut add = |name: &str, certs, change: fn(&mut Chain)| {
        let mut chain = Chain::new(certs);
        change(&mut chain);
        forms.push((name.to_owned(), chain));
    };
    let foreign_issuer = |chain: &mut Chain| {
        let trusted = chain.certs.last_mut().unwrap();
        (trusted.issuer, trusted.signer) = (name("foreign"), Key::Ed25519(9));
    };
    add("trusted leaf without its CA", vec![leaf()], foreign_issuer);
    add("trusted intermediate", vec![leaf(), middle()], foreign_issuer);
    add("version 1 root", vec![leaf(), root().into_version_1()], |_| {});
    add("root presented too", vec![leaf(), root()], |chain| {
        chain.presents_all = true
    });
    add(
        "root beside its expired predecessor",
        vec![leaf(), root()],
        |chain| {
            chain.also_trusted.push(root());
            chain.also_trusted[0].not_after = utc("210101000000Z");
        },
    );
    let certs = [leaf(), middle(), Cert::authority("upper", 3), root()];
    add(
        "two intermediates with critical policies",
        certs.map(with_policy).into(),
        |_| {},
    );
    let demand = middle().with(POLICY_CONSTRAINTS, false, sequence(&[&der(0x80, [0])]));
    add(
        "required policy",
        vec![with_policy(leaf()), with_policy(demand), root()],
        |_| {},
    );
    let wildcard = leaf().with(ALT_NAMES, false, sequence(&[&dns("*.members.test")]));
    let wildcard = wildcard.with(EXTENDED_KEY_USAGE, false, sequence(&[ANY_USAGE]));
    let permitted = sequence(&[&der(0xa0, sequence(&[&dns("members.test")]))]);
    let constrained = root().with(NAME_CONSTRAINTS, true, permitted);
    add(
        "wildcard for any usage, under DNS constraints",
        vec![wildcard, middle(), constrained],
        |_| {},
    );
    let excluded = sequence(&[&der(
        0xa1,
        sequence(&[&der(0x87, [127, 9, 0, 0, 255, 255, 0, 0])]),
    )]);
    let constrained = middle().with(NAME_CONSTRAINTS, true, excluded);
    add(
        "intermediate with IP constraints",
        vec![leaf(), constrained, root()],
        |_| {},
    );
    forms
}
