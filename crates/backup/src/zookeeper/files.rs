//! Finds the snapshots and transaction logs in ZooKeeper's directories, and detects changes to them.

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use super::error::{SourceError, Warning};
use super::node::MAX_ZXID;

/// The subdirectory of `dataDir` and `dataLogDir` that holds the files.
const VERSION_DIR: &str = "version-2";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    Gzip,
    Snappy,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataFile {
    pub path: PathBuf,
    /// From the name: the first transaction of a log, or the last one applied when a snapshot was begun.
    pub zxid: i64,
    pub compression: Option<Compression>,
    length: u64,
    modified: Option<SystemTime>,
}

pub struct Files {
    /// Both lists are sorted by zxid.
    pub snapshots: Vec<DataFile>,
    pub logs: Vec<DataFile>,
    pub warnings: Vec<Warning>,
    snapshot_dir: PathBuf,
    log_dir: PathBuf,
}

impl Files {
    /// Each directory is either the one that zoo.cfg names, or its `version-2`.
    pub fn find(data_dir: &Path, log_dir: Option<&Path>) -> Result<Files, SourceError> {
        let mut warnings = Vec::new();
        let snapshot_dir = version_dir(data_dir);
        let snapshots = list(&snapshot_dir, "snapshot.", &mut warnings)?;
        let has_log_dir = log_dir.is_some();
        let log_dir = version_dir(log_dir.unwrap_or(data_dir));
        let logs = list(&log_dir, "log.", &mut warnings)?;
        let canonical = |dir| fs::canonicalize(dir).map_err(SourceError::io(dir));
        // ZooKeeper does not start in this state either, because either set could be the current one.
        let is_separate = canonical(&snapshot_dir)? != canonical(&log_dir)?;
        if is_separate && !list(&snapshot_dir, "log.", &mut Vec::new())?.is_empty() {
            return Err(SourceError::StrayLogs(snapshot_dir));
        }
        if logs.is_empty() {
            if snapshots.is_empty() {
                return Err(SourceError::NoData(snapshot_dir));
            }
            if !has_log_dir || is_separate {
                return Err(SourceError::NoLogs(log_dir));
            }
            warnings.push(Warning::NoLogs(log_dir.clone()));
        }
        Ok(Files {
            snapshots,
            logs,
            warnings,
            snapshot_dir,
            log_dir,
        })
    }

    /// The zxid at which the server's last epoch began. Clients can have seen it although no transaction has it.
    /// A standalone server has no epochs.
    pub fn epoch_start(&self) -> Result<i64, SourceError> {
        let path = self.snapshot_dir.join("currentEpoch");
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
            read => read.map_err(SourceError::io(&path))?,
        };
        let start = text
            .trim()
            .parse::<u32>()
            .ok()
            .map(|epoch| i64::from(epoch) << 32);
        start
            .filter(|start| (0..=MAX_ZXID).contains(start))
            .ok_or_else(|| SourceError::Io {
                path,
                source: io::Error::new(io::ErrorKind::InvalidData, "it does not contain an epoch number"),
            })
    }

    /// Fails if a file was added, removed or written since [`Files::find`]. ZooKeeper takes no lock that would
    /// show that it is running.
    pub fn check_unchanged(&self) -> Result<(), SourceError> {
        for (dir, prefix, known) in [
            (&self.snapshot_dir, "snapshot.", &self.snapshots),
            (&self.log_dir, "log.", &self.logs),
        ] {
            if list(dir, prefix, &mut Vec::new())? != *known {
                return Err(SourceError::Changed(dir.clone()));
            }
        }
        Ok(())
    }
}

fn version_dir(dir: &Path) -> PathBuf {
    Some(dir.join(VERSION_DIR))
        .filter(|inner| inner.is_dir())
        .unwrap_or_else(|| dir.to_owned())
}

fn list(dir: &Path, prefix: &str, warnings: &mut Vec<Warning>) -> Result<Vec<DataFile>, SourceError> {
    let mut paths: Vec<PathBuf> = fs::read_dir(dir)
        .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect())
        .map_err(SourceError::io(dir))?;
    paths.sort();
    let mut files = Vec::new();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(suffix) = name.strip_prefix(prefix) else {
            continue;
        };
        let parsed =
            parse_suffix(suffix).filter(|(_, compression)| prefix != "log." || compression.is_none());
        let Some((zxid, compression)) = parsed else {
            warnings.push(Warning::UnknownFile(path));
            continue;
        };
        let metadata = fs::metadata(&path).map_err(SourceError::io(&path))?;
        files.push(DataFile {
            path,
            zxid,
            compression,
            length: metadata.len(),
            modified: metadata.modified().ok(),
        });
    }
    files.sort_by_key(|file| file.zxid);
    Ok(files)
}

fn parse_suffix(suffix: &str) -> Option<(i64, Option<Compression>)> {
    let (digits, compression) = match suffix.split_once('.') {
        None => (suffix, None),
        Some((digits, "gz")) => (digits, Some(Compression::Gzip)),
        Some((digits, "snappy")) => (digits, Some(Compression::Snappy)),
        Some(_) => return None,
    };
    let zxid = i64::from_str_radix(digits, 16).ok()?;
    (0..=MAX_ZXID).contains(&zxid).then_some((zxid, compression))
}
