//! A password in the options, which must not appear when they are printed.

use std::fmt;

/// The password that `root` gets if authentication is off when the member starts.
#[derive(Clone)]
pub struct RootPassword(pub(crate) String);

impl From<String> for RootPassword {
    fn from(password: String) -> RootPassword {
        RootPassword(password)
    }
}

impl fmt::Debug for RootPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RootPassword").finish_non_exhaustive()
    }
}
