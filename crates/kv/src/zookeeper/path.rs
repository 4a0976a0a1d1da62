//! The syntax of node paths, and the nodes that every tree has.

/// The root node.
pub const ROOT: &[u8] = b"/";
/// The parent of ZooKeeper's own nodes.
pub const SYSTEM: &[u8] = b"/zookeeper";
/// ZooKeeper configures quotas below this node. They are not supported, so it has no children.
pub const QUOTA: &[u8] = b"/zookeeper/quota";
/// ZooKeeper lists its members in this node. It is empty, so that clients keep the addresses that they have.
pub const CONFIG: &[u8] = b"/zookeeper/config";

/// Whether this node cannot be deleted.
pub(crate) fn is_built_in(path: &[u8]) -> bool {
    [ROOT, SYSTEM, QUOTA, CONFIG].contains(&path)
}

/// Whether a node may have this path.
pub fn is_valid(path: &[u8]) -> bool {
    let Some(relative) = str::from_utf8(path).ok().and_then(|path| path.strip_prefix('/')) else {
        return false;
    };
    // Java sees characters outside the Basic Multilingual Plane as surrogates, which ZooKeeper forbids.
    let is_forbidden = |c: char| c.is_control() || matches!(c, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let is_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(is_forbidden);
    relative.is_empty() || relative.split('/').all(is_name)
}

/// The text before the last slash, or the root if that is empty, and the text after it. `None` if there is no slash.
pub fn split(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let slash = path.iter().rposition(|byte| *byte == b'/')?;
    Some((if slash == 0 { ROOT } else { &path[..slash] }, &path[slash + 1..]))
}

/// The parent of a valid path; `None` for the root.
pub fn parent(path: &[u8]) -> Option<&[u8]> {
    split(path).filter(|_| path != ROOT).map(|(parent, _)| parent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_follow_zookeepers_rules() {
        for valid in ["/", "/a", "/a/b.c", "/...", "/.a", "/a b", "/é", "/\u{f900}"] {
            assert!(is_valid(valid.as_bytes()), "{valid:?}");
        }
        for invalid in [
            "", "a", "//", "/a/", "/a//b", "/.", "/a/../b", "/a\0", "/\u{7f}", "/\u{9f}", "/😀",
        ] {
            assert!(!is_valid(invalid.as_bytes()), "{invalid:?}");
        }
        assert!(!is_valid(b"/\xff"));
    }
}
