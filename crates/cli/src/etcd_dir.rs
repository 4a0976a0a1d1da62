//! Finds data directories of etcd, and says how to take one over.

use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};

use crate::flags::Values;
use crate::output::shell_word;
use crate::settings::Settings;

/// The directory in which etcd keeps everything: its store in `snap`, and the log in `wal` unless a flag
/// moves that elsewhere.
const MEMBER: &str = "member";

fn has_store(member: &Path) -> bool {
    member.join("snap/db").is_file()
}

/// The data directory of etcd at `dir`, or around it if `dir` is its `member` directory. The path is
/// absolute.
pub fn at(dir: &Path) -> io::Result<Option<PathBuf>> {
    let dir: PathBuf = std::path::absolute(dir)?.components().collect();
    if has_store(&dir.join(MEMBER)) {
        return Ok(Some(dir));
    }
    let around = dir.parent().filter(|_| dir.ends_with(MEMBER));
    Ok(has_store(&dir).then(|| around.unwrap_or(&dir).to_owned()))
}

/// The data directories of etcd in `dir`.
pub fn below(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in dir.read_dir()? {
        found.extend(at(&entry?.path())?);
    }
    found.sort();
    Ok(found)
}

/// The names of some directories.
pub fn names(dirs: &[PathBuf]) -> String {
    let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    names.join(", ")
}

/// Says with which command a server that has these settings takes over the data in `dir`.
pub fn how_to_take_over(dir: &Path, values: &Values, settings: &Settings) -> String {
    let mut made = dir.as_os_str().to_owned();
    made.push(".quorate");
    let made = shell_word(&Path::new(&made).display().to_string());
    let members = settings.members.values().flat_map(|member| {
        let urls = member.peer_urls.iter();
        urls.map(|url| format!("{}={url}", member.name))
    });
    let mut members: Vec<String> = members.collect();
    members.sort();
    let mut text = format!(
        "To import it, run this command and then start the server with --data-dir {made}\n  \
         quorate import --from-etcd {} --data-dir {made} --name {} --initial-cluster {}",
        shell_word(&dir.display().to_string()),
        shell_word(&settings.name),
        shell_word(&members.join(",")),
    );
    let has_log = dir.join(MEMBER).join("wal").is_dir();
    for (flag, is_needed) in [("initial-cluster-token", true), ("wal-dir", !has_log)] {
        if is_needed && values.is_set(flag) {
            let _ = write!(text, " --{flag} {}", shell_word(values.get(flag)));
        }
    }
    if settings.members.len() > 1 {
        text += "\n\
         Import every member from a copy of this same directory, because the logs of different etcd \
         members may end at different entries";
    }
    text
}
