//! What the program says to mistakes: a mistyped command, an unset variable, the wrong port. The answer names
//! what to do, and nothing is guessed in silence.

use crate::common;

use std::net::TcpListener;

use common::{ends, quorate, single};

#[test]
fn a_mistyped_command_gets_a_hint_that_fits() {
    for (args, hint) in [
        (&["--name", "n1"][..], "quorate serve --name"),
        (&["--data-dir=d"], "quorate serve --data-dir"),
        (&["health"], "quorate endpoint health"),
        (&["members"], "quorate member list"),
        (&["wach", "k"], "quorate watch"),
        (&["delete", "k"], "quorate del"),
        (&["member", "lst"], "quorate member list"),
        (
            &["--endpoints", "a:1", "snapshot", "sav", "f"],
            "quorate snapshot save",
        ),
        (&["--endpoints", "a:1", "gett", "k"], "quorate get"),
    ] {
        ends(&quorate(args, None), 2, &[hint]);
    }
    let text = ends(&quorate(&["comp", "3"], None), 2, &[]);
    assert!(!text.contains("completions"), "{text}");
}

#[test]
fn an_unset_variable_is_no_other_server() {
    for args in [
        &["get", "k", "--endpoints", ""][..],
        &["--endpoints=", "put", "k", "v"],
        &["status", "--cacert", ""],
        &["bench", "put", "--endpoints", ""],
    ] {
        ends(
            &quorate(args, None),
            2,
            &["is empty; check for an unset shell variable"],
        );
    }
    ends(
        &quorate(&["get", "k", "--endpoints", " , "], None),
        2,
        &["names no server"],
    );
}

#[test]
fn a_wrong_value_is_named() {
    for (args, said) in [
        // An unset variable must not empty a key.
        (&["put", "k"][..], "standard input is empty"),
        (
            &["member", "list", "--cacert", "nope.crt"],
            "cannot read nope.crt",
        ),
        (
            &["serve", "--heartbeat-interval", "100ms"],
            "heartbeats, in milliseconds",
        ),
    ] {
        ends(&quorate(args, Some(b"")), 2, &[said]);
    }
}

#[tokio::test]
async fn the_peer_port_is_named_as_such_and_nothing_was_done() {
    let server = single("peer_port", &[]).await;
    let peers = server.peer_url();
    let ask = |words: &[&str], endpoints: &str| {
        let options = ["--dial-timeout=60s", "--command-timeout=100s", "--endpoints"];
        quorate(
            &[words, &options, &[endpoints]].concat(),
            Some(&[b'x'; 2_000_000]),
        )
    };
    for words in [&["get", "k"][..], &["status"]] {
        ends(&ask(words, &peers), 3, &[&peers]);
    }
    let large = ask(&["put", "k"], &server.url());
    ends(&large, 1, &["1.5 MiB", "--max-request-bytes"]);
}

#[test]
fn a_port_that_does_not_speak_the_api_has_done_nothing() {
    use std::io::{Read, Write};
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("a client");
        stream
            .write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .expect("sent");
        // The client hangs up once it has seen that. Unread bytes would end the connection before.
        let _ = stream.read_to_end(&mut Vec::new());
    });
    let output = quorate(&["put", "k", "v", "--endpoints", &address], None);
    server.join().expect("the server ends");
    let text = ends(&output, 3, &[&address, "not the peer port"]);
    assert!(!text.contains("may have happened"), "{text}");
}

#[test]
fn a_server_that_hangs_up_may_want_tls() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let server = std::thread::spawn(move || drop(listener.accept().expect("a client")));
    let output = quorate(&["put", "k", "v", "--endpoints", &address], None);
    server.join().expect("the server ends");
    ends(&output, 3, &["--cacert"]);
}

#[test]
fn a_server_that_hangs_up_on_tls_may_have_none() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = format!("https://{}", listener.local_addr().expect("an address"));
    let server = std::thread::spawn(move || drop(listener.accept().expect("a client")));
    let output = quorate(&["put", "k", "v", "--endpoints", &address], None);
    server.join().expect("the server ends");
    ends(&output, 3, &[&address, "needs http://"]);
}
