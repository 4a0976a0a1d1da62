//! The options of `/v1/kv`, and transactions.

use serde_json::{Value, json};

use super::client::{base64, op, set};
use super::start;

#[tokio::test]
async fn a_value_and_its_flags_come_back_unchanged() {
    let (_one, consul) = start().await;
    let missing = consul.get("kv/a").await;
    assert_eq!((missing.status, missing.body.len()), (404, 0));
    assert!(missing.index() > 0);

    // The last two resemble the line that stores flags in front of a value.
    for value in [&b"text"[..], b"\0\xff\n", b"#consul 1 2 -\nrest", b"#consul "] {
        for flags in [0, u64::MAX] {
            assert!(consul.put(&format!("kv/a%20b+c?flags={flags}"), value).await);
            let entry = consul.entry("a%20b+c").await;
            assert_eq!(
                (&entry["Key"], &entry["Value"], &entry["Flags"]),
                (&json!("a b+c"), &json!(base64(value)), &json!(flags))
            );
            assert_eq!(consul.get("kv/a%20b+c?raw").await.body, value);
        }
    }

    assert!(consul.put("kv/empty", "").await);
    let index = consul.get("kv/empty").await.index();
    // An identical write changes nothing.
    assert!(consul.put("kv/empty", "").await);
    let entry = json!({"Key": "empty", "Value": null, "Flags": 0, "LockIndex": 0, "CreateIndex": index, "ModifyIndex": index});
    for mode in ["", "?stale", "?consistent", "?dc=dc1"] {
        let read = consul.get(&format!("kv/empty{mode}")).await;
        assert_eq!((read.json(), read.index()), (json!([entry]), index));
        assert_eq!(read.header("x-consul-knownleader"), Some("true"));
        assert!(read.header("x-consul-lastcontact").is_some());
    }
}

#[tokio::test]
async fn prefixes_are_listed_and_deleted() {
    let (_one, consul) = start().await;
    assert_eq!(consul.get("kv/?keys").await.json(), json!([]));
    assert_eq!(consul.get("kv/?recurse").await.status, 404);
    for key in ["b", "a/y/2", "a/x", "a/y/1", "ab", "a/z"] {
        assert!(consul.put(&format!("kv/{key}"), key).await);
    }
    assert_eq!(
        consul.get("kv/a?recurse").await.keys(),
        ["a/x", "a/y/1", "a/y/2", "a/z", "ab"]
    );
    for (query, keys) in [
        ("a/y?keys", json!(["a/y/1", "a/y/2"])),
        ("a/?keys&separator=/", json!(["a/x", "a/y/", "a/z"])),
        ("?keys&separator=/", json!(["a/", "ab", "b"])),
    ] {
        assert_eq!(consul.get(&format!("kv/{query}")).await.json(), keys, "{query}");
    }
    assert!(consul.delete("kv/a").await && consul.delete("kv/a/?recurse").await);
    assert_eq!(consul.get("kv/?keys").await.json(), json!(["ab", "b"]));
    assert!(consul.delete("kv/?recurse").await);
    assert_eq!(consul.get("kv/?keys").await.json(), json!([]));
}

#[tokio::test]
async fn check_and_set_compares_the_modify_index() {
    let (_one, consul) = start().await;
    assert!(!consul.put("kv/a?cas=5", "0").await);
    assert!(consul.put("kv/a?cas=0", "1").await);
    assert!(!consul.put("kv/a?cas=0", "2").await);
    let first = consul.get("kv/a").await.index();
    assert!(consul.put(&format!("kv/a?cas={first}"), "3").await);
    assert!(!consul.put(&format!("kv/a?cas={first}"), "4").await);
    assert!(!consul.delete(&format!("kv/a?cas={first}")).await);

    let entry = consul.entry("a").await;
    assert_eq!(
        (&entry["Value"], &entry["CreateIndex"]),
        (&json!(base64("3")), &json!(first))
    );
    assert!(consul.delete(&format!("kv/a?cas={}", entry["ModifyIndex"])).await);
    assert_eq!(consul.get("kv/a").await.status, 404);
    assert!(consul.delete("kv/a?cas=5").await);
}

#[tokio::test]
async fn the_operations_of_a_transaction_see_each_other_and_share_an_index() {
    let (_one, consul) = start().await;
    assert!(consul.put("kv/t/old", "0").await);
    let operations = [
        op("check-not-exists", "t/a"),
        set("t/a", "1"),
        set("t/b", "2"),
        set("t/a", "3"),
        op("delete", "t/old"),
        op("get-tree", "t/"),
    ];
    let done = consul.txn(operations).await.json();
    let index = consul.get("kv/t/a").await.index();
    let results = done["Results"].as_array().unwrap().iter();
    let seen: Value = results
        .inspect(|result| assert_eq!(result["KV"]["ModifyIndex"], index))
        .map(|result| json!([result["KV"]["Key"], result["KV"]["Value"]]))
        .collect();
    let expected = json!([
        ["t/a", null],
        ["t/b", null],
        ["t/a", null],
        ["t/a", base64("3")],
        ["t/b", base64("2")]
    ]);
    assert_eq!((seen, &done["Errors"]), (expected, &Value::Null));
}

#[tokio::test]
async fn a_failed_transaction_names_its_errors_and_changes_nothing() {
    let (_one, consul) = start().await;
    assert!(consul.put("kv/kept", "0").await);
    let before = consul.get("kv/?recurse").await;
    let operations = [
        set("new", "1"),
        op("check-not-exists", "new"),
        op("delete-tree", ""),
        op("get", "kept"),
    ];
    let errors = json!([
        {"OpIndex": 1, "What": "key \"new\" exists"},
        {"OpIndex": 3, "What": "key \"kept\" doesn't exist"},
    ]);
    assert_eq!(
        consul.txn(operations).await.json_of(409),
        json!({"Results": null, "Errors": errors})
    );
    let after = consul.get("kv/?recurse").await;
    assert_eq!((after.index(), after.body), (before.index(), before.body));
}
