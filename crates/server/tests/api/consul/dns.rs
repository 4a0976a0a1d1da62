//! DNS for services, over UDP and TCP.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use quorate_server::ServerConfig;
use serde_json::json;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::{eventually, ready, start_with, three_configs};
use crate::support::{Scratch, http_with, in_time};

fn enable(config: &mut ServerConfig) {
    config.dns_ports = vec![([127, 0, 0, 1], 0).into()];
    config.consul.dns_max_stale = Some(Duration::from_millis(100));
}

fn query(name: &str, kind: TYPE) -> Vec<u8> {
    let mut packet = Packet::new_query(7);
    packet.questions.push(Question::new(
        Name::new_unchecked(name),
        kind.into(),
        CLASS::IN.into(),
        false,
    ));
    packet.build_bytes_vec().unwrap()
}

async fn udp(server: SocketAddr, query: &[u8]) -> Vec<u8> {
    let (socket, mut response) = (
        UdpSocket::bind("127.0.0.1:0").await.unwrap(),
        Vec::with_capacity(4096),
    );
    socket.send_to(query, server).await.unwrap();
    in_time(socket.recv_buf(&mut response)).await.unwrap();
    response
}

async fn tcp(server: SocketAddr, query: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(server).await.unwrap();
    stream
        .write_all(&[&(query.len() as u16).to_be_bytes(), query].concat())
        .await
        .unwrap();
    let mut response = vec![0; in_time(stream.read_u16()).await.unwrap().into()];
    stream.read_exact(&mut response).await.unwrap();
    response
}

/// The error, or the sorted answers and additional records.
fn summary(response: &[u8]) -> String {
    let packet = Packet::parse(response).unwrap();
    if packet.rcode() != RCODE::NoError {
        return format!("{:?}", packet.rcode());
    }
    let mut records = Vec::from_iter(
        packet
            .answers
            .iter()
            .chain(&packet.additional_records)
            .map(|record| match &record.rdata {
                RData::A(a) => Ipv4Addr::from(a.address).to_string(),
                RData::AAAA(a) => Ipv6Addr::from(a.address).to_string(),
                RData::SRV(srv) => format!("{}:{}", srv.target, srv.port),
                RData::CNAME(name) => name.0.to_string(),
                other => panic!("{other:?}"),
            }),
    );
    records.sort();
    records.join(" ")
}

#[tokio::test]
async fn names_resolve_to_the_instances_that_are_not_critical() {
    let (one, consul) = start_with(|config| {
        enable(config);
        config.consul.dns_anonymous = true;
        config.member.auth.bcrypt_cost = 4;
    })
    .await;
    for (address, tag, status) in [
        ("127.0.0.2", "v1.2", "passing"),
        ("127.0.0.3", "b", "warning"),
        ("127.0.0.4", "c", "critical"),
        ("::1", "d", "passing"),
    ] {
        consul.register(json!({"Name": "Web", "Address": address, "Port": 80, "Tags": [tag], "Check": {"TTL": "1h", "Status": status}})).await;
    }
    consul
        .register(json!({"Name": "named", "Address": "localhost"}))
        .await;
    crate::auth::set_up(&one.channel).await;
    let server = one.server.dns_addresses()[0];
    for (name, kind, expected) in [
        ("wEB.service.Consul", TYPE::A, "127.0.0.2 127.0.0.3"),
        ("web.service.dc1.consul", TYPE::AAAA, "::1"),
        (
            "v1.2.web.service.consul",
            TYPE::SRV,
            "127.0.0.2 7f000002.addr.dc1.consul:80",
        ),
        (
            "_web._b.service.consul",
            TYPE::SRV,
            "127.0.0.3 7f000003.addr.dc1.consul:80",
        ),
        ("7f000003.addr.dc1.consul", TYPE::A, "127.0.0.3"),
        ("named.service.consul", TYPE::A, "localhost"),
        ("b.web.service.consul", TYPE::AAAA, ""),
        ("service.consul", TYPE::A, ""),
        ("c.web.service.consul", TYPE::A, "NameError"),
        ("web.service.dc2.consul", TYPE::A, "ServerFailure"),
        ("localhost", TYPE::A, "Refused"),
    ] {
        let query = query(name, kind);
        assert_eq!(
            [
                summary(&udp(server, &query).await),
                summary(&tcp(server, &query).await)
            ],
            [expected; 2],
            "{name}"
        );
    }
    let valid = query("web.service.consul", TYPE::SRV);
    for at in 12..valid.len() {
        assert_eq!(summary(&udp(server, &valid[..at]).await), "FormatError");
        for byte in [0, 0x3f, 0xc0, 0xff] {
            assert_eq!(
                udp(server, &[&valid[..at], &[byte], &valid[at + 1..]].concat()).await[..2],
                [0, 7]
            );
        }
    }
}

#[tokio::test]
async fn a_malformed_additional_record_is_ignored() {
    let (one, consul) = start_with(enable).await;
    consul
        .register(json!({"Name": "web", "Address": "127.0.0.2"}))
        .await;
    let mut query = query("web.service.consul", TYPE::A);
    query[11] = 1;
    // An EDNS record whose owner is not the root.
    query.extend(b"\x01a\0\0\x29\x04\xd0\0\0\0\0\0\0");
    let server = one.server.dns_addresses()[0];
    assert_eq!(summary(&udp(server, &query).await), "127.0.0.2");
    assert_eq!(summary(&tcp(server, &query).await), "127.0.0.2");
}

#[tokio::test]
async fn a_truncated_answer_is_complete_over_tcp() {
    let (one, consul) = start_with(enable).await;
    for n in 0..400 {
        consul
            .register(json!({"Name": "web", "Address": Ipv4Addr::from(0x7f00_0002 + n)}))
            .await;
    }
    let (server, query) = (
        one.server.dns_addresses()[0],
        query("web.service.consul", TYPE::SRV),
    );
    let (short, long) = (udp(server, &query).await, tcp(server, &query).await);
    assert!(short.len() <= 512);
    let (short, long) = (Packet::parse(&short).unwrap(), Packet::parse(&long).unwrap());
    assert!(short.has_flags(PacketFlag::TRUNCATION) && !short.answers.is_empty());
    assert_eq!((long.answers.len(), long.additional_records.len()), (400, 400));
    consul
        .agent("service/deregister/web?node=127.0.0.2", json!({}))
        .await;
    assert_eq!(
        Packet::parse(&tcp(server, &query).await).unwrap().answers.len(),
        399
    );
}

#[tokio::test]
async fn a_member_that_cannot_know_does_not_deny_a_service() {
    let scratch = Scratch::new();
    let mut configs = three_configs(&scratch);
    super::enable(&mut configs[0]);
    enable(&mut configs[0]);
    let first = quorate_server::start(configs.remove(0)).await.unwrap();
    let answer =
        async || summary(&udp(first.dns_addresses()[0], &query("web.service.consul", TYPE::A)).await);
    assert_eq!(answer().await, "ServerFailure");
    let others = super::start_all(configs).await;
    ready(&first).await;
    eventually(async || answer().await == "NameError").await;
    for server in others {
        server.shutdown().await.unwrap();
    }
    eventually(async || answer().await == "ServerFailure").await;
}

#[tokio::test]
async fn aliases_both_families_and_any_type_are_served_in_the_domain() {
    let (one, consul) = start_with(|config| {
        enable(config);
        config.consul.domain = "sd.test.".parse().unwrap();
    })
    .await;
    let tagged = json!({"lan_ipv6": {"Address": "::1"}});
    consul
        .register(json!({"Name": "a", "Address": "127.0.0.2", "TaggedAddresses": tagged}))
        .await;
    for (name, alias) in [("b", "a"), ("c", "b"), ("loop", "loop"), ("dangling", "none")] {
        consul
            .register(json!({"Name": name, "Address": format!("{alias}.service.sd.test")}))
            .await;
    }
    let server = one.server.dns_addresses()[0];
    for (name, kind, expected) in [
        ("a.service.sd.test", TYPE::AAAA, "::1"),
        (
            "a.service.sd.test",
            TYPE::SRV,
            "127.0.0.2 7f000002.addr.dc1.sd.test:0",
        ),
        (
            "c.service.sd.test",
            TYPE::A,
            "127.0.0.2 a.service.sd.test b.service.sd.test",
        ),
        (
            "b.service.sd.test",
            TYPE::SRV,
            "127.0.0.2 ::1 a.service.sd.test:0",
        ),
        ("loop.service.sd.test", TYPE::A, "loop.service.sd.test"),
        ("dangling.service.sd.test", TYPE::A, "none.service.sd.test"),
        ("a.service.consul", TYPE::A, "Refused"),
    ] {
        assert_eq!(
            summary(&udp(server, &query(name, kind)).await),
            expected,
            "{name}"
        );
    }
    let mut query = query("a.service.sd.test", TYPE::A);
    let end = query.len();
    query[end - 4..end - 2].copy_from_slice(&4000_u16.to_be_bytes());
    let response = udp(server, &query).await;
    assert_eq!(
        (&response[3..8], &response[12..end]),
        (&[0, 0, 1, 0, 0][..], &query[12..])
    );
}

#[tokio::test]
async fn services_are_refused_while_authentication_is_enabled() {
    let (one, consul) = start_with(|config| {
        enable(config);
        config.member.auth.bcrypt_cost = 4;
    })
    .await;
    consul
        .register(json!({"Name": "web", "Address": "127.0.0.2"}))
        .await;
    let server = one.server.dns_addresses()[0];
    let answer = udp(server, &query("web.service.consul", TYPE::A)).await;
    assert_eq!(summary(&answer), "127.0.0.2");

    crate::auth::set_up(&one.channel).await;
    for name in [
        "web.service.consul",
        "_web._tcp.service.consul",
        "none.service.consul",
    ] {
        let query = query(name, TYPE::SRV);
        for response in [udp(server, &query).await, tcp(server, &query).await] {
            assert_eq!(summary(&response), "Refused", "{name}");
        }
    }
    let header = format!(
        "authorization: {}",
        crate::auth::token(&one.channel, "root").await
    );
    let (_, findings) = http_with(one.address, &header, "/admin/v1/doctor", "{}").await;
    assert!(findings.contains("--consul-dns-anonymous"), "{findings}");
}
