//! A page of history in bounded memory. It keeps the newest revisions of those that it is given, and condenses
//! the many changes of a large revision into one.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_admin::Millis;
use quorate_admin::history::{AclChange, Change, Deletion, History};

use quorate_kv::Edit;

use crate::diagnostics::objects::acl_text;
use crate::records::journal::cause::common_length;

/// More puts, or more deletes, in one revision become one change.
const MAX_LISTED: usize = 10;
/// A page ends early when its keys have this many bytes.
const MAX_KEY_BYTES: usize = 1 << 20;

/// The puts or the deletes of one revision.
#[derive(Debug, Default)]
struct Group(Vec<Change>);

impl Group {
    fn add(&mut self, revision: i64, key: &[u8], value_len: Option<usize>) {
        if self.0.len() == MAX_LISTED {
            let others = self.0.split_off(1);
            others
                .iter()
                .for_each(|other| self.merge(&other.key, other.value_bytes));
        }
        let value_bytes = value_len.unwrap_or(0) as u64;
        if self.0.first().is_some_and(|first| first.count > 1) {
            return self.merge(key, value_bytes);
        }
        self.0.push(Change {
            revision,
            deleted: value_len.is_none(),
            key: Bytes::copy_from_slice(key).into(),
            count: 1,
            value_bytes,
            ..Change::default()
        });
    }

    fn merge(&mut self, key: &[u8], value_bytes: u64) {
        let all = &mut self.0[0];
        let length = common_length(&all.key, key);
        if length < all.key.len() {
            all.key = Bytes::copy_from_slice(&key[..length]).into();
        }
        all.count += 1;
        all.value_bytes += value_bytes;
    }
}

#[derive(Debug, Default)]
struct Revision {
    number: i64,
    /// The puts, then the deletes.
    groups: [Group; 2],
    deletion: Option<Deletion>,
    acls: Vec<AclChange>,
}

impl Revision {
    fn key_bytes(&self) -> usize {
        let changes = self.groups.iter().flat_map(|group| &group.0);
        let acls = self.acls.iter().map(|change| change.key.len() + change.acl.len());
        changes.map(|change| change.key.len()).chain(acls).sum()
    }
}

/// The newest changes of some range of revisions.
#[derive(Debug)]
pub struct Page {
    limit: usize,
    /// Oldest first.
    revisions: VecDeque<Revision>,
    key_bytes: usize,
    /// Whether older revisions were left out.
    has_more: bool,
}

impl Page {
    pub(super) fn new(limit: usize) -> Page {
        Page {
            limit,
            revisions: VecDeque::new(),
            key_bytes: 0,
            has_more: false,
        }
    }

    /// Adds a change that is not older than any on the page.
    pub(super) fn add(&mut self, number: i64, key: &[u8], value_len: Option<usize>) {
        self.change(number, |last| {
            last.groups[usize::from(value_len.is_none())].add(number, key, value_len)
        });
    }

    /// Adds the new ACL of such a change, if it has one.
    pub(super) fn add_acl(&mut self, key: &[u8], edit: &Edit) {
        let Some(acl) = &edit.acl else { return };
        let change = AclChange {
            revision: edit.revision,
            key: Bytes::copy_from_slice(key).into(),
            acl: acl_text(acl),
            with_data: edit.is_of_value,
        };
        self.change(edit.revision, |last| {
            last.acls.extend((last.acls.len() < MAX_LISTED).then_some(change))
        });
    }

    fn change(&mut self, number: i64, change: impl FnOnce(&mut Revision)) {
        if self.revisions.back().is_none_or(|last| last.number != number) {
            self.revisions.push_back(Revision {
                number,
                ..Revision::default()
            });
        }
        let last = self.revisions.back_mut().expect("it was just added");
        self.key_bytes -= last.key_bytes();
        change(last);
        self.key_bytes += last.key_bytes();
        self.trim();
    }

    /// Adds the page of the revisions that follow this page's.
    pub fn append(&mut self, newer: Page) {
        if newer.has_more {
            *self = newer;
            return;
        }
        self.revisions.extend(newer.revisions);
        self.key_bytes += newer.key_bytes;
        self.trim();
    }

    /// Adds the page of the revisions that precede this page's.
    pub fn prepend(&mut self, older: Page) {
        let newer = std::mem::replace(self, older);
        self.append(newer);
    }

    fn trim(&mut self) {
        while self.revisions.len() > self.limit
            || (self.key_bytes > MAX_KEY_BYTES && self.revisions.len() > 1)
        {
            let oldest = self.revisions.pop_front().expect("there are several");
            self.key_bytes -= oldest.key_bytes();
            self.has_more = true;
        }
    }

    /// Whether older changes were left out.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Sets the time and the user of each revision.
    pub fn describe(&mut self, describe: impl Fn(i64) -> (Option<Millis>, Option<String>)) {
        for revision in &mut self.revisions {
            let (time, user) = describe(revision.number);
            for change in revision.groups.iter_mut().flat_map(|group| &mut group.0) {
                (change.time, change.user) = (time, user.clone());
            }
        }
    }

    /// Sets who or what deleted the keys of each revision that has deletes.
    pub fn describe_deletes(&mut self, describe: impl Fn(i64) -> Option<Deletion>) {
        let has_deletes = |revision: &&mut Revision| !revision.groups[1].0.is_empty();
        for revision in self.revisions.iter_mut().filter(has_deletes) {
            revision.deletion = describe(revision.number);
        }
    }

    /// Adds the changes and what is known about their deletes to a response.
    pub fn complete(mut self, mut history: History) -> History {
        history.acls = self
            .revisions
            .iter_mut()
            .rev()
            .flat_map(|revision| revision.acls.drain(..))
            .collect();
        let newest_first = self.revisions.iter_mut().rev();
        history.deletions = newest_first
            .filter_map(|revision| revision.deletion.take())
            .collect();
        (history.changes, history.next) = self.into_changes();
        history
    }

    /// The changes, newest first, and the revision before which the next page begins.
    pub(crate) fn into_changes(self) -> (Vec<Change>, Option<i64>) {
        let oldest = self.revisions.front().map(|oldest| oldest.number);
        let groups = self
            .revisions
            .into_iter()
            .rev()
            .flat_map(|revision| revision.groups);
        (
            groups.flat_map(|group| group.0).collect(),
            oldest.filter(|_| self.has_more),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_changes_of_a_revision_become_one() {
        let mut page = Page::new(2);
        page.add(1, b"old", Some(1));
        (0..10).for_each(|n| page.add(2, format!("/a/{n}").as_bytes(), Some(2)));
        (0..1000).for_each(|n| page.add(3, format!("/a/{n}").as_bytes(), None));
        (0..11).for_each(|n| page.add(3, format!("/b/x{n}").as_bytes(), Some(3)));
        let (changes, next) = page.into_changes();
        let brief = |it: &Change| (it.revision, it.key.to_vec(), it.count, it.value_bytes);
        assert_eq!(brief(&changes[0]), (3, b"/b/x".to_vec(), 11, 33));
        assert_eq!(brief(&changes[1]), (3, b"/a/".to_vec(), 1000, 0));
        assert_eq!((changes.len(), next), (12, Some(2)));
    }

    #[test]
    fn long_keys_end_a_page_early() {
        let mut page = Page::new(1000);
        (1..=5).for_each(|revision| page.add(revision, &vec![b'k'; MAX_KEY_BYTES / 2], None));
        let (changes, next) = page.into_changes();
        assert_eq!((changes.len(), next), (2, Some(4)));
    }
}
