//! Removes credentials from the errors of a store, which go to logs and to clients.

/// The length of the longest error text that is reported, in characters.
const MAX_ERROR_CHARS: usize = 500;

/// Redacts URLs, the values of the secret `AWS_*` variables, and the body of an S3 error.
pub fn redact(text: &str) -> String {
    let is_secret = |name: &str| ["KEY", "TOKEN", "SECRET"].iter().any(|word| name.contains(word));
    let secrets = super::s3::environment()
        .into_iter()
        .filter(|(name, _)| is_secret(name));
    redact_with(text, &secrets.map(|(_, value)| value).collect::<Vec<_>>())
}

fn redact_with(text: &str, secrets: &[String]) -> String {
    let mut text = text.to_owned();
    if let Some(body) = ["<?xml", "<Error"].iter().filter_map(|tag| text.find(tag)).min() {
        let code = text[body..]
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split('<').next());
        text = format!("{}{}", &text[..body], code.unwrap_or_default());
    }
    // A very short secret would match ordinary words.
    for secret in secrets.iter().filter(|secret| secret.len() >= 4) {
        text = text.replace(secret, "***");
    }
    redact_urls(&text).chars().take(MAX_ERROR_CHARS).collect()
}

/// Removes the user, the password and the query from each URL in a text.
pub fn redact_urls(text: &str) -> String {
    let redacted = text.split_inclusive(char::is_whitespace).map(|word| {
        let Some((scheme, rest)) = word.split_once("://") else {
            return word.to_owned();
        };
        let (url, space) = rest.split_at(rest.trim_end().len());
        let url = url.rsplit_once('@').map_or(url, |(_, url)| url);
        let url = url.split_once('?').map_or(url, |(url, _)| url);
        format!("{scheme}://{url}{space}")
    });
    redacted.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_removed_from_errors() {
        let error = "GET http://me:p@ss@127.0.0.1:9/b?X-Amz-Signature=sig as AKIAPLANTED failed: \
                     <?xml version=\"1.0\"?><Error><Code>AccessDenied</Code><Request>token</Request></Error>";
        assert_eq!(
            redact_with(error, &["AKIAPLANTED".into(), "a".into()]),
            "GET http://127.0.0.1:9/b as *** failed: AccessDenied"
        );
        for harmless in ["/var/backups/a@b", "s3://bucket/path"] {
            assert_eq!(redact_with(harmless, &[]), harmless);
        }
    }
}
