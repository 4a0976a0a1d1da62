//! etcd's `--enable-log-rotation`: when a log file is full, it gets the time as a suffix, and old files are deleted.

use std::cmp::Ordering;
use std::fmt;
use std::io;
use std::path::Path;

use chrono::{Days, Local, NaiveDateTime, SubsecRound, Utc};
use file_rotate::compression::Compression;
use file_rotate::suffix::{Representation, SuffixScheme};
use file_rotate::{ContentLimit, FileRotate};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::flags::Values;

const DEFAULT_MEBIBYTES: u32 = 100;
const SUFFIX: &str = "%Y-%m-%dT%H-%M-%S%.6f";

/// The value of `--log-rotation-config-json`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Rotation {
    /// In MiB; 0 is the default.
    maxsize: u32,
    /// In days; 0 is no limit.
    maxage: u32,
    /// 0 is no limit.
    maxbackups: usize,
    localtime: bool,
    compress: bool,
    /// etcd replaces this with the path in `--log-outputs`.
    #[serde(rename = "filename")]
    _filename: IgnoredAny,
}

impl Rotation {
    /// Returns `None` if rotation is off. An error names the flag.
    pub fn of(values: &Values) -> Result<Option<Rotation>, String> {
        let parse = || Rotation::parse(values.get("log-rotation-config-json"));
        let parsed = values.is_true("enable-log-rotation").then(parse).transpose();
        parsed.map_err(|error| format!("--log-rotation-config-json is invalid: {error}"))
    }

    /// etcd ignores the case of the keys.
    pub fn parse(json: &str) -> serde_json::Result<Rotation> {
        serde_json::from_str(&json.to_ascii_lowercase())
    }

    /// Whether a line belongs in a new file.
    pub fn is_due(self, file_bytes: u64, line_bytes: usize) -> bool {
        let mebibytes = if self.maxsize == 0 {
            DEFAULT_MEBIBYTES
        } else {
            self.maxsize
        };
        file_bytes > 0 && file_bytes + line_bytes as u64 > u64::from(mebibytes) << 20
    }

    /// Renames the file, and deletes or compresses the older ones.
    pub fn rotate(self, path: &Path) -> io::Result<()> {
        // The library panics if it cannot list the directory.
        path.parent().map(Path::read_dir).transpose()?;
        let compression = if self.compress {
            Compression::OnRotate(0)
        } else {
            Compression::None
        };
        FileRotate::new(path, self, ContentLimit::None, compression, None).rotate()
    }

    fn now(self) -> NaiveDateTime {
        let now = if self.localtime {
            Local::now().naive_local()
        } else {
            Utc::now().naive_utc()
        };
        now.trunc_subsecs(6)
    }
}

/// The library's own schemes limit either the age or the number, and use only local time.
impl SuffixScheme for Rotation {
    type Repr = RotatedAt;

    fn rotate_file(
        &mut self,
        _: &Path,
        _: Option<&RotatedAt>,
        _: &Option<RotatedAt>,
    ) -> io::Result<RotatedAt> {
        Ok(RotatedAt(self.now()))
    }

    fn parse(&self, suffix: &str) -> Option<RotatedAt> {
        let parsed = NaiveDateTime::parse_from_str(suffix, SUFFIX).map(RotatedAt);
        parsed.ok().filter(|it| it.to_string() == suffix)
    }

    fn too_old(&self, RotatedAt(time): &RotatedAt, newer_files: usize) -> bool {
        let expiry = time.checked_add_days(Days::new(self.maxage.into()));
        let has_expired = self.maxage > 0 && expiry.is_some_and(|expiry| expiry < self.now());
        has_expired || (self.maxbackups > 0 && newer_files >= self.maxbackups)
    }
}

/// The suffix of a rotated file. The library needs the newest to sort first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RotatedAt(NaiveDateTime);

impl Representation for RotatedAt {}

impl Ord for RotatedAt {
    fn cmp(&self, other: &Self) -> Ordering {
        other.0.cmp(&self.0)
    }
}

impl PartialOrd for RotatedAt {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for RotatedAt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.format(SUFFIX))
    }
}
