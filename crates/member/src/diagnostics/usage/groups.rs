//! Sums the keys that are in no folder by the groups that `top` uses, such as `session:` for `session:00123`.
//!
//! The keys of a group need not be adjacent: `job-bx1` lies between `job-a1` and `job-c1`, which are in `job-`.
//! But they all begin with the group's name, so only the groups whose names are prefixes of the current
//! key are open, and the limit on the length of a name bounds their number.

use quorate_kv::KeyUsage;

use crate::diagnostics::browse::levels::folder_len;
use crate::records::activity::prefix::of_flat_name as prefix_of_flat_name;

/// The most bytes of keys that the open groups remember.
const MAX_KEY_BYTES: usize = 2 << 20;

/// The name of a key's group in a report on `key[..parent]`, if it has one.
pub(super) fn name_of(key: &[u8], parent: usize) -> Option<&[u8]> {
    if folder_len(key, 0).is_some() {
        return None;
    }
    let name = &key[..parent + prefix_of_flat_name(&key[parent..]).len()];
    // A final slash would make it look like a folder.
    (name.len() > parent && !name.ends_with(b"/")).then_some(name)
}

pub(super) struct Group {
    pub name: Vec<u8>,
    /// Its key, while it has only one. Such a group is reported as that key.
    pub only_key: Option<Vec<u8>>,
    pub usage: KeyUsage,
}

/// The open groups.
#[derive(Default)]
pub(super) struct Groups(Vec<Group>);

impl Groups {
    /// Adds some usage of a key to the group with this name.
    pub fn add(&mut self, name: &[u8], key: &[u8], usage: KeyUsage) {
        if let Some(group) = self.0.iter_mut().find(|group| group.name == name) {
            group.only_key.take_if(|only| only != key);
            group.usage += usage;
            return;
        }
        let remembered: usize = self
            .0
            .iter()
            .flat_map(|group| &group.only_key)
            .map(Vec::len)
            .sum();
        self.0.push(Group {
            name: name.to_vec(),
            only_key: (remembered < MAX_KEY_BYTES).then(|| key.to_vec()),
            usage,
        });
    }

    /// Removes the groups that contain neither this key nor any later one. The empty key closes all.
    pub fn close_before(&mut self, key: &[u8]) -> impl Iterator<Item = Group> {
        self.0.extract_if(.., |group| !key.starts_with(&group.name))
    }
}
