//! The name that the program runs by. Through a link named `etcdctl` it does what etcdctl does, for scripts
//! that call it.

use std::ffi::OsStr;
use std::path::Path;

/// Whether this is etcdctl's name.
pub fn is_etcdctl(program: &OsStr) -> bool {
    Path::new(program)
        .file_stem()
        .is_some_and(|name| name == "etcdctl")
}

/// Whether the program was started under etcdctl's name.
pub fn runs_as_etcdctl() -> bool {
    std::env::args_os().next().is_some_and(|name| is_etcdctl(&name))
}

/// Whether the program was started under the name of one of etcd's tools that restore snapshots.
pub fn runs_as_etcd_tool() -> bool {
    let is_etcdutl = |name: &OsStr| Path::new(name).file_stem().is_some_and(|name| name == "etcdutl");
    runs_as_etcdctl() || std::env::args_os().next().is_some_and(|name| is_etcdutl(&name))
}
