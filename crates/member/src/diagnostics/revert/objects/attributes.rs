//! What a preview shows besides the values: ACLs, modes, flags and sequence numbers.

use bytes::Bytes;
use quorate_admin::history::{Attribute, Attributes};
use quorate_kv::keyspace::Object;
use quorate_kv::zookeeper::Mode;

use crate::diagnostics::objects::{acl_text, mode_text};

/// Beyond the sample, this many updates are listed,
const MAX_UPDATES: u64 = 100;
/// and none once the list has this many bytes.
const MAX_BYTES: usize = 512 << 10;

/// Adds the attributes that change when `restored` replaces `current`.
pub(super) fn compare(
    all: &mut Attributes,
    key: &Bytes,
    current: Option<&Object>,
    restored: &Object,
    is_sampled: bool,
) {
    let (mut major, mut minor) = (Vec::new(), Vec::new());
    match (current, restored) {
        (Some(Object::Node(old, _)), Object::Node(new, _)) => {
            major.extend((old.acl != new.acl).then(|| ("ACL", Some(acl_text(&old.acl)), acl_text(&new.acl))));
            major.extend(
                (old.mode != new.mode).then(|| ("mode", Some(mode_text(old.mode)), mode_text(new.mode))),
            );
            // A sequence number is only ever raised.
            let [from, to] = [old, new].map(|node| node.sequence.cast_unsigned());
            minor.extend((from < to).then(|| ("sequence", Some(from.to_string()), to.to_string())));
            let [from, to] = [old, new].map(|node| node.data_length.is_none());
            minor.extend((from != to).then(|| ("null", Some(from.to_string()), to.to_string())));
        }
        (_, Object::Node(new, _)) if is_sampled => {
            minor.push(("ACL", None, acl_text(&new.acl)));
            minor.extend((new.mode != Mode::Persistent).then(|| ("mode", None, mode_text(new.mode))));
        }
        (Some(Object::Key(old)), Object::Key(new)) if old.flags != new.flags => {
            major.push(("flags", Some(old.flags.to_string()), new.flags.to_string()));
        }
        (None, Object::Key(new)) if new.flags != 0 => minor.push(("flags", None, new.flags.to_string())),
        _ => {}
    }
    all.updates += u64::from(!major.is_empty());
    let size = |it: &Attribute| it.key.len() + it.current.as_ref().map_or(0, String::len) + it.restored.len();
    let is_listed = is_sampled || !major.is_empty() && all.updates <= MAX_UPDATES;
    if !is_listed || all.listed.iter().map(size).sum::<usize>() > MAX_BYTES {
        return;
    }
    for (name, current, restored) in major.into_iter().chain(minor) {
        let attribute = Attribute {
            key: key.clone().into(),
            name: name.to_owned(),
            current,
            restored,
        };
        all.listed.push(attribute);
    }
}
