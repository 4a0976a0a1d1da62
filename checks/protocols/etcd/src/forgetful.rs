//! The crashing disk of `quorate-test-disk` as a FUSE file system, for real processes.
//!
//! Reads and writes bypass the page cache, so all that the kernel knows is here. A sync takes a few
//! milliseconds, as on a real disk, so that power fails while something is under way.
//!
//! The program is told on its standard input: `off` is the moment at which power fails; from then on every
//! request fails, and so do syncs under way. `on` brings it back, and says how many sectors that were not
//! synced survived and how many there were, and the same of names; `on 0` lets none survive. Whoever had
//! files open must be dead by then. The end of the input unmounts.

use std::ffi::OsStr;
use std::io::BufRead;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, MountOption, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};
use quorate_test_disk::rng::Rng;
use quorate_test_disk::{Crash, Drive, Inode, Keep, Names, Order, SECTOR};

use crate::Result;
use crate::options::Options;

/// Nothing that the kernel is told stays true.
const TTL: Duration = Duration::ZERO;
const FIRST: Generation = Generation(0);
/// Sectors that `statfs` says are free.
const PLENTY: u64 = 1 << 24;
/// The longest that a sync takes.
const SYNC_MICROS: u64 = 6000;

/// Mounts one and serves it until the end of the input.
pub fn run(arguments: &[String]) -> Result {
    let options = Options::parse(arguments)?;
    let mut drive = Drive::default();
    assert_eq!(INodeNo(drive.add_dir(Names::new())), INodeNo::ROOT);
    let mounted = Mounted(Arc::new(Mutex::new(Disk {
        drive,
        rng: Rng::new(options.seed),
        powered: true,
    })));
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName("forgetful".into())];
    // A slow sync of one file keeps nobody from the others.
    config.n_threads = Some(4);
    let session = fuser::spawn_mount(mounted.clone(), &options.endpoints[0], &config)?;
    println!("mounted");
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        let disk = &mut *mounted.disk();
        let mut crash = match line.as_str() {
            "off" => {
                disk.powered = false;
                println!("off");
                continue;
            }
            "on" => Crash::draw(5, &mut disk.rng),
            "on 0" => Crash::Random(Keep::Nothing, &mut disk.rng),
            _ => return Err(format!("what is {line:?}").into()),
        };
        let names = disk.drive.crash_dirs(Order::Any, &mut crash);
        let sectors = disk.drive.crash_files(&mut crash);
        disk.powered = true;
        let counts = [sectors, names].map(|it| format!("{} {}", it.kept, it.kept + it.lost));
        println!("{}", counts.join(" "));
    }
    session.umount_and_join()?;
    Ok(())
}

struct Disk {
    drive: Drive,
    rng: Rng,
    powered: bool,
}

/// The disk as the kernel sees it.
#[derive(Clone)]
struct Mounted(Arc<Mutex<Disk>>);

/// What the kernel is told of a file or directory.
fn attributes(drive: &Drive, number: Inode) -> FileAttr {
    let (kind, size, perm) = match drive.files.get(&number) {
        Some(file) => (FileType::RegularFile, file.len() as u64, 0o600),
        None => (FileType::Directory, 0, 0o700),
    };
    FileAttr {
        ino: INodeNo(number),
        size,
        blocks: size.div_ceil(SECTOR as u64),
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl Mounted {
    fn disk(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// Carries out a request, unless the power is off.
    fn with<T>(&self, request: impl FnOnce(&mut Drive) -> T) -> Option<T> {
        let mut disk = self.disk();
        disk.powered.then(|| request(&mut disk.drive))
    }

    fn sync(&self, reply: ReplyEmpty, sync: impl FnOnce(&mut Drive)) {
        let pause = self.disk().rng.within(0..SYNC_MICROS);
        std::thread::sleep(Duration::from_micros(pause));
        done(reply, self.with(sync));
    }

    fn attributes(&self, number: Inode) -> Option<FileAttr> {
        self.with(|drive| attributes(drive, number))
    }
}

/// Answers a request that either can be carried out, or not, as there is no power or nothing of that name.
fn done(reply: ReplyEmpty, outcome: Option<()>) {
    match outcome {
        Some(()) => reply.ok(),
        None => reply.error(Errno::EIO),
    }
}

impl Filesystem for Mounted {
    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = name.to_string_lossy();
        match self.with(|drive| drive.child(parent.0, &name).map(|it| attributes(drive, it))) {
            Some(Ok(attributes)) => reply.entry(&TTL, &attributes, FIRST),
            Some(Err(_)) => reply.error(Errno::ENOENT),
            None => reply.error(Errno::EIO),
        }
    }

    fn getattr(&self, _: &Request, number: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.attributes(number.0) {
            Some(attributes) => reply.attr(&TTL, &attributes),
            None => reply.error(Errno::EIO),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        number: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        if let Some(size) = changes.size {
            self.with(|drive| drive.file(number.0).set_len(size as usize));
        }
        match self.attributes(number.0) {
            Some(attributes) => reply.attr(&TTL, &attributes),
            None => reply.error(Errno::EIO),
        }
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let added = self.with(|drive| {
            let dir = drive.add_dir(Names::new());
            drive.change(vec![(parent.0, name.to_string_lossy().into(), Some(dir))]);
            dir
        });
        match added.and_then(|number| self.attributes(number)) {
            Some(attributes) => reply.entry(&TTL, &attributes, FIRST),
            None => reply.error(Errno::EIO),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let added = self.with(|drive| drive.create(parent.0, &name.to_string_lossy()));
        match added.and_then(|number| self.attributes(number)) {
            Some(attributes) => reply.created(
                &TTL,
                &attributes,
                FIRST,
                FileHandle(0),
                FopenFlags::FOPEN_DIRECT_IO,
            ),
            None => reply.error(Errno::EIO),
        }
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let removed = self.with(|drive| drive.remove(parent.0, &name.to_string_lossy()).ok());
        done(reply, removed.flatten());
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if parent != to || !flags.is_empty() {
            return reply.error(Errno::EXDEV);
        }
        let (name, new) = (name.to_string_lossy(), new.to_string_lossy());
        let renamed = self.with(|drive| drive.rename(parent.0, &name, &new).ok());
        done(reply, renamed.flatten());
    }

    fn read(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.with(|drive| drive.file(number.0).get(offset as usize, size as usize)) {
            Some(data) => reply.data(&data),
            None => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        number: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.with(|drive| drive.file(number.0).write_sparse(offset as usize, data)) {
            Some(()) => reply.written(data.len() as u32),
            None => reply.error(Errno::EIO),
        }
    }

    fn fsync(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply, |drive| drive.file(number.0).sync());
    }

    fn fsyncdir(&self, _: &Request, number: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.sync(reply, |drive| drive.sync_dir(number.0));
    }

    fn readdir(&self, _: &Request, number: INodeNo, _: FileHandle, offset: u64, mut reply: ReplyDirectory) {
        let disk = self.disk();
        let Some(names) = disk.drive.dir(number.0).filter(|_| disk.powered) else {
            return reply.error(Errno::EIO);
        };
        let skipped = usize::try_from(offset).unwrap_or(usize::MAX);
        for (position, (name, &number)) in names.iter().enumerate().skip(skipped) {
            let kind = attributes(&disk.drive, number).kind;
            if reply.add(INodeNo(number), position as u64 + 1, kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        reply.statfs(
            PLENTY,
            PLENTY,
            PLENTY,
            PLENTY,
            PLENTY,
            SECTOR as u32,
            255,
            SECTOR as u32,
        );
    }
}
