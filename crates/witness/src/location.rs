//! The URL of a witness. It is replicated and shown, so it may not contain credentials, and no error repeats it.

use std::str::FromStr;

use hyper::http::uri::Authority;
use thiserror::Error;

const MAX_LENGTH: usize = 1024;

/// Where a witness's record is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// `s3://BUCKET/PATH`
    Object {
        /// The bucket.
        bucket: String,
        /// The object's name.
        path: String,
    },
    /// `http[s]://HOST:PORT/KEY`
    Key {
        /// The server's URL.
        endpoint: String,
        /// Everything after the slash that follows the port.
        key: String,
    },
}

/// Why a text is not the URL of a witness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LocationError {
    /// It has another form.
    #[error("the URL of a witness is s3://BUCKET/PATH or http[s]://HOST:PORT/KEY")]
    Form,
    /// It has a user, a password or a query.
    #[error(
        "the URL of a witness is replicated, so it must not contain `@` or `?`: give credentials to each member, with \
         --witness-user or the AWS_* variables"
    )]
    Credentials,
    /// It has unusual characters, or is too long.
    #[error(
        "the URL of a witness may have only letters, digits and `-_.:/=+[]`, at most {MAX_LENGTH} of them"
    )]
    Characters,
}

impl FromStr for Location {
    type Err = LocationError;

    fn from_str(url: &str) -> Result<Location, LocationError> {
        if url.contains(['@', '?']) {
            return Err(LocationError::Credentials);
        }
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:/=+[]".contains(c);
        if url.len() > MAX_LENGTH || !url.chars().all(is_plain) {
            return Err(LocationError::Characters);
        }
        let (scheme, rest) = url.split_once("://").ok_or(LocationError::Form)?;
        let (host, name) = rest.split_once('/').ok_or(LocationError::Form)?;
        let has_port = |it: Authority| !it.host().is_empty() && it.port_u16().is_some_and(|port| port > 0);
        // An object store would read other spellings as another name.
        let is_path =
            name.split('/').all(|part| !["", ".", ".."].contains(&part)) && !rest.contains(['[', ']']);
        match &*scheme.to_ascii_lowercase() {
            "s3" if !host.is_empty() && !host.contains([':', '=', '+']) && is_path => Ok(Location::Object {
                bucket: host.to_owned(),
                path: name.to_owned(),
            }),
            scheme @ ("http" | "https") if host.parse().is_ok_and(has_port) && !name.is_empty() => {
                Ok(Location::Key {
                    endpoint: format!("{scheme}://{host}"),
                    key: name.to_owned(),
                })
            }
            _ => Err(LocationError::Form),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_an_object_or_a_key() {
        let (bucket, path) = ("b".to_owned(), "x/y".to_owned());
        assert_eq!("s3://b/x/y".parse(), Ok(Location::Object { bucket, path }));
        let (endpoint, key) = ("https://[::1]:2379".to_owned(), "/x/y".to_owned());
        assert_eq!(
            "HTTPS://[::1]:2379//x/y".parse(),
            Ok(Location::Key { endpoint, key })
        );
    }

    #[test]
    fn other_texts_are_refused() {
        let error = |url: &str| url.parse::<Location>().unwrap_err();
        for url in [
            "",
            "/dir",
            "s3://b",
            "s3://b/",
            "s3:///x",
            "s3://b/x/../y",
            "http://h/k",
            "http://h:0/k",
            "http://h:1/",
            "http://:1/k",
            "ftp://h:1/k",
        ] {
            assert_eq!(error(url), LocationError::Form, "{url}");
        }
        for url in [
            "http://user:secret@h:1/k",
            "http://user:se/cret@h:1/k",
            "s3://b/x?token=secret",
        ] {
            assert_eq!(error(url), LocationError::Credentials, "{url}");
        }
        for url in [
            "s3://b/x\n",
            "s3://b/a b",
            "s3://b/%2e",
            &format!("s3://b/{}", "x".repeat(MAX_LENGTH)),
        ] {
            assert_eq!(error(url), LocationError::Characters, "{url}");
        }
    }

    #[test]
    fn an_object_has_no_port_no_brackets_and_a_limited_length() {
        for url in ["s3://b:1/x", "s3://b=/x", "s3://b+/x", "s3://[b]/x", "s3://b/[x]"] {
            assert_eq!(url.parse::<Location>(), Err(LocationError::Form), "{url}");
        }
        let is_valid = |length: usize| format!("{:x<length$}", "s3://b/").parse::<Location>().is_ok();
        assert!(is_valid(1024) && !is_valid(1025));
    }
}
