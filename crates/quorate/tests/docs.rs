//! The code in the guides is compiled: every page with Rust code is a doctest of this crate or of the test cluster.

use std::path::{Path, PathBuf};

fn pages(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            pages(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
}

#[test]
fn all_pages_with_rust_code_are_doctests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let included = concat!(
        include_str!("../src/lib.rs"),
        include_str!("../../../checks/support/test-cluster/src/lib.rs")
    );
    let mut all = Vec::new();
    pages(&root.join("docs"), &mut all);
    for page in ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md"] {
        all.push(root.join(page));
    }
    // Its examples need a server and a third-party client, so `checks/processes/manual` compiles and runs them.
    all.retain(|page| !page.ends_with("docs/using-the-store.md"));
    let mut with_rust = 0;
    for page in all {
        let text = std::fs::read_to_string(&page).expect("a page");
        let name = page.strip_prefix(&root).expect("in the repository").display();
        let fences = text
            .lines()
            .filter_map(|line| line.trim_start().strip_prefix("```"));
        let rust: Vec<&str> = fences.filter(|language| language.starts_with("rust")).collect();
        if rust.is_empty() {
            continue;
        }
        with_rust += 1;
        assert!(
            included.contains(&format!("../../../{name}\")]")),
            "{name} has Rust in it, and is no doctest"
        );
        let skipped = rust.iter().find(|language| language.contains("ignore"));
        assert_eq!(skipped, None, "{name} has Rust that is not compiled");
    }
    assert!(with_rust > 0, "there is a guide");
}
