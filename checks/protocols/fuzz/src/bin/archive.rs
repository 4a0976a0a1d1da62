//! Writes a backup archive in both formats, damages it, and plans and fetches restores. Unless names or checksums
//! were forged, a restore must return a contiguous part of its timeline's history. From an intact archive it must
//! return everything after the snapshot.
#![no_main]

use std::collections::{BTreeMap, BTreeSet};

use arbitrary::Arbitrary;
use bytes::Bytes;
use libfuzzer_sys::fuzz_target;
use prost::encoding::{bytes as bytes_field, fixed64, message, string, uint64};
use quorate_archive::{Entry, Error, Object, Plan, Store, Target, choose, lineage, timelines};
use quorate_fuzz::{Edit, Next, block_on};
use ring::digest;

#[derive(Arbitrary, Debug)]
struct Input {
    time: Next,
    revision: Next,
    /// Each kind of damage with the object that it applies to.
    damage: Vec<(u8, Damage)>,
    timelines: Vec<Timeline>,
}

#[derive(Arbitrary, Debug)]
struct Timeline {
    is_format1: bool,
    /// An earlier timeline, how many of its pieces are shared, and the cause of the fork.
    parent: Option<(u8, u8, u8)>,
    origin: Next,
    writes: Vec<Write>,
}

#[derive(Arbitrary, Debug)]
enum Write {
    Piece {
        time: Next,
        revision: Next,
        commands: Vec<Vec<u8>>,
    },
    Snapshot,
    StateHash,
    Head,
}

#[derive(Arbitrary, Debug)]
enum Damage {
    Remove,
    Corrupt(Edit),
    /// Changes the content and recomputes its checksum.
    Forge(Edit),
    /// Changes a decimal number in the name.
    Rename {
        field: u8,
        value: Next,
    },
}

/// The end of a piece.
#[derive(Clone, Default)]
struct Point {
    index: u64,
    hash: u128,
    time: u64,
    revision: u64,
    /// All entries up to here, including those of ancestors.
    history: Vec<Entry>,
}

fuzz_target!(|input: Input| {
    let mut archive = Archive::default();
    let mut written = Vec::new();
    for timeline in input.timelines.iter().take(3) {
        written.push(archive.write(timeline, &written));
    }
    for (object, damage) in &input.damage {
        archive.damage(*object, damage);
    }
    block_on(check(&input, &archive, &written));
});

async fn check(input: &Input, archive: &Archive, written: &[Vec<Point>]) {
    let is_intact = input.damage.is_empty();
    let mut damage = input.damage.iter();
    let is_forged = damage.any(|(_, it)| matches!(it, Damage::Forge(_) | Damage::Rename { .. }));
    let all = match timelines(archive).await {
        Ok(all) => all,
        Err(error) => return assert!(is_forged, "{error}"),
    };
    let targets = [
        Target::Latest,
        Target::Time(input.time.after(0)),
        Target::Revision(input.revision.after(0) as i64),
    ];
    for target in targets {
        let _ = choose(&all, None, target);
    }
    for timeline in &all {
        let related = lineage(archive, timeline.id()).await.expect("it was read before");
        let same = related
            .iter()
            .find(|it| it.id() == timeline.id())
            .expect("it was read before");
        assert!(is_forged || same.spans() == timeline.spans());
        assert!(!is_intact || timeline.damaged().is_empty(), "{timeline:?}");
        let history = &written[timeline.id() as usize - 1]
            .last()
            .expect("an origin")
            .history;
        for target in targets {
            let is_complete = is_intact && target == Target::Latest && timeline.snapshots() > 0;
            let (snapshot, entries) = match fetch(archive, timeline, target).await {
                Ok(fetched) => fetched,
                Err(error) if is_complete => panic!("{error}"),
                Err(_) => continue,
            };
            assert!(entries.is_sorted_by(|a, b| a.index < b.index));
            if is_forged {
                continue;
            }
            let expected = history.iter().filter(|entry| entry.index > snapshot);
            assert!(!is_complete || expected.clone().eq(&entries));
            // A restore to a time skips later entries without a command.
            let has_command = |entry: &&Entry| !entry.command.is_empty();
            let mut expected = expected.filter(has_command);
            assert!(
                entries
                    .iter()
                    .filter(has_command)
                    .all(|entry| expected.next() == Some(entry))
            );
        }
    }
}

/// Returns the index of the snapshot that a restore starts from, and the entries that it applies.
async fn fetch(
    archive: &Archive,
    timeline: &quorate_archive::Timeline,
    target: Target,
) -> Result<(u64, Vec<Entry>), Error> {
    let (plan, mut entries) = (Plan::new(timeline, target)?, Vec::new());
    let keep = |entry| {
        entries.push(entry);
        Ok(())
    };
    plan.fetch(archive, keep).await?;
    let path = plan.snapshot();
    let (_, name) = path.rsplit_once('/').expect("a folder");
    Ok((name[..20].parse().expect("an index"), entries))
}

#[derive(Default)]
struct Archive(BTreeMap<String, Vec<u8>>);

impl Archive {
    /// Writes the next timeline. Returns its origin and the ends of its pieces.
    fn write(&mut self, timeline: &Timeline, earlier: &[Vec<Point>]) -> Vec<Point> {
        let id = earlier.len() as u64 + 1;
        let mut put = |name: String, content| self.0.insert(format!("{id:016x}/{name}"), content);
        let mut at = Point {
            index: timeline.origin.after(0).min(u64::MAX / 2),
            ..Point::default()
        };
        if !timeline.is_format1 {
            let (mut manifest, mut branch) = (Vec::new(), id);
            if let Some((parent, shared, cause)) = timeline.parent.filter(|_| id > 1) {
                let parent = usize::from(parent) % earlier.len();
                at = earlier[parent][usize::from(shared) % earlier[parent].len()].clone();
                bytes_field::encode(
                    8,
                    &encode_parent(parent as u64 + 1, cause % 5, &at),
                    &mut manifest,
                );
                // Causes 3 and 4 continue the parent's history.
                branch = if cause % 5 < 3 { id } else { parent as u64 + 1 };
            }
            for (tag, number) in [(1, 2), (6, at.index), (7, at.time)] {
                uint64::encode(tag, &number, &mut manifest);
            }
            for (tag, number) in [(2, id), (5, branch)] {
                fixed64::encode(tag, &number, &mut manifest);
            }
            put("timeline".into(), sealed(manifest));
            at.hash = hash(&id.to_be_bytes());
        }
        let mut points = vec![at.clone()];
        for write in timeline.writes.iter().take(12) {
            let Point {
                index,
                hash,
                time,
                revision,
                ..
            } = at;
            match (write, timeline.is_format1) {
                (
                    Write::Piece {
                        time,
                        revision,
                        commands,
                    },
                    is_format1,
                ) => {
                    if commands.is_empty() {
                        continue;
                    }
                    at.time = time.after(at.time);
                    at.revision = revision.after(at.revision).min(i64::MAX as u64);
                    let content = at.append(commands);
                    let (last, time, revision) = (at.index, at.time, at.revision);
                    let name = if is_format1 {
                        at.hash = 0;
                        format!("{index:020}-{last:020}-{time:013}")
                    } else {
                        format!(
                            "{index:020}_{last:020}_{index}_{revision}_{time}_{hash:032x}_{:032x}",
                            at.hash
                        )
                    };
                    points.push(at.clone());
                    put(format!("changes/{name}"), content)
                }
                (Write::Snapshot, true) => put(
                    format!("snapshots/{index:020}-{revision:020}-{time:013}.db"),
                    vec![1],
                ),
                (Write::Snapshot, false) => put(
                    format!(
                        "snapshots/{index:020}_{revision}_{time}_{hash:032x}_{:032x}.db",
                        1
                    ),
                    vec![1],
                ),
                (Write::StateHash, false) if timeline.writes.first().is_some_and(Write::is_snapshot) => {
                    put(format!("hashes/{index:020}_{hash:032x}_{:032x}", 1), Vec::new())
                }
                (Write::StateHash, _) => continue,
                (Write::Head, true) => put("complete-until".into(), format!("{time} {index} {index}").into()),
                (Write::Head, false) => {
                    let text = format!("{time} {index} {hash:032x}");
                    let checksum = crc32c::crc32c(text.as_bytes());
                    put("complete-until".into(), format!("{text} {checksum:08x}").into())
                }
            };
        }
        points
    }

    fn damage(&mut self, object: u8, damage: &Damage) {
        let number = usize::from(object) % self.0.len().max(1);
        let Some(mut path) = self.0.keys().nth(number).cloned() else {
            return;
        };
        let mut content = self.0.remove(&path).expect("listed");
        match damage {
            Damage::Remove => return,
            Damage::Corrupt(edit) => edit.apply(&mut content, 64),
            Damage::Forge(edit) => {
                content.truncate(content.len().saturating_sub(4));
                edit.apply(&mut content, 64);
                content = sealed(content);
            }
            Damage::Rename { field, value } => {
                let (folder, name) = path.rsplit_once('/').expect("a folder");
                let separator = if name.contains('_') { "_" } else { "-" };
                let mut fields: Vec<String> = name.split(separator).map(str::to_owned).collect();
                if let Some(text) = fields.get_mut(usize::from(field % 5))
                    && let Ok(number) = text.parse()
                {
                    let width = if text.starts_with('0') { text.len() } else { 0 };
                    *text = format!("{:0width$}", value.after(number));
                }
                path = format!("{folder}/{}", fields.join(separator));
            }
        }
        self.0.insert(path, content);
    }
}

impl Write {
    fn is_snapshot(&self) -> bool {
        matches!(self, Write::Snapshot)
    }
}

impl Point {
    /// Moves to the end of a piece with these commands. Returns the piece's content.
    fn append(&mut self, commands: &[Vec<u8>]) -> Vec<u8> {
        let mut content = Vec::new();
        let mut hashed = [&16_u64.to_be_bytes()[..], &self.hash.to_be_bytes()].concat();
        for command in commands {
            self.index += 1;
            let entry = Entry {
                term: 1,
                index: self.index,
                time: self.time,
                revision: self.revision as i64,
                command: command.clone().into(),
                ..Entry::default()
            };
            hashed.extend(
                [1, self.index, command.len() as u64]
                    .map(u64::to_be_bytes)
                    .as_flattened(),
            );
            hashed.extend(command);
            message::encode(1, &entry, &mut content);
            self.history.push(entry);
        }
        self.hash = hash(&hashed);
        sealed(content)
    }
}

fn encode_parent(id: u64, cause: u8, fork: &Point) -> Vec<u8> {
    let mut parent = Vec::new();
    fixed64::encode(1, &id, &mut parent);
    for (tag, number) in [(2, cause.into()), (3, fork.revision), (4, fork.index)] {
        uint64::encode(tag, &number, &mut parent);
    }
    // Format 1 has no hashes.
    if fork.hash != 0 {
        string::encode(5, &format!("{:032x}", fork.hash), &mut parent);
    }
    parent
}

fn hash(bytes: &[u8]) -> u128 {
    let digest = digest::digest(&digest::SHA256, bytes);
    u128::from_be_bytes(*digest.as_ref().first_chunk().expect("32 bytes"))
}

fn sealed(mut content: Vec<u8>) -> Vec<u8> {
    content.extend(crc32c::crc32c(&content).to_le_bytes());
    content
}

impl Store for Archive {
    async fn folders(&self) -> Result<Vec<String>, Error> {
        let folders: BTreeSet<String> = self.0.keys().map(|path| path[..16].to_owned()).collect();
        Ok(folders.into_iter().collect())
    }

    async fn list(&self, folder: &str) -> Result<Vec<Object>, Error> {
        let objects = self.0.iter().filter(|(path, _)| path.starts_with(folder));
        let object = |(path, content): (&String, &Vec<u8>)| Object {
            path: path.clone(),
            bytes: content.len() as u64,
            modified: 1,
        };
        Ok(objects.map(object).collect())
    }

    async fn get(&self, path: &str) -> Result<Option<Bytes>, Error> {
        Ok(self.0.get(path).cloned().map(Bytes::from))
    }

    async fn put(&self, path: &str, _: Bytes) -> Result<(), Error> {
        panic!("a restore wrote {path}")
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        panic!("a restore deleted {paths:?}")
    }
}
