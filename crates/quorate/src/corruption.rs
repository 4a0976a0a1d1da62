//! Tells corruption from other reasons why a node does not start.

use crate::error::StartError;

impl StartError {
    /// Whether the log or the `identity` file has lost or changed data. The member may then have forgotten a vote or
    /// an acknowledgement, and must not continue under its ID. Damage in data that is no longer needed is no error.
    pub fn is_corruption(&self) -> bool {
        match self {
            StartError::Log(error) => error.is_corruption(),
            StartError::Identity { .. } => true,
            _ => false,
        }
    }
}
