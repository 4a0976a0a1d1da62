//! Chooses the prefix under which a key's requests are counted. It should name a kind of object, such as
//! `/registry/pods/` or `session:`, and not a single one.

/// Longer prefixes are cut.
pub(crate) const MAX_BYTES: usize = 96;
const SEPARATORS: &[u8] = b"/:-_.";

/// The first two directories of a path, without any that looks like an ID. Of other keys, the part before an ID.
pub(crate) fn of(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(MAX_BYTES)];
    let root = usize::from(key.starts_with(b"/"));
    let (mut end, mut wanted) = (root, 2);
    for (depth, directory) in key[root..].split_inclusive(|byte| *byte == b'/').enumerate() {
        let Some(name) = directory
            .strip_suffix(b"/")
            .filter(|name| depth < wanted && !is_id(name))
        else {
            break;
        };
        // Kubernetes stores most API groups as /registry/GROUP/RESOURCE/, and their names have dots.
        if depth == 1 && key.starts_with(b"/registry/") && name.contains(&b'.') {
            wanted = 3;
        }
        end += directory.len();
    }
    if end > root {
        &key[..end]
    } else {
        of_flat_name(key)
    }
}

fn is_id(name: &[u8]) -> bool {
    let digits = name.iter().filter(|byte| byte.is_ascii_digit()).count();
    digits >= 4 || (digits > 0 && digits == name.len())
}

/// The part of a name without directories that precedes an ID, or the whole name if it has none.
pub fn of_flat_name(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(MAX_BYTES)];
    let text = key.utf8_chunks().next().map_or(0, |chunk| chunk.valid().len());
    let ends_name = |byte: &u8| byte.is_ascii_digit() || byte.is_ascii_control() || *byte == b':';
    let end = key[..text].iter().position(ends_name).unwrap_or(text);
    match key.get(end) {
        None => key,
        Some(b':') => &key[..=end],
        // A hexadecimal ID may begin with letters.
        Some(_) => match key[..end].iter().rposition(|byte| SEPARATORS.contains(byte)) {
            Some(last) if key[last + 1..end].iter().all(u8::is_ascii_hexdigit) => &key[..=last],
            _ => &key[..end],
        },
    }
}

/// The next shorter prefix. The empty one has none.
pub(crate) fn parent(prefix: &[u8]) -> Option<&[u8]> {
    let (last, rest) = prefix.split_last()?;
    let separators: &[u8] = if *last == b'/' { b"/" } else { SEPARATORS };
    let end = rest.iter().rposition(|byte| separators.contains(byte));
    Some(&rest[..end.map_or(0, |end| end + 1)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_kind() {
        for (key, prefix) in [
            ("/registry/pods/default/web-0", "/registry/pods/"),
            ("/registry/pods/", "/registry/pods/"),
            ("/registry/acme.io/orders/default/a", "/registry/acme.io/orders/"),
            ("/app/config", "/app/"),
            ("/app1/v2/a/b", "/app1/v2/"),
            ("/users/17/profile", "/users/"),
            ("/tenant-20817/a/b", "/tenant-"),
            ("jobs/694d7a1b", "jobs/"),
            ("user:ann:mail", "user:"),
            ("session-ab3f09", "session-"),
            ("key000123", "key"),
            ("/key000123", "/key"),
            ("compact_rev_key", "compact_rev_key"),
            ("größe", "größe"),
            ("/", "/"),
            ("\0", ""),
            ("", ""),
        ] {
            assert_eq!(str::from_utf8(of(key.as_bytes())), Ok(prefix), "{key}");
        }
        assert_eq!(of(b"id\xff\x01"), b"id");
        assert_eq!(of(&[b'k'; 5000]).len(), MAX_BYTES);
    }

    #[test]
    fn parents_lead_to_the_empty_prefix() {
        let chain = |name: &'static str| {
            let chain = std::iter::successors(Some(name.as_bytes()), |name| parent(name));
            chain
                .map(|name| str::from_utf8(name).unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(chain("/users/a.b/"), ["/users/a.b/", "/users/", "/", ""]);
        assert_eq!(chain("job-abc"), ["job-abc", "job-", ""]);
    }
}
