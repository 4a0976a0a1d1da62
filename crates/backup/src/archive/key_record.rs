//! A member's durable record that its cluster's backup is encrypted. It outlasts the key setting and the archive.
//!
//! A member makes the record when it starts with a key, is restored from an encrypted timeline, or hears of a key
//! from another member. Only `--backup-unencrypted` deletes it. The file's existence is the fact; its content, the
//! ID of a key, only serves messages. Releases up to 0.3.0 ignore the file.

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

use quorate::Disk;
use quorate_base::disk::replace_file;
use tokio::sync::Notify;

use super::objects::Place;

const FILE: &str = "backup-encrypted";
/// Precedes the key ID in the answer of a member that has the record, but no key.
pub(super) const RECORDED: &str = "recorded ";
const MAX_ID_BYTES: usize = 64;

/// See the module.
#[derive(Debug)]
pub(super) struct KeyRecord {
    /// The ID of the key with which this member encrypts.
    in_use: Option<String>,
    is_encryption_off: bool,
    state: Mutex<State>,
    learned: Notify,
}

#[derive(Debug, Default)]
struct State {
    key: Option<String>,
    /// What the file has.
    saved: Option<String>,
}

impl KeyRecord {
    pub fn new(place: &Place) -> KeyRecord {
        KeyRecord {
            in_use: place.key_in_use().map(str::to_owned),
            is_encryption_off: place.is_encryption_off(),
            state: Mutex::default(),
            learned: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the file, and applies the member's settings to the record.
    pub fn load(&self, disk: &dyn Disk) {
        let saved = read(disk);
        let mut state = self.state();
        if !self.is_encryption_off {
            state.key = self.in_use.clone().or(state.key.take()).or(saved.clone());
        }
        state.saved = saved;
    }

    /// The ID of the key with which this member encrypts.
    pub fn in_use(&self) -> Option<&str> {
        self.in_use.as_deref()
    }

    /// The ID of the recorded key.
    pub fn key(&self) -> Option<String> {
        self.state().key.clone()
    }

    /// What this member tells the others. Empty if it has no objection to clear text.
    pub fn answer(&self) -> String {
        let recorded = || self.key().map(|key| format!("{RECORDED}{key}"));
        self.in_use.clone().or_else(recorded).unwrap_or_default()
    }

    /// Whether another member's answer could change the record.
    pub fn can_learn(&self) -> bool {
        !self.is_encryption_off && self.key().is_none()
    }

    /// Takes note of another member's [answer](KeyRecord::answer).
    pub fn learn(&self, answer: &str) {
        if !answer.is_empty() && self.can_learn() {
            self.state().key = Some(key_id(answer.trim_start_matches(RECORDED).as_bytes()));
            self.learned.notify_one();
        }
    }

    /// Waits until an answer has changed the record.
    pub async fn learned(&self) {
        self.learned.notified().await;
    }

    /// Whether the file is up to date.
    pub fn is_saved(&self) -> bool {
        let state = self.state();
        state.key == state.saved
    }

    /// Brings the file up to date.
    pub fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        if self.is_saved() {
            return Ok(());
        }
        let key = self.key();
        match &key {
            Some(key) => write(disk, key)?,
            None => match disk.remove(FILE) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => disk.sync_dir()?,
            },
        }
        self.state().saved = key;
        Ok(())
    }
}

/// Records in a data directory that the backup is encrypted with this key.
pub(super) fn write(disk: &dyn Disk, key: &str) -> io::Result<()> {
    replace_file(disk, FILE, &format!("{FILE}.new"), format!("{key}\n").as_bytes())
}

/// A file that is damaged or unreadable still counts.
fn read(disk: &dyn Disk) -> Option<String> {
    let content = disk.open(FILE, false).and_then(|file| {
        let mut bytes = vec![0; file.len()?.min(MAX_ID_BYTES as u64) as usize];
        file.read_at(0, &mut bytes).map(|()| bytes)
    });
    match content {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        content => Some(key_id(&content.unwrap_or_default())),
    }
}

/// Keeps damaged bytes out of messages.
fn key_id(bytes: &[u8]) -> String {
    let id = bytes.iter().take(MAX_ID_BYTES);
    let id = id.take_while(|byte| byte.is_ascii_alphanumeric());
    id.copied().map(char::from).collect()
}
