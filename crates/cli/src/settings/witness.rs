//! The flags of the witness: where a new cluster gets one, and how this member authenticates to it.

use std::path::PathBuf;
use std::sync::Arc;

use quorate_backup::witness::{Credentials, Location};
use quorate_client::{Dialer, Login};

use super::{Result, wrong};
use crate::flags::Values;

pub(super) fn initial(values: &Values) -> Result<Option<String>> {
    let url = values.get("initial-witness");
    match url.parse::<Location>() {
        _ if url.is_empty() => Ok(None),
        Ok(_) => Ok(Some(url.to_owned())),
        Err(error) => wrong(format!("--initial-witness: {error}")),
    }
}

/// A key is ignored, so that the URL of the witness can be given.
fn server(url: &str) -> Result<String> {
    match format!("{}/key", url.trim()).parse() {
        Ok(Location::Key { endpoint, .. }) => Ok(endpoint),
        _ => wrong("--witness-servers: each URL must be http[s]://HOST:PORT".to_owned()),
    }
}

pub(super) fn credentials(values: &Values) -> Result<Credentials> {
    let given = |flag: &str| Some(values.get(flag)).filter(|value| !value.is_empty());
    let pair = |one: &str, other: &str| match (given(one), given(other)) {
        (Some(first), Some(second)) => Ok(Some((first, second))),
        (None, None) => Ok(None),
        _ => wrong(format!("--{one} and --{other} must be set together")),
    };
    let mut credentials = Credentials::default();
    if let Some(urls) = given("witness-servers") {
        credentials.servers = urls.split(',').map(server).collect::<Result<_>>()?;
    }
    credentials.tls.authorities = given("witness-trusted-ca-file").map(PathBuf::from);
    credentials.tls.client_identity =
        pair("witness-cert-file", "witness-key-file")?.map(|(cert, key)| (cert.into(), key.into()));
    if (credentials.tls.authorities.is_some() || credentials.tls.client_identity.is_some())
        && let Err(error) = Dialer::new(credentials.tls.clone()).load_certificates()
    {
        return wrong(format!("the certificates for the witness: {error}"));
    }
    if let Some((user, file)) = pair("witness-user", "witness-password-file")? {
        let text = crate::text::read(file)
            .or_else(|error| wrong(format!("--witness-password-file: cannot read {file:?}: {error}")))?;
        let Some(password) = text.lines().next().filter(|line| !line.is_empty()) else {
            return wrong(format!(
                "--witness-password-file: the first line of {file:?} is empty"
            ));
        };
        credentials.login = Some(Arc::new(Login::with_password(
            user.to_owned(),
            password.to_owned(),
        )));
    }
    Ok(credentials)
}
