//! The global allocator and its tuning. Serving a request takes many small allocations, and mimalloc does them with
//! markedly less work than the system's allocator.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::{env, io};

use crate::output;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// For how many milliseconds freed memory is kept. With mimalloc's default of 1000, a burst of large responses exceeds
/// a small memory limit.
const PURGE_DELAY: &str = "MIMALLOC_PURGE_DELAY";

/// Sets the purge delay, unless the operator has. Safe code can do that only through the environment, which mimalloc
/// reads before `main`. So the process executes itself again, with the same ID. Call this before any other work.
pub fn tune() {
    if env::var_os(PURGE_DELAY).is_none() {
        let Err(error) = execute_again();
        output::report(&format!(
            "warning: cannot tune the allocator: {error}; set {PURGE_DELAY}=100"
        ));
    }
}

fn execute_again() -> io::Result<Infallible> {
    let mut args = env::args_os();
    let name = args.next().unwrap_or_default();
    Err(Command::new(program(&name)?)
        .arg0(name)
        .args(args)
        .env(PURGE_DELAY, "100")
        .exec())
}

/// The path of this program. A link such as `etcd` is preferred, because the process is named after the path.
fn program(name: &OsStr) -> io::Result<PathBuf> {
    let own = env::current_exe()?.canonicalize()?;
    if own
        .file_name()
        .is_some_and(|file| file.as_encoded_bytes().starts_with(b"ld-"))
    {
        return Err(io::Error::other(
            "the program was started through the dynamic linker",
        ));
    }
    let search_path = env::var_os("PATH").unwrap_or_default();
    let dirs = if name.as_encoded_bytes().contains(&b'/') {
        OsStr::new(".")
    } else {
        &search_path
    };
    let mut paths = env::split_paths(dirs).map(|dir| dir.join(name));
    Ok(paths
        .find(|path| path.canonicalize().is_ok_and(|target| target == own))
        .unwrap_or(own))
}
