//! The memory of a real process: `--memory-limit` and the allocator's tuning.
#![cfg(target_os = "linux")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use quorate_proto::etcdserverpb as pb;

use crate::common::{Server, single, wait_for};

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
async fn a_member_opts_out_of_transparent_huge_pages() {
    let server = single("huge-pages", &[]).await;
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    // The flag does not depend on the host's setting. Kernels before 5.0 do not report it.
    let flag = status.lines().find_map(|line| line.strip_prefix("THP_enabled:"));
    assert_eq!(flag.map_or("0", str::trim), "0");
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
        wait_for("a put", async || kv.put(put.clone()).await.ok()).await;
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

/// Reads a line of a chunked body, and returns the lengths of its chunks.
fn chunks_of_line(stream: &mut impl BufRead) -> Vec<usize> {
    let mut lengths = Vec::new();
    loop {
        let size = stream.lines().next().unwrap().unwrap();
        let length = usize::from_str_radix(&size, 16).unwrap();
        let mut chunk = vec![0; length + 2];
        stream.read_exact(&mut chunk).unwrap();
        lengths.push(length);
        if chunk.ends_with(b"\n\r\n") {
            return lengths;
        }
    }
}

#[tokio::test]
async fn json_watchers_of_large_values_stay_within_the_limit() {
    let server = single("memory-watchers", &["--memory-limit=256MiB"]).await;
    let (url, body) = (server.url(), r#"{"create_request":{"key":"YQ=="}}"#);
    let watch = |_| {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        stream
            .set_read_timeout(Some(std::time::Duration::from_secs(120)))
            .unwrap();
        let length = body.len();
        write!(
            stream,
            "POST /v3/watch HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}"
        )
        .unwrap();
        let mut stream = BufReader::new(stream);
        while stream.read_line(&mut String::new()).unwrap() > 2 {}
        chunks_of_line(&mut stream);
        stream
    };
    let mut watchers: Vec<_> = (0..150).map(watch).collect();
    let mut kv = server.kv().await;
    for length in [190_000, 1_500_000] {
        let put = pb::PutRequest {
            key: "a".into(),
            value: vec![b'v'; length].into(),
            ..Default::default()
        };
        // A put that times out on a slow machine is still applied, and a retry would be a second event.
        if let Err(status) = kv.put(put).await {
            assert!(status.message().contains("timed out"), "{status}");
        }
        std::thread::scope(|scope| {
            for watcher in &mut watchers {
                scope.spawn(move || {
                    let chunks = chunks_of_line(watcher);
                    assert!(chunks.iter().sum::<usize>() > length / 3 * 4);
                    assert_eq!(chunks.len(), 1);
                });
            }
        });
    }
    let peak = peak_kib(&server);
    assert!(peak < LIMIT_KIB, "{peak} KiB");
}
