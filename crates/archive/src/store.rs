//! The few operations that the archive needs from a directory or an object store.

use bytes::Bytes;

use crate::{Cipher, Error, Extent};

/// An object in a listing.
#[derive(Clone, Debug)]
pub struct Object {
    /// Its path from the archive's root, with `/` as the separator.
    pub path: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, in milliseconds since 1970 by the store's own clock.
    pub modified: i64,
}

/// Where an archive is kept. An object appears whole or not at all. A write that fails may still take
/// effect, even much later, and there are no conditional writes.
pub trait Store {
    /// The names of the folders at the root.
    fn folders(&self) -> impl Future<Output = Result<Vec<String>, Error>>;

    /// All objects below a folder, in any order.
    fn list(&self, folder: &str) -> impl Future<Output = Result<Vec<Object>, Error>>;

    /// The content of an object, if it exists.
    fn get(&self, path: &str) -> impl Future<Output = Result<Option<Bytes>, Error>>;

    /// Creates or replaces an object, durably.
    fn put(&self, path: &str, content: Bytes) -> impl Future<Output = Result<(), Error>>;

    /// Whether an unencrypted snapshot can have this size. It lets a listing reveal a truncated one.
    fn is_snapshot_size(&self, bytes: u64) -> bool {
        bytes > 0
    }

    /// The keys, if the archive is to be encrypted. [`get`](Store::get) and [`put`](Store::put) do not use them, but
    /// [`Member::upload`](crate::Member::upload) must.
    fn cipher(&self) -> Option<&dyn Cipher> {
        None
    }

    /// Authenticates an encrypted snapshot, whose listing gives `bytes`. A store with a cipher must implement this.
    fn authenticate_snapshot(
        &self,
        path: &str,
        _bytes: u64,
        _extent: Extent,
    ) -> impl Future<Output = Result<(), Error>> {
        std::future::ready(Err(Error::NoKey(path.to_owned())))
    }

    /// Deletes objects, in any order. Missing ones are ignored.
    fn delete(&self, paths: Vec<String>) -> impl Future<Output = Result<(), Error>>;
}
