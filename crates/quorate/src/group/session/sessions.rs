//! A state with sessions. Every command passes through the session table, and both are saved together.

use std::io::{self, Read};
use std::ops::Deref;

use bytes::Bytes;
use quorate_base::LogId;
use quorate_node::session::{Answer, SessionTable};

use crate::checkpoint::{Body, Finish, Frozen, State};

/// Adds exactly-once sessions to a [`State`]. Its commands are [`SessionCommand`](crate::SessionCommand)s,
/// usually proposed through a [`Session`](super::Session). The state gets the application's commands inside
/// them. It does not get bare commands: they are answered with [`Answer::NotUnderstood`]. A command that does
/// no harm twice is proposed as [`SessionCommand::Plain`](crate::SessionCommand::Plain).
///
/// The sessions must be there from the first command on. A program that adds them later cannot read the state
/// that was saved without them.
///
/// It dereferences to the state.
#[derive(Clone, Debug, Default)]
pub struct Sessions<S> {
    table: SessionTable,
    state: S,
}

impl<S> Sessions<S> {
    /// Wraps `state`. It has no sessions yet.
    pub fn new(state: S) -> Sessions<S> {
        Sessions {
            table: SessionTable::new(),
            state,
        }
    }

    /// The sessions.
    pub fn table(&self) -> &SessionTable {
        &self.table
    }

    /// The state. The same as dereferencing.
    pub fn state(&self) -> &S {
        &self.state
    }
}

impl<S> Deref for Sessions<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.state
    }
}

impl<S: State<Output = Bytes>> State for Sessions<S> {
    type Output = Answer;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Answer {
        let state = &mut self.state;
        self.table
            .apply(at.index, command, |command| state.apply(at, command))
    }

    fn save(&self) -> Vec<u8> {
        join(&self.table.save(), &self.state.save())
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        let (len, rest) = saved.split_first_chunk::<8>().ok_or_else(short)?;
        let len = usize::try_from(u64::from_le_bytes(*len)).map_err(|_| short())?;
        let (table, state) = rest.split_at_checked(len).ok_or_else(short)?;
        self.table = SessionTable::load(table)?;
        self.state.load(state)
    }

    fn freeze(&self) -> Frozen {
        let (table, state) = (self.table.save(), self.state.freeze());
        Box::new(move || join(&table, &state()))
    }

    fn freeze_into(&self, body: &mut Body) -> Finish {
        body.push(join(&self.table.save(), &[]));
        self.state.freeze_into(body)
    }

    fn load_from(&mut self, body: &Body, offset: u64) -> io::Result<()> {
        let rest = (body.len() - offset).checked_sub(8).ok_or_else(short)?;
        let (mut reader, mut len) = (body.reader(offset), [0; 8]);
        reader.read_exact(&mut len)?;
        let len = Some(u64::from_le_bytes(len))
            .filter(|len| *len <= rest)
            .ok_or_else(short)?;
        let mut table = vec![0; len as usize];
        reader.read_exact(&mut table)?;
        self.table = SessionTable::load(&table)?;
        self.state.load_from(body, offset + 8 + len)
    }

    fn failure(&mut self) -> Option<io::Error> {
        self.state.failure()
    }

    fn state_hash(&self) -> Option<u64> {
        self.state.state_hash()
    }

    fn level(&mut self, level: u32) {
        self.state.level(level);
    }

    fn batch_applied(&mut self) {
        self.state.batch_applied();
    }
}

fn short() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the saved state has no valid session data",
    )
}

fn join(table: &[u8], state: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + table.len() + state.len());
    bytes.extend_from_slice(&(table.len() as u64).to_le_bytes());
    bytes.extend_from_slice(table);
    bytes.extend_from_slice(state);
    bytes
}
