//! Tells users when this program is a development build, so that nobody judges its speed or deploys it by mistake.

/// What to say about this build. Cargo's `dev` profile has debug assertions, and the optimized profiles do not.
pub const WARNING: Option<&str> = if cfg!(debug_assertions) {
    Some("this build is not optimized; use `cargo build --release`")
} else {
    None
};

/// For commands that measure speed.
pub fn warn() {
    if let Some(warning) = WARNING {
        eprintln!("quorate: warning: {warning}");
    }
}
