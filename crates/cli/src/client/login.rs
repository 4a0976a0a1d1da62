//! Turns the authentication options into credentials.

pub use quorate_client::Connection;
use quorate_client::Login;

use super::{Failure, password};
use crate::args::{LoginArgs, Secret};

/// The credentials that the options give, if any. Prompts for a missing password.
pub fn from_args(args: &LoginArgs) -> Result<Option<Login>, Failure> {
    if let Some(token) = given(&args.auth_jwt_token) {
        let token = token.parse();
        let token = token.map_err(|_| Failure::usage("--auth-jwt-token contains invalid characters"))?;
        return Ok(Some(Login::with_token(token)));
    }
    Ok(name_and_password(args)?.map(|(name, password)| Login::with_password(name, password)))
}

/// The user and password that the options give, if any. Prompts for a missing password.
pub fn name_and_password(args: &LoginArgs) -> Result<Option<(String, String)>, Failure> {
    let Some(user) = given(&args.user) else {
        return Ok(None);
    };
    // As for etcdctl, all of --user is the name if the password is given separately.
    let (name, password) = match (given(&args.password), user.split_once(':')) {
        (Some(password), _) => (user, password.to_owned()),
        (None, Some((name, password))) => (name, password.to_owned()),
        (None, None) => (user, password::ask(user)?),
    };
    password::warn_if_marked(&password);
    Ok(Some((name.to_owned(), password)))
}

/// An empty option or variable counts as unset.
fn given(option: &Option<Secret>) -> Option<&str> {
    option
        .as_ref()
        .map(|text| &*text.0)
        .filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(user: &str, password: Option<&str>) -> Option<(String, String)> {
        let secret = |text: &str| Secret(text.to_owned());
        let args = LoginArgs {
            user: Some(secret(user)),
            password: password.map(secret),
            auth_jwt_token: None,
        };
        name_and_password(&args).expect("no prompt")
    }

    #[test]
    fn a_password_is_part_of_the_user_or_apart() {
        let pair = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        assert_eq!(login("a:b:c", None), pair("a", "b:c"));
        assert_eq!(login("a:b", Some("c")), pair("a:b", "c"));
        assert_eq!(
            login("a:b", Some("")),
            pair("a", "b"),
            "an empty variable is none"
        );
        assert_eq!(login("", Some("c")), None);
    }
}
