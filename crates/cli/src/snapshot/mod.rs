//! `quorate snapshot`: saves the state of a running member, looks into snapshots, and makes data directories
//! from them. `quorate import` makes one from a data directory of etcd or ZooKeeper.

pub mod args;
pub mod condition;
pub mod export;
mod file;
mod stale;
mod zookeeper;

use std::path::Path;

use quorate_backup::migrate::{DownloadError, Downloaded, receive_best_snapshot};
use quorate_backup::{Bump, Restored, Snapshot, SnapshotError, Summary};
use quorate_dir::layout::Layout;
use quorate_dir::operation::reservation;
use quorate_server::ServerConfig;

use crate::args::{Form, WriteOut};
use crate::client::etcdctl::text;
use crate::client::progress::{Done, Progress};
use crate::client::{Cluster, Failure};
use crate::flags::{Program, Values};
use crate::migrate::preflight::open_import;
use crate::program_name::{runs_as_etcd_tool, runs_as_etcdctl};
use crate::scratch::Scratch;
use crate::settings::Settings;
use crate::{block_on, output};
use args::{FounderArgs, ImportArgs, RestoreArgs, SaveArgs, SnapshotCommand, StatusArgs, VerifyArgs};

/// Runs a command.
pub fn run(command: SnapshotCommand) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Save(args) => block_on(save(args)),
        SnapshotCommand::Status(args) => status(&args),
        SnapshotCommand::Verify(args) => verify(&args),
        SnapshotCommand::Restore(args) => restore(args),
    }
}

async fn save(args: SaveArgs) -> Result<(), Failure> {
    let file = readable(&args.file);
    let cluster = Cluster::new(&args.client)?;
    let keys = args.key.read()?;
    let fetched = match &keys {
        None => fetch(&cluster, &args, &args.file).await,
        Some(keys) => {
            let scratch = Scratch::temporary()?;
            let copy = scratch.0.join("snapshot.db");
            let fetched = fetch(&cluster, &args, &copy).await;
            fetched.and_then(|fetched| file::encrypt(keys, &copy, &args.file).map(|()| fetched))
        }
    };
    let (Downloaded { summary, version }, reserved) = fetched.map_err(|failure| failure.or_in_etcdctl(5))?;
    if let Some(keys) = keys {
        eprintln!("The snapshot is encrypted with the key {}...", keys.id());
    }
    let text = match args.client.form() {
        Form::Etcdctl(_) if version.is_empty() => format!("Snapshot saved at {file}\n"),
        Form::Etcdctl(_) => format!("Snapshot saved at {file}\nServer version {version}\n"),
        Form::People | Form::Json => format!(
            "Saved revision {} with {}{} ({}) to {file}\n",
            summary.revision,
            output::counted(summary.keys - reserved, "key", "keys"),
            if reserved > 0 {
                " and ZooKeeper or Consul data"
            } else {
                ""
            },
            output::size(i64::try_from(summary.size).unwrap_or(i64::MAX)),
        ),
    };
    output::print(text.as_bytes());
    Ok(())
}

fn readable(path: &Path) -> String {
    output::readable(path.as_os_str().as_encoded_bytes())
}

/// Saves the state of a running member in a file, and shows the progress. Also returns its number of reserved keys.
async fn fetch(cluster: &Cluster, args: &SaveArgs, file: &Path) -> Result<(Downloaded, usize), Failure> {
    let mut progress = Progress::new();
    let mut show = |done, all| progress.show_bytes("saving", Done { done, all });
    let received = receive_best_snapshot(cluster.client(), file, &mut show).await;
    drop(progress);
    let failed = |error| match error {
        DownloadError::Request(error) => error.into(),
        error => Failure::refused(error.to_string()),
    };
    let received = received.map_err(failed)?;
    if received.is_stale {
        stale::check(args, received.downloaded.summary.revision)?;
    }
    let reserved = received.reserved_keys;
    Ok((received.keep().map_err(failed)?, reserved))
}

/// Opens a snapshot for a restore. With `skip_checksum` a wrong checksum is no error, as in etcd, but a
/// warning.
fn open(file: &Path, skip_checksum: bool) -> Result<Snapshot, SnapshotError> {
    let snapshot = Snapshot::open(file, skip_checksum)?;
    if skip_checksum {
        match Snapshot::open(file, false) {
            Ok(_) | Err(SnapshotError::NoChecksum(_)) => {}
            Err(error) => eprintln!("quorate: warning: {error}. Continuing because of --skip-hash-check"),
        }
    }
    Ok(snapshot)
}

fn status(args: &StatusArgs) -> Result<(), Failure> {
    let file = args.key.local(&args.file, Scratch::temporary)?;
    let found = Snapshot::open(&file.path, false)
        .or_else(|error| match error {
            SnapshotError::NoChecksum(_) => {
                eprintln!(
                    "quorate: warning: the snapshot has no checksum, so its integrity cannot be verified"
                );
                Snapshot::open(&file.path, true)
            }
            error => Err(error),
        })
        .and_then(|mut snapshot| snapshot.summary())
        .map_err(|error| Failure::refused(error.to_string()))?;
    let text = match args.form.form() {
        Form::Etcdctl(form) => etcdctls_status(&found, form)?,
        // As etcdutl prints it.
        Form::Json => format!(
            "{}\n",
            serde_json::json!({
                "hash": found.hash,
                "revision": found.revision,
                "totalKey": found.keys,
                "totalSize": found.size,
                "version": found.version,
            })
        ),
        Form::People => {
            let row = vec![
                format!("{:x}", found.hash),
                found.revision.to_string(),
                found.compacted.max(0).to_string(),
                found.keys.to_string(),
                output::size(i64::try_from(found.size).unwrap_or(i64::MAX)),
                found.version,
            ];
            let headings = ["HASH", "REVISION", "COMPACTED", "KEYS", "SIZE", "VERSION"];
            output::table(&headings, &[row], output::styled())
        }
    };
    output::print(text.as_bytes());
    Ok(())
}

/// What etcdctl 3.4 prints. It counts other rows of the database as keys, too.
fn etcdctls_status(found: &Summary, form: WriteOut) -> Result<String, Failure> {
    let (hash, revision, keys, size) = (found.hash, found.revision, found.keys, found.size);
    let table = || {
        let size = text::size(i64::try_from(size).unwrap_or(i64::MAX));
        let row = vec![format!("{hash:x}"), revision.to_string(), keys.to_string(), size];
        (&["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"][..], vec![row])
    };
    Ok(match form {
        WriteOut::Simple => text::rows(&table()),
        WriteOut::Table => text::bordered(&table()),
        WriteOut::Json => {
            format!("{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{keys},\"totalSize\":{size}}}\n")
        }
        WriteOut::Fields => {
            format!("\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {keys}\n\"Size\" : {size}\n")
        }
        WriteOut::Protobuf => {
            let text = "-w protobuf is not supported for snapshot status";
            return Err(Failure::usage(text).or_in_etcdctl(4));
        }
    })
}

fn verify(args: &VerifyArgs) -> Result<(), Failure> {
    let scratch = Scratch::temporary()?;
    let member = FounderArgs::scratch(scratch.0.join("data"));
    let file = args.key.local(&args.file, Scratch::temporary)?;
    let made = make(open(&file.path, args.skip_hash_check), &member, Bump::default())?;
    output::print(
        format!(
            "The snapshot can be restored: it gives revision {}.\n",
            made.revision
        )
        .as_bytes(),
    );
    Ok(())
}

fn restore(args: RestoreArgs) -> Result<(), Failure> {
    let dir = args.member.data_dir();
    if !args.condition.holds(&dir)? {
        return Ok(());
    }
    reservation::mark(&dir)?;
    let file = args.key.local(&args.file, || Scratch::in_data_dir(&dir))?;
    if args.wal_dir.is_some() {
        eprintln!("quorate: --wal-dir has no effect: the write-ahead log is stored in the data directory");
    }
    let mut source = open(&file.path, args.skip_hash_check);
    if let Ok(snapshot) = &mut source
        && file.was_encrypted
    {
        snapshot.mark_encrypted();
    }
    let made = make(source, &args.member, args.bump.into());
    let made = made.map_err(|failure| failure.or_in_etcdctl(1))?;
    report_bump(args.bump.into());
    print_restored(&args.member, made)
}

/// Explains the revision of a restored member, and how to get the history before it.
pub fn report_bump(bump: Bump) {
    if bump.revisions > 0 {
        eprintln!(
            "Raised the revision by {} and compacted the history, so that clients\n\
             notice the restore. To read the history, restore a copy with --bump-revision 0.",
            bump.revisions
        );
    }
}

/// `quorate import`
pub fn import(args: ImportArgs) -> Result<(), Failure> {
    let dir = args.member.data_dir();
    let directory = reservation::mark(&dir)
        .and_then(|()| reservation::check_restore(&dir))
        .err();
    let flags = config_of(&args.member).err();
    let of_member = flags.into_iter().chain(directory.map(Failure::from));
    if !args.from_zookeeper.is_empty() {
        return zookeeper::import(&args, of_member);
    }
    let source = open_import(&args, of_member)?;
    let made = make(Ok(source), &args.member, Bump::default())?;
    print_restored(&args.member, made)
}

/// Makes the data directory of a new cluster's member.
fn make(
    source: Result<Snapshot, SnapshotError>,
    member: &FounderArgs,
    bump: Bump,
) -> Result<Restored, Failure> {
    let refused = |error: SnapshotError| Failure::refused(error.to_string());
    let mut source = source.map_err(refused)?;
    reservation::check_restore(&member.data_dir())?;
    show_progress(&mut source);
    let made = source.restore(&config_of(member)?, bump).map_err(refused)?;
    for warning in source.warnings() {
        eprintln!("quorate: warning: {warning}");
    }
    Ok(made)
}

/// Shows how far the restore of this snapshot is.
pub fn show_progress(source: &mut Snapshot) {
    let mut progress = Progress::new();
    source.show_progress(move |done, all| progress.show("restoring", Some(Done { done, all })));
}

/// What the flags of a new member mean, read as `quorate serve` reads them.
pub fn config_of(args: &FounderArgs) -> Result<ServerConfig, Failure> {
    let data_dir = args.data_dir();
    let data_dir = data_dir
        .to_str()
        .ok_or_else(|| Failure::usage("--data-dir is not valid UTF-8"))?;
    let mut flags = vec![
        format!("--name={}", args.name),
        format!("--data-dir={data_dir}"),
        format!("--initial-cluster={}", args.initial_cluster),
        format!("--initial-cluster-token={}", args.initial_cluster_token),
    ];
    let own = &args.initial_advertise_peer_urls;
    flags.extend(
        own.iter()
            .map(|urls| format!("--initial-advertise-peer-urls={urls}")),
    );
    let values = Values::parse(flags, []).map_err(|error| Failure::usage(error.to_string()))?;
    let settings = Settings::new(&values, false).map_err(|error| Failure::usage(error.to_string()))?;
    // Runbooks move `member` out of a directory that etcd's tools have restored.
    let program = if runs_as_etcd_tool() {
        Program::Etcd
    } else {
        Program::Quorate
    };
    let mut config = settings.server;
    config.node.data_dir = Layout::of(&config.node.data_dir)?.node_dir(&config.node.data_dir, program)?;
    Ok(config)
}

/// Ends a restore that has succeeded: says what was made, and what comes next.
pub fn print_restored(args: &FounderArgs, made: Restored) -> Result<(), Failure> {
    print_next_steps(args, made, ' ', "...")
}

/// `separator` precedes the member's identity, and `more_flags` ends the command line that starts the member.
fn print_next_steps(
    args: &FounderArgs,
    made: Restored,
    separator: char,
    more_flags: &str,
) -> Result<(), Failure> {
    let (id, name, data_dir) = (config_of(args)?.node.id.0, &args.name, args.data_dir());
    reservation::unmark(&data_dir);
    quorate_dir::layout::guard::guard_against_etcd(&data_dir)?;
    let (shown, data_dir) = (readable(&data_dir), data_dir.display());
    let state = format!("{shown} now has revision {}", made.revision);
    let identity = format!("(member {id:x} of cluster {:x}).", made.cluster);
    let text = format!(
        "{state}{separator}{identity}\n\n\
         When every member's data directory is ready, start this member with:\n  \
         quorate serve --name {} --data-dir {} {more_flags}\n",
        output::shell_word(name),
        output::shell_word(&data_dir.to_string())
    );
    // etcdctl logs what it does, and prints nothing.
    match runs_as_etcdctl() {
        true => eprint!("{text}"),
        false => output::print(text.as_bytes()),
    }
    Ok(())
}
