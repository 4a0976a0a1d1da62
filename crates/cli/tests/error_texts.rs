//! Keeps branches on the text of an error out of shipped code. Rewording a message must not change behavior.

use std::path::{Path, PathBuf};

/// How an error's text is usually named, and how text is tested.
const TEXTS: [&str; 6] = ["message()", "message", "to_string()", "error", "why", "reason"];
const TESTS: [&str; 5] = [".contains(", ".starts_with(", ".ends_with(", " == \"", " != \""];

/// The files that may test such a text, and why there is no type or code to test instead.
const EXCEPTIONS: [(&str, &str); 4] = [
    ("node/src/handshake/refusal.rs", "peers up to 0.2.0 send no code"),
    (
        "cli/src/admin/revert.rs",
        "these texts are released constants of the admin API",
    ),
    (
        "etcd/src/grpc/failures.rs",
        "it decides whether a text is safe to show",
    ),
    ("etcd/src/grpc/unary.rs", "prost's kinds of errors are private"),
];

fn tests_text(line: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    let is_tested = |text: &&str| TESTS.iter().any(|test| code.contains(&format!("{text}{test}")));
    TEXTS.iter().any(is_tested) || code.contains("message() == ") || code.contains("message() != ")
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a source folder") {
        let path = entry.expect("an entry").path();
        // `chains` generates certificates for tests.
        if path
            .file_stem()
            .is_some_and(|name| name == "tests" || name == "chains")
        {
            continue;
        }
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn shipped_code_does_not_branch_on_the_text_of_an_error() {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join(".."), &mut files);
    assert!(!files.is_empty());
    files.retain(|file| !EXCEPTIONS.iter().any(|(exception, _)| file.ends_with(exception)));
    let mut found = Vec::new();
    for file in files {
        let source = std::fs::read_to_string(&file).expect("a source file");
        let shipped = source.split("mod tests {").next().unwrap_or_default();
        let lines = shipped.lines().filter(|line| tests_text(line));
        found.extend(lines.map(|line| format!("{}: {}", file.display(), line.trim())));
    }
    assert!(
        found.is_empty(),
        "match on a type, such as quorate_client::ServerError: {found:#?}"
    );
}

#[test]
fn the_scan_finds_tests_of_text_only() {
    assert!(tests_text("Err(status) if status.message() == LEARNER => {}"));
    assert!(tests_text("if failure.message.contains(UNHEALTHY) {"));
    assert!(tests_text("error.to_string().starts_with(\"etcdserver\")"));
    assert!(!tests_text("why == Reason::LinkDown"));
    assert!(!tests_text("failures.contains(&failure)"));
}
