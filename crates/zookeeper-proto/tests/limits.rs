//! The memory limits and deadlines of sessions, on one store with a manual clock. The simulator checks ordering.

use bytes::{Buf, BufMut, Bytes};
use quorate_base::{LogId, StateMachine};
use quorate_kv::zookeeper::Limit;
use quorate_kv::{Kv, Options};
use quorate_testkit::disk::MemDisk;
use quorate_zookeeper_proto::jute::{Reader, put_acl, put_string};
use quorate_zookeeper_proto::*;

const TIMEOUT_MS: u64 = 6000;

fn put_create(out: &mut Vec<u8>, path: &str, data: &[u8]) {
    put_string(out, path.as_bytes());
    put_string(out, data);
    put_acl(
        out,
        &Vec::from_iter(quorate_kv::zookeeper::Acl::default().entries()),
    );
    out.put_i32(0);
}

struct Member {
    kv: Kv,
    sessions: Sessions,
    now: u64,
    connections: u64,
}

impl Member {
    fn new(configure: impl FnOnce(&mut Config)) -> Member {
        let mut config = Config::default();
        configure(&mut config);
        Member {
            kv: Kv::open(MemDisk::default().shared(), Options::default()).unwrap(),
            sessions: Sessions::new(config),
            now: 0,
            connections: 0,
        }
    }

    fn open(&mut self) -> ConnectionId {
        self.connections += 1;
        let entropy = Entropy {
            connection: self.connections,
            session: self.connections << 8,
            password: [1; 16],
            nonce: [2; 16],
        };
        self.sessions.open(entropy, Vec::new(), self.now)
    }

    fn connect(&mut self) -> ConnectionId {
        let (id, response) = self.handshake(0);
        assert_eq!(response.len(), 1);
        id
    }

    /// Resumes a session, or creates one if it is 0.
    fn handshake(&mut self, session: i64) -> (ConnectionId, Vec<Bytes>) {
        let id = self.open();
        let mut handshake = vec![0; 12];
        handshake.put_u32(TIMEOUT_MS as u32);
        handshake.put_i64(session);
        put_string(&mut handshake, &[1; 16]);
        self.sessions.receive(id, handshake.into(), self.now);
        self.work(id);
        (id, self.frames(id))
    }

    fn send(&mut self, id: ConnectionId, opcode: i32, body: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        frame.put_i32(1);
        frame.put_i32(opcode);
        body(&mut frame);
        self.sessions.receive(id, frame.into(), self.now);
        self.work(id);
    }

    fn work(&mut self, id: ConnectionId) {
        while let Some(job) = self.sessions.next_job(id, self.now, 0) {
            match job {
                Job::Propose(command) => {
                    self.kv
                        .apply(LogId::new(1, self.kv.applied().index.next().get()), &command)
                        .unwrap();
                    self.sessions.applied(self.kv.zookeeper_effects(), self.now);
                    self.sessions.proposed(id, Outcome::Applied);
                }
                Job::Read(mut reads) => {
                    reads.execute(self.kv.tree(), Limit::NONE).unwrap();
                    assert!(self.sessions.finish_reads(id, reads, self.now).is_none());
                }
                Job::Sync => self.sessions.synced(id, self.kv.revision(), self.now),
            }
        }
    }

    fn frames(&mut self, id: ConnectionId) -> Vec<Bytes> {
        let mut output = Reader(self.sessions.take_output(id, self.now).into());
        std::iter::from_fn(|| output.buffer().ok().flatten()).collect()
    }

    fn closed(&mut self, id: ConnectionId) -> Option<CloseReason> {
        self.sessions.progress(id).unwrap().closed
    }

    fn create(&mut self, id: ConnectionId, path: &str, data: &[u8]) {
        self.send(id, opcode::CREATE, |out| put_create(out, path, data));
    }

    fn get(&mut self, id: ConnectionId, path: &str) {
        self.send(id, opcode::GET_DATA, |out| {
            put_string(out, path.as_bytes());
            out.put_u8(0);
        });
    }

    fn watch_recursively(&mut self, id: ConnectionId, path: &str) {
        self.send(id, opcode::ADD_WATCH, |out| {
            put_string(out, path.as_bytes());
            out.put_i32(1);
        });
    }

    /// Advances the clock by one tick.
    fn tick(&mut self, renewals_succeed: bool) {
        self.now += TICK_MS;
        if let Some(renewal) = self.sessions.tick(self.now) {
            let remaining = vec![Some(7); renewal.leases().len()];
            self.sessions
                .renewed(renewal, renewals_succeed.then_some(&remaining[..]));
        }
    }
}

#[test]
fn the_client_with_the_most_watches_is_closed_when_they_exceed_their_memory() {
    let mut member = Member::new(|config| config.max_watch_bytes = 10_000);
    let (greedy, modest) = (member.connect(), member.connect());
    member.watch_recursively(greedy, &format!("/{}", "x".repeat(9_700)));
    assert_eq!(member.closed(greedy), None);
    member.watch_recursively(modest, "/a");
    assert_eq!(
        (member.closed(greedy), member.closed(modest)),
        (Some(CloseReason::TooManyWatches), None)
    );
    member.sessions.remove(modest);
    let statistics = member.sessions.statistics();
    let counts = [
        statistics.watches,
        statistics.watchers,
        statistics.watched_paths,
        statistics.watch_bytes,
    ];
    assert_eq!(counts, [0; 4]);
}

#[test]
fn a_watcher_that_does_not_read_is_closed_and_one_that_reads_misses_nothing() {
    let mut member = Member::new(|config| config.max_output_bytes = 20_000);
    let [writer, stuck, reading] = [(); 3].map(|()| member.connect());
    for watcher in [stuck, reading] {
        member.watch_recursively(watcher, "/");
        member.frames(watcher);
    }
    for n in 0..300 {
        member.create(writer, &format!("/{n:0100}"), b"");
        assert_eq!(
            (member.frames(writer).len(), member.frames(reading).len()),
            (1, 1)
        );
    }
    assert_eq!(member.closed(stuck), Some(CloseReason::SlowWatcher));
}

#[test]
fn requests_wait_while_their_client_does_not_read() {
    let mut member = Member::new(|_| ());
    let id = member.connect();
    member.create(id, "/big", &[0; 100_000]);
    member.frames(id);
    (0..3).for_each(|_| member.get(id, "/big"));
    assert_eq!(member.frames(id).len(), 1);
    member.work(id);
    assert_eq!(member.frames(id).len(), 2);
}

#[test]
fn a_client_that_pings_is_answered_at_once_and_a_silent_one_is_closed_after_its_timeout() {
    let mut member = Member::new(|_| ());
    let (pinging, silent, mute) = (member.connect(), member.connect(), member.open());
    while member.now < 3 * TIMEOUT_MS {
        member.tick(true);
        if member.now.is_multiple_of(TIMEOUT_MS / 3) {
            member.send(pinging, opcode::PING, |_| ());
            assert_eq!(member.frames(pinging).len(), 1, "at {}", member.now);
        }
        assert!(member.now > TIMEOUT_MS || member.closed(silent).is_none());
    }
    let closed = [pinging, silent, mute].map(|id| member.closed(id));
    assert_eq!(
        closed,
        [None, Some(CloseReason::Silent), Some(CloseReason::Silent)]
    );
}

#[test]
fn without_renewals_a_client_is_disconnected_in_time_to_move() {
    let mut member = Member::new(|_| ());
    let id = member.connect();
    while member.closed(id).is_none() {
        member.tick(false);
        member.send(id, opcode::PING, |_| ());
    }
    assert_eq!(member.closed(id), Some(CloseReason::CutOff));
    assert!(member.now < TIMEOUT_MS / 2, "at {}", member.now);
}

#[test]
fn a_paused_member_sends_nothing_until_it_has_renewed_the_session() {
    let mut member = Member::new(|_| ());
    let id = member.connect();
    (0..2).for_each(|_| member.tick(true));
    member.now += TIMEOUT_MS * 2 / 3;
    member.send(id, opcode::PING, |_| ());
    assert_eq!(member.frames(id).len(), 0);
    member.tick(true);
    assert_eq!(member.frames(id).len(), 1);
}

#[test]
fn the_largest_backlog_is_closed_and_not_the_next_watcher_to_be_notified() {
    let mut member = Member::new(|config| config.max_output_bytes = 20_000);
    let [writer, stuck, healthy] = [(); 3].map(|()| member.connect());
    member.create(writer, "/big", &[0; 30_000]);
    member.get(stuck, "/big");
    member.watch_recursively(healthy, "/");
    member.create(writer, &format!("/{}", "x".repeat(5000)), b"");
    assert_eq!(
        [stuck, healthy].map(|id| member.closed(id)),
        [Some(CloseReason::SlowWatcher), None]
    );
    assert_eq!(member.frames(healthy).len(), 2);
}

#[test]
fn a_client_keeps_its_session_while_it_drains_a_long_queue() {
    let mut member = Member::new(|_| ());
    let id = member.connect();
    member.create(id, "/big", &[0; 1_000]);
    let requests = 40_000;
    (0..requests).for_each(|_| member.get(id, "/big"));
    let mut replies = 0;
    while replies <= requests {
        member.tick(true);
        replies += member.frames(id).len();
        member.work(id);
        assert_eq!(member.closed(id), None, "after {replies} replies");
    }
    assert!(member.now > 2 * TIMEOUT_MS);
}

#[test]
fn a_large_set_watches_takes_several_jobs_and_misses_no_change_between_them() {
    let mut member = Member::new(|_| ());
    let (writer, watcher) = (member.connect(), member.connect());
    let paths = Vec::from_iter((0..6000).map(|n| Bytes::from(format!("/{n}"))));
    let mut frame = vec![0xff, 0xff, 0xff, 0xf8];
    frame.put_i32(opcode::SET_WATCHES);
    frame.put_i64(member.kv.revision());
    [&[][..], &paths, &[]]
        .into_iter()
        .for_each(|list| jute::put_strings(&mut frame, list));
    member.sessions.receive(watcher, frame.into(), member.now);
    let Some(Job::Read(mut reads)) = member.sessions.next_job(watcher, member.now, 0) else {
        panic!("it reads")
    };
    reads.execute(member.kv.tree(), Limit::NONE).unwrap();
    member.sessions.finish_reads(watcher, reads, member.now);
    assert_eq!(member.frames(watcher).len(), 0);

    member.create(writer, "/0", b"");
    member.create(writer, "/5999", b"");
    member.work(watcher);
    let xids = member
        .frames(watcher)
        .into_iter()
        .map(|frame| Reader(frame).int().unwrap());
    assert_eq!(Vec::from_iter(xids), [-1, -1, -8]);
    assert_eq!(member.sessions.statistics().watches, 5998);
}

#[test]
fn watchers_share_the_notifications_of_a_burst() {
    const NODES: usize = 500;
    let mut member = Member::new(|config| config.max_output_bytes = 400_000);
    let watchers = [(); 20].map(|()| member.connect());
    for watcher in watchers {
        member.watch_recursively(watcher, "/");
        member.frames(watcher);
    }
    let paths = Vec::from_iter((0..NODES).map(|n| format!("/{n:0100}")));
    member.send(watchers[0], opcode::MULTI, |out| {
        for path in &paths {
            out.put_i32(opcode::CREATE);
            out.put_bytes(0, 5);
            put_create(out, path, b"");
        }
        out.put_i32(-1);
        out.put_u8(1);
        out.put_i32(-1);
    });
    for watcher in watchers {
        let mut frames = Vec::new();
        loop {
            member.sessions.take_woken();
            assert_eq!(member.closed(watcher), None);
            frames.extend(member.frames(watcher));
            if member.sessions.take_woken().is_empty() {
                break;
            }
        }
        // The writer's reply follows its notifications.
        assert_eq!(frames.len(), NODES + usize::from(watcher == watchers[0]));
        assert!(
            frames
                .iter()
                .zip(&paths)
                .all(|(frame, path)| frame.ends_with(path.as_bytes()))
        );
    }
}

#[test]
fn output_borrows_memory_until_watches_need_it() {
    let mut member = Member::new(|config| {
        (config.max_watch_bytes, config.max_output_bytes) = (50_000, 10_000);
        config.output_borrows_watch_memory = true;
    });
    let [writer, stuck, also_stuck] = [(); 3].map(|()| member.connect());
    member.watch_recursively(stuck, "/");
    member.watch_recursively(also_stuck, "/");
    for n in 0..30 {
        member.create(writer, &format!("/{n:01000}"), b"");
        member.frames(writer);
    }
    assert_eq!([stuck, also_stuck].map(|id| member.closed(id)), [None; 2]);
    member.watch_recursively(writer, &format!("/{}", "x".repeat(45_000)));
    member.create(writer, "/last", b"");
    assert_eq!(
        [stuck, also_stuck].map(|id| member.closed(id)),
        [Some(CloseReason::SlowWatcher); 2]
    );
}

#[test]
fn a_session_whose_watches_never_fit_is_not_renewed_by_its_reconnects() {
    let mut member = Member::new(|config| config.max_watch_bytes = 10_000);
    let path = format!("/{}", "x".repeat(20_000));
    let (mut id, mut response) = member.handshake(0);
    let session = (&response.remove(0)[8..]).get_i64();
    for is_accepted in [true, false] {
        member.watch_recursively(id, &path);
        assert_eq!(member.closed(id), Some(CloseReason::TooManyWatches));
        let applied = member.kv.applied();
        (id, response) = member.handshake(session);
        assert_eq!(
            (!response.is_empty(), member.kv.applied() != applied),
            (is_accepted, is_accepted)
        );
    }
    member.connect();
    member.now += 2 * TIMEOUT_MS;
    assert!(member.handshake(session).1.is_empty());
    // The client must be able to learn what became of its session.
    member.now += 60_000;
    assert_eq!(member.handshake(session).1.len(), 1);
}

#[test]
fn an_anonymous_write_from_a_member_that_lags_behind_auth_enable_is_void() {
    use quorate_proto::etcdserverpb as pb;
    use quorate_proto::quoratepb::auth_command::Change;

    let level = quorate_kv::zookeeper::ANONYMOUS_WRITE_LEVEL;
    for (required, level, is_applied) in [
        (Required::WithAuthentication, level, false),
        (Required::Never, level, true),
        (Required::WithAuthentication, level - 1, true),
    ] {
        let mut member = Member::new(|config| config.credentials.are_required = required);
        member.sessions.set_feature_level(level);
        let id = member.connect();
        member.create(id, "/before", b"");
        let (name, user, role) = ("root".into(), "root".into(), "root".into());
        for change in [
            Change::UserAdd(pb::AuthUserAddRequest {
                name,
                ..Default::default()
            }),
            Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role }),
            Change::Enable(pb::AuthEnableRequest {}),
        ] {
            let command = quorate_kv::Command::Auth(quorate_kv::AuthChange(change)).encode();
            let at = LogId::new(1, member.kv.applied().index.next().get());
            member.kv.apply(at, &command).unwrap();
        }
        member.create(id, "/after", b"");
        let exists = |path: &[u8]| member.kv.tree().node(path).unwrap().is_some();
        assert_eq!((exists(b"/before"), exists(b"/after")), (true, is_applied));
    }
}
