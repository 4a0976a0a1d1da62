//! The replicated side of typed commands: the trait that an application implements, and the adapter that makes
//! a [`State`] of it.

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::{Disk, LogId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::{self, CodecError};
use crate::checkpoint::{Body, Checkpointed, Finish, Frozen, State, Unsavable};
use crate::group::session::Sessions;

/// A deterministic state in memory whose commands, replies and snapshots are encoded with serde. The rules of
/// [`State`] apply. In addition, serialization must preserve everything that `apply` depends on.
pub trait TypedState: Serialize + DeserializeOwned + Send + 'static {
    /// A change to the state, usually an enum.
    type Command: Serialize + DeserializeOwned + Send + 'static;

    /// The result of a command, returned to its proposer. Use a `Result` for commands that can be rejected.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Applies the command of the entry `at`. This runs on every member, in log order.
    fn apply(&mut self, at: LogId, command: Self::Command) -> Self::Reply;

    /// A hash that members compare to detect divergence, see [`State::state_hash`]. To enable the comparison,
    /// return [`typed::hash(self)`](super::hash).
    fn state_hash(&self) -> Option<u64> {
        None
    }

    /// A copy to serialize on another thread. By default there is none, and commands wait while the state is
    /// serialized, beyond 4 MiB into a file. Return `Some(self.clone())` if the state is large and cheap to clone.
    fn freeze(&self) -> Option<Self> {
        None
    }
}

/// The state machine of a [`TypedState`], with checkpoints and sessions. It dereferences to the state.
pub type Machine<T> = Checkpointed<Sessions<Typed<T>>>;

/// Opens the state on `disk`, starting from `T::default()` on a new one. Pass this function to
/// [`Builder::start`](crate::Builder::start).
///
/// # Errors
/// As [`Checkpointed::open`] and [`Typed::new`].
pub fn open<T: TypedState + Default>(disk: Arc<dyn Disk>) -> io::Result<Machine<T>> {
    Checkpointed::open(disk, Sessions::new(Typed::new(T::default())?))
}

/// Adapts a [`TypedState`] to [`State`]. It dereferences to the state.
///
/// A committed command that cannot be decoded is reported as a [failure](State::failure), which stops the node.
/// Skipping the command would make this member diverge from those that can decode it.
#[derive(Debug)]
pub struct Typed<T> {
    state: T,
    undecodable: Option<(LogId, CodecError)>,
}

impl<T: TypedState> Typed<T> {
    /// Wraps an initial state.
    ///
    /// # Errors
    /// If the state cannot be serialized and deserialized again.
    pub fn new(state: T) -> io::Result<Typed<T>> {
        codec::encode_checked(&state).map_err(|error| invalid(unsavable(&error)))?;
        Ok(Typed {
            state,
            undecodable: None,
        })
    }
}

impl<T> Deref for Typed<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.state
    }
}

impl<T: TypedState> State for Typed<T> {
    type Output = Bytes;

    fn apply(&mut self, at: LogId, command: &Bytes) -> Bytes {
        match codec::decode(command) {
            Ok(command) => {
                // The command has been executed, so only its proposer needs to hear of a reply's failure.
                let reply = self.state.apply(at, command);
                codec::encode_reply(&reply).unwrap_or_default().into()
            }
            Err(error) => {
                self.undecodable.get_or_insert((at, error));
                Bytes::new()
            }
        }
    }

    fn failure(&mut self) -> Option<io::Error> {
        let (at, error) = self.undecodable.as_ref()?;
        Some(invalid(format!(
            "cannot decode the command of entry {}: {error}. Another release probably proposed it: restart \
             this member with a release that supports the command",
            at.index
        )))
    }

    fn state_hash(&self) -> Option<u64> {
        self.state.state_hash()
    }

    fn save(&self) -> Vec<u8> {
        saved(codec::encode_checked(&self.state))
    }

    fn load(&mut self, saved: &[u8]) -> io::Result<()> {
        self.state = codec::decode(saved).map_err(invalid)?;
        Ok(())
    }

    fn load_from(&mut self, body: &Body, offset: u64) -> io::Result<()> {
        self.state = codec::decode_body(body, offset)?.map_err(invalid)?;
        Ok(())
    }

    fn freeze_into(&self, body: &mut Body) -> Finish {
        let (offset, copy) = (body.len(), self.state.freeze());
        let encode = |state: &T, body: &mut Body| {
            codec::encode_into(state, body).and_then(|()| codec::fingerprint_of(state))
        };
        let encoded = copy.ok_or_else(|| encode(&self.state, body));
        Box::new(move |body| {
            let original = saved(encoded.map_or_else(|encoded| encoded, |copy| encode(&copy, body)));
            let decoded = saved(codec::decode_body::<T>(body, offset)?);
            codec::check_unchanged(original, &decoded).map_err(|error| invalid(Unsavable(unsavable(&error))))
        })
    }

    fn freeze(&self) -> Frozen {
        if let Some(copy) = self.state.freeze() {
            return Box::new(move || saved(codec::encode_checked(&copy)));
        }
        let (encoded, original) = (codec::encode(&self.state), codec::fingerprint_of(&self.state));
        // The check runs on the other thread, where it delays no command.
        Box::new(move || {
            let bytes = saved(encoded);
            saved(codec::check_unchanged(
                saved(original),
                &saved(codec::decode::<T>(&bytes)),
            ));
            bytes
        })
    }
}

/// An unreadable checkpoint would replace the last readable one and let the log be compacted, which loses the
/// state. [`State::save`] cannot return an error, so a panic stops the node before that happens.
fn saved<V>(checked: Result<V, CodecError>) -> V {
    checked.unwrap_or_else(|error| panic!("{}", unsavable(&error)))
}

fn unsavable(error: &CodecError) -> String {
    format!("the state cannot be saved and loaded again: {error}. Fix its `Serialize` or `Deserialize`")
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
