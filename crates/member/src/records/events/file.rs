//! The file `events` in the data directory: one JSON object, replaced as a whole. The member works without it,
//! so every failure here is only a warning.

use std::io;
use std::path::Path;

use quorate::DirDisk;
use quorate_base::Disk;
use quorate_base::disk::replace_file;
use serde::{Deserialize, Serialize};

use super::Record;

const NAME: &str = "events";
const STAGING: &str = "events.new";
const VERSION: u32 = 1;
/// No valid file is larger.
const MAX_BYTES: u64 = 4 << 20;

/// How the run that wrote the file has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Exit {
    /// It was still running. Found at a start, this means that it was killed or has crashed.
    #[default]
    Running,
    Clean,
    Failed,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Contents {
    version: u32,
    pub cluster: u64,
    pub exit: Exit,
    pub records: Vec<Record>,
}

impl Contents {
    pub fn new(cluster: u64, exit: Exit, records: Vec<Record>) -> Contents {
        Contents {
            version: VERSION,
            cluster,
            exit,
            records,
        }
    }
}

#[derive(Debug)]
pub(super) struct EventFile {
    disk: DirDisk,
    /// The last write failed, and a warning was logged.
    failing: bool,
}

impl EventFile {
    pub fn open(dir: &Path) -> io::Result<EventFile> {
        let disk = DirDisk::open(dir)?;
        Ok(EventFile { disk, failing: false })
    }

    /// What the previous run has saved, if anything.
    pub fn load(&self) -> Option<Contents> {
        match self.read() {
            Ok(contents) => Some(contents),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, file = NAME, "cannot read the event log: starting a new one");
                None
            }
        }
    }

    fn read(&self) -> io::Result<Contents> {
        let file = self.disk.open(NAME, false)?;
        let len = file.len()?;
        if len > MAX_BYTES {
            return Err(io::Error::other("the file is too large"));
        }
        let mut json = vec![0; len as usize];
        file.read_at(0, &mut json)?;
        let contents: Contents = serde_json::from_slice(&json)?;
        if contents.version != VERSION {
            return Err(io::Error::other(format!("unknown version {}", contents.version)));
        }
        Ok(contents)
    }

    pub fn save(&mut self, contents: &Contents) {
        let json = serde_json::to_vec(contents).expect("events are valid JSON");
        let saved = replace_file(&self.disk, NAME, STAGING, &json);
        let was_failing = std::mem::replace(&mut self.failing, saved.is_err());
        if let Err(error) = saved {
            // On a full disk, the Raft log needs the space. The file may not have been created.
            let _ = self.disk.remove(STAGING);
            if !was_failing {
                tracing::warn!(%error, file = NAME, "cannot save the event log: keeping it in memory");
            }
        }
    }
}
