//! Why a server or a command does not use a data directory. The command line adds the flags that help.

use std::io;
use std::path::{Path, PathBuf};

use crate::StartError;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DirError {
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error(transparent)]
    Node(#[from] StartError),
    #[error("the data directory {} is in use by another process", .0.display())]
    InUse(PathBuf),
    #[error(
        "the data in {} is complete, but the entry that keeps etcd from starting empty there cannot be created: \
         {source}. The server tries again at each start",
        dir.display()
    )]
    Unguarded { dir: PathBuf, source: io::Error },
    #[error("{} is a symbolic link", .0.display())]
    Link(PathBuf),
    #[error(
        "the data directory {} contains the data of two members: Quorate's files at the top level, \
         and member/ (for example from a restore with etcd's tools). To use member/, move it into an \
         empty data directory. To use the top-level files, move member/ away",
        dir.display()
    )]
    FlatAndMember { dir: PathBuf },
    #[error(
        "the data directory contains the data of two members, {} and {} (for example because member/ \
         was copied or moved onto an existing one, or etcd was started here); move the unwanted one away, or replace member/ \
         as a whole",
        data.display(),
        other.display()
    )]
    TwoMembers { data: PathBuf, other: PathBuf },
    #[error(
        "a layout change of the data directory {} was interrupted; start the server to complete it",
        .0.display()
    )]
    Interrupted(PathBuf),
    #[error(
        "the data directory {} contains an incomplete restore or import; run that command again",
        .0.display()
    )]
    Unfinished(PathBuf),
    #[error(
        "the data directory {} is reserved by an incomplete restore, import or migration; run that command \
         again. To start without its data, delete {}",
        dir.display(),
        evidence.display()
    )]
    Pending { dir: PathBuf, evidence: PathBuf },
    #[error("cannot convert the etcd data in the data directory: {0}")]
    Convert(Box<dyn std::error::Error + Send + Sync>),
    #[error("the data directory {} contains etcd data", dir.display())]
    Etcd { dir: PathBuf, found: PathBuf },
    #[error(
        "this member would start empty beside etcd's data in {}. To keep that data, migrate it to other volumes \
         (see \"Replace Bitnami's etcd\" in the manual) or use `quorate import`. To start without it, rename \
         that directory or use another volume",
        .0.display()
    )]
    BesideEtcd(PathBuf),
    #[error("the data directory {} contains the data of several etcd members; specify one of {names}", dir.display())]
    SeveralEtcds { dir: PathBuf, names: String },
    #[error(
        "the data directory {} contains unrelated files ({names}); use a dedicated directory",
        dir.display()
    )]
    Foreign { dir: PathBuf, names: String },
    #[error(
        "the data directory {} contains no member data, but {} does",
        dir.display(),
        data.display()
    )]
    WrongLevel {
        dir: PathBuf,
        data: PathBuf,
        meant: PathBuf,
    },
    #[error("cannot create a cluster in {}: it already contains member data; move it aside or choose another --data-dir", .0.display())]
    Occupied(PathBuf),
    #[error("cannot create a cluster in {}: the directory is not empty", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "cannot create a cluster in {}: the directory is not empty. Move its files away and run this command \
         again. Until then, {} keeps servers from starting empty there; delete that file if the path was wrong",
        dir.display(),
        marker.display()
    )]
    NotEmptyAndMarked { dir: PathBuf, marker: PathBuf },
}

impl DirError {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirError {
        let path = path.to_owned();
        move |source| DirError::Io { action, path, source }
    }
}
