//! `quorate cert`: an authority, and certificates for the members and clients of a cluster. A record in the
//! directory names the holders of certificates, so that they can be renewed.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Datelike, Utc};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use serde_json::{Value, json};

use crate::args::{CertCommand, CertHolders};
use crate::client::Failure;
use crate::{output, text};

/// A day.
pub const DAY: Duration = Duration::from_secs(24 * 3600);
/// The authority outlives many generations of its certificates.
const AUTHORITY_DAYS: u32 = 3650;
/// The record: the names of all who have certificates, and the hosts of members.
const RECORD: &str = "certificates.json";

/// Runs the command.
pub fn run(command: &CertCommand) -> Result<(), Failure> {
    let (dir, days) = match command {
        CertCommand::Create { dir, days, .. }
        | CertCommand::Add { dir, days, .. }
        | CertCommand::Renew { dir, days, .. } => (dir, *days),
    };
    let failed = |error: io::Error| Failure::refused(format!("cert: {}: {error}", dir.display()));
    let issued = match command {
        CertCommand::Create { holders, .. } => {
            create(dir).and_then(|record| issue_new(dir, record, holders, days))
        }
        CertCommand::Add { holders, .. } => {
            read(dir).and_then(|record| issue_new(dir, record, holders, days))
        }
        CertCommand::Renew { names, .. } => read(dir).and_then(|record| renew(dir, &record, names, days)),
    };
    let issued = issued.map_err(failed)?;
    let ca_expires = authority_expires(dir).map_err(failed)?;
    output::print(summary(dir, &issued, &validity(days, ca_expires)).as_bytes());
    Ok(())
}

/// Makes certificates for these holders. If there are certificates in the directory, it renews them instead.
pub fn create_or_renew(dir: &Path, holders: &CertHolders, days: u32) -> io::Result<()> {
    let record = match dir.join(RECORD).exists() {
        true => read(dir)?,
        false => create(dir)?,
    };
    let issued = match record["holders"].as_object().is_some_and(|all| !all.is_empty()) {
        true => renew(dir, &record, &[], days),
        false => issue_new(dir, record, holders, days),
    };
    issued.map(drop)
}

/// Makes the authority. Returns the record, which has no holders yet.
fn create(dir: &Path) -> io::Result<Value> {
    DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    if dir.join("ca.key").try_exists()? {
        let why = "a CA already exists here; use `quorate cert add` to issue more certificates";
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
    }
    let seconds = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs();
    let record = json!({"authority": format!("quorate CA {seconds}"), "holders": {}});
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let cert = authority(&record)?.self_signed(&key).map_err(io::Error::other)?;
    write(&dir.join("ca.key"), &key.serialize_pem(), 0o600)?;
    write(&dir.join("ca.crt"), &cert.pem(), 0o644)?;
    // If the first certificates cannot be made, `quorate cert add` goes on from here.
    write_record(dir, &record)?;
    Ok(record)
}

fn read(dir: &Path) -> io::Result<Value> {
    let text = text::read(dir.join(RECORD)).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => io::Error::other("no CA found; create one with `quorate cert create`"),
        _ => error,
    })?;
    Ok(serde_json::from_str(&text)?)
}

/// The parameters of the authority's certificate. To sign others later, they are made again from the record.
fn authority(record: &Value) -> io::Result<CertificateParams> {
    let name = record["authority"].as_str();
    let name = name.ok_or_else(|| io::Error::other(format!("{RECORD} does not name a CA")))?;
    let mut params = CertificateParams::new([]).map_err(io::Error::other)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    set_validity(&mut params, AUTHORITY_DAYS);
    Ok(params)
}

/// When the CA's certificate expires. Fails if it has, since nobody would accept what it signs.
fn authority_expires(dir: &Path) -> io::Result<SystemTime> {
    let expires = quorate_net::tls::certificate_expires(&dir.join("ca.crt"), &dir.join("ca.key"));
    let expires = expires.map_err(io::Error::other)?;
    if expires <= SystemTime::now() {
        return Err(io::Error::other(format!(
            "the CA expired on {}; create a new one in another directory with `quorate cert create`",
            DateTime::<Utc>::from(expires).date_naive()
        )));
    }
    Ok(expires)
}

/// Says how long certificates are valid that were issued for so many days.
fn validity(days: u32, ca_expires: SystemTime) -> String {
    if SystemTime::now() + DAY * days <= ca_expires {
        return format!("Valid for {}. ", output::counted(days, "day", "days"));
    }
    format!(
        "Valid only until {}, when the CA expires: replace the CA before then.\n",
        DateTime::<Utc>::from(ca_expires).date_naive()
    )
}

/// Makes a certificate valid from now on for so many days, with a day more at both ends.
pub fn set_validity(params: &mut CertificateParams, days: u32) {
    let date = |time: SystemTime| {
        let date = DateTime::<Utc>::from(time);
        let small = |n: u32| u8::try_from(n).expect("a month or a day");
        rcgen::date_time_ymd(date.year(), small(date.month()), small(date.day()))
    };
    let now = SystemTime::now();
    // The dates have no time of day, and clocks differ.
    (params.not_before, params.not_after) = (date(now - DAY), date(now + DAY * (days + 1)));
}

/// Makes certificates for new holders. Fails if one of them has a certificate already.
fn issue_new(dir: &Path, mut record: Value, holders: &CertHolders, days: u32) -> io::Result<Vec<Holder>> {
    let mut wanted = Vec::new();
    for text in &holders.member {
        let (name, hosts) = text.split_once('=').unwrap_or((text, ""));
        let mut hosts: Vec<&str> = hosts.split(',').filter(|host| !host.is_empty()).collect();
        // For commands on the member's own machine.
        hosts.extend(["localhost", "127.0.0.1", "::1"]);
        wanted.push((name, json!(hosts)));
    }
    wanted.extend(holders.client.iter().map(|name| (name.as_str(), json!([]))));
    let mut names = Vec::new();
    for (name, hosts) in wanted {
        if !is_name(name) {
            return Err(io::Error::other(format!(
                "invalid name {name:?}: use only letters, digits and -_.@, do not start with a dot, and \
             do not use \"ca\""
            )));
        }
        if record["holders"].get(name).is_some() {
            let why = format!("{name} already has a certificate; use `quorate cert renew` to reissue it");
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        record["holders"][name] = hosts;
        names.push(name.to_owned());
    }
    // `renew` takes an empty list for all holders.
    let issued = match names.is_empty() {
        true => Vec::new(),
        false => renew(dir, &record, &names, days)?,
    };
    write_record(dir, &record)?;
    Ok(issued)
}

fn write_record(dir: &Path, record: &Value) -> io::Result<()> {
    write(&dir.join(RECORD), &format!("{record:#}\n"), 0o644)
}

fn is_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@');
    !name.is_empty() && name != "ca" && !name.starts_with('.') && name.chars().all(plain)
}

struct Holder {
    name: String,
    hosts: Vec<String>,
}

/// Makes new certificates and keys for these names, or without names for all holders.
fn renew(dir: &Path, record: &Value, names: &[String], days: u32) -> io::Result<Vec<Holder>> {
    let key = KeyPair::from_pem(&text::read(dir.join("ca.key"))?).map_err(io::Error::other)?;
    let issuer = Issuer::new(authority(record)?, key);
    let ca_expires = authority_expires(dir)?;
    let all = record["holders"].as_object();
    let all = all.ok_or_else(|| io::Error::other(format!("{RECORD} has no list of certificate holders")))?;
    if let Some(unknown) = names.iter().find(|name| !all.contains_key(*name)) {
        return Err(io::Error::other(format!(
            "no certificate was issued to {unknown}"
        )));
    }
    let mut issued = Vec::new();
    for (name, hosts) in all
        .iter()
        .filter(|(name, _)| names.is_empty() || names.contains(name))
    {
        let hosts = hosts.as_array().into_iter().flatten();
        let hosts: Vec<String> = hosts.filter_map(Value::as_str).map(str::to_owned).collect();
        let mut params = CertificateParams::new(hosts.clone()).map_err(io::Error::other)?;
        params.distinguished_name.push(DnType::CommonName, name.as_str());
        params.use_authority_key_identifier_extension = true;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if !hosts.is_empty() {
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        set_validity(&mut params, days);
        params.not_after = params.not_after.min(ca_expires.into());
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let cert = params.signed_by(&key, &issuer).map_err(io::Error::other)?;
        write(&dir.join(format!("{name}.key")), &key.serialize_pem(), 0o600)?;
        write(&dir.join(format!("{name}.crt")), &cert.pem(), 0o644)?;
        let name = name.clone();
        issued.push(Holder { name, hosts });
    }
    Ok(issued)
}

/// Replaces a file whole, so that a server never reads half of it.
pub fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let new = path.with_extension("new");
    let _ = fs::remove_file(&new);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&new, path)
}

fn summary(dir: &Path, issued: &[Holder], validity: &str) -> String {
    let at = |name: &str| dir.join(name).display().to_string();
    let mut rows = vec![
        vec![
            at("ca.crt"),
            "all members and clients (the CA certificate)".to_owned(),
        ],
        vec![
            at("ca.key"),
            "issuing certificates only; keep it secret".to_owned(),
        ],
    ];
    for Holder { name, hosts } in issued {
        let whom = match hosts.is_empty() {
            true => format!("client {name}"),
            false => format!("member {name} at {}", hosts.join(", ")),
        };
        rows.push(vec![at(&format!("{name}.crt")), whom.clone()]);
        rows.push(vec![at(&format!("{name}.key")), format!("{whom} (secret)")]);
    }
    let mut text = output::table(&["FILE", "FOR"], &rows, output::styled());
    text += &format!("\n{validity}Servers reload renewed certificates without a restart.\n");
    let (ca, crt, key) = (
        output::shell_word(&dir.join("ca.crt")),
        |name: &str| output::shell_word(&dir.join(format!("{name}.crt"))),
        |name: &str| output::shell_word(&dir.join(format!("{name}.key"))),
    );
    if let Some(Holder { name, .. }) = issued.iter().find(|holder| !holder.hosts.is_empty()) {
        let (crt, key, name) = (crt(name), key(name), output::shell_word(name));
        text += &format!(
            "\nTo start {name}, with https:// in its URLs:\n  quorate serve --name {name} ... \\\n    --cert-file {crt} --key-file {key} --trusted-ca-file {ca} \\\n    \
             --peer-cert-file {crt} --peer-key-file {key} --peer-trusted-ca-file {ca}\n"
        );
    }
    if let Some(Holder { name, .. }) = issued.iter().find(|holder| holder.hosts.is_empty()) {
        text += &format!(
            "\nTo connect as {}:\n  quorate status --endpoints https://... \\\n    --cacert {ca} --cert {} --key {}\n",
            output::readable(name.as_bytes()),
            crt(name),
            key(name)
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn a_key_that_cannot_be_looked_up_is_not_replaced() {
        let dir = TempDir::new();
        let key = dir.path().join("ca.key");
        std::os::unix::fs::symlink("ca.key", &key).unwrap();
        assert!(create(dir.path()).is_err());
        assert!(key.is_symlink());
    }
}
