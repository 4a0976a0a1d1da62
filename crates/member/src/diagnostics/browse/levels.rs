//! How keys divide into folders. Listings and usage reports share this rule, so that their rows match.

use quorate_kv::reserved;

const SEPARATOR: u8 = b'/';

/// The length of the folder directly under `key[..parent]` that contains `key`, including its final separator.
/// `None` if the key itself is directly under the parent.
///
/// If the parent does not end with a separator, one that follows it immediately does not end a folder. Otherwise
/// the only entry under the empty prefix would usually be `/`, and the only one under `/app` would be `/app/`.
///
/// In reserved keys a NUL is a separator too: it stands between the path of a ZooKeeper node and a child's name.
pub(crate) fn folder_len(key: &[u8], parent: usize) -> Option<usize> {
    let is_reserved = reserved::is_key(key);
    let is_separator = |byte: &u8| *byte == SEPARATOR || (is_reserved && *byte == 0);
    let from = parent + usize::from(!key[..parent].last().is_some_and(is_separator));
    let offset = key.get(from..)?.iter().position(is_separator)?;
    Some(from + offset + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_separator_belongs_to_the_first_level() {
        for (parent, key, folder) in [
            ("", "/a/b/c", Some("/a/")),
            ("", "a/b", Some("a/")),
            ("", "/a", None),
            ("", "/", None),
            ("", "//", Some("//")),
            ("/", "/a/b", Some("/a/")),
            ("/a", "/a", None),
            ("/a", "/a/b", None),
            ("/a", "/a/b/c", Some("/a/b/")),
            ("/a", "/ab/c", Some("/ab/")),
            ("/a/", "/a/", None),
            ("/a/", "/a//b", Some("/a//")),
            ("/", "/a\0b", None),
            ("__quorate/", "__quorate/a\0b", Some("__quorate/a\0")),
        ] {
            let found = folder_len(key.as_bytes(), parent.len()).map(|len| &key[..len]);
            assert_eq!(found, folder, "{key} under {parent:?}");
        }
    }
}
