//! `--refuse-empty-start`: keeps a member without data from bootstrapping a cluster whose data is in the backup.
//! The check writes nothing to the data directory and creates no backup directory, so the next start is refused
//! as well.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use quorate_backup::archive::{Archive, Place, redact, timelines_of_cluster};

use crate::flags::Values;
use crate::output::shell_word;
use crate::settings::Settings;

/// A member must not wait forever for a backup location that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Why a member without data does not start.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(
        "refusing to start empty: the data directory {dir} has no data, but the backup has timelines that may \
         be this cluster's: {ids}. If other members still have their data, start them first. Otherwise mount \
         the right volume, or choose a timeline with `quorate backup status --from {location}` and run \
         `quorate restore --from {location} --backup ID --at REVISION` with this member's --name, \
         --data-dir and --initial-cluster. To start an empty cluster, use another --backup-to or --refuse-empty-start=false",
        ids = .timelines.iter().map(|id| format!("{id:016x}")).collect::<Vec<_>>().join(", ")
    )]
    Saved {
        dir: String,
        location: String,
        timelines: Vec<u64>,
    },
    #[error(
        "refusing to start empty: this member has no data, and the backup directory {0} does not exist. If it \
         is on a share, mount that. If this is a new cluster, create the directory and let this user write to \
         it, or use --refuse-empty-start=false"
    )]
    NoDirectory(String),
    #[error(
        "refusing to start empty: cannot check whether the backup has data of this cluster: {0}. Make the \
         location in --backup-to available, or use --refuse-empty-start=false"
    )]
    Unchecked(String),
}

/// Why an initial member without data must not bootstrap a cluster, if the backup says so.
pub(super) async fn check(settings: &Settings, values: &Values) -> Option<String> {
    let backup = settings
        .server
        .backup
        .as_ref()
        .filter(|_| values.is_true("refuse-empty-start"))?;
    let url = values.get("backup-to");
    let (data_dir, is_strict) = (
        settings.server.node.data_dir.clone(),
        values.is_set("refuse-empty-start"),
    );
    let is_new = move |path: &Path| is_new(path, &data_dir, is_strict);
    let refusal = match timelines(&backup.place, settings.server.node.cluster, is_new).await {
        Ok(timelines) if timelines.is_empty() => return None,
        Ok(timelines) => Refusal::Saved {
            dir: values.get("data-dir").to_owned(),
            location: shell_word(&redact(url)).to_string(),
            timelines,
        },
        Err(refusal) => refusal,
    };
    Some(refusal.to_string())
}

async fn timelines(
    place: &Place,
    cluster: u64,
    is_new: impl FnOnce(&Path) -> io::Result<bool> + Send + 'static,
) -> Result<Vec<u64>, Refusal> {
    let place = place.clone();
    let search = async {
        let opened = tokio::task::spawn_blocking(move || open(&place, is_new)).await;
        match opened.map_err(unchecked)?? {
            Some(archive) => timelines_of_cluster(&archive, cluster).await.map_err(unchecked),
            None => Ok(Vec::new()),
        }
    };
    tokio::time::timeout(TIMEOUT, search).await.map_err(unchecked)?
}

/// `None` if the archive has yet to be created.
fn open(place: &Place, is_new: impl FnOnce(&Path) -> io::Result<bool>) -> Result<Option<Archive>, Refusal> {
    if let Some(path) = place.directory() {
        // Another initial member may create the directory at any moment, so its absence is checked last.
        let is_new = is_new(path);
        if !path.try_exists().map_err(unchecked)? {
            if is_new.map_err(unchecked)? {
                return Ok(None);
            }
            return Err(Refusal::NoDirectory(
                shell_word(&redact(&path.to_string_lossy())).to_string(),
            ));
        }
    }
    place.open_existing().map(Some).map_err(unchecked)
}

/// Whether a missing directory is a new location, rather than one on a share that is not mounted. An unused mount
/// point is an empty directory. It may have stray files, so an operator who `is_strict` accepts only a mounted volume.
fn is_new(path: &Path, data_dir: &Path, is_strict: bool) -> io::Result<bool> {
    let path = std::path::absolute(path)?;
    let nearest = path.ancestors().find(|it| it.symlink_metadata().is_ok());
    // A dangling link leads to a share that is absent.
    let Some(nearest) = nearest.filter(|it| it.is_dir()) else {
        return Ok(false);
    };
    // A first installation on a new volume, where a container has no shell to create the directory.
    if is_mount_point(nearest) {
        return Ok(!is_strict || path.parent() == Some(nearest));
    }
    // A host that has been rebuilt may lack the mount point too.
    if path.parent() != Some(nearest) || nearest.parent().is_none() {
        return Ok(false);
    }
    let will_have_data = std::path::absolute(data_dir)?.starts_with(nearest);
    Ok(!is_strict && (will_have_data || fs::read_dir(nearest)?.next().is_some()))
}

/// False for the root, and for a bind mount within one file system.
fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|it| it.dev());
    matches!((device(path), device(&path.join(".."))), (Ok(own), Ok(above)) if own != above)
}

fn unchecked(error: impl std::error::Error) -> Refusal {
    Refusal::Unchecked(redact(&error.to_string()))
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;

    #[test]
    fn a_directory_that_another_member_creates_during_the_check_is_opened() {
        let dir = TempDir::new();
        let place = Place::new(dir.0.join("archive").to_str().unwrap()).unwrap();
        let opened = open(&place, |path| {
            fs::create_dir(path)?;
            is_new(path, &dir.0.join("data"), false)
        });
        assert!(opened.unwrap().is_some());
    }
}
