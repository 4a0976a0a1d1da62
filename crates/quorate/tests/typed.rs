//! Typed commands: replies, sessions, restarts, types that do not survive serialization, and a rolling upgrade.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::TcpListener;
use std::path::Path;

use quorate::typed::{self, CodecError, Error, Machine, Typed, TypedSession, TypedState};
use quorate::{
    Builder, Fatal, GroupId, Handle, LogId, NodeId, Resources, Running, Session, Sessions, StartError, State,
    start_with,
};
use serde::{Deserialize, Serialize};

use crate::common::{TempDir, alone, config, fate, stop, until, within};

type Node<T> = (Handle<Machine<T>>, Running);

/// The first release of an application.
mod v1 {
    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    pub struct Bank {
        pub balances: BTreeMap<u32, u64>,
    }

    #[derive(Serialize, Deserialize)]
    pub enum Command {
        Deposit { account: u32, amount: u64 },
    }

    impl TypedState for Bank {
        type Command = Command;
        type Reply = Result<u64, String>;

        fn apply(&mut self, _: LogId, Command::Deposit { account, amount }: Command) -> Self::Reply {
            let balance = self.balances.entry(account).or_default();
            *balance = balance.checked_add(amount).ok_or("overflow")?;
            Ok(*balance)
        }

        fn state_hash(&self) -> Option<u64> {
            typed::hash(self)
        }
    }

    pub fn deposit(amount: u64) -> Command {
        Command::Deposit { account: 1, amount }
    }
}

/// The second release adds a command, a field of a command and a field of the state.
mod v2 {
    use super::*;

    #[derive(Clone, Default, Serialize, Deserialize)]
    pub struct Bank {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        pub notes: Vec<String>,
        pub balances: BTreeMap<u32, u64>,
    }

    #[derive(Serialize, Deserialize)]
    pub enum Command {
        Close(u32),
        Deposit {
            account: u32,
            amount: u64,
            #[serde(default, skip_serializing_if = "Option::is_none")]
            note: Option<String>,
        },
    }

    impl TypedState for Bank {
        type Command = Command;
        type Reply = Result<u64, String>;

        fn apply(&mut self, _: LogId, command: Command) -> Self::Reply {
            match command {
                Command::Close(account) => Ok(self.balances.remove(&account).unwrap_or(0)),
                Command::Deposit {
                    account,
                    amount,
                    note,
                } => {
                    self.notes.extend(note);
                    let balance = self.balances.entry(account).or_default();
                    *balance = balance.checked_add(amount).ok_or("overflow")?;
                    Ok(*balance)
                }
            }
        }

        fn state_hash(&self) -> Option<u64> {
            typed::hash(self)
        }

        fn freeze(&self) -> Option<Bank> {
            Some(self.clone())
        }
    }

    pub fn deposit(amount: u64, note: Option<&str>) -> Command {
        Command::Deposit {
            account: 1,
            amount,
            note: note.map(str::to_owned),
        }
    }
}

/// A value with mistakes in its serde attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
enum Value {
    #[default]
    Good,
    #[serde(skip_serializing)]
    Unwritable,
    #[serde(skip_deserializing)]
    Unreadable,
}

#[derive(Default, Serialize, Deserialize)]
struct Careless {
    commands: u64,
    value: Value,
}

#[derive(Serialize, Deserialize)]
enum Mistake {
    InCommand(Value),
    UnwritableReply,
    UnreadableState,
}

impl TypedState for Careless {
    type Command = Mistake;
    type Reply = Value;

    fn apply(&mut self, _: LogId, command: Mistake) -> Value {
        self.commands += 1;
        match command {
            Mistake::InCommand(value) => value,
            Mistake::UnwritableReply => Value::Unwritable,
            Mistake::UnreadableState => std::mem::replace(&mut self.value, Value::Unreadable),
        }
    }
}

async fn start_alone<T: TypedState + Default>(dir: &Path) -> Result<Node<T>, StartError> {
    within(quorate::start(alone(dir), typed::open::<T>)).await
}

#[tokio::test]
async fn state_and_sessions_survive_a_restart() {
    let dir = TempDir::new();
    let node = start_alone::<v1::Bank>(dir.path()).await.unwrap();
    let handle = node.0.clone();
    // Spawning checks that the futures are `Send`.
    let task = tokio::spawn(async move {
        let mut session = handle.session().await.unwrap();
        assert_eq!(handle.execute(v1::deposit(5)).await, Ok(Ok(5)));
        assert_eq!(
            handle.execute(v1::deposit(u64::MAX)).await,
            Ok(Err("overflow".into()))
        );
        let stored = (session.id(), session.sequence());
        assert_eq!(session.execute(v1::deposit(2)).await, Ok(Ok(7)));
        stored
    });
    let (id, sequence) = within(task).await.unwrap();
    stop(node).await;

    let node = start_alone::<v1::Bank>(dir.path()).await.unwrap();
    let mut session = TypedSession::from(Session::resume(node.0.clone(), id, sequence));
    assert_eq!(
        within(session.execute(v1::deposit(2))).await,
        Ok(Ok(7)),
        "a duplicate"
    );
    assert_eq!(within(session.execute(v1::deposit(2))).await, Ok(Ok(9)));
    assert_eq!(within(node.0.read(|bank| bank.balances[&1])).await, Ok(9));
    stop(node).await;
}

#[tokio::test]
async fn a_session_retries_through_another_handle() {
    let dir = TempDir::new();
    let node = start_alone::<v1::Bank>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    assert_eq!(session.retry().await, None);
    // The read blocks the state machine, so the command is still pending when its future is dropped.
    let (release, blocked) = std::sync::mpsc::channel::<()>();
    tokio::select! {
        biased;
        _ = node.0.local(move |_| blocked.recv()) => panic!("the read is blocked"),
        _ = session.execute(v1::deposit(3)) => panic!("the state machine is blocked"),
        () = std::future::ready(()) => drop(release),
    }
    stop(node).await;

    let node = start_alone::<v1::Bank>(dir.path()).await.unwrap();
    session.switch_to(node.0.clone());
    assert_eq!(within(session.retry()).await, Some(Ok(Ok(3))));
    within(session.close()).await.unwrap();
    assert_eq!(within(node.0.read(|bank| bank.table().len())).await, Ok(0));
    stop(node).await;
}

#[tokio::test]
async fn invalid_commands_and_replies_affect_only_their_proposer() {
    let dir = TempDir::new();
    let node = start_alone::<Careless>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    for value in [Value::Unwritable, Value::Unreadable] {
        let result = within(node.0.execute(Mistake::InCommand(value))).await;
        assert!(matches!(result, Err(Error::Command(_))), "{result:?}");
        let result = within(session.execute(Mistake::InCommand(value))).await;
        assert!(matches!(result, Err(Error::Command(_))), "{result:?}");
    }
    assert_eq!(session.sequence(), 0);
    let result = within(session.execute(Mistake::UnwritableReply)).await;
    assert!(
        matches!(result, Err(Error::Reply(CodecError::Serialize(_)))),
        "{result:?}"
    );
    let result = within(session.execute(Mistake::InCommand(Value::Good))).await;
    assert_eq!(result, Ok(Value::Good));
    assert_eq!(within(node.0.read(|state| state.commands)).await, Ok(2));
    stop(node).await;
}

#[derive(Default, Serialize, Deserialize)]
struct Setting(Option<u8>);

impl TypedState for Setting {
    /// `Some(None)` would decode as `None`, which changes nothing.
    type Command = Option<Option<u8>>;
    type Reply = Option<u8>;

    fn apply(&mut self, _: LogId, change: Self::Command) -> Self::Reply {
        self.0 = change.unwrap_or(self.0);
        self.0
    }
}

#[tokio::test]
async fn a_command_that_would_change_is_an_error() {
    let dir = TempDir::new();
    let node = start_alone::<Setting>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    let result = within(node.0.execute(Some(None))).await;
    assert!(matches!(result, Err(Error::Command(_))), "{result:?}");
    let result = within(session.execute(Some(None))).await;
    assert!(matches!(result, Err(Error::Command(_))), "{result:?}");
    for change in [Some(Some(7)), None] {
        assert_eq!(within(session.execute(change)).await, Ok(Some(7)));
    }
    stop(node).await;
}

#[tokio::test]
async fn an_unreadable_state_never_replaces_the_checkpoint() {
    let value = Value::Unreadable;
    assert!(Typed::new(Careless { commands: 0, value }).is_err());

    let dir = TempDir::new();
    let (node, running) = start_alone::<Careless>(dir.path()).await.unwrap();
    let mut session = within(node.session()).await.unwrap();
    within(session.execute(Mistake::UnreadableState)).await.unwrap();
    within(node.shutdown()).await;
    let error = fate(running).await.to_string();
    assert!(error.contains("cannot be saved and loaded again"), "{error}");

    // The log still has the command, so a corrected release would lose nothing.
    let (node, running) = start_alone::<Careless>(dir.path()).await.unwrap();
    within(node.wait_for(|status| status.leader.is_some())).await;
    assert_eq!(within(node.read(|state| state.commands)).await, Ok(1));
    within(node.shutdown()).await;
    fate(running).await;
}

#[tokio::test]
async fn reading_a_snapshot_of_an_unreadable_state_is_an_error() {
    let dir = TempDir::new();
    let (node, running) = start_alone::<Careless>(dir.path()).await.unwrap();
    let mut session = within(node.session()).await.unwrap();
    within(session.execute(Mistake::UnreadableState)).await.unwrap();
    let mut snapshot = within(node.snapshot()).await.unwrap();
    for _ in 0..2 {
        let error = snapshot.read_to_end(&mut Vec::new()).unwrap_err().to_string();
        assert!(error.contains("cannot be saved and loaded again"), "{error}");
    }
    assert_eq!(within(node.read(|state| state.commands)).await, Ok(1));
    within(node.shutdown()).await;
    fate(running).await;
}

#[tokio::test]
async fn a_rollback_works_until_a_new_field_is_used() {
    let dir = TempDir::new();
    for (note, balance) in [(None, 1), (Some("rent"), 2)] {
        stop(start_alone::<v1::Bank>(dir.path()).await.unwrap()).await;
        let node = start_alone::<v2::Bank>(dir.path()).await.unwrap();
        let mut session = within(node.0.session()).await.unwrap();
        assert_eq!(
            within(session.execute(v2::deposit(1, note))).await,
            Ok(Ok(balance))
        );
        stop(node).await;
    }
    let error = start_alone::<v1::Bank>(dir.path()).await.unwrap_err();
    assert!(error.to_string().contains("unknown field `notes`"), "{error}");
}

#[test]
fn the_wrappers_forward_the_hash_and_the_failure() {
    let mut old = Sessions::new(Typed::new(v1::Bank::default()).unwrap());
    let mut new = Sessions::new(Typed::new(v2::Bank::default()).unwrap());
    let empty = old.state_hash();
    let command = typed::encode_command::<v2::Bank>(&v2::deposit(4, None)).unwrap();
    let output = old.apply(LogId::new(1, 1), &command);
    assert_eq!(new.apply(LogId::new(1, 1), &command), output);
    assert_eq!(typed::decode_reply::<v1::Bank>(&output), Ok(Ok(4)));
    assert!(old.failure().is_none());
    assert_ne!(old.state_hash(), empty);
    assert_eq!(old.state_hash(), new.state_hash());

    let command = typed::encode_command::<v2::Bank>(&v2::deposit(4, Some("rent"))).unwrap();
    let _discarded = old.apply(LogId::new(1, 2), &command);
    let error = old.failure().unwrap().to_string();
    assert!(error.contains("entry 2") && error.contains("note"), "{error}");
    assert_eq!(old.balances[&1], 4);
}

/// Three members whose ports stay bound while they restart.
struct Members {
    dir: TempDir,
    listeners: BTreeMap<NodeId, TcpListener>,
}

impl Members {
    async fn start<T: TypedState + Default>(&self, id: u64) -> Node<T> {
        let address =
            |(id, listener): (&NodeId, &TcpListener)| (*id, listener.local_addr().unwrap().to_string());
        let addresses = self.listeners.iter().map(address).collect();
        let config = config(id, &addresses, &self.dir.path().join(id.to_string()));
        let mut resources = Resources::default();
        resources
            .listeners
            .push(self.listeners[&NodeId(id)].try_clone().unwrap());
        within(start_with(config, resources, typed::open::<T>))
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn an_old_member_stops_at_a_new_command_and_continues_after_its_upgrade() {
    let bind = |id| (NodeId(id), TcpListener::bind("127.0.0.1:0").unwrap());
    let members = Members {
        dir: TempDir::new(),
        listeners: (1..=3).map(bind).collect(),
    };
    let first = members.start::<v2::Bank>(1).await;
    let second = members.start::<v2::Bank>(2).await;
    let (old, running) = members.start::<v1::Bank>(3).await;
    let mut through_new = within(first.0.session()).await.unwrap();
    let mut through_old = within(old.session()).await.unwrap();
    assert_eq!(within(through_new.execute(v2::deposit(1, None))).await, Ok(Ok(1)));
    assert_eq!(within(through_old.execute(v1::deposit(2))).await, Ok(Ok(3)));

    assert_eq!(
        within(through_new.execute(v2::Command::Close(1))).await,
        Ok(Ok(3))
    );
    assert_eq!(within(through_new.execute(v2::deposit(7, None))).await, Ok(Ok(7)));
    let assert_stops = async |running| match fate(running).await {
        Fatal::Machine(why) => assert!(why.contains("unknown variant `Close`"), "{why}"),
        other => panic!("{other}"),
    };
    assert_stops(running).await;
    // No checkpoint has skipped the command.
    assert_stops(members.start::<v1::Bank>(3).await.1).await;

    let third = members.start::<v2::Bank>(3).await;
    through_new.switch_to(third.0.clone());
    assert_eq!(within(through_new.execute(v2::deposit(1, None))).await, Ok(Ok(8)));
    for node in [first, second, third] {
        stop(node).await;
    }
}

#[tokio::test]
async fn each_of_many_groups_has_its_own_commands_entries_and_failure() {
    let dir = TempDir::new();
    let builder = Builder::new(NodeId(1), 7, dir.path()).member(NodeId(1), "127.0.0.1:0");
    let started = builder.start_groups(|_, disk| typed::open::<v1::Bank>(disk));
    let (groups, running) = within(started).await.unwrap();
    let mut sessions = Vec::new();
    for n in 1..=2 {
        within(groups.create(GroupId(n), [NodeId(1)])).await.unwrap();
        let group = within(groups.wait_for(GroupId(n))).await.unwrap();
        let mut session = within(group.session()).await.unwrap();
        let snapshot = within(group.snapshot()).await.unwrap();
        let mut entries = group.committed_entries(snapshot.at().index.next());
        assert_eq!(within(group.execute(v1::deposit(n))).await, Ok(Ok(n)));
        let expected = typed::encode_command::<v1::Bank>(&v1::deposit(n)).unwrap();
        assert_eq!(within(entries.recv()).await.unwrap().command, Some(expected));
        assert_eq!(within(session.execute(v1::deposit(n))).await, Ok(Ok(2 * n)));
        sessions.push(session);
    }

    let unknown = typed::encode_command::<v2::Bank>(&v2::Command::Close(1)).unwrap();
    within(groups.get(GroupId(1)).unwrap().propose(unknown))
        .await
        .unwrap_err();
    until(|| groups.failure(GroupId(1)).is_some()).await;
    let failure = groups.failure(GroupId(1)).unwrap();
    assert!(matches!(*failure, Fatal::Machine(_)), "{failure}");
    assert_eq!(within(sessions[1].execute(v1::deposit(1))).await, Ok(Ok(5)));
    within(groups.shutdown()).await;
    within(running).await.unwrap();
}

/// `Some(None)` decodes as `None`.
#[derive(Default, Serialize, Deserialize)]
struct Nested {
    kept: Option<Inner>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Inner(Option<u8>);

#[derive(Serialize, Deserialize)]
enum Nest {
    Reply(Option<u8>),
    Keep(Option<u8>),
}

impl TypedState for Nested {
    type Command = Nest;
    type Reply = Option<Inner>;

    fn apply(&mut self, _: LogId, command: Nest) -> Self::Reply {
        match command {
            Nest::Reply(value) => return Some(Inner(value)),
            Nest::Keep(value) => self.kept = Some(Inner(value)),
        }
        None
    }
}

#[tokio::test]
async fn a_reply_that_would_change_is_an_error_for_its_proposer() {
    let dir = TempDir::new();
    let node = start_alone::<Nested>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    let result = within(session.execute(Nest::Reply(None))).await;
    assert!(matches!(result, Err(Error::Reply(_))), "{result:?}");
    let result = within(session.execute(Nest::Reply(Some(1)))).await;
    assert_eq!(result, Ok(Some(Inner(Some(1)))));
    stop(node).await;
}

#[tokio::test]
async fn a_state_that_would_change_is_not_saved_and_stops_nothing() {
    let dir = TempDir::new();
    let node = start_alone::<Nested>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    within(session.execute(Nest::Keep(None))).await.unwrap();
    stop(node).await;

    let node = start_alone::<Nested>(dir.path()).await.unwrap();
    let mut session = within(node.0.session()).await.unwrap();
    let is_intact = within(node.0.read(|state| state.kept == Some(Inner(None)))).await;
    assert_eq!(is_intact, Ok(true));
    within(node.0.checkpoint()).await.unwrap_err();
    let mut snapshot = within(node.0.snapshot()).await.unwrap();
    let error = snapshot.read_to_end(&mut Vec::new()).unwrap_err().to_string();
    assert!(error.contains("a different value"), "{error}");

    within(session.execute(Nest::Keep(Some(1)))).await.unwrap();
    within(node.0.checkpoint()).await.unwrap();
    stop(node).await;
}
