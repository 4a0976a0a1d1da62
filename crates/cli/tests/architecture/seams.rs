//! One seed must determine a simulation. `crates/clippy.toml` keeps clocks, files and threads out of the simulated
//! crates; these tests cover what clippy cannot see.

use super::{names, root, rust_files, tree};

/// Fails if one of the crates names one of the words outside its comments, tests and TLS, which is not simulated.
fn assert_absent(crates: &[&str], words: &[&str]) {
    let mut files = Vec::new();
    for name in crates {
        let source = root().join("crates").join(name).join("src");
        let library = std::fs::read_to_string(source.join("lib.rs")).unwrap();
        assert!(
            library.contains("(clippy::disallowed_methods, clippy::disallowed_types)"),
            "{name}"
        );
        rust_files(&source, &mut files);
    }
    files.retain(|file| !file.ends_with("tests.rs") && !file.parent().unwrap().ends_with("net/src/tls"));
    for file in files {
        let source = std::fs::read_to_string(&file).unwrap();
        let shipped = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let lines = shipped.lines().flat_map(|line| line.split("//").next());
        let code = Vec::from_iter(lines.flat_map(str::split_whitespace)).join(" ");
        let code = code.replace("tokio::select! { biased;", "");
        for word in words {
            let is_replaced = code.contains(&format!("use quorate_env::{word};"));
            assert!(
                is_replaced || !names(&code, word),
                "{} names {word}",
                file.display()
            );
        }
    }
}

/// A program may abort on panics, so these crates must return errors.
#[test]
fn sans_io_crates_have_no_runtime_and_do_not_unwind() {
    assert_absent(
        &["raft", "wal", "node", "kv", "archive", "zookeeper-proto"],
        &["tokio", "RandomState", "resume_unwind", "panic_any"],
    );
}

/// Clippy cannot tell the first two from their re-exports in `quorate_env`, and cannot disallow a module.
#[test]
fn members_do_not_bypass_the_environment() {
    assert_absent(
        &["dir", "net", "quorate", "member"],
        &["tokio::select", "RandomState", "rustix::fs"],
    );
}

#[test]
fn shipped_programs_cannot_be_simulated() {
    let simulation = "quorate-env feature \"simulation\"";
    for package in ["quorate-cli", "quorate"] {
        assert!(
            tree(package).contains("quorate-env") && !tree(package).contains(simulation),
            "{package}"
        );
    }
    assert!(tree("quorate-member-sim").contains(simulation));
}
