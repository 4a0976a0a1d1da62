//! Compares the verifiers with etcd on generated chains: each form of valid chain, with each defect, in each
//! position, as a client's and as a server's.
//!
//! `etcd.txt` records the verdicts of etcd's TLS code, with a digest of the chains that they belong to, so these
//! tests do not need Go. After a change to the chains or to the etcd release, record the verdicts again:
//!
//! ```text
//! cargo test -p quorate --lib record_the_verdicts_of_etcd -- --ignored
//! ```
//!
//! `stricter.txt` lists exactly what only etcd accepts, and `laxer.txt` what only Quorate accepts. Quorate must warn of
//! each of the latter, and of no other chain that it accepts.
//!
//! `tests/certificate_forms.rs` covers whole handshakes, revocation and error messages, with certificates from
//! OpenSSL.

mod builder;
mod defects;
mod forms;
mod tests;

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use ring::digest::{Context, SHA256};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use self::builder::*;
use self::defects::Defects;
use super::certificate::Contents;
use super::flaws::Warnings;
use super::trust::{Purpose, TrustStore};
use super::verify::{Accepted, AllowedNames, Clients, Servers};

/// The time of all verifications, in 2030. etcd gives the same verdicts at any time from 2022 to 2048.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_900_000_000));

struct Case {
    column: String,
    presented: Vec<Vec<u8>>,
    trusted: Vec<Vec<u8>>,
}

/// A line of `etcd.txt`. A case is `None` if the defect does not apply to that column.
struct Row {
    name: String,
    cases: Vec<Option<Case>>,
}

impl Case {
    fn new(column: &str, chain: &Chain) -> Case {
        let (presented, trusted) = chain.encode();
        let column = column.to_owned();
        Case {
            column,
            presented,
            trusted,
        }
    }

    /// Quorate's verdicts on the chain as a client's and as a server's.
    fn verify(&self, warnings: &Arc<Warnings>) -> [Result<(), rustls::Error>; 2] {
        let certificates =
            |all: &[Vec<u8>]| all.iter().cloned().map(CertificateDer::from).collect::<Vec<_>>();
        let trust = Arc::new(TrustStore::new(
            certificates(&self.trusted),
            Vec::new(),
            warnings.clone(),
        ));
        let names = AllowedNames {
            common: vec![COMMON_NAME.to_owned()],
            ..AllowedNames::default()
        };
        let clients = Clients {
            trust: trust.clone(),
            hints: Vec::new(),
            names: names.clone(),
        };
        let servers = Servers {
            accepted: Accepted::By(trust),
            names,
        };
        let (presented, host) = (certificates(&self.presented), HOST.try_into().unwrap());
        let (leaf, rest) = presented.split_first().unwrap();
        [
            clients.verify_client_cert(leaf, rest, NOW).map(drop),
            servers.verify_server_cert(leaf, rest, &host, &[], NOW).map(drop),
        ]
    }

    /// Both verdicts, in the notation of `etcd.txt`. It is in uppercase if the chain is accepted with a warning.
    fn verdict(&self) -> char {
        let warnings = Arc::default();
        let verdict = match self.verify(&warnings) {
            [Ok(()), Ok(())] => 'b',
            [Ok(()), Err(_)] => 'c',
            [Err(_), Ok(())] => 's',
            [Err(_), Err(_)] => return '-',
        };
        let leaf = CertificateDer::from(&self.presented[0][..]);
        assert!(
            Contents::of(&leaf).is_some(),
            "the names of an accepted peer are known"
        );
        if warnings.count() > 0 {
            verdict.to_ascii_uppercase()
        } else {
            verdict
        }
    }
}

/// One row for each defect and position, with one column for each form. The first row has no defect.
fn defective_chains() -> Vec<Row> {
    let (forms, defects) = (forms::all(), Defects::all());
    let mut rows = Vec::new();
    let mut row = |name: String, make: &dyn Fn(usize, Chain) -> Option<Chain>| {
        let case = |(column, (form, chain)): (usize, &(String, Chain))| {
            let chain = make(column, chain.clone())?;
            // Extensions in version 1 are a defect of their own.
            let is_mixed = |cert: &Cert| cert.version.is_empty() && !cert.extensions.is_empty();
            (!chain.certs.iter().any(is_mixed)).then(|| Case::new(form, &chain))
        };
        let cases = forms.iter().enumerate().map(case).collect();
        rows.push(Row { name, cases });
    };
    row("no defect".to_owned(), &|_, chain| Some(chain));
    for (changes, of_issuer) in [(&defects.of_one, false), (&defects.of_issuer, true)] {
        for (name, change) in changes {
            for position in ["leaf", "intermediate", "second intermediate", "root", "unused"] {
                if of_issuer && matches!(position, "leaf" | "unused") {
                    continue;
                }
                row(format!("{position}: {name}"), &|column, mut chain| {
                    let top = chain.certs.len() - 1;
                    let at = match position {
                        "leaf" => 0,
                        "intermediate" if top > 1 => 1,
                        "second intermediate" if top > 2 => 2,
                        "root" if top > 0 => top,
                        // The first three forms have each shape once.
                        "unused" if column < 3 => {
                            let mut unused = Chain::new(vec![Cert::authority("unused", 7)]);
                            change(&mut unused, 0);
                            chain.extra = unused.certs;
                            return Some(chain);
                        }
                        _ => return None,
                    };
                    change(&mut chain, at);
                    Some(chain)
                });
            }
        }
    }
    rows
}

/// Chains with two intermediates. The rows vary the rules for policies, and the columns the policies.
fn policy_chains() -> Vec<Row> {
    let (a, b, any) = (
        ("A", &[POLICY_A][..]),
        ("B", &[POLICY_B][..]),
        ("any", &[ANY_POLICY][..]),
    );
    let mut columns = Vec::new();
    for upper in [a, any] {
        for lower in [a, b, any] {
            columns.extend([("none", &[][..]), a, b, any].map(|leaf| [leaf, lower, upper]));
        }
    }
    let require = |skip| der(0x80, [skip]);
    let mut rows = Vec::new();
    for (rule, constraints, inhibit_any) in [
        ("not required", vec![], None),
        ("required", require(0), None),
        ("required after 2", require(2), None),
        ("required after 3", require(3), None),
        (
            "required, no mapping",
            [require(0), der(0x81, [0])].concat(),
            None,
        ),
        ("required, any inhibited", require(0), Some(0)),
        ("required, any inhibited after 1", require(0), Some(1)),
    ] {
        for (mapping, mapped) in [
            ("unmapped", None),
            ("upper maps A to B", Some((2, POLICY_B))),
            ("lower maps A to B", Some((1, POLICY_B))),
            ("lower maps A to any", Some((1, ANY_POLICY))),
        ] {
            for (issued, lower) in [("", "middle"), (", self-issued", "upper")] {
                let upper =
                    Cert::authority("upper", 3).with(POLICY_CONSTRAINTS, false, sequence(&[&constraints]));
                let mut certs = vec![forms::leaf(), Cert::authority(lower, 2), upper, forms::root()];
                if let Some(skip) = inhibit_any {
                    certs[2].set(INHIBIT_ANY_POLICY, false, der(2, [skip]));
                }
                if let Some((at, to)) = mapped {
                    certs[at].set(POLICY_MAPPINGS, false, sequence(&[&sequence(&[POLICY_A, to])]));
                }
                let case = |column: &[(&str, &[&[u8]]); 3]| {
                    let mut chain = Chain::new(certs.clone());
                    for (cert, (_, ids)) in chain.certs.iter_mut().zip(column) {
                        if !ids.is_empty() {
                            cert.set(POLICIES, false, policies(ids));
                        }
                    }
                    Some(Case::new(&column.map(|(name, _)| name).join(" under "), &chain))
                };
                rows.push(Row {
                    name: format!("policy {rule}, {mapping}{issued}"),
                    cases: columns.iter().map(case).collect(),
                });
            }
        }
    }
    rows
}

fn rows() -> Vec<Row> {
    defective_chains().into_iter().chain(policy_chains()).collect()
}

fn cases(rows: &[Row]) -> impl Iterator<Item = &Case> {
    rows.iter().flat_map(|row| row.cases.iter().flatten())
}

fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn digest(rows: &[Row]) -> String {
    let mut digest = Context::new(&SHA256);
    for cert in cases(rows).flat_map(|case| case.presented.iter().chain(&case.trusted)) {
        digest.update(cert);
    }
    format!("digest {}", hex(digest.finish()))
}

/// The lines of a file, without comments.
fn entries(file: &str) -> impl Iterator<Item = &str> {
    file.lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

#[test]
fn generated_chains_are_verified_as_in_etcd() {
    let rows = rows();
    let mut lines = entries(include_str!("etcd.txt"));
    assert_eq!(
        lines.next(),
        Some(&*digest(&rows)),
        "the chains have changed: record etcd's verdicts again"
    );
    let lines: Vec<_> = lines.map(|line| line.split_once(' ').unwrap()).collect();
    assert!(
        lines
            .iter()
            .map(|(_, name)| name)
            .eq(rows.iter().map(|row| &row.name))
    );
    assert!(
        !lines[0].0.contains(['-', '.']),
        "etcd accepts each form without a defect"
    );

    let (mut stricter, mut laxer, mut problems) = (Vec::new(), Vec::new(), String::new());
    let exceeds = |one: char, other: char| ![other, '-'].contains(&one) && other != 'b';
    for (row, (etcd, name)) in rows.iter().zip(lines) {
        assert_eq!(etcd.len(), row.cases.len(), "{name}");
        let (mut ours, mut is_stricter, mut is_laxer) = (String::new(), false, false);
        for (case, etcd) in row.cases.iter().zip(etcd.chars()) {
            let verdict = case.as_ref().map_or('.', Case::verdict);
            let (has_warned, verdict) = (verdict.is_uppercase(), verdict.to_ascii_lowercase());
            is_stricter |= exceeds(etcd, verdict);
            is_laxer |= exceeds(verdict, etcd);
            if let Some(case) = case.as_ref().filter(|_| has_warned != exceeds(verdict, etcd)) {
                let what = if has_warned { "needless" } else { "missing" };
                writeln!(problems, "{what} warning: {name} | {}", case.column).unwrap();
            }
            ours.push(verdict);
        }
        stricter.extend(is_stricter.then(|| format!("{ours} {name}")));
        laxer.extend(is_laxer.then(|| format!("{ours} {name}")));
    }
    for (file, text, found) in [
        ("stricter.txt", include_str!("stricter.txt"), stricter),
        ("laxer.txt", include_str!("laxer.txt"), laxer),
    ] {
        for line in found
            .iter()
            .filter(|line| !entries(text).any(|listed| listed == *line))
        {
            writeln!(problems, "missing in {file}: {line}").unwrap();
        }
        for line in entries(text).filter(|listed| !found.iter().any(|line| line == listed)) {
            writeln!(problems, "no longer true in {file}: {line}").unwrap();
        }
    }
    assert!(problems.is_empty(), "{problems}");
}

#[test]
#[ignore = "needs Go, and overwrites etcd.txt"]
fn record_the_verdicts_of_etcd() {
    let (rows, root) = (rows(), env!("CARGO_MANIFEST_DIR"));
    let describe = |case: &Case| {
        serde_json::json!({
            "Presented": case.presented.iter().map(hex).collect::<Vec<_>>(),
            "Trusted": case.trusted.iter().map(hex).collect::<Vec<_>>(),
            "Seed": hex([LEAF_KEY; 32]),
            "Host": HOST,
            "CommonName": COMMON_NAME,
        })
    };
    let input = serde_json::to_vec(&cases(&rows).map(describe).collect::<Vec<_>>()).unwrap();
    let mut go = Command::new("go")
        .args(["run", "./chains"])
        .current_dir(format!("{root}/../../checks/protocols/etcd/clients/go"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    go.stdin.take().unwrap().write_all(&input).unwrap();
    let output = go.wait_with_output().unwrap();
    assert!(output.status.success());
    let mut verdicts = str::from_utf8(&output.stdout).unwrap().lines();

    let mut text = "# Generated by `record_the_verdicts_of_etcd`. etcd accepts the chain: b in both roles, c as a client's,\n\
                    # s as a server's, - in neither. A dot is a combination that does not exist. The columns, except for policies:\n"
        .to_owned();
    for (column, (form, _)) in forms::all().iter().enumerate() {
        writeln!(text, "# {:2} {form}", column + 1).unwrap();
    }
    writeln!(text, "{}", digest(&rows)).unwrap();
    for row in &rows {
        for case in &row.cases {
            text += case.as_ref().map_or(".", |_| verdicts.next().unwrap());
        }
        writeln!(text, " {}", row.name).unwrap();
    }
    std::fs::write(format!("{root}/src/host/tls/chains/etcd.txt"), text).unwrap();
}

/// webpki checks signatures only once a path has reached a trusted CA, so these certificates need no valid ones.
#[test]
fn a_chain_with_very_many_paths_is_refused_early() {
    let mut chain = Chain::new(vec![forms::leaf(), forms::root()]);
    chain.certs[0].issuer = name("0");
    // Six layers of six CAs, each of which may have been issued by any CA of the next layer.
    for n in 0..36 {
        let mut cert = Cert::authority(&(n / 6).to_string(), 10 + n);
        cert.issuer = name(&(n / 6 + 1).to_string());
        chain.extra.push(cert);
    }
    // webpki parses this one again for each partial path.
    let mut large = Cert::authority("unused", 7);
    for n in 0..4000_u16 {
        large.add(&[0x2a, (n / 128) as u8, (n % 128) as u8], false, Vec::new());
    }
    chain.extra.push(large);
    let case = Case::new("", &chain);
    assert!(case.presented.concat().len() < 60_000, "it fits into a handshake");
    for verdict in case.verify(&Arc::default()) {
        assert!(
            verdict
                .as_ref()
                .is_err_and(|error| error.to_string().contains("TooComplex")),
            "{verdict:?}"
        );
    }
}
