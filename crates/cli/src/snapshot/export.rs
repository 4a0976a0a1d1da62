//! `quorate export`: turns a snapshot's ZooKeeper tree into a data directory for ZooKeeper.

use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate::DirDisk;
use quorate_backup::zookeeper::{Exported, export};
use quorate_backup::{Bump, NodeConfigSource, Snapshot};
use quorate_kv::{Kv, Options};

use super::args::FounderArgs;
use super::config_of;
use crate::client::Failure;
use crate::output::{self, counted};
use crate::scratch::Scratch;

/// ZooKeeper's default `jute.maxbuffer`.
const MAX_BUFFER: usize = 0xf_ffff;

/// `quorate export`
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  quorate snapshot save backup.db
  quorate export backup.db --to-zookeeper /var/lib/zookeeper

Nodes keep their data, stats, ACLs and sequence numbers. Sessions and ephemeral
nodes are left out, so stop the clients first.")]
pub struct Args {
    /// Snapshot file to read
    file: PathBuf,
    /// ZooKeeper's dataDir, in which version-2 must not exist
    #[arg(long, value_name = "DIR")]
    to_zookeeper: PathBuf,
    #[command(flatten)]
    key: super::file::KeyArg,
}

fn failure(path: &Path, error: impl std::fmt::Display) -> Failure {
    Failure::refused(format!(
        "{}: {error}",
        output::readable(path.as_os_str().as_encoded_bytes())
    ))
}

/// Runs the command.
pub fn run(args: &Args) -> Result<(), Failure> {
    if args.to_zookeeper.ends_with("version-2") {
        return Err(Failure::usage(
            "give ZooKeeper's dataDir, which is the parent of version-2",
        ));
    }
    let target = args.to_zookeeper.join("version-2");
    if target.symlink_metadata().is_ok() {
        return Err(failure(
            &target,
            "it exists already; move it away, or export to another directory",
        ));
    }
    let file = args.key.local(&args.file, Scratch::temporary)?;
    let mut snapshot =
        Snapshot::open(&file.path, false).map_err(|error| Failure::refused(error.to_string()))?;
    fs::create_dir_all(&args.to_zookeeper).map_err(|error| failure(&args.to_zookeeper, error))?;
    let scratch = Scratch::in_directory(&args.to_zookeeper)?;
    let config = config_of(&FounderArgs::scratch(scratch.0.join("data")))?;
    let restored = snapshot
        .restore(&config, Bump::default())
        .map_err(|error| Failure::refused(error.to_string()))?;
    let exported = write(
        &config.node_config().data_dir,
        &scratch.0.join("version-2"),
        &args.to_zookeeper,
    );
    let exported = exported.map_err(|error| failure(&target, error))?;

    let mut text = format!(
        "Exported {} at zxid {:#x}.\n",
        counted(exported.nodes, "node", "nodes"),
        restored.revision
    );
    if exported.ephemerals > 0 {
        text += &format!(
            "Left out {}.\n",
            counted(exported.ephemerals, "ephemeral node", "ephemeral nodes")
        );
    }
    if exported.ttl_nodes > 0 {
        text += "The tree has TTL nodes: set extendedTypesEnabled=true in zoo.cfg.\n";
    }
    if exported.largest_bytes > MAX_BUFFER {
        text += &format!(
            "The tree has large nodes: set jute.maxbuffer above {}.\n",
            exported.largest_bytes
        );
    }
    output::print(text.as_bytes());
    Ok(())
}

/// The directory gets its name only when it is complete.
fn write(store: &Path, staged: &Path, data_dir: &Path) -> io::Result<Exported> {
    let kv = Kv::open(Arc::new(DirDisk::open(store)?), Options::default())?;
    fs::create_dir(staged)?;
    let mut file = BufWriter::new(File::create_new(
        staged.join(format!("snapshot.{:x}", kv.revision())),
    )?);
    let exported = export(&kv.read_view(), &mut file)?;
    file.into_inner()?.sync_all()?;
    File::open(staged)?.sync_all()?;
    fs::rename(staged, data_dir.join("version-2"))?;
    File::open(data_dir)?.sync_all()?;
    Ok(exported)
}
