//! Text as Windows saves it, with a byte order mark.

use crate::common::{ends, quorate, single, words};

#[tokio::test]
async fn a_byte_order_mark_is_no_part_of_a_password_or_transaction_but_of_a_value() {
    let server = single("byte-order-mark", &["--bcrypt-cost=4"]).await;
    let options = format!("--command-timeout=100s --endpoints {}", server.url());
    let run = |line: &str, input: &[u8]| quorate(&words(&format!("{line} {options}")), Some(input));
    let utf_16 = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    let marked = "\u{feff}sécret\r\n";
    ends(
        &run("user add root --interactive=false", marked.as_bytes()),
        0,
        &[],
    );
    ends(
        &run("user add other --interactive=false", &utf_16(marked)),
        0,
        &[],
    );
    ends(&run("user add cat:\u{feff}sécret", b""), 2, &["byte order mark"]);

    ends(&run("txn", &utf_16("\u{feff}\r\nput k v\r\n\r\n\r\n")), 0, &[]);
    assert_eq!(run("get k --print-value-only", b"").stdout, b"v");
    ends(&run("put k", marked.as_bytes()), 0, &[]);
    assert_eq!(run("get k --print-value-only", b"").stdout, marked.as_bytes());

    // Version 0.4.0 stored the mark.
    let add = serde_json::json!({ "name": "former", "password": "\u{feff}sécret" }).to_string();
    let address = format!("127.0.0.1:{}", server.client_port);
    let (status, ..) = crate::common::admin::http(&address, "POST /v3/auth/user/add", &[], &add);
    assert_eq!(status, 200);
    for line in ["user grant-role root root", "auth enable"] {
        ends(&run(line, b""), 0, &[]);
    }
    for user in ["root", "other"] {
        ends(
            &run(&format!("user get {user} --user {user}:sécret"), b""),
            0,
            &[],
        );
    }
    let former = run("user get former --user former:\u{feff}sécret", b"");
    ends(&former, 0, &["byte order mark", "user passwd"]);
}
