//! The flags of the ZooKeeper port: its URLs, its credentials and the longest session timeout.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_server::{Address, ZooKeeperOptions, ZooKeeperPort};
use quorate_zookeeper::{MIN_TIMEOUT_MS, Required, parse_jaas};

use super::addresses::{TakenAddresses, without_brackets};
use super::{Result, SettingsErrors, wrong};
use crate::flags::Values;
use crate::urls::Url;

pub(super) const URLS: &str = "listen-zookeeper-urls";
const JAAS_FILE: &str = "zookeeper-jaas-file";
const REQUIRE_AUTH: &str = "zookeeper-require-auth";
const SUPER_DIGEST: &str = "zookeeper-super-digest";
const MAX_TIMEOUT: &str = "zookeeper-max-session-timeout";

/// A larger file was named by mistake.
const MAX_JAAS_BYTES: u64 = 16 << 20;

/// The length of a SHA-1 hash.
const DIGEST_BYTES: usize = 20;

/// The ports for ZooKeeper clients. None may share its address with another listener.
pub(super) fn ports(values: &Values, taken: &mut TakenAddresses) -> Result<Vec<ZooKeeperPort>> {
    if values.get(URLS).is_empty() {
        return Ok(Vec::new());
    }
    let (called, mut ports) = (values.called(URLS), Vec::new());
    for url in values.get(URLS).split(',') {
        let port = port(&called, url.trim())?;
        taken.claim(values, URLS, port.address)?;
        ports.push(port);
    }
    Ok(ports)
}

fn port(flag: &str, text: &str) -> Result<ZooKeeperPort> {
    let (scheme, rest) = text.split_once("://").unwrap_or_default();
    let tls = match scheme.to_ascii_lowercase().as_str() {
        "tcp" => false,
        "tls" => true,
        _ => {
            return wrong(format!(
                "{flag}: {text:?}: the URL must start with tcp:// or tls://"
            ));
        }
    };
    let Ok(url) = Url::parse(&without_brackets(&format!("http://{rest}"))) else {
        return wrong(format!(
            "{flag}: {text:?}: expected a URL of the form {scheme}://host:port"
        ));
    };
    match url.listen_address() {
        Ok(Address::Tcp(address)) => Ok(ZooKeeperPort::new(address, tls)),
        _ => wrong(format!(
            "{flag}: {text:?}: a listen URL requires an IP address or localhost, not a host name"
        )),
    }
}

/// The settings of the front end. What is wrong with them is added to `errors`.
pub(super) fn options(values: &Values, errors: &mut SettingsErrors) -> ZooKeeperOptions {
    let mut options = ZooKeeperOptions::default();
    options.max_session_timeout = errors.or_nothing(max_session_timeout(values));
    options.credentials.super_digest = errors.or_nothing(super_digest(values));
    options.credentials.sasl_users = errors.or_nothing(sasl_users(values));
    options.credentials.are_required = if !values.is_set(REQUIRE_AUTH) {
        Required::WithAuthentication
    } else if values.is_true(REQUIRE_AUTH) {
        Required::Always
    } else {
        Required::Never
    };
    options
}

fn sasl_users(values: &Values) -> Result<BTreeMap<String, String>> {
    let (path, mut bytes) = (values.get(JAAS_FILE), Vec::new());
    if path.is_empty() {
        return Ok(BTreeMap::new());
    }
    let refuse =
        |why: &dyn std::fmt::Display| wrong(format!("{}: {path:?}: {why}", values.called(JAAS_FILE)));
    match File::open(path).and_then(|file| file.take(MAX_JAAS_BYTES + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > MAX_JAAS_BYTES => {
            refuse(&"the file is too large for a JAAS configuration")
        }
        Ok(_) => match crate::text::decode(&bytes) {
            Ok(text) => parse_jaas(text.as_bytes()).or_else(|error| refuse(&error)),
            Err(error) => refuse(&error),
        },
        Err(error) => refuse(&error),
    }
}

fn max_session_timeout(values: &Values) -> Result<Duration> {
    let timeout = values.duration(MAX_TIMEOUT);
    // The protocol has 31 bits for the milliseconds.
    let (min, max) = (
        Duration::from_millis(MIN_TIMEOUT_MS.into()),
        Duration::from_secs(24 * 24 * 3600),
    );
    if !(min..=max).contains(&timeout) {
        let (called, hours) = (values.called(MAX_TIMEOUT), max.as_secs() / 3600);
        return wrong(format!("{called} must be between {min:?} and {hours}h"));
    }
    Ok(timeout)
}

/// The message leaves the value out, since a wrong one is often the password itself.
fn super_digest(values: &Values) -> Result<Option<String>> {
    let digest = values.get(SUPER_DIGEST);
    let is_hash = |hash| {
        BASE64_STANDARD
            .decode(hash)
            .is_ok_and(|hash| hash.len() == DIGEST_BYTES)
    };
    match digest.split_once(':') {
        None if digest.is_empty() => Ok(None),
        Some((user, hash)) if !user.is_empty() && is_hash(hash) => Ok(Some(digest.to_owned())),
        _ => wrong(format!(
            "{} must be USER:HASH, where HASH is the output of: printf %s USER:PASSWORD | openssl sha1 -binary | base64",
            values.called(SUPER_DIGEST)
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::super::Settings;
    use super::super::tests::*;
    use super::*;

    #[test]
    fn the_port_is_off_until_a_flag_variable_or_file_names_it() {
        assert_eq!(settings(&[]).unwrap().server.zookeeper_ports, []);
        let urls = "tcp://localhost:1, TCP://[::1]:2/";
        let dir = TempDir::new();
        let file = dir.0.join("etcd.yaml");
        std::fs::write(&file, format!("{URLS}: {urls}\n")).unwrap();
        let variable = [("ETCD_LISTEN_ZOOKEEPER_URLS".to_owned(), urls.to_owned())];
        for values in [
            values(&[&format!("--{URLS}={urls}")]),
            values(&[&format!("--config-file={}", file.display())]),
            Values::parse([], variable).unwrap(),
        ] {
            let expected =
                ["127.0.0.1:1", "[::1]:2"].map(|address| ZooKeeperPort::new(address.parse().unwrap(), false));
            assert_eq!(
                Settings::new(&values, false).unwrap().server.zookeeper_ports,
                expected
            );
        }
    }

    #[test]
    fn wrong_urls_are_refused() {
        for (urls, expected) in [
            ("127.0.0.1:1", "must start with tcp:// or tls://"),
            ("http://127.0.0.1:1", "must start with tcp:// or tls://"),
            ("tcp://127.0.0.1", "of the form tcp://host:port"),
            ("tcp://127.0.0.1:1/chroot", "of the form tcp://host:port"),
            ("tcp://zk.invalid:1", "requires an IP address"),
            (
                "tls://127.0.0.1:1",
                "has a tls:// URL, which requires --cert-file",
            ),
            ("tcp://127.0.0.1:1,tls://127.0.0.1:1", "lists 127.0.0.1:1 twice"),
            (
                "tcp://127.0.0.1:2379",
                "--listen-client-urls and --listen-zookeeper-urls both use",
            ),
            (
                "tcp://127.0.0.1:2380",
                "--listen-peer-urls and --listen-zookeeper-urls both use",
            ),
        ] {
            let message = refusal(&[&format!("--{URLS}={urls}")]);
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn the_longest_timeout_has_bounds() {
        let set = settings(&["--zookeeper-max-session-timeout=2m"]).unwrap();
        assert_eq!(set.server.zookeeper.max_session_timeout, Duration::from_secs(120));
        let default = settings(&[]).unwrap().server.zookeeper.max_session_timeout;
        assert_eq!(default, ZooKeeperOptions::default().max_session_timeout);
        for wrong in ["3999ms", "577h"] {
            assert!(refusal(&[&format!("--{MAX_TIMEOUT}={wrong}")]).ends_with("between 4s and 576h"));
        }
    }

    #[test]
    fn secrets_are_checked_and_never_shown() {
        let dir = TempDir::new();
        let file = dir.0.join("jaas.conf");
        let jaas = format!("--{JAAS_FILE}={}", file.display());
        assert!(refusal(&[&jaas]).contains("jaas.conf\": No such file"));
        std::fs::write(
            &file,
            "Server { DigestLoginModule required\nuser_a=\"hunter2\" };",
        )
        .unwrap();
        let message = refusal(&[&jaas, "--zookeeper-super-digest=super:hunter2"]);
        assert!(
            message.contains("must be USER:HASH") && message.contains("line 2: expected"),
            "{message}"
        );
        assert!(!message.contains("hunter2"), "{message}");

        std::fs::write(
            &file,
            "Server { DigestLoginModule required user_a=\"hunter2\"; };",
        )
        .unwrap();
        let digest = "super:D/InIHSb7yEEbrWz8b9l71RjZJU=";
        let set = settings(&[&jaas, &format!("--{SUPER_DIGEST}={digest}")]).unwrap();
        let credentials = &set.server.zookeeper.credentials;
        assert_eq!(
            (credentials.super_digest.as_deref(), &*credentials.sasl_users["a"]),
            (Some(digest), "hunter2")
        );
        let shown = format!("{set:?}");
        assert!(!shown.contains("hunter2") && !shown.contains(digest));
    }
}
