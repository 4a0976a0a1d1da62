//! Bad input, and large requests and responses under the smallest memory limit.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_server::MemoryLimit;
use tokio::io::AsyncWriteExt;

use super::client::*;
use super::{disconnects, eventually, metric_becomes, start_with};
use crate::memory::NEVER;
use crate::slow_clients::stall_until_one_is_ended;
use crate::support::{One, http};

/// Nearly all that a request can carry.
const LARGE: usize = 1_048_000;

async fn start_small(stall_timeout: Duration) -> (One, SocketAddr) {
    start_with(|config| {
        config.member.memory_limit = Some(MemoryLimit::MIN);
        config.member.stall_timeout = stall_timeout;
    })
    .await
}

/// The bytes in use in one pool of the memory budget.
async fn used(one: &One, pool: &str) -> usize {
    let (_, page) = http(one.address, "GET", "/metrics", "").await;
    let prefix = format!("quorate_memory_pool_used_bytes{{pool=\"{pool}\"");
    let line = page
        .lines()
        .find(|line| line.starts_with(&prefix))
        .expect("the series");
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

pub async fn all_released(one: &One) {
    for pool in ["queued", "requests", "views", "responses"] {
        eventually(async || used(one, pool).await == 0).await;
    }
}

#[tokio::test]
async fn bad_frames_close_only_their_connection() {
    let (one, address) = start_small(NEVER).await;
    let mut bystander = Client::connect(address).await;
    let length = |bytes: i32| bytes.to_be_bytes().to_vec();
    let handshakes = [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        length(-1),
        length(0),
        length(1 << 20),
        Record::default().int(0).frame(),
    ];
    for bytes in &handshakes {
        let mut stream = dial(address).await;
        stream.write_all(bytes).await.unwrap();
        assert_eq!(read_until_closed(stream).await, b"", "{bytes:?}");
    }
    let truncated_auth = Record::default().int(-4).int(100).int(0).frame();
    let requests = [
        length(-1),
        length(0),
        length(1 << 20),
        length(i32::MAX),
        truncated_auth,
    ];
    for bytes in &requests {
        let mut stream = Client::connect(address).await.stream;
        stream.write_all(bytes).await.unwrap();
        assert_eq!(
            read_until_closed(stream).await,
            b"",
            "{:?}",
            &bytes[..bytes.len().min(32)]
        );
    }
    metric_becomes(
        &one.server,
        &disconnects("protocol"),
        handshakes.len() + requests.len(),
    )
    .await;

    // As in ZooKeeper, a malformed body behind a valid header is answered.
    for request in [
        Record::request(1).string("/a"),
        Record::request(1).int(i32::MAX),
        Record::request(1).string("/a").string("").int(i32::MAX),
        Record::request(14).int(1).boolean(false).raw(&[0x7f; 100_000]),
    ] {
        assert_eq!(bystander.call(request).await.error, MARSHALLING_ERROR);
    }

    let whole = Record::default()
        .int(1)
        .raw(&create("/a", vec![0; 100_000], PERSISTENT).0)
        .frame();
    for end in [2, 4, 20, whole.len() - 1] {
        let mut stream = Client::connect(address).await.stream;
        stream.write_all(&whole[..end]).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(read_until_closed(stream).await, b"");
    }
    assert_eq!(bystander.ok(get_children("/")).await.strings(), ["zookeeper"]);
    metric_becomes(&one.server, "connections", 1).await;
    all_released(&one).await;
}

#[tokio::test]
async fn many_large_requests_and_responses_queue_for_memory() {
    let (one, address) = start_small(NEVER).await;
    let run = async |id: u8| {
        let (mut client, path) = (Client::connect(address).await, format!("/{id}"));
        client
            .send([
                create(&path, vec![0; LARGE], PERSISTENT),
                set_data(&path, vec![id; LARGE]),
            ])
            .await;
        client.send(vec![get_data(&path, false); 4]).await;
        for _ in 0..2 {
            assert_eq!(client.receive().await.unwrap().error, 0);
        }
        for _ in 0..4 {
            assert!(client.receive().await.unwrap().buffer() == vec![id; LARGE]);
        }
        client
    };
    let _connected = join_all((1..=16).map(run)).await;
    all_released(&one).await;
}

#[tokio::test]
async fn a_client_that_never_reads_holds_little_memory() {
    let (one, address) = start_small(NEVER).await;
    let (mut deaf, mut other) = (Client::connect(address).await, Client::connect(address).await);
    other.ok(create("/large", vec![7; LARGE], PERSISTENT)).await;
    deaf.send(vec![get_data("/large", false); 500]).await;
    deaf.send([create("/last", "", PERSISTENT)]).await;
    eventually(async || used(&one, "responses").await >= LARGE).await;
    for _ in 0..20 {
        assert_eq!(other.ok(get_data("/large", false)).await.buffer().len(), LARGE);
        assert!(used(&one, "responses").await < 8 * LARGE);
    }
    assert_eq!(other.call(exists("/last", false)).await.error, NO_NODE);
    drop(deaf);
    all_released(&one).await;
}

#[tokio::test]
async fn clients_that_stall_in_a_request_or_response_are_disconnected_when_their_memory_is_needed() {
    let (one, address) = start_small(Duration::from_millis(200)).await;
    let mut client = Client::connect(address).await;
    client.ok(create("/large", vec![7; LARGE], PERSISTENT)).await;
    let writer = || async move {
        let mut client = Client::connect(address).await;
        let head = Record::default().int(LARGE as i32).int(1);
        client.stream.write_all(&head.0).await.unwrap();
        client
    };
    drop(stall_until_one_is_ended(&one, writer).await);
    all_released(&one).await;
    let reader = || async move {
        let mut client = Client::connect(address).await;
        client.send(vec![get_data("/large", false); 50]).await;
        client
    };
    drop(stall_until_one_is_ended(&one, reader).await);
    all_released(&one).await;
}

#[tokio::test]
async fn a_large_directory_is_listed_in_order_with_other_replies() {
    const CHILDREN: usize = 50_000;
    const PER_MULTI: usize = 2500;
    let (one, address) = start_small(NEVER).await;
    let mut client = Client::connect(address).await;
    client.ok(create("/dir", "", PERSISTENT)).await;
    let names: Vec<String> = (0..CHILDREN)
        .map(|n| format!("child-with-a-long-name-{n:05}"))
        .collect();
    for names in names.chunks(PER_MULTI) {
        let operation = |multi: Record, name: &String| {
            let create = create(&format!("/dir/{name}"), "", PERSISTENT).0;
            let (opcode, body) = create.split_at(4);
            multi.raw(opcode).boolean(false).int(-1).raw(body)
        };
        client
            .ok(names
                .iter()
                .fold(Record::request(14), operation)
                .int(-1)
                .boolean(true)
                .int(-1))
            .await;
    }
    client
        .send([
            get_children("/dir"),
            create("/dir/z", "", PERSISTENT),
            get_children("/dir"),
        ])
        .await;
    assert!(client.receive().await.unwrap().strings() == names);
    assert_eq!(client.receive().await.unwrap().error, 0);
    assert_eq!(client.receive().await.unwrap().strings().len(), CHILDREN + 1);
    all_released(&one).await;
}
