//! What roles allow with Consul's keys and sessions, as `docs/reference/consul.md` lists it.

use quorate_kv::consul::{Behavior, Command, Op, Proposal, SessionId, Verb};
use quorate_kv::reserved::Limit;

use super::*;
use crate::consul::{lock, session, txn};

const ID: SessionId = SessionId(7 << 100);

impl Store {
    fn consul(&mut self, user: Option<&str>, command: Command) -> Result<(), Error> {
        let (who, id) = (user.map(|user| self.user(user)), 1);
        self.apply_entry(&Proposal { who, id, command }.encode())
            .map(drop)
    }

    pub(super) fn open_session(&mut self, user: Option<&str>) -> Result<(), Error> {
        self.consul(user, session(ID, Behavior::Release))
    }

    pub(super) fn separate_keyspaces(&mut self) {
        self.apply_entry(&keyspace::Command::Separate.encode(None))
            .unwrap();
    }
}

fn denied_unless(is_allowed: bool) -> Result<(), Error> {
    is_allowed.then_some(()).ok_or(AuthError::PermissionDenied.into())
}

#[test]
fn each_verb_needs_its_permission_and_a_list_omits_unreadable_keys() {
    use Verb::*;
    let mut store = Store::of_ann(&[
        (Type::Read, "r", "s"),
        (Type::Write, "w", "x"),
        (Type::Write, "k", ""),
    ]);
    for key in ["k", "r", "w", "z"] {
        for (verb, name) in Verb::ALL {
            let allowed = match verb {
                Set | Cas | Lock | Unlock | Delete | DeleteCas => "k w",
                DeleteTree => "w",
                Get | GetOrEmpty | CheckIndex | CheckSession | CheckNotExists => "r",
                GetTree => key,
            };
            let result = store.consul(Some("ann"), txn([Op::new(verb, text(key))]));
            assert_eq!(result, denied_unless(allowed.contains(key)), "{name} {key}");
        }
        store
            .consul(Some("root"), txn([Op::new(Set, text(key))]))
            .unwrap();
    }
    let (ann, list) = (
        store.user("ann"),
        ["k", "r", "z"].map(|key| Op::new(GetTree, text(key))),
    );
    let listed = store.kv.consul(Some(&ann)).evaluate(&list, &mut { Limit::NONE });
    assert_eq!(
        Vec::from_iter(listed.unwrap().unwrap().into_iter().map(|entry| entry.key)),
        ["r"]
    );
}

#[test]
fn every_command_needs_a_current_user_while_authentication_is_on() {
    let list = txn([Op::new(Verb::GetTree, Bytes::new())]);
    for command in [list, session(ID, Behavior::Release), Command::DestroySession(ID)] {
        let mut store = Store::of_ann(&[]);
        assert_eq!(
            store.consul(None, command.clone()),
            Err(AuthError::UserEmpty.into())
        );
        let (who, id) = (Some(store.user("ann")), 1);
        let entry = Proposal { who, id, command }.encode();
        store.apply_entry(&entry).unwrap();
        store.change(Some("root"), add_role("other")).unwrap();
        assert_eq!(store.apply_entry(&entry), Err(AuthError::OldRevision.into()));
        store
            .change(Some("root"), Change::Disable(pb::AuthDisableRequest {}))
            .unwrap();
        store.apply_entry(&entry).unwrap();
    }
}

#[test]
fn a_session_belongs_to_its_creator_and_to_those_who_may_write_its_keys() {
    // Each user may write the keys that are the letters of its name. `ann` may write none.
    let writers = ["a", "c", "ac", "acx"];
    for (are_separate, creator, held, allowed) in [
        (true, Some("ac"), "", "root ac acx"),
        (true, Some("ac"), "a", "root a ac acx"),
        (true, Some("ac"), "a c", "root ac acx"),
        (true, Some("a"), "c x", "root a acx"),
        (true, Some("ann"), "", "root ann a c ac acx"),
        (true, Some("root"), "", "root"),
        (true, None, "", "root a c ac acx"),
        // The rules of version 0.1.2.
        (false, Some("ac"), "a", "root ac"),
        (false, None, "a", "root ann a c ac acx"),
    ] {
        let mut store = Store::of_ann(&[]);
        store
            .change(Some("root"), Change::Disable(pb::AuthDisableRequest {}))
            .unwrap();
        for name in writers {
            let grants = name
                .matches(|_| true)
                .map(|key| grant(name, Type::Write, key, ""));
            for change in [add_user(name), add_role(name), grant_role(name, name)]
                .into_iter()
                .chain(grants)
            {
                store.change(None, change).unwrap();
            }
        }
        store.open_session(creator).unwrap();
        for key in held.split_whitespace() {
            store.consul(None, txn([lock(key, ID)])).unwrap();
        }
        if are_separate {
            store.separate_keyspaces();
        }
        store
            .change(None, Change::Enable(pb::AuthEnableRequest {}))
            .unwrap();
        let expected = |user| denied_unless(allowed.split(' ').any(|name| name == user));
        for user in writers.into_iter().chain(["root", "ann"]) {
            let result = store.kv.consul(Some(&store.user(user))).own_session(ID).map(drop);
            assert_eq!(result, expected(user), "{user}: {creator:?} holds {held:?}");
        }
        assert_eq!(store.consul(Some("c"), txn([lock("c", ID)])), expected("c"));
        assert_eq!(
            store.consul(Some("c"), Command::DestroySession(ID)),
            expected("c")
        );
    }
}
