//! Whom the gate takes a caller for, and when it consults the cluster first.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};

use futures_util::FutureExt;
use quorate::{Member, NodeId, TcpTransport};
use quorate_base::{LogId, StateMachine};
use quorate_kv::Kv;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::Login;
use quorate_testkit::TempDir;
use quorate_testkit::disk::MemDisk;

use super::*;
use crate::gate::Gate;
use crate::gate::permit::{Permit, Rows};
use crate::store::peer_requests::Refusal;
use crate::{Caller, Error, Options, Replica};

/// Runs a test on a new cluster, in which authentication is off.
pub(super) async fn with_members(count: usize, test: impl AsyncFnOnce(&[Arc<Replica>])) {
    let dir = TempDir::new();
    let free = Vec::from_iter((0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()));
    let addresses = Vec::from_iter(free.iter().map(|port| port.local_addr().unwrap()));
    let member = |(id, at): (u64, &SocketAddr)| (NodeId(id), Member::new("", at.to_string()));
    let members: BTreeMap<_, _> = (1..).zip(&addresses).map(member).collect();
    let mut started = Vec::new();
    for (id, listener) in (1..).zip(free) {
        let name = format!("n{id}");
        let mut node = quorate::Config::new(NodeId(id), 1, &name, members.clone(), dir.0.join(&name));
        node.timeout *= 20;
        node.transport = Some(Arc::new(TcpTransport::new(vec![listener], node.timeout).unwrap()));
        started.push(Replica::start(node, Options::default()).await.unwrap());
    }
    let (members, running): (Vec<_>, Vec<_>) = started.into_iter().unzip();
    for member in &members {
        member.gate.serving().await;
    }
    test(&members).await;
    for (member, running) in members.into_iter().zip(running) {
        member.node().shutdown().await;
        running.join().await.unwrap();
    }
}

/// Authentication is on. `root` and `ann` have the password `right` and the tokens `root.1` and `ann.1`.
fn enabled(options: &AuthOptions) -> Authentication {
    let hash = bcrypt::hash_with_salt("right", 4, [0; 16]).unwrap().to_string();
    let [root, ann] = ["root", "ann"].map(|name| {
        Change::UserAdd(pb::AuthUserAddRequest {
            name: name.into(),
            hashed_password: hash.clone(),
            ..Default::default()
        })
    });
    let (user, role) = ("root".into(), "root".into());
    let grant = Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user, role });
    let mut kv = Kv::open(Arc::new(MemDisk::default()), Default::default()).unwrap();
    for (index, change) in (1..).zip([root, ann, grant, Change::Enable(Default::default())]) {
        let command = Command::Auth(AuthChange(change)).encode();
        kv.apply(LogId::new(1, index), &command).unwrap();
    }
    let auth = Authentication::new(options);
    auth.publish(kv.auth());
    log_in(&auth, "root", 1);
    log_in(&auth, "ann", 1);
    auth
}

fn log_in(auth: &Authentication, user: &str, index: u64) {
    let login = Login {
        user: user.into(),
        token_hash: tokens::hash(user),
        revision: 0,
    };
    auth.tokens.add(&auth.state(), &login, index);
}

/// The member's gate with the users of [`enabled`], of which its cluster knows nothing.
fn with_users(member: &Replica) -> Gate {
    Gate {
        auth: Arc::new(enabled(&AuthOptions::default())),
        ..member.gate.clone()
    }
}

fn caller(token: &str) -> Caller {
    let mut caller = Caller::default();
    caller.credentials.token = Some(token.into());
    caller
}

fn is_valid(auth: &Authentication, token: &str) -> bool {
    auth.tokens.user(token, &auth.state()).is_ok()
}

/// The user's name, or why the caller is refused.
fn user(found: Result<Option<Requester>, Error>) -> Result<String, AuthError> {
    match found {
        Ok(who) => Ok(who.expect("a user").user),
        Err(Error::Store(quorate_kv::Error::Auth(error))) => Err(error),
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test(start_paused = true)]
async fn options_apply_unless_they_are_out_of_range() {
    for (bcrypt_cost, ttl, prefix, lifetime) in [(4, 7, "$2b$04$", 7), (3, 0, "$2b$10$", 300)] {
        let auth = enabled(&AuthOptions {
            bcrypt_cost,
            token_ttl: Duration::from_secs(ttl),
            ..AuthOptions::default()
        });
        // Each use restarts the lifetime.
        for (unused, expected) in [(lifetime - 1, true), (lifetime - 1, true), (lifetime, false)] {
            tokio::time::advance(Duration::from_secs(unused)).await;
            assert_eq!(is_valid(&auth, "ann.1"), expected, "after {unused} s");
        }
        assert_eq!(&auth.passwords.hash("p".into()).await.unwrap()[..7], prefix);
    }
}

#[test]
fn tokens_end_with_their_user_or_with_a_snapshot_that_skips_changes() {
    let auth = enabled(&AuthOptions::default());
    let valid = || ["root.1", "ann.1"].map(|token| is_valid(&auth, token));
    assert_eq!(valid(), [true, true]);
    // The state keeps the user, as if it had been added again with the same hash.
    let delete = Change::UserDelete(pb::AuthUserDeleteRequest { name: "ann".into() });
    auth.applied(&auth.state(), &Command::Auth(AuthChange(delete)), 9);
    assert_eq!(valid(), [true, false]);
    // The snapshot may have skipped a logout. A token that was issued here ends only if the users have changed.
    log_in(&auth, "ann", tokens::LOCAL_INDEX);
    auth.replaced(&auth.state());
    assert_eq!(valid(), [false, false]);
    assert!(is_valid(&auth, "ann.0"));
    auth.replaced(&Auth::default());
    assert!(!is_valid(&auth, "ann.0"));
}

#[test]
fn a_certificate_names_the_user_only_if_configured_and_without_a_token() {
    for (users_by_certificate, token, expected) in [
        (false, None, None),
        (true, None, Some("root")),
        (true, Some("ann.1"), Some("ann")),
    ] {
        let auth = enabled(&AuthOptions {
            users_by_certificate,
            ..AuthOptions::default()
        });
        let credentials = Credentials {
            token: token.map(Arc::from),
            certificate_name: Some("root".into()),
            accepts_local_token: false,
        };
        let who = auth.requester(&credentials, None, &auth.state()).unwrap();
        assert_eq!(who.map(|who| who.user).as_deref(), expected);
    }
}

#[tokio::test]
async fn tokens_are_ignored_while_authentication_is_off() {
    with_members(1, async |members| {
        let gate = &members[0].gate;
        for caller in &["ann.0", "ann.1", "ann:wrong"].map(caller) {
            let permit = Permit { gate, caller };
            assert_eq!(permit.requester().await.unwrap(), None);
            assert_eq!(permit.password_requester().await.unwrap(), None);
            let reader = permit.read(true, Rows::InMemory, |_, who| Ok(who.cloned()));
            assert_eq!(reader.await.unwrap(), None);
            assert_eq!(gate.watch_owner(&caller.credentials).await, Ok(None));
            gate.check_user_without_waiting(caller).await.unwrap();
        }
    })
    .await;
}

#[tokio::test]
async fn a_token_from_a_login_without_a_leader_counts_only_where_it_is_accepted() {
    with_members(1, async |members| {
        let (gate, caller) = (&with_users(&members[0]), &mut caller("ann.0"));
        log_in(&gate.auth, "ann", tokens::LOCAL_INDEX);
        for (accepts, expected) in [(false, Err(AuthError::InvalidToken)), (true, Ok("ann".into()))] {
            caller.credentials.accepts_local_token = accepts;
            let permit = Permit { gate, caller };
            assert_eq!(user(permit.requester().await), expected);
            assert_eq!(
                user(gate.watch_owner(&caller.credentials).await.map_err(Error::from)),
                expected
            );
            assert_eq!(
                permit.read(true, Rows::InMemory, |_, _| Ok(())).await.is_ok(),
                accepts
            );
            assert_eq!(gate.check_user_without_waiting(caller).await.is_ok(), accepts);
        }
    })
    .await;
}

#[tokio::test]
async fn a_password_token_is_checked_until_it_is_known_and_then_does_not_wait() {
    with_members(1, async |members| {
        let gate = &with_users(&members[0]);
        let check = async |token| {
            let caller = &caller(token);
            user(Permit { gate, caller }.password_requester().await)
        };
        assert_eq!(check("ann:right").await, Ok("ann".into()));
        assert_eq!(check("ann:right").now_or_never(), Some(Ok("ann".into())));
        assert_eq!(check("ann:wrong").await, Err(AuthError::Failed));
    })
    .await;
}

/// A stopped node fails each attempt to catch up, which shows whether a check makes one.
#[tokio::test]
async fn a_member_catches_up_only_for_a_later_token_or_before_it_refuses_root() {
    with_members(1, async |members| {
        let gate = &with_users(&members[0]);
        members[0].node().shutdown().await;
        let stopped = gate.store.sync().await.unwrap_err().to_string();
        let applied = gate.member.status.borrow().applied.0;
        for (index, expected) in [(applied, None), (applied + 1, Some(stopped.clone()))] {
            let awaited = gate
                .await_token(&caller(&tokens::join("ann", index)).credentials)
                .await;
            assert_eq!(awaited.err().map(|error| error.to_string()), expected);
        }
        assert!(leader::check_root(gate, Some("root".into())).await.is_ok());
        let checked = leader::check_root(gate, Some("ann".into())).await;
        assert!(matches!(checked, Err(Refusal::Failed(error)) if error.to_string() == stopped));
    })
    .await;
}

/// The leader admits everybody here, as one of an earlier version does.
#[tokio::test]
async fn a_member_does_not_leave_the_check_for_root_to_the_leader() {
    with_members(2, async |members| {
        for member in members {
            let (gate, caller) = (&with_users(member), &caller("ann.1"));
            let confirmed = Permit { gate, caller }.confirm_root().await;
            assert_eq!(user(confirmed.map(|()| None)), Err(AuthError::PermissionDenied));
        }
    })
    .await;
}
