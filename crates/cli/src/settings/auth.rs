//! The flags about logins: `--auth-token` and its like.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_server::root_password::MAX_PASSWORD_BYTES;
use quorate_server::{AuthOptions, Jwt, JwtOptions};

use super::{Result, SettingsError};
use crate::flags::Values;
use crate::flags::value::parse_duration;

/// Not a flag, which other users of the host could read.
const ROOT_PASSWORD_VARIABLE: &str = "QUORATE_ROOT_PASSWORD";

/// How users log in.
pub(super) fn options(values: &Values) -> Result<AuthOptions> {
    let jwt = jwt_options(values.get("auth-token"))?;
    let jwt = jwt
        .map(|options| Jwt::new(&options).map_err(wrong_token))
        .transpose()?;
    Ok(AuthOptions {
        token_ttl: Duration::from_secs(values.number("auth-token-ttl")),
        jwt: jwt.map(Arc::new),
        bcrypt_cost: u32::try_from(values.number("bcrypt-cost")).unwrap_or(u32::MAX),
        users_by_certificate: values.is_true("client-cert-auth"),
        root_password: root_password()?.map(Into::into),
    })
}

/// An empty value is an error: a template that fails to fill it in must not leave the cluster open.
fn root_password() -> Result<Option<String>> {
    match std::env::var(ROOT_PASSWORD_VARIABLE) {
        Err(std::env::VarError::NotPresent) => Ok(None),
        Ok(password) if (1..=MAX_PASSWORD_BYTES).contains(&password.len()) => Ok(Some(password)),
        _ => Err(SettingsError::Wrong(format!(
            "{ROOT_PASSWORD_VARIABLE} must have 1 to {MAX_PASSWORD_BYTES} bytes of UTF-8"
        ))),
    }
}

fn wrong_token(why: impl std::fmt::Display) -> SettingsError {
    SettingsError::Wrong(format!("--auth-token: {why}"))
}

/// What `--auth-token` says about signed tokens; `None` for simple ones.
fn jwt_options(token: &str) -> Result<Option<JwtOptions>> {
    let mut parts = token.split(',');
    match parts.next() {
        Some("simple") => return Ok(None),
        Some("jwt") => {}
        _ => {
            return Err(wrong_token(format!(
                "expected 'simple' or 'jwt,...', found {token:?}"
            )));
        }
    }
    let mut options = JwtOptions {
        method: String::new(),
        public_key: None,
        private_key: None,
        ttl: Duration::from_secs(300),
    };
    let mut seen = BTreeSet::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .ok_or_else(|| wrong_token(format!("expected NAME=VALUE, found {part:?}")))?;
        if !seen.insert(name) {
            return Err(wrong_token(format!("{name} is given twice")));
        }
        match name {
            "sign-method" => value.clone_into(&mut options.method),
            "pub-key" => options.public_key = Some(value.into()),
            "priv-key" => options.private_key = Some(value.into()),
            "ttl" => {
                let ttl = parse_duration(value);
                options.ttl = ttl
                    .ok_or_else(|| wrong_token(format!("expected a duration such as 5m, found {value:?}")))?;
            }
            _ => {
                let known = "sign-method, pub-key, priv-key and ttl";
                return Err(wrong_token(format!(
                    "unknown option {name:?}; the options are {known}"
                )));
            }
        }
    }
    Ok(Some(options))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_signed_tokens_are_read() {
        let token = "jwt,sign-method=ES256,priv-key=a.pem,ttl=10m";
        let options = jwt_options(token).expect("valid").expect("signed");
        assert_eq!(
            (&options.method[..], options.ttl),
            ("ES256", Duration::from_secs(600))
        );
        assert_eq!(
            (options.private_key, options.public_key),
            (Some("a.pem".into()), None)
        );
        assert!(jwt_options("simple").expect("valid").is_none());
        for (wrong, why) in [
            ("jwd", "expected 'simple' or"),
            ("jwt,ttl", "expected NAME=VALUE"),
            ("jwt,ttl=5", "expected a duration"),
            ("jwt,ttl=5s,ttl=5s", "given twice"),
            ("jwt,key=x", "unknown option \"key\""),
        ] {
            let error = jwt_options(wrong).expect_err(wrong).to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
