//! The backup has no gap if the leader lacks unarchived entries that another member still has.

use std::cell::RefCell;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::{Index, LogReadError, Term};
use quorate_backup::Bump;
use quorate_backup::archive::{Archive, Moment, Timeline, fetch, timelines};
use quorate_server::ServerConfig;
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::archive::{archived, now, restored, saved, value};
use crate::cluster::Three;
use crate::support::{Kv, Scratch, in_time, put, wait_until_ready};

/// A value whose bytes occur nowhere else in a log.
const VICTIM: &str = "the entry that is damaged";

struct Site {
    three: Three,
    configs: Vec<ServerConfig>,
    dir: PathBuf,
    scratch: Scratch,
}

/// Repeats an attempt that a change of leader can interrupt.
async fn retry<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    in_time(async {
        loop {
            match attempt().await {
                Some(result) => return result,
                None => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    })
    .await
}

impl Site {
    async fn start() -> Site {
        let (scratch, configs) = (Scratch::new(), RefCell::new(Vec::new()));
        let dir = scratch.0.join("archive");
        let three = Three::start_with(|config| {
            archived(&dir)(config);
            configs.borrow_mut().push(config.clone());
        })
        .await;
        let site = Site {
            three,
            configs: configs.into_inner(),
            dir,
            scratch,
        };
        site.saved().await;
        fs::write(site.scratch.0.join("obstacle"), "").expect("a file");
        site
    }

    /// Begins or ends an outage, during which a file is in the place of the archive.
    fn toggle_outage(&self) {
        let obstacle = self.scratch.0.join("obstacle");
        renameat_with(CWD, &self.dir, CWD, obstacle, RenameFlags::EXCHANGE).expect("exchanged");
    }

    async fn saved(&self) {
        let addresses = self.three.servers.iter().map(|server| server.addresses()[0]);
        let mut waits: tokio::task::JoinSet<()> = addresses.map(saved).collect();
        waits.join_next().await.expect("a member").expect("saved");
    }

    /// Returns the revision.
    async fn put(&self, value: &str) -> i64 {
        let kv = Kv::new(self.three.channels[0].clone());
        let response = retry(async || kv.clone().put(put("k", value)).await.ok()).await;
        response.into_inner().header.expect("a header").revision
    }

    async fn elect(&self, member: usize) -> Term {
        let node = self.three.servers[member].node();
        retry(async || {
            node.transfer(Some(node.status().id)).await.ok()?;
            node.confirm_leadership().await.ok()
        })
        .await
    }

    /// Waits until the member's log starts after this entry.
    async fn until_dropped(&self, member: usize, index: Index) {
        let log = self.three.servers[member].node().log_reader();
        retry(async || {
            // The member drops a damaged entry when a read meets it.
            for later in (index.0..=log.applied().0).map(Index) {
                let _ = log.read(later, later, 1).await;
            }
            let read = log.read(index, index, 1).await;
            matches!(read, Err(LogReadError::Compacted { .. })).then_some(())
        })
        .await;
    }

    fn applied(&self) -> Index {
        self.three.servers[0].node().log_reader().applied()
    }

    /// Has the member find [`VICTIM`] damaged, which comes after `earlier` in the log.
    async fn damage(&self, member: usize, earlier: Index) {
        for server in &self.three.servers {
            retry(async || server.node().catch_up().await.ok()).await;
        }
        flip_victim(&self.configs[member].node.data_dir);
        self.until_dropped(member, earlier).await;
    }

    fn archive(&self) -> Archive {
        Archive::open(self.dir.to_str().expect("text")).expect("a directory")
    }

    /// Ends the outage, and returns the number of gaps once the backup has caught up.
    async fn resume(&self) -> usize {
        self.toggle_outage();
        self.saved().await;
        let all: Vec<Timeline> = timelines(&self.archive()).await.expect("readable");
        all.iter().map(|timeline| timeline.gaps().len()).sum()
    }

    async fn assert_restores(&self, moment: Moment, revision: i64, expected: &str) {
        let one = restored(&self.dir, moment, Bump::default()).await;
        assert_eq!(value(&one, "k").await, (revision, Some(expected.to_owned())));
    }
}

fn flip_victim(data_dir: &Path) {
    let found = fs::read_dir(data_dir).expect("a directory").find_map(|entry| {
        let path = entry.expect("an entry").path();
        path.file_name()?.to_str()?.strip_prefix("wal-0")?;
        let bytes = fs::read(&path).ok()?;
        let at = bytes
            .windows(VICTIM.len())
            .position(|it| it == VICTIM.as_bytes())?;
        Some((path, at as u64))
    });
    let (path, at) = found.expect("it is in the log");
    let file = fs::OpenOptions::new().write(true).open(path).expect("a segment");
    file.write_all_at(b"T", at).expect("written");
}

#[tokio::test]
async fn one_intact_log_is_enough() {
    let site = Site::start().await;
    site.toggle_outage();
    let before = site.put("before").await;
    let earlier = site.applied();
    // These need several requests.
    for _ in 0..3 {
        site.put(&"v".repeat(1 << 20)).await;
    }
    let damaged = site.put(VICTIM).await;
    let after = site.put("after").await;
    site.damage(0, earlier).await;
    site.damage(1, earlier).await;
    site.elect(0).await;

    assert_eq!(site.resume().await, 0);
    site.assert_restores(Moment::Revision(before), before, "before")
        .await;
    site.assert_restores(Moment::Revision(damaged), damaged, VICTIM)
        .await;
    site.assert_restores(Moment::Latest, after, "after").await;
}

#[tokio::test]
async fn a_stopped_member_with_the_only_copy_does_not_block_the_backup() {
    let mut site = Site::start().await;
    site.toggle_outage();
    site.put("before").await;
    let earlier = site.applied();
    site.put(VICTIM).await;
    let after = site.put("after").await;
    site.damage(0, earlier).await;
    site.damage(1, earlier).await;
    site.three
        .servers
        .remove(2)
        .shutdown()
        .await
        .expect("a clean shutdown");

    assert_eq!(site.resume().await, 1);
    site.assert_restores(Moment::Latest, after, "after").await;
}

#[tokio::test]
async fn a_leader_that_caught_up_from_a_snapshot_leaves_no_gap() {
    let mut site = Site::start().await;
    site.three
        .servers
        .remove(2)
        .shutdown()
        .await
        .expect("a clean shutdown");
    site.put("missed").await;
    site.put("missed too").await;
    let missed = site.applied();
    for _ in 0..24 {
        site.put(&"v".repeat(1 << 20)).await;
    }
    site.saved().await;
    for server in &site.three.servers {
        // A member compacts its log when it applies an entry after it has learned the archive's position.
        retry(async || {
            site.put("archived").await;
            server.node().checkpoint().await.expect("a checkpoint");
            let read = server.node().log_reader().read(missed, missed, 1).await;
            matches!(read, Err(LogReadError::Compacted { .. })).then_some(())
        })
        .await;
    }
    site.toggle_outage();
    // Elections add entries but no revisions, so a revision cannot be derived from an index.
    site.elect(1).await;
    site.elect(0).await;
    let first = site.put("first").await;
    let between = now();
    let second = site.put("second").await;
    let unarchived = site.applied();
    let server = quorate_server::start(site.configs[2].clone())
        .await
        .expect("it starts");
    wait_until_ready(&server).await;
    site.three.servers.push(server);
    site.until_dropped(2, unarchived).await;
    let term = site.elect(2).await;

    assert_eq!(site.resume().await, 0);
    site.assert_restores(Moment::Revision(first), first, "first")
        .await;
    site.assert_restores(Moment::Latest, second, "second").await;
    // Only a member that applied the entries knows their times. One may have taken over meanwhile.
    let (moment, copy) = (Moment::Time(between), site.scratch.0.join("copy.db"));
    match fetch(&site.archive(), None, moment, &copy).await {
        Err(error) => assert!(error.to_string().contains("have no timestamps"), "{error}"),
        Ok(_) => assert!(site.three.servers[2].node().status().term > term),
    }
}
