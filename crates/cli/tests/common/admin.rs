//! Calls the admin API over HTTP, as the web console does.

use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine as _;
use serde_json::{Value, json};

use super::Server;

/// A key or value as the API writes it.
pub fn blob(bytes: impl AsRef<[u8]>) -> Value {
    base64::engine::general_purpose::STANDARD.encode(bytes).into()
}

/// Sends an HTTP/1.0 request, so that the response is not chunked. Returns the status, the headers and the body.
pub fn http(address: &str, line: &str, headers: &[&str], body: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).expect("the server listens");
    let has_host = headers.iter().any(|header| header.starts_with("Host:"));
    let host = (!has_host).then(|| format!("Host: {address}"));
    let headers = headers.iter().copied().chain(host.as_deref());
    let headers = headers.fold(String::new(), |all, header| all + header + "\r\n");
    let length = body.len();
    let request = format!("{line} HTTP/1.0\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let (head, body) = response.split_once("\r\n\r\n").expect("a complete response");
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    (status.expect("a status"), head.to_owned(), body.to_owned())
}

/// Makes a call at `host:port`. Returns its result, or its error with `code` and `message`.
pub fn call_at(address: &str, headers: &[&str], name: &str, request: &Value) -> Result<Value, Value> {
    let line = format!("POST /admin/v1/{name}");
    let (_, head, body) = http(address, &line, headers, &request.to_string());
    let last = body.lines().last().expect("a line");
    let mut last: Value = serde_json::from_str(last).unwrap_or_else(|_| panic!("not JSON: {head}\n{body}"));
    if head.contains("x-ndjson") && last.get("result").is_some() {
        Ok(last["result"].take())
    } else if head.contains("x-ndjson") || !head.contains(" 200 ") {
        Err(last["error"].take())
    } else {
        Ok(last)
    }
}

impl Server {
    /// Makes an admin call, with a token if one is given.
    pub fn admin_as(&self, token: Option<&str>, name: &str, request: &Value) -> Result<Value, Value> {
        let header = token.map(|token| format!("Authorization: {token}"));
        let url = self.url();
        let address = url.strip_prefix("http://").expect("a port without TLS");
        call_at(address, header.as_deref().as_slice(), name, request)
    }

    /// Makes an admin call that must succeed.
    pub fn admin(&self, name: &str, request: &Value) -> Value {
        let result = self.admin_as(None, name, request);
        result.unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// A token for this user.
    pub fn admin_login(&self, user: &str, password: &str) -> String {
        let login = self.admin("login", &json!({ "user": user, "password": password }));
        login["token"].as_str().expect("a token").to_owned()
    }
}
