//! `--memory-limit` on a real process.
#![cfg(target_os = "linux")]

use std::io::{Read, Write};
use std::net::TcpStream;

use quorate_proto::etcdserverpb as pb;

use crate::common::{Server, single};

const LIMIT_KIB: usize = 256 << 10;

fn peak_kib(server: &Server) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let peak = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap();
    peak.split_whitespace().next().unwrap().parse().unwrap()
}

/// Lists all keys as JSON, and returns the length of the response.
fn list(address: &str) -> u64 {
    let body = r#"{"key":"AA==","range_end":"AA=="}"#;
    let mut stream = TcpStream::connect(address).unwrap();
    let head = format!(
        "POST /v3/kv/range HTTP/1.0\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all((head + body).as_bytes()).unwrap();
    let mut status = [0; 12];
    stream.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.0 200");
    std::io::copy(&mut stream, &mut std::io::sink()).unwrap()
}

#[tokio::test]
async fn concurrent_lists_stay_within_the_limit() {
    const KEYS: u64 = 400;
    const VALUE: usize = 100_000;
    let server = single("memory", &["--memory-limit=256MiB"]).await;
    let mut kv = server.kv().await;
    for n in 0..KEYS {
        let put = pb::PutRequest {
            key: n.to_string().into(),
            value: vec![b'v'; VALUE].into(),
            ..Default::default()
        };
        // A put may time out on a slow machine.
        crate::common::wait_for("a put", async || kv.put(put.clone()).await.ok()).await;
    }
    let url = server.url();
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| assert!(list(url.trim_start_matches("http://")) > KEYS * VALUE as u64 / 3 * 4));
        }
    });
    let peak = peak_kib(&server);
    assert!(peak < LIMIT_KIB, "{peak} KiB");
}
