//! The rules for encrypted archives. The store's [`Cipher`] does the cryptography.
//!
//! A timeline has one key or none, and its manifest says which. A writer with another key starts a new timeline, so
//! the old key is needed only until the old timeline has expired.
//!
//! A missing key never turns encryption off. A writer does not write clear text while the archive has a timeline that
//! it cannot decrypt, while another member encrypts, or while the cluster or a member has recorded that the backup is
//! encrypted.

use bytes::Bytes;

use crate::manifest::{Head, Manifest};
use crate::{Error, Member, Store, names};

/// Every encrypted object begins with this, and no other object does.
pub const ENCRYPTED_PREFIX: &[u8] = b"age-encryption.org/";

/// Encrypts objects, and authenticates them together with their paths.
pub trait Cipher: Sync {
    /// The ID of the key that encrypts.
    fn key(&self) -> &str;

    /// False if the operator has turned encryption off. The cipher then only decrypts earlier timelines.
    fn encrypts(&self) -> bool {
        true
    }

    /// Whether a restore may use objects that are not encrypted, and so not authenticated.
    fn accepts_unencrypted(&self) -> bool;

    /// The encrypted form of an object.
    fn encrypt(&self, path: &str, content: &[u8]) -> Bytes;

    /// The content of an object that was encrypted for this path.
    ///
    /// # Errors
    /// For any other bytes.
    fn decrypt(&self, path: &str, object: &[u8]) -> Result<Bytes, Rejection>;
}

/// Why an object is not authentic. The text follows the object's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// It is in clear text.
    #[error("is not encrypted, so it cannot be authenticated")]
    Unencrypted,
    /// It names a key that is not at hand.
    #[error("needs the key {0}..., which --backup-key-file does not provide")]
    Key(String),
    /// It is authentic, but was written under another path.
    #[error("was written under another name")]
    Renamed,
    /// It was changed, or not written by Quorate with a secret key.
    #[error("fails authentication: it was modified, truncated or not written by Quorate")]
    Modified,
}

impl Rejection {
    /// The error for the object at `path`.
    pub fn of(self, path: &str) -> Error {
        let path = path.to_owned();
        Error::NotAuthentic { path, reason: self }
    }
}

/// How much of a snapshot to authenticate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Its header, and whether a whole snapshot can have its size.
    Header,
    /// All of it.
    Whole,
}

/// The ID of the key with which a store encrypts. Empty if it does not.
pub(crate) fn key(store: &impl Store) -> &str {
    for_writing(store).map_or("", Cipher::key)
}

/// The cipher for new objects.
pub(crate) fn for_writing(store: &impl Store) -> Option<&dyn Cipher> {
    store.cipher().filter(|cipher| cipher.encrypts())
}

/// Refuses clear text while another member encrypts, or the backup is recorded as encrypted. The
/// archive cannot show that if it is new, was emptied or is not shared.
pub(crate) fn check_members(store: &impl Store, member: &impl Member) -> Result<(), Error> {
    if for_writing(store).is_some() {
        return Ok(());
    }
    match (member.encrypting_peer(), member.encryption_record_holder()) {
        (Some((member, key)), _) => Err(Error::PeerEncrypts { member, key }),
        (None, Some(holder)) => Err(Error::WasEncrypted { holder }),
        (None, None) => Ok(()),
    }
}

/// Keeps a writer without keys from overlooking an encrypted timeline whose manifest is lost.
pub(crate) async fn check_orphan(store: &impl Store, timeline: u64) -> Result<(), Error> {
    if store.cipher().is_some() {
        return Ok(());
    }
    match Head::find(store, timeline).await {
        // It may be another user's timeline of format 1.
        Ok(_) | Err(Error::Denied(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) async fn write(store: &impl Store, path: &str, content: Bytes) -> Result<(), Error> {
    let encrypted = for_writing(store).map(|cipher| cipher.encrypt(path, &content));
    store.put(path, encrypted.unwrap_or(content)).await
}

/// Reads an object other than a manifest or a snapshot. Clear text passes only in a timeline without a key, and only
/// with `accepts_unencrypted`.
pub(crate) async fn read(
    store: &impl Store,
    timeline: u64,
    path: &str,
    accepts_unencrypted: bool,
) -> Result<Option<Bytes>, Error> {
    let Some(object) = store.get(path).await? else {
        return Ok(None);
    };
    match (store.cipher(), object.starts_with(ENCRYPTED_PREFIX)) {
        (None, false) => Ok(Some(object)),
        (None, true) => Err(Error::NoKey(names::folder(timeline))),
        (Some(cipher), true) => cipher.decrypt(path, &object).map(Some).map_err(|it| it.of(path)),
        (Some(_), false) if accepts_unencrypted && !has_key(store, timeline).await? => Ok(Some(object)),
        (Some(_), false) => Err(Rejection::Unencrypted.of(path)),
    }
}

async fn has_key(store: &impl Store, timeline: u64) -> Result<bool, Error> {
    match Manifest::read(store, timeline).await {
        Ok(manifest) => Ok(manifest.is_some_and(|it| !it.key.is_empty())),
        Err(Error::Damaged(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests;
