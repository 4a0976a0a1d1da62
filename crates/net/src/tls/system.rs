//! The CA certificates that the operating system trusts, found as Go finds them: one bundle file and all files
//! in some directories. `SSL_CERT_FILE` replaces the former and `SSL_CERT_DIR` the latter.

use std::path::PathBuf;
use std::{env, fs};

use rustls::pki_types::CertificateDer;

use super::files;

/// The bundles of the common distributions. The first that exists is used.
const BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/pki/tls/cacert.pem",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

const DIRECTORIES: [&str; 2] = ["/etc/ssl/certs", "/etc/pki/tls/certs"];

/// The bundle, if there is one, and the directories.
pub(super) fn locations() -> Vec<PathBuf> {
    let variable = |name| env::var_os(name).filter(|value| !value.is_empty());
    let bundle = match variable("SSL_CERT_FILE") {
        Some(file) => Some(file.into()),
        None => BUNDLES.into_iter().map(PathBuf::from).find(|file| file.exists()),
    };
    let directories = match variable("SSL_CERT_DIR") {
        Some(list) => env::split_paths(&list).collect(),
        None => DIRECTORIES.map(PathBuf::from).to_vec(),
    };
    bundle.into_iter().chain(directories).collect()
}

/// All certificates in these locations, each once. The directories also hold other files, which are skipped.
pub(super) fn certificates() -> Vec<CertificateDer<'static>> {
    let files = locations()
        .into_iter()
        .flat_map(|path| match fs::read_dir(&path) {
            Ok(entries) => entries
                .flatten()
                .map(|entry| entry.path())
                .filter(|file| file.is_file())
                .collect(),
            Err(_) => vec![path],
        });
    let mut found: Vec<_> = files
        .filter_map(|file| files::certificates(&file).ok())
        .flatten()
        .collect();
    found.sort_unstable_by(|a, b| a[..].cmp(&b[..]));
    found.dedup();
    found
}
