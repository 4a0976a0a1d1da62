//! How keys divide into folders. Listings and usage reports share this rule, so that their rows match.

const SEPARATOR: u8 = b'/';

/// The length of the folder directly under `key[..parent]` that contains `key`, including its final separator.
/// `None` if the key itself is directly under the parent.
///
/// If the parent does not end with a separator, one that follows it immediately does not end a folder. Otherwise
/// the only entry under the empty prefix would usually be `/`, and the only one under `/app` would be `/app/`.
pub(crate) fn folder_len(key: &[u8], parent: usize) -> Option<usize> {
    let from = parent + usize::from(key[..parent].last() != Some(&SEPARATOR));
    let offset = key.get(from..)?.iter().position(|byte| *byte == SEPARATOR)?;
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
        ] {
            let found = folder_len(key.as_bytes(), parent.len()).map(|len| &key[..len]);
            assert_eq!(found, folder, "{key} under {parent:?}");
        }
    }
}
