//! The error with which a state machine reports that its own state is lost or wrong, as opposed to a failure of
//! the disk or the program. A member repairs such damage from its peers.

use std::{fmt, io};

/// What has happened to a state machine's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DamageKind {
    /// Stored data has failed a checksum or cannot be decoded.
    Corrupt,
    /// The state is gone, or is older than the beginning of the log.
    Missing,
    /// The state differs from that of a majority.
    Diverged,
}

impl DamageKind {
    /// The kind in one lower-case word.
    pub fn as_str(self) -> &'static str {
        match self {
            DamageKind::Corrupt => "corrupt",
            DamageKind::Missing => "missing",
            DamageKind::Diverged => "diverged",
        }
    }
}

/// A state that must be rebuilt. It travels inside an [`io::Error`]:
///
/// ```
/// # use quorate_base::{Damage, DamageKind};
/// let error: std::io::Error = Damage::new(DamageKind::Corrupt, "page 7: checksum mismatch").into();
/// assert_eq!(Damage::of(&error).map(Damage::kind), Some(DamageKind::Corrupt));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    kind: DamageKind,
    detail: String,
}

impl Damage {
    /// `detail` tells an operator what is wrong, and where.
    pub fn new(kind: DamageKind, detail: impl Into<String>) -> Damage {
        let detail = detail.into();
        Damage { kind, detail }
    }

    /// The damage that this error reports, if it does.
    pub fn of(error: &io::Error) -> Option<&Damage> {
        error.get_ref()?.downcast_ref()
    }

    /// What has happened.
    pub fn kind(&self) -> DamageKind {
        self.kind
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}

impl std::error::Error for Damage {}

impl From<Damage> for io::Error {
    fn from(damage: Damage) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, damage)
    }
}
