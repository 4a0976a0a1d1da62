//! Keeps what differs between two runs of a member behind `quorate-env`, so that one seed determines a simulation.

use super::{names, root, rust_files, tree};

/// What a member's crates must not name, and what they use instead.
const FORBIDDEN: &[(&str, &str)] = &[
    ("std::time::Instant", "tokio::time::Instant"),
    ("SystemTime::now", "quorate_env::wall_clock"),
    ("UNIX_EPOCH.elapsed", "quorate_env::wall_clock"),
    ("std::fs", "quorate_env::fs"),
    ("rustix::fs", "quorate_env::fs"),
    (".exists()", "quorate_env::fs::exists"),
    (".try_exists()", "quorate_env::fs::metadata"),
    (".is_dir()", "quorate_env::fs::is_dir"),
    (".is_file()", "quorate_env::fs::metadata"),
    (".metadata()", "quorate_env::fs::metadata"),
    (".read_dir()", "quorate_env::fs::list"),
    ("std::thread", "quorate_env::thread"),
    ("std::sync::Condvar", "quorate_env::thread::Condvar"),
    ("std::sync::mpsc", "quorate_env::thread::Condvar"),
    ("tokio::spawn", "quorate_env::spawn"),
    ("tokio::task::spawn", "quorate_env::spawn"),
    ("tokio::task::spawn_blocking", "quorate_env::spawn_blocking"),
    (".spawn_blocking(", "quorate_env::spawn_blocking_on"),
    ("tokio::task::JoinSet", "quorate_env::JoinSet"),
    ("tokio::select", "quorate_env::select, or `biased;`"),
    ("std::collections::HashMap", "quorate_env::HashMap"),
    ("std::collections::HashSet", "quorate_env::HashSet"),
    ("std::hash::RandomState", "quorate_env::RandomState"),
    ("ring::rand", "quorate_env::random_bytes"),
];

/// The files that may name some of these, because a simulation does not depend on that use.
const EXCEPTIONS: &[(&str, &[&str])] = &[
    // A simulation has another transport, and no executor.
    ("quorate/src/host/tls/", &[""]),
    ("quorate/src/host/unix_socket.rs", &["std::fs"]),
    (
        "quorate/src/host/executor",
        &["std::thread", "std::sync::Condvar", "std::time::Instant"],
    ),
    // Offline commands: they prepare a restore, and wait for a state machine's own threads.
    ("quorate/src/pending.rs", &["std::fs", ".is_file()"]),
    ("quorate/src/backup.rs", &["std::thread", "std::time::Instant"]),
    // These read the machine's configuration, which a simulation sets itself.
    ("member/src/memory_limit.rs", &["std::fs"]),
    ("member/src/gate/auth/jwt.rs", &["std::fs", "ring::rand"]),
    // A simulated machine has no cores for helper threads.
    ("member/src/gate/list_threads.rs", &["std::thread"]),
    // Released signatures, and `thread::panicking`.
    (
        "member/src/keyspaces/zookeeper/activity.rs",
        &["std::time::Instant"],
    ),
    ("member/src/supervise.rs", &["tokio::task::JoinSet"]),
    ("member/src/gate/results.rs", &["std::thread"]),
];

/// The code before the tests, without comments and biased selects, and with each imported path written out.
fn shipped_code(source: &str) -> String {
    let shipped = source
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap_or_default();
    let lines = shipped.lines().flat_map(|line| line.split("//").next());
    let mut code = lines
        .flat_map(str::split_whitespace)
        .collect::<Vec<_>>()
        .join(" ")
        .replace("tokio::select! { biased;", "");
    for import in code.clone().split("use ").filter_map(|rest| rest.split_once(';')) {
        if let Some((module, items)) = import.0.split_once('{') {
            code.extend(
                items
                    .split([',', '{', '}'])
                    .map(|item| format!(" {module}{}", item.trim())),
            );
        }
    }
    code
}

fn violations(source: &str) -> Vec<(&'static str, &'static str)> {
    let code = shipped_code(source);
    let is_named = |word: &str| {
        if word.starts_with('.') {
            code.contains(word)
        } else {
            names(&code, word)
        }
    };
    FORBIDDEN
        .iter()
        .copied()
        .filter(|(word, _)| is_named(word))
        .collect()
}

#[test]
fn members_reach_clocks_threads_files_and_random_orders_only_through_the_seams() {
    let (mut files, mut found) = (Vec::new(), Vec::new());
    for krate in ["quorate", "member", "diagnostics", "replica"] {
        rust_files(&root().join("crates").join(krate).join("src"), &mut files);
    }
    assert!(files.len() > 200);
    for file in files.iter().filter(|file| !file.ends_with("tests.rs")) {
        let name = file
            .strip_prefix(root().join("crates"))
            .unwrap()
            .to_str()
            .unwrap();
        for (word, instead) in violations(&std::fs::read_to_string(file).unwrap()) {
            let mut exceptions = EXCEPTIONS.iter().filter(|(prefix, _)| name.starts_with(prefix));
            if !exceptions.any(|(_, words)| words.iter().any(|allowed| word.starts_with(allowed))) {
                found.push(format!("{name} names {word}: use {instead}"));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn the_scan_sees_grouped_imports_and_unbiased_selects() {
    let words = |source| Vec::from_iter(violations(source).into_iter().map(|(word, _)| word));
    assert_eq!(
        words("use std::time::{\n    Duration, Instant,\n};"),
        ["std::time::Instant"]
    );
    assert_eq!(words("use std::{io, thread};"), ["std::thread"]);
    assert_eq!(words("tokio::select! {\n    () = a => {}\n}"), ["tokio::select"]);
    assert_eq!(words("if dir.join(name).exists() {}"), [".exists()"]);
    assert_eq!(words("SystemTime::UNIX_EPOCH.elapsed()"), ["UNIX_EPOCH.elapsed"]);
    assert!(words("tokio::select! {\n    // Why.\n    biased;\n} // std::fs").is_empty());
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
