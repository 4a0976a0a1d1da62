//! The data directory of a server that was started without `--data-dir`.
//!
//! A container runs the server in its volume, so the default directory is one level below the path that an
//! operator gives to a restore. A restore without `--data-dir` has a different default, too. The server must
//! not bootstrap an empty cluster next to either.

use std::path::Path;

use quorate_env::fs;

use super::Layout;
use crate::names::BOOTS;
use crate::operation::{Operation, reservation};

/// Where the data is, if that is not the default directory.
#[derive(Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// Only this directory has a member's data, or an incomplete restore.
    Only(String),
    /// The default directory has data too, and is used, as it was by earlier releases.
    Also(String),
}

/// Looks in the working directory `base`, and in the default directory of a restore for the member `name`.
pub fn find_elsewhere(base: &Path, default: &str, name: &str) -> Option<Elsewhere> {
    let is_used = |name: &str| {
        let dir = base.join(name);
        // Other commands than a restore keep their scratch directories in the working directory.
        let evidence = if name == "." {
            reservation::marker
        } else {
            reservation::evidence
        };
        has_data(&dir)
            || (matches!(Layout::of(&dir), Ok(Layout::Empty)) && matches!(evidence(&dir), Ok(Some(_))))
    };
    let candidates = [".".to_owned(), format!("{name}.data")];
    let found = candidates
        .into_iter()
        .find(|dir| dir != default && is_used(dir))?;
    // The server reports what is wrong with a default directory that cannot be read.
    Some(match Layout::of(&base.join(default)) {
        Ok(Layout::Empty) if !is_used(default) => Elsewhere::Only(found),
        _ => Elsewhere::Also(found),
    })
}

/// Whether `dir` has a member's data, and a name that a server uses without `--data-dir`.
pub fn is_default_with_data(dir: &Path) -> bool {
    dir.extension().is_some_and(|end| end == "data" || end == "etcd") && has_data(dir)
}

/// Whether `dir` has a member's data, or an incomplete restore.
pub fn has_data(dir: &Path) -> bool {
    match Layout::of(dir) {
        Ok(Layout::Empty) | Err(_) => false,
        // Other programs have files named `identity`, too.
        Ok(Layout::Flat) => fs::exists(&dir.join(BOOTS)) || Operation::Restore.is_unfinished(dir),
        Ok(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn restored_data_is_found_unless_the_default_directory_has_data() {
        let only = |dir: &str| Some(Elsewhere::Only(dir.to_owned()));
        for (files, expected) in [
            ("identity notes", None),
            ("quorate.data/identity", None),
            ("identity boots", only(".")),
            ("member/quorate/identity", only(".")),
            ("quorate-unfinished", only(".")),
            (".quorate-restore-pending", only(".")),
            ("n1.data/identity n1.data/boots", only("n1.data")),
            (".quorate-restore-1-2/snapshot.db", None),
            ("n1.data/.quorate-restore-1-2/snapshot.db", only("n1.data")),
            ("n2.data/identity n2.data/boots", None),
            (
                "identity boots quorate.data/identity",
                Some(Elsewhere::Also(".".to_owned())),
            ),
        ] {
            let base = TempDir::new();
            for file in files.split(' ').map(|file| base.path().join(file)) {
                fs::create_dir_all(file.parent().unwrap()).unwrap();
                fs::write(file, "").unwrap();
            }
            assert_eq!(
                find_elsewhere(base.path(), "quorate.data", "n1"),
                expected,
                "{files}"
            );
        }
    }
}
