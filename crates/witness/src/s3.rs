//! Configures an S3 client from the `AWS_*` variables. The client puts their values into URLs and headers
//! only when it sends a request, and panics on invalid ones, so they are checked here first.

mod http;

use std::path::PathBuf;

use hyper::Uri;
use hyper::header::{HeaderMap, HeaderValue};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::{ClientOptions, RetryConfig};
use reqwest::tls::Certificate;
use thiserror::Error;

pub(crate) use self::http::Refusal;
use self::http::{Connector, KEY_ID_PLACEHOLDER};

const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// An invalid setting. Messages never repeat a credential.
#[derive(Debug, Error)]
pub enum SettingError {
    #[error("{0:?} is not a valid bucket name")]
    Bucket(String),
    #[error("{name}={value:?} is not a URL that begins with http:// or https://")]
    Url { name: String, value: String },
    #[error("{name}={value:?} is not a valid region")]
    Region { name: String, value: String },
    #[error("{0} contains a line break or another control character")]
    Header(String),
    #[error("{CA_BUNDLE}: cannot read {}: {source}", path.display())]
    UnreadableBundle { path: PathBuf, source: std::io::Error },
    #[error("{CA_BUNDLE}: {} has no PEM certificates", .0.display())]
    EmptyBundle(PathBuf),
    #[error(transparent)]
    Client(#[from] object_store::Error),
}

/// The `AWS_*` variables. Empty ones count as unset.
pub fn environment() -> Vec<(String, String)> {
    let all = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    all.filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        .collect()
}

/// The clients of a bucket.
#[derive(Debug)]
pub struct Bucket {
    pub client: AmazonS3,
    /// Deletes with one request per object, for stores without `DeleteObjects`.
    pub single_deletes: AmazonS3,
}

pub fn open(bucket: &str, variables: &[(String, String)]) -> Result<Bucket, SettingError> {
    let builder = configure(bucket, variables)?;
    Ok(Bucket {
        single_deletes: builder.clone().with_disable_bulk_delete(true).build()?,
        client: builder.build()?,
    })
}

/// For callers that must learn of a failure at once.
pub(crate) fn open_without_retries(
    bucket: &str,
    variables: &[(String, String)],
) -> Result<AmazonS3, SettingError> {
    let retries = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    Ok(configure(bucket, variables)?.with_retry(retries).build()?)
}

fn configure(bucket: &str, variables: &[(String, String)]) -> Result<AmazonS3Builder, SettingError> {
    if !is_name(bucket) {
        return Err(SettingError::Bucket(bucket.to_owned()));
    }
    #[allow(
        deprecated,
        reason = "it lacks post-quantum key exchange; the provider that has it takes a minute to build"
    )]
    let provider = rustls::crypto::ring::default_provider();
    // Fails if there is one already, which is as good.
    let _ = provider.install_default();
    let (mut connector, mut headers, mut settings) = (Connector::default(), HeaderMap::new(), Vec::new());
    for (name, value) in variables {
        if name == CA_BUNDLE {
            connector.roots = Some(read_bundle(value.into())?);
        } else if let Ok(key) = name.to_ascii_lowercase().parse() {
            check(key, name, value)?;
            match key {
                // Released versions ignore it, and a firewall may allow only the usual host. `AWS_ENDPOINT` can name the other.
                Key::UseDualstackEndpoint => {}
                // The client refuses to put these into a header unless they are ASCII, but a store may allow UTF-8.
                Key::AccessKeyId if !value.is_ascii() => {
                    connector.key_id = Some(value.clone());
                    settings.push((key, KEY_ID_PLACEHOLDER));
                }
                Key::Token if !value.is_ascii() => {
                    let mut token = HeaderValue::from_bytes(value.as_bytes()).expect("it was checked");
                    token.set_sensitive(true);
                    headers.insert("x-amz-security-token", token);
                }
                _ => settings.push((key, value)),
            }
        }
    }
    let builder =
        AmazonS3Builder::new().with_client_options(ClientOptions::new().with_default_headers(headers));
    Ok(settings
        .into_iter()
        .fold(builder, |builder, (key, value)| builder.with_config(key, value))
        .with_bucket_name(bucket)
        // Counts only where the address begins with http://.
        .with_allow_http(true)
        .with_http_connector(connector))
}

fn is_name(text: &str) -> bool {
    !text.is_empty()
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

fn is_url(text: &str) -> bool {
    let is_http = |uri: Uri| matches!(uri.scheme_str(), Some("http" | "https"));
    text.parse().is_ok_and(is_http) && reqwest::Url::parse(text).is_ok()
}

fn check(key: Key, name: &str, value: &str) -> Result<(), SettingError> {
    let (name, text) = (name.to_owned(), value.to_owned());
    match key {
        Key::Endpoint
        | Key::S3Endpoint
        | Key::MetadataEndpoint
        | Key::StsEndpoint
        | Key::ContainerCredentialsFullUri
            if !is_url(value) =>
        {
            Err(SettingError::Url { name, value: text })
        }
        Key::Region | Key::DefaultRegion if !is_name(value) => {
            Err(SettingError::Region { name, value: text })
        }
        Key::AccessKeyId | Key::SecretAccessKey | Key::Token
            if HeaderValue::from_bytes(value.as_bytes()).is_err() =>
        {
            Err(SettingError::Header(name))
        }
        _ => Ok(()),
    }
}

fn read_bundle(path: PathBuf) -> Result<Vec<Certificate>, SettingError> {
    let pem = match std::fs::read(&path) {
        Ok(pem) => pem,
        Err(source) => return Err(SettingError::UnreadableBundle { path, source }),
    };
    let (pem, ..) = encoding_rs::UTF_8.decode(&pem);
    let roots = Certificate::from_pem_bundle(pem.as_bytes()).ok();
    roots
        .filter(|roots| !roots.is_empty())
        .ok_or(SettingError::EmptyBundle(path))
}

#[cfg(test)]
mod tests {
    use object_store::ObjectStoreExt;
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    /// A client with dummy credentials. `variables` must not remove the loopback endpoint.
    fn client(endpoint: &str, variables: &[(&str, &str)]) -> Result<Bucket, SettingError> {
        let usual = [
            ("AWS_ACCESS_KEY_ID", "dummy"),
            ("AWS_SECRET_ACCESS_KEY", "dummy"),
            ("AWS_ENDPOINT", endpoint),
        ];
        let all = usual
            .iter()
            .chain(variables)
            .map(|(name, value)| (name.to_string(), value.to_string()));
        open("bucket", &all.collect::<Vec<_>>())
    }

    /// The head of the request that a client with these variables sends.
    async fn head_of_request(variables: &[(&str, &str)]) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bucket = client(&format!("http://{}", listener.local_addr().unwrap()), variables).unwrap();
        let serve = async {
            let (mut socket, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
            while socket.read_line(&mut head).await.unwrap() > 2 {}
            head
        };
        let path = "a".into();
        tokio::select! {
            biased;
            head = serve => head,
            ended = bucket.client.get(&path) => panic!("no request was sent: {ended:?}"),
        }
    }

    #[tokio::test]
    async fn credentials_need_not_be_ascii() {
        let head = head_of_request(&[
            ("AWS_ACCESS_KEY_ID", "clé"),
            ("AWS_SECRET_ACCESS_KEY", "sécret"),
            ("AWS_SESSION_TOKEN", "jéton"),
        ])
        .await;
        for part in [
            " Credential=clé/",
            "x-amz-security-token: jéton\r",
            ";x-amz-security-token, Signature=",
        ] {
            assert!(head.contains(part), "{part} in {head}");
        }
    }

    #[tokio::test]
    async fn settings_that_released_versions_ignore_have_no_effect() {
        let variable = ("AWS_USE_DUALSTACK_ENDPOINT", "neither true nor false");
        assert!(head_of_request(&[variable]).await.starts_with("GET /bucket/a "));
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        let endpoint = "http://127.0.0.1:1";
        assert!(client(endpoint, &[("AWS_REGION", "eu-central-1")]).is_ok());
        for (name, value) in [
            ("AWS_ENDPOINT", "127.0.0.1:9000"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000 "),
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:90000"),
            ("AWS_ENDPOINT", "http:/127.0.0.1"),
            ("AWS_REGION", "eu central"),
            ("AWS_ACCESS_KEY_ID", "secret\n"),
            ("AWS_SECRET_ACCESS_KEY", "secret\n"),
            ("AWS_SESSION_TOKEN", "secret\r"),
            ("AWS_CA_BUNDLE", "/nonexistent/bundle.pem"),
            ("AWS_CA_BUNDLE", "Cargo.toml"),
            ("AWS_TIMEOUT", "soon"),
            ("AWS_PROXY_URL", "ftp://127.0.0.1:1"),
        ] {
            let error = client(endpoint, &[(name, value)]).expect_err(name).to_string();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
        assert!(matches!(open("my bucket", &[]), Err(SettingError::Bucket(_))));
    }
}
