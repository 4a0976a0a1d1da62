//! The flags of the ZooKeeper port: its URLs, its credentials and the longest session timeout.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use quorate_server::{Address, Port, ZooKeeperOptions, ZooKeeperPort};
use quorate_zookeeper::MIN_TIMEOUT_MS;

use super::addresses::{Listen, flag_of, without_brackets};
use super::{Result, SettingsErrors, wrong};
use crate::flags::Values;
use crate::urls::Url;

pub(super) const URLS: &str = "listen-zookeeper-urls";
const SUPER_DIGEST: &str = "zookeeper-super-digest";
const MAX_TIMEOUT: &str = "zookeeper-max-session-timeout";

/// The length of a SHA-1 hash.
const DIGEST_BYTES: usize = 20;

/// The ports for ZooKeeper clients. None may share its address with another listener.
pub(super) fn ports(values: &Values, clients: &[Port], peers: &Listen) -> Result<Vec<ZooKeeperPort>> {
    if values.get(URLS).is_empty() {
        return Ok(Vec::new());
    }
    let clients = clients.iter().map(|port| (port.address.clone(), flag_of(port)));
    let peers = peers.plain.iter().chain(&peers.tls);
    let mut taken: Vec<_> = clients
        .chain(peers.map(|at| (at.clone(), "listen-peer-urls")))
        .collect();
    let (called, mut ports) = (values.called(URLS), Vec::new());
    for url in values.get(URLS).split(',') {
        let port = port(&called, url.trim())?;
        let address = Address::Tcp(port.address);
        // Port 0 is a new free port each time.
        match taken
            .iter()
            .find(|(other, _)| *other == address && port.address.port() != 0)
        {
            Some((_, URLS)) => {
                return wrong(format!(
                    "{called} lists {address} twice; give each URL its own address"
                ));
            }
            Some((_, flag)) => {
                return wrong(format!(
                    "{} and {called} both use {address}; give each its own address",
                    values.called(flag)
                ));
            }
            None => taken.push((address, URLS)),
        }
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
    options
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
