//! Encrypted backups: turning encryption on, changing keys, and tampering.

mod clear_text;
mod snapshots;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use age::secrecy::ExposeSecret;
use serde_json::Value;

use crate::common::{
    Cluster, QUORATE, Server, ends, fresh_dir, http_get, quorate, quorate_ok, refuses, says, wait_for,
};

const SECRET: &str = "a value that must stay secret";

/// One member with an archive.
struct Setup {
    server: Server,
    dir: quorate_testkit::TempDir,
    archive: String,
}

impl Setup {
    fn new(flags: &[&str]) -> Setup {
        let dir = fresh_dir("encryption");
        let archive = dir.0.join("archive").display().to_string();
        let server = Server::single(
            &dir.0,
            &[&[&format!("--backup-to={archive}")[..]], flags].concat(),
        );
        Setup { server, dir, archive }
    }

    /// Makes a key file with a new key, and then the keys of `old`.
    fn key_file(&self, name: &str, old: &[&str]) -> String {
        let mut text = format!("{}\n", age::pq::Identity::generate().to_string().expose_secret());
        text.extend(old.iter().map(|file| fs::read_to_string(file).unwrap()));
        let path = self.dir.0.join(name);
        fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    async fn restart(&mut self, key_file: &str) {
        if self.server.is_running() {
            self.server.terminate();
            self.server.wait_for_end().await;
        }
        self.server.add_flag(&format!("--backup-key-file={key_file}"));
        self.server.start_and_serve().await;
    }

    fn backup(&self, command: &str, key_file: &str, more: &[&str]) -> Output {
        let args = [
            "backup",
            command,
            "--from",
            &self.archive,
            "--backup-key-file",
            key_file,
        ];
        quorate(&[&args, more].concat(), None)
    }

    fn timelines(&self, key_file: &str) -> Vec<Value> {
        serde_json::from_slice(&self.backup("status", key_file, &["-o", "json"]).stdout).unwrap_or_default()
    }

    fn put(&self) -> i64 {
        let put = quorate_ok(&[
            "put",
            "key",
            SECRET,
            "-o",
            "json",
            "--endpoints",
            &self.server.url(),
        ]);
        let revision = &serde_json::from_str::<Value>(&put).unwrap()["header"]["revision"];
        revision.to_string().trim_matches('"').parse().unwrap()
    }

    /// Writes, and waits until the last of `count` timelines has that and a snapshot of its own. Returns its folder.
    async fn save(&self, key_file: &str, count: usize) -> PathBuf {
        let revision = self.put();
        wait_for("the backup", async || {
            let all = self.timelines(key_file);
            let last = all
                .last()
                .filter(|it| it["lastRevision"] == revision && it["snapshots"] != 0)?;
            (all.len() == count).then(|| Path::new(&self.archive).join(last["backup"].as_str().unwrap()))
        })
        .await
    }

    async fn wait_for_log(&self, part: &str) {
        wait_for(part, async || self.server.log_text().contains(part).then_some(())).await;
    }
}

fn files(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|it| it.path());
    let mut all: Vec<_> = entries
        .flat_map(|it| if it.is_dir() { files(it) } else { vec![it] })
        .collect();
    all.sort();
    all
}

fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

fn has_secret(path: impl AsRef<Path>) -> bool {
    // A running writer renames its temporary files.
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return false,
        read => read.unwrap(),
    };
    bytes.windows(SECRET.len()).any(|it| it == SECRET.as_bytes())
}

/// What the standard tool would make of a file.
fn decrypted(key_file: &str, path: &Path) -> Vec<u8> {
    let key: age::pq::Identity = fs::read_to_string(key_file)
        .unwrap()
        .lines()
        .next()
        .unwrap()
        .parse()
        .unwrap();
    age::decrypt(&key, &fs::read(path).unwrap()).unwrap()
}

#[tokio::test]
async fn encryption_is_turned_on_and_the_key_is_changed_without_a_gap() {
    let mut it = Setup::new(&[]);
    let first = it.key_file("first", &[]);
    it.restart("").await;
    // The first snapshot must be of revision 1.
    wait_for("a snapshot", async || {
        it.timelines("").pop().filter(|it| it["snapshots"] != 0)
    })
    .await;
    it.save("", 1).await;
    quorate_ok(&["put", "early", SECRET, "--endpoints", &it.server.url()]);
    let clear = it.save("", 1).await;
    // This change is left to the encrypted timeline, which must replay it from the parent's snapshot.
    it.put();
    it.server.kill();
    it.restart(&first).await;
    let encrypted = it.save(&first, 2).await;
    let both = it.key_file("both", &[&first]);
    it.restart(&both).await;
    let rotated = it.save(&both, 3).await;
    it.server.kill();

    assert!(files(&clear).iter().any(has_secret));
    assert!(
        ![files(&encrypted), files(&rotated)]
            .concat()
            .iter()
            .any(has_secret)
    );
    let status = it.backup("status", &both, &[]);
    ends(&status, 0, &[]);
    says(
        &String::from_utf8_lossy(&status.stdout),
        &["Changed the key of", "Encrypted with the key age1"],
    );
    for revision in ["5", "6", "7"] {
        ends(
            &it.backup("verify", &both, &["--at", revision, "--allow-unencrypted"]),
            0,
            &[],
        );
    }
    ends(&it.backup("verify", &both, &[]), 0, &[]);
    ends(
        &it.backup("verify", &both, &["--at=1"]),
        1,
        &["not encrypted", "--allow-unencrypted"],
    );
    ends(
        &it.backup("verify", &both, &["--at=1", "--allow-unencrypted"]),
        0,
        &[],
    );
    let history = [
        "history",
        "key",
        "--from",
        &it.archive,
        "--allow-unencrypted",
        "--backup-key-file",
        &both,
    ];
    assert_eq!(quorate_ok(&history).matches("put key").count(), 5);
    // Without trust in the first timeline, its changes come from the history in the first encrypted snapshot.
    for (key, count) in [("key", 4), ("early", 1)] {
        let args = [
            "history",
            key,
            "--decode",
            "--from",
            &it.archive,
            "--backup-key-file",
            &both,
            "--backup",
            name(&encrypted),
        ];
        let output = quorate(&args, None);
        ends(&output, 0, &[name(&clear), "left out"]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(text.matches(SECRET).count(), count, "{text}");
    }

    // The new key alone restores its own timeline, which the errors name. The unreadable one could be later.
    let new = it.dir.0.join("new").display().to_string();
    fs::write(&new, fs::read_to_string(&both).unwrap().lines().next().unwrap()).unwrap();
    let id = name(&rotated);
    ends(
        &it.backup("verify", &new, &[]),
        1,
        &["is encrypted with the key age1", id],
    );
    let status = it.backup("status", &new, &[]);
    ends(&status, 1, &[name(&encrypted), "is encrypted with the key age1"]);
    let listed = String::from_utf8_lossy(&status.stdout);
    assert!(listed.contains(id) && !listed.contains("The latest"), "{listed}");
    ends(&it.backup("verify", &new, &["--backup", id]), 0, &[]);

    // The unencrypted timeline is not offered as the cluster's last state.
    let empty = [
        format!("--data-dir={}", it.dir.0.join("empty").display()),
        "--refuse-empty-start".into(),
        "--backup-key-file=".into(),
    ];
    refuses(&[it.server.flags(), &empty].concat(), 1, &["--backup-key-file"]).await;

    // A member that still has the old order must not give the history a second end.
    fs::write(
        &first,
        fs::read_to_string(&first).unwrap() + &fs::read_to_string(&new).unwrap(),
    )
    .unwrap();
    it.restart(&first).await;
    it.save(&both, 4).await;
}

#[tokio::test]
async fn a_member_with_a_wrong_or_missing_key_neither_writes_nor_prunes() {
    let mut it = Setup::new(&["--backup-retention=1s"]);
    let (key, wrong) = (it.key_file("key", &[]), it.key_file("wrong", &[]));
    let missing = [it.server.flags(), &[format!("--backup-key-file={key}.missing")]].concat();
    refuses(&missing, 2, &["--backup-key-file: cannot read"]).await;
    it.restart(&key).await;
    it.save(&key, 1).await;
    it.server.kill();
    let before = files(&it.archive);
    for (file, error) in [
        (&wrong[..], "add that key to --backup-key-file"),
        ("", "give its key with --backup-key-file"),
    ] {
        // The flag clears the cluster's record, so the archive alone must stop the member.
        it.server
            .add_flag(&format!("--backup-unencrypted={}", file.is_empty()));
        it.restart(file).await;
        it.put();
        it.wait_for_log(error).await;
        for command in ["status", "verify"] {
            ends(&it.backup(command, file, &[]), 1, &[error]);
        }
    }
    assert_eq!(files(&it.archive), before);
    it.server.add_flag("--backup-unencrypted=false");
    it.restart(&key).await;
    it.save(&key, 1).await;
}

#[tokio::test]
async fn a_changed_swapped_or_unencrypted_object_is_never_restored() {
    let mut it = Setup::new(&[]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    let timeline = it.save(&key, 1).await;
    wait_for("a state hash", async || {
        it.put();
        files(timeline.join("hashes")).pop()
    })
    .await;
    it.save(&key, 1).await;
    it.server.terminate();
    it.server.wait_for_end().await;

    let head = timeline.join("complete-until");
    for folder in ["snapshots", "changes", "hashes"] {
        let path = files(timeline.join(folder)).pop().unwrap();
        let original = fs::read(&path).unwrap();
        let mut changed = original.clone();
        *changed.last_mut().unwrap() ^= 1;
        let truncated = original[..original.len() - 1].to_vec();
        for content in [
            changed,
            truncated,
            fs::read(&head).unwrap(),
            decrypted(&key, &path),
        ] {
            fs::write(&path, content).unwrap();
            for more in [&[][..], &["--allow-unencrypted"]] {
                let name = path.file_name().unwrap().to_str().unwrap();
                ends(&it.backup("verify", &key, more), 1, &[name]);
            }
        }
        fs::write(&path, original).unwrap();
    }
    ends(&it.backup("verify", &key, &[]), 0, &[]);
    fs::write(&head, decrypted(&key, &head)).unwrap();
    ends(&it.backup("status", &key, &[]), 1, &["corrupt objects"]);
    ends(&it.backup("verify", &key, &[]), 1, &["complete-until"]);

    // Without the manifest, nothing says that the timeline was encrypted.
    fs::remove_file(timeline.join("timeline")).unwrap();
    ends(&it.backup("verify", &key, &[]), 0, &[]);
    let piece = files(timeline.join("changes")).pop().unwrap();
    fs::write(&piece, decrypted(&key, &piece)).unwrap();
    ends(&it.backup("verify", &key, &[]), 1, &["is not encrypted"]);
}

#[tokio::test]
async fn a_changed_snapshot_does_not_displace_an_earlier_one() {
    let mut it = Setup::new(&["--backup-retention=2h"]);
    let key = it.key_file("key", &[]);
    it.restart(&key).await;
    let snapshots = it.save(&key, 1).await.join("snapshots");
    // The writer replaces a snapshot that it finds truncated.
    it.server.kill();
    it.server.explain("damaged-backup");
    for count in 2..=4 {
        let latest = files(&snapshots).pop().unwrap();
        let whole = fs::read(&latest).unwrap();
        fs::write(&latest, &whole[..whole.len() - 1]).unwrap();
        it.restart(&key).await;
        it.put();
        let is_complete = |path: &&PathBuf| path.extension().is_some_and(|end| end == "db");
        wait_for("a new snapshot", async || {
            (files(&snapshots).iter().filter(is_complete).count() == count).then_some(())
        })
        .await;
        it.server.kill();
        fs::write(&latest, whole).unwrap();
    }
    let all = files(&snapshots);
    let whole = fs::read(&all[1]).unwrap();
    let expire = |second: &[u8]| {
        fs::write(&all[1], second).unwrap();
        for (path, hours) in all.iter().zip([9, 8]) {
            let time = std::time::SystemTime::now() - std::time::Duration::from_secs(hours * 3600);
            fs::File::open(path).unwrap().set_modified(time).unwrap();
        }
    };
    let mut changed = whole.clone();
    *changed.last_mut().unwrap() ^= 1;
    expire(&changed);
    it.restart(&key).await;
    it.wait_for_log("fails authentication").await;
    it.server.kill();
    assert!(all[0].exists());
    expire(&whole);
    it.restart(&key).await;
    wait_for("the retention", async || (!all[0].exists()).then_some(())).await;
}
