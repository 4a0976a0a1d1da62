//! Snapshot files that are encrypted or compressed.

use super::*;

#[tokio::test]
async fn a_saved_snapshot_is_encrypted_on_request() {
    let mut it = Setup::new(&[]);
    let (key, wrong) = (it.key_file("key", &[]), it.key_file("wrong", &[]));
    it.restart("").await;
    it.put();
    let [file, clear, data] =
        ["saved", "clear", "restored"].map(|name| it.dir.0.join(name).display().to_string());
    quorate_ok(&[
        "snapshot",
        "save",
        &file,
        "--backup-key-file",
        &key,
        "--endpoints",
        &it.server.url(),
    ]);
    fs::write(&clear, decrypted(&key, file.as_ref())).unwrap();
    assert!(has_secret(&clear) && !has_secret(&file));
    quorate_ok(&["snapshot", "verify", &clear]);
    for command in [&["status"][..], &["verify"], &["restore", "--data-dir", &data]] {
        let run = |more: &[&str]| quorate(&[&["snapshot"], command, more].concat(), None);
        ends(&run(&[&file]), 1, &["is encrypted", "--backup-key-file"]);
        ends(
            &run(&[&file, "--backup-key-file", &wrong]),
            1,
            &["needs the key age1"],
        );
        ends(
            &run(&[&clear, "--backup-key-file", &key]),
            1,
            &["is not encrypted"],
        );
        ends(&run(&[&file, "--backup-key-file", &key]), 0, &[]);
    }
    assert!(files(&data).iter().all(|path| !path.ends_with("snapshot.db")));

    // The variable encrypts and authenticates as the flag does.
    let with_variable = |key: &str, args: &[&str]| {
        let mut command = Command::new(QUORATE);
        command
            .env("ETCD_BACKUP_KEY_FILE", key)
            .arg("snapshot")
            .args(args);
        command.output().unwrap()
    };
    let save = ["save", &file, "--endpoints", &it.server.url()];
    fs::remove_file(&file).unwrap();
    ends(&with_variable("missing", &save), 1, &["cannot read missing"]);
    assert!(!Path::new(&file).exists());
    ends(&with_variable(&key, &save), 0, &["encrypted with the key age1"]);
    assert!(!has_secret(&file));
    ends(&with_variable(&key, &["verify", &file]), 0, &[]);
    let other = it.dir.0.join("other").display().to_string();
    for command in [&["status"][..], &["verify"], &["restore", "--data-dir", &other]] {
        let run = |more: &[&str]| with_variable(&key, &[command, &[&clear], more].concat());
        ends(&run(&[]), 1, &["is not encrypted", "--allow-unencrypted"]);
        ends(&run(&["--allow-unencrypted"]), 0, &[]);
    }
    ends(
        &with_variable(&key, &["verify", &clear, "--backup-key-file="]),
        0,
        &[],
    );
    ends(
        &with_variable(&key, &[&save[..], &["--backup-key-file="]].concat()),
        0,
        &[],
    );
    assert!(has_secret(&file));
}

#[tokio::test]
async fn a_wrapped_snapshot_is_read_or_its_format_is_named() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart("").await;
    let [clear, encrypted, file] =
        ["clear", "encrypted", "wrapped"].map(|name| it.dir.0.join(name).display().to_string());
    let with_key = format!("--backup-key-file={key}");
    quorate_ok(&["snapshot", "save", &clear, "--endpoints", &it.server.url()]);
    quorate_ok(&[
        "snapshot",
        "save",
        &encrypted,
        &with_key,
        "--endpoints",
        &it.server.url(),
    ]);
    let verify = |content: &[u8], more: &[&str]| {
        fs::write(&file, content).unwrap();
        quorate(&[&["snapshot", "verify", &file], more].concat(), None)
    };

    let identity: age::pq::Identity = fs::read_to_string(&key).unwrap().trim().parse().unwrap();
    let foreign = age::encrypt(&identity.to_public(), &fs::read(&clear).unwrap()).unwrap();
    for more in [&[][..], &[&with_key[..]], &["--skip-hash-check"]] {
        ends(
            &verify(&foreign, more),
            1,
            &[&file, "not by Quorate", "age --decrypt"],
        );
        ends(&verify(b"\x28\xb5\x2f\xfd", more), 1, &[&file, "unzstd"]);
    }

    let gzip = |path: &str| {
        Command::new("gzip")
            .args(["-c", path])
            .output()
            .map(|it| it.stdout)
    };
    let (Ok(clear), Ok(encrypted)) = (gzip(&clear), gzip(&encrypted)) else {
        return crate::common::skip("gzip is not installed");
    };
    ends(&verify(&clear, &[]), 0, &[]);
    ends(&verify(&clear, &[&with_key]), 1, &["is not encrypted"]);
    ends(&verify(&clear[..clear.len() - 1], &[]), 1, &["cannot decompress"]);
    ends(&verify(&encrypted, &[&with_key]), 0, &[]);
    ends(&verify(&encrypted, &[]), 1, &[&file, "is encrypted"]);
}
