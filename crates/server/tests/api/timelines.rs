//! Backups of clusters whose history forks or is interrupted, and archives of an earlier release.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_backup::archive::{
    Archive, Cause, Moment, Proof, Recovery, Timeline, delete_timeline, timelines,
};
use quorate_backup::{Bump, recover_and_bump};
use quorate_proto::etcdserverpb as pb;
use quorate_server::ServerConfig;

use crate::archive::{archived, fails_again, failures, now, saved};
use crate::gateway::metric_if_there;
use crate::support::{One, Scratch, configure, get, in_time, members, ok, put, until_hashed};

/// An archive, and data directories beside it.
struct Site {
    scratch: Scratch,
    archive: PathBuf,
}

fn copy_files(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("a file");
    }
}

async fn put_keys(one: &One, prefix: &str, count: usize, value: &str) {
    for n in 1..=count {
        ok(one.kv().put(put(&format!("{prefix}-{n}"), value))).await;
    }
}

async fn stop(one: One) {
    one.server.shutdown().await.expect("a clean shutdown");
}

impl Site {
    fn new() -> Site {
        let scratch = Scratch::new();
        let archive = scratch.0.join("archive");
        Site { scratch, archive }
    }

    fn fixture(name: &str) -> Site {
        let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("tests/archives")
            .join(name);
        Site {
            archive,
            ..Site::new()
        }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.scratch.0.join(name)
    }

    async fn serve(&self, name: &str) -> One {
        One::start_with(|config| {
            config.node.data_dir = self.dir(name);
            let owner = quorate::owner(&config.node.data_dir).expect("readable");
            config.node.cluster = owner.map_or(config.node.cluster, |owner| owner.cluster);
            archived(&self.archive)(config);
        })
        .await
    }

    /// Starts a server, puts keys, waits until they are archived, and stops it.
    async fn session(&self, name: &str, prefix: &str, count: usize) {
        let one = self.serve(name).await;
        if !self.archive.exists() || self.timelines().await.is_empty() {
            saved(one.address).await;
        }
        put_keys(&one, prefix, count, "v").await;
        saved(one.address).await;
        stop(one).await;
    }

    fn open(&self) -> Archive {
        Archive::open(self.archive.to_str().expect("text")).expect("a directory")
    }

    async fn timelines(&self) -> Vec<Timeline> {
        timelines(&self.open()).await.expect("readable")
    }

    /// The latest time that the only timeline can restore.
    async fn latest_time(&self) -> u64 {
        self.timelines().await[0].spans()[0].complete_until
    }

    async fn restore_to(
        &self,
        config: &ServerConfig,
        timeline: Option<u64>,
        moment: Moment,
        compares_hashes: bool,
        bump: Bump,
    ) -> Result<Proof, String> {
        let scratch = Scratch::new();
        let recovery = Recovery::fetch(
            &self.open(),
            timeline,
            moment,
            compares_hashes,
            &scratch.0.join("copy"),
        )
        .await;
        let restored = recovery.and_then(|recovery| recovery.restore(config, bump));
        restored
            .map(|(_, proof)| proof)
            .map_err(|error| error.to_string())
    }

    /// The number of restored keys by prefix, such as `common:5 new:2`.
    async fn restore(&self, timeline: Option<u64>, moment: Moment) -> Result<(String, Proof), String> {
        let scratch = Scratch::new();
        let config = config(&scratch.0.join("data"));
        let proof = self
            .restore_to(&config, timeline, moment, true, Bump::default())
            .await?;
        let one = One::start_with(|own| own.node.data_dir = config.node.data_dir).await;
        let all = pb::RangeRequest {
            range_end: "\0".into(),
            keys_only: true,
            ..get("\0")
        };
        let keys = ok(one.kv().range(all)).await.kvs;
        let prefix = |key: &[u8]| {
            String::from_utf8_lossy(key)
                .split('-')
                .next()
                .expect("a prefix")
                .to_owned()
        };
        let groups = keys.chunk_by(|a, b| prefix(&a.key) == prefix(&b.key));
        let groups: Vec<String> = groups
            .map(|group| format!("{}:{}", prefix(&group[0].key), group.len()))
            .collect();
        stop(one).await;
        Ok((groups.join(" "), proof))
    }

    async fn keys(&self, timeline: Option<u64>, moment: Moment) -> String {
        self.restore(timeline, moment)
            .await
            .map_or_else(|error| error, |(keys, _)| keys)
    }
}

fn config(dir: &Path) -> ServerConfig {
    configure(quorate_base::NodeId(7), 77, members(&[(7, 0)]), dir)
}

/// Five common keys, then six that are lost, then twelve on a copy that `revive` prepares.
async fn check_fork(revive: impl FnOnce(&Path), cause: Cause) {
    let site = Site::new();
    site.session("original", "common", 5).await;
    copy_files(&site.dir("original"), &site.dir("copy"));
    site.session("original", "lost", 6).await;
    let before_fork = site.latest_time().await;
    revive(&site.dir("copy"));
    site.session("copy", "new", 12).await;

    let [old, new] = &site.timelines().await[..] else {
        panic!("two timelines")
    };
    let parent = new.parent().expect("it has forked");
    assert_eq!(
        (parent.timeline, parent.cause(), parent.revision),
        (old.id(), cause, 6)
    );
    assert!(old.gaps().is_empty() && new.gaps().is_empty());
    assert_eq!(site.keys(None, Moment::Latest).await, "common:5 new:12");
    assert_eq!(site.keys(None, Moment::Revision(4)).await, "common:3");
    assert_eq!(site.keys(None, Moment::Revision(15)).await, "common:5 new:9");
    assert_eq!(
        site.keys(None, Moment::Time(before_fork)).await,
        "common:5 lost:6"
    );
    assert!(
        site.keys(None, Moment::Revision(7))
            .await
            .contains("several backups")
    );
    assert_eq!(
        site.keys(Some(old.id()), Moment::Revision(7)).await,
        "common:5 lost:1"
    );
    assert_eq!(
        site.keys(Some(new.id()), Moment::Revision(7)).await,
        "common:5 new:1"
    );
}

#[tokio::test]
async fn a_recovered_cluster_starts_a_timeline() {
    let recover = |dir: &Path| drop(quorate_member::recover::recover(dir, 77).expect("recovered"));
    check_fork(recover, Cause::Recovered).await;
}

#[tokio::test]
async fn a_cluster_that_is_rolled_back_starts_a_timeline() {
    check_fork(|_| {}, Cause::Diverged).await;
}

#[tokio::test]
async fn a_restored_cluster_names_its_parent_and_can_be_restored_in_turn() {
    let site = Site::new();
    site.session("original", "common", 5).await;
    let first = site.latest_time().await;
    let bump = Bump {
        revisions: 1000,
        mark_compacted: true,
    };
    let restored = site
        .restore_to(
            &config(&site.dir("restored")),
            None,
            Moment::Revision(4),
            true,
            bump,
        )
        .await;
    assert_eq!(restored.expect("it is saved").revision, 4);
    let one = site.serve("restored").await;
    saved(one.address).await;
    put_keys(&one, "new", 2, "v").await;
    stop(one).await;

    let [old, new] = &site.timelines().await[..] else {
        panic!("two timelines")
    };
    let parent = new.parent().expect("it was restored");
    assert_eq!(
        (parent.timeline, parent.cause(), parent.revision),
        (old.id(), Cause::Restored, 4)
    );
    let (keys, proof) = site.restore(None, Moment::Latest).await.expect("it is saved");
    assert_eq!((keys.as_str(), proof.revision), ("common:3 new:2", 1006));
    assert_eq!(site.keys(None, Moment::Time(first)).await, "common:5");
}

/// More than the log keeps by itself.
async fn put_many_bytes(one: &One) {
    put_keys(one, "large", 40, &"v".repeat(1 << 20)).await;
}

#[tokio::test]
async fn an_outage_with_a_restart_leaves_no_gap() {
    let site = Site::new();
    site.session("data", "common", 2).await;
    // A file in the way of the directory, as when nothing is mounted.
    fs::rename(&site.archive, site.dir("away")).expect("unmounted");
    fs::write(&site.archive, "").expect("a file");
    let one = site.serve("data").await;
    fails_again(one.address, failures(one.address).await).await;
    let meanwhile = now();
    put_many_bytes(&one).await;
    stop(one).await;
    fs::remove_file(&site.archive).expect("removed");
    fs::rename(site.dir("away"), &site.archive).expect("mounted");
    site.session("data", "new", 1).await;

    let [timeline] = &site.timelines().await[..] else {
        panic!("one timeline")
    };
    assert!(timeline.gaps().is_empty());
    assert_eq!(site.keys(None, Moment::Revision(5)).await, "common:2 large:2");
    let unknown = site.keys(None, Moment::Time(meanwhile)).await;
    assert!(
        unknown.contains("after revision 3 have no timestamps"),
        "{unknown}"
    );
}

#[tokio::test]
async fn changes_that_were_never_archived_are_a_gap() {
    let site = Site::new();
    site.session("data", "common", 2).await;
    let one = One::start_with(|config| config.node.data_dir = site.dir("data")).await;
    put_many_bytes(&one).await;
    let meanwhile = now();
    stop(one).await;
    let one = site.serve("data").await;
    let gaps = async || metric_if_there(one.address, "quorate_backup_gaps").await;
    in_time(async {
        while gaps().await.as_deref() != Some("1") {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    })
    .await;
    saved(one.address).await;
    stop(one).await;

    let [_, new] = &site.timelines().await[..] else {
        panic!("two timelines")
    };
    assert_eq!(new.parent().map(|parent| parent.cause()), Some(Cause::Gap));
    assert_eq!((new.gaps()[0].after, new.gaps()[0].before), (3, Some(43)));
    assert!(
        site.keys(None, Moment::Revision(4))
            .await
            .contains("the nearest earlier revision is 3")
    );
    assert!(
        site.keys(None, Moment::Time(meanwhile))
            .await
            .contains("no changes for that time")
    );
    assert_eq!(site.keys(None, Moment::Revision(3)).await, "common:2");

    // Until the new timeline has a snapshot, the old one must not pass for the latest state.
    fs::remove_dir_all(site.archive.join(format!("{:016x}/snapshots", new.id()))).expect("removed");
    assert!(
        site.keys(None, Moment::Latest)
            .await
            .contains("has no complete snapshot")
    );
    let [_, new] = &site.timelines().await[..] else {
        panic!("two timelines")
    };
    assert_eq!((new.gaps()[0].after, new.gaps()[0].before), (3, None));
}

#[tokio::test]
async fn damage_never_makes_the_other_history_look_like_the_only_one() {
    let site = Site::new();
    site.session("original", "common", 2).await;
    copy_files(&site.dir("original"), &site.dir("copy"));
    site.session("original", "lost", 1).await;
    site.session("original", "later", 1).await;
    site.session("copy", "new", 1).await;
    let ids: Vec<u64> = site.timelines().await.iter().map(Timeline::id).collect();
    let [old, new] = [0, 1].map(|at| site.archive.join(format!("{:016x}", ids[at])));
    let files = |folder: PathBuf| -> Vec<PathBuf> {
        let entries = fs::read_dir(folder).expect("a folder");
        entries.map(|entry| entry.expect("an entry").path()).collect()
    };

    // Both histories had revision 4. It is the fourth field of a piece's name.
    let mut pieces = files(old.join("changes"));
    pieces.retain(|piece| {
        piece
            .file_name()
            .and_then(|name| name.to_str()?.split('_').nth(3))
            == Some("4")
    });
    let hide = |piece: &PathBuf| fs::rename(piece, piece.with_extension("hidden")).expect("renamed");
    pieces.iter().for_each(hide);
    assert!(
        site.keys(None, Moment::Revision(4))
            .await
            .contains("several backups")
    );
    let show = |piece: &PathBuf| fs::rename(piece.with_extension("hidden"), piece).expect("renamed");
    pieces.iter().for_each(show);

    let head = fs::read_to_string(new.join("complete-until")).expect("a head");
    fs::write(new.join("complete-until"), format!("9{}", &head[1..])).expect("written");
    for snapshot in files(new.join("snapshots")) {
        fs::write(snapshot, [0; 4096]).expect("truncated");
    }
    let all = site.timelines().await;
    assert_eq!(all[1].damaged().len(), 2, "{:?}", all[1].damaged());
    assert_eq!(
        site.keys(None, Moment::Latest).await,
        "common:2 new:1",
        "from the parent's snapshot"
    );
    let refusal = delete_timeline(&site.open(), &all, ids[0], true)
        .await
        .expect_err("it is needed");
    assert!(
        refusal.to_string().contains("may depend on this one"),
        "{refusal}"
    );

    fs::write(new.join("complete-until"), head).expect("written");
    fs::remove_file(new.join("timeline")).expect("removed");
    assert!(site.timelines().await[1].damaged()[0].ends_with("/timeline"));
    assert!(
        site.keys(None, Moment::Latest)
            .await
            .contains("has no complete snapshot")
    );
}

#[tokio::test]
async fn a_deleted_snapshot_is_replaced() {
    let site = Site::new();
    let one = site.serve("data").await;
    saved(one.address).await;
    let id = site.timelines().await[0].id();
    fs::remove_dir_all(site.archive.join(format!("{id:016x}/snapshots"))).expect("removed");
    put_keys(&one, "common", 1, "v").await;
    in_time(async {
        while site.timelines().await[0].snapshots() == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        }
    })
    .await;
    stop(one).await;
    assert_eq!(site.keys(None, Moment::Latest).await, "common:1");
}

#[tokio::test]
async fn a_recovery_does_not_hide_a_gap() {
    let site = Site::new();
    site.session("data", "common", 2).await;
    let one = One::start_with(|config| config.node.data_dir = site.dir("data")).await;
    put_many_bytes(&one).await;
    stop(one).await;
    quorate_member::recover::recover(&site.dir("data"), 77).expect("recovered");
    site.session("data", "new", 0).await;
    let [_, new] = &site.timelines().await[..] else {
        panic!("two timelines")
    };
    assert_eq!((new.gaps()[0].after, new.gaps()[0].before), (3, Some(43)));
}

#[tokio::test]
async fn a_raised_revision_is_a_gap_only_if_a_write_was_not_archived() {
    for unarchived in [0, 1] {
        let site = Site::new();
        site.session("data", "common", 2).await;
        let one = One::start_with(|config| config.node.data_dir = site.dir("data")).await;
        put_keys(&one, "unarchived", unarchived, "v").await;
        stop(one).await;
        recover_and_bump(
            &site.dir("data"),
            quorate::recover::Recovery::of(77),
            Bump::by(1000),
        )
        .expect("recovered");
        site.session("data", "new", 0).await;
        let [old, new] = &site.timelines().await[..] else {
            panic!("two timelines")
        };
        assert_eq!((old.gaps().len(), new.gaps().len()), (0, unarchived));
    }
}

#[tokio::test]
async fn an_abandoned_timeline_never_stands_in_for_a_deleted_descendant() {
    let site = Site::new();
    site.session("first", "common", 2).await;
    let mut during_second = 0;
    for name in ["second", "third"] {
        during_second = now();
        let config = config(&site.dir(name));
        let restored = site
            .restore_to(&config, None, Moment::Latest, true, Bump::default())
            .await;
        restored.expect("it is saved");
        site.session(name, name, 1).await;
    }
    let second = site
        .archive
        .join(format!("{:016x}", site.timelines().await[1].id()));
    fs::remove_dir_all(second).expect("removed");
    assert_eq!(site.keys(None, Moment::Latest).await, "common:2 second:1 third:1");
    let error = site.keys(None, Moment::Time(during_second)).await;
    assert!(error.contains("no changes for that time"), "{error}");
}

#[tokio::test]
async fn a_state_that_differs_from_its_recorded_hash_is_refused() {
    let site = Site::new();
    let one = site.serve("data").await;
    saved(one.address).await;
    put_keys(&one, "common", 3, "v").await;
    let folder = site
        .archive
        .join(format!("{:016x}", site.timelines().await[0].id()));
    let is_hashed = async || {
        site.restore(None, Moment::Latest)
            .await
            .expect("intact")
            .1
            .state_hash_at
            == Some(4)
    };
    until_hashed(async {
        while !is_hashed().await {
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    })
    .await;
    stop(one).await;

    // Both kinds of name end with the state's hash.
    for (kind, suffix, revision) in [("hashes", "", 4), ("snapshots", ".db", 1)] {
        for entry in fs::read_dir(folder.join(kind)).expect("a folder") {
            let path = entry.expect("an entry").path();
            let (start, _) = path
                .to_str()
                .and_then(|path| path.rsplit_once('_'))
                .expect("a name with fields");
            fs::rename(&path, format!("{start}_{:032x}{suffix}", 1)).expect("renamed");
        }
        let error = site.keys(None, Moment::Latest).await;
        assert!(
            error.contains(&format!("at revision {revision} does not match the hash")),
            "{error}"
        );
    }
    let config = config(&site.dir("doubtful"));
    let proof = site
        .restore_to(&config, None, Moment::Latest, false, Bump::default())
        .await;
    assert_eq!(
        proof.map(|proof| (proof.revision, proof.state_hash_at)),
        Ok((4, None))
    );
}

#[tokio::test]
async fn an_archive_of_the_last_release_is_restored_without_a_proof() {
    let site = Site::fixture("format-1-intact");
    let (keys, proof) = site.restore(None, Moment::Latest).await.expect("intact");
    assert_eq!(keys, "common:5 lost:6");
    assert_eq!(
        (proof.revision, proof.state_hash_at, proof.is_chained),
        (12, None, false)
    );
    assert_eq!(site.keys(None, Moment::Revision(4)).await, "common:3");
    assert_eq!(site.keys(None, Moment::Time(1_798_225_272_000)).await, "common:5");
}

#[tokio::test]
async fn an_archive_that_the_last_release_has_mixed_is_refused() {
    let site = Site::fixture("format-1-mixed");
    for moment in [Moment::Latest, Moment::Revision(13)] {
        let error = site.keys(None, moment).await;
        assert!(
            error.contains("two diverging histories") && error.contains("--at 12"),
            "{error}"
        );
    }
    assert_eq!(site.keys(None, Moment::Revision(12)).await, "common:5 lost:6");
}

#[tokio::test]
async fn an_archive_of_version_0_1_2_is_restored_with_a_proof() {
    let site = Site::fixture("format-2-intact");
    let (keys, proof) = site.restore(None, Moment::Latest).await.expect("intact");
    assert_eq!(keys, "after:1 before:1");
    assert_eq!(
        (proof.revision, proof.state_hash_at, proof.is_chained),
        (5, Some(5), true)
    );
    assert_eq!(site.keys(None, Moment::Revision(2)).await, "before:1");
    assert_eq!(site.keys(None, Moment::Time(1_798_355_389_682)).await, "before:2");
}

#[tokio::test]
async fn times_that_version_0_1_2_recorded_with_a_wrong_clock_are_refused() {
    // By the true clock: shortly after `before-1`, `during-1` and `after-2`, and before `during-1`.
    let (before, during, after) = (1_798_355_386_200, 1_798_355_395_800, 1_798_355_405_400);
    let shortly_before = 1_798_355_389_500;
    let (ahead, behind) = (
        Site::fixture("format-2-clock-ahead"),
        Site::fixture("format-2-clock-behind"),
    );
    for (site, time) in [(&ahead, during), (&ahead, after), (&behind, shortly_before)] {
        let error = site.keys(None, Moment::Time(time)).await;
        assert!(error.contains("a clock was wrong: specify a revision"), "{error}");
    }
    assert_eq!(ahead.keys(None, Moment::Time(before)).await, "before:1");
    let expected = "after:2 before:2 during:1";
    assert_eq!(behind.keys(None, Moment::Time(after)).await, expected);
    assert_eq!(ahead.keys(None, Moment::Revision(6)).await, expected);
}
