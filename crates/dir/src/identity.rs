//! The `identity` file names the cluster and the member to which a data directory belongs. The first start
//! writes it, and every later one compares it, so that a mistyped path never mixes two members' data. From
//! the second start on it also decides which member the node is: a list of members on a command line goes out
//! of date when the membership changes.
//!
//! Each start is counted and draws a random number (a *nonce*). The file [`boots`]
//! records both, durably, before the node sends anything. The *incarnation* is another random number, drawn
//! when the directory is founded. By all these, peers recognise the directory, or notice that it is a copy,
//! see `quorate_node::known_peers`.

pub mod boots;
mod checksum;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use quorate_base::disk::{is_full, replace_file};
use quorate_base::{Disk, LogId, NodeId};
use quorate_node::handshake::Founding;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::boots::Boots;
use self::checksum::Checksum;
use crate::names::{BOOTS, IDENTITY};
use crate::{StartError, refused};

const STAGING: &str = "identity.new";
const FORMAT: u32 = 2;

/// Draws a random number.
pub type Draw<'a> = &'a mut dyn FnMut() -> io::Result<u64>;

/// The cluster and member as which a node is started.
#[derive(Clone, Debug)]
pub struct Claim<'a> {
    /// The cluster, as computed from the configuration.
    pub cluster: u64,
    /// The member, likewise.
    pub member: NodeId,
    /// Its name.
    pub name: &'a str,
    /// The token of the cluster, which tells it from others. If the directory has one as well, token and name
    /// are compared, and not the computed ids.
    pub token: Option<&'a str>,
    /// Whether a new directory joins a running cluster.
    pub joins: bool,
}

/// The file's content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    format: u32,
    /// The Raft group of this directory, left out for group 0. This program has group 0 only.
    #[serde(default, skip_serializing)]
    group: Hex,
    cluster: Hex,
    member: Hex,
    name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    /// The identity of the log, see `quorate_wal::Options::identity`.
    log: Hex,
    /// Whether this member was added to a running cluster, and did not found it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joins: bool,
    /// Whether the log has been created. From then on a missing log is lost data, not a new directory.
    founded: bool,
    incarnation: Hex,
    /// The members when this one was founded or joined, with their addresses. They are needed until the log
    /// has newer ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    members: BTreeMap<Hex, Vec<String>>,
    /// The first entry of this cluster, if it was recovered from the data of another, see `recover`. Writing
    /// it here decides the recovery. Opening the log then appends the entry if it is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recovered: Option<First>,
    /// In a file of its own, since it changes at every start.
    #[serde(skip)]
    boots: Boots,
    /// An earlier release wrote the file.
    #[serde(skip)]
    lacks_checksum: bool,
}

/// The first entry of a recovered cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct First {
    term: u64,
    index: u64,
}

/// A number written as 16 hexadecimal digits, since many JSON readers know no 64-bit integers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
struct Hex(u64);

impl From<Hex> for String {
    fn from(hex: Hex) -> String {
        format!("{:016x}", hex.0)
    }
}

impl TryFrom<String> for Hex {
    type Error = String;

    fn try_from(text: String) -> Result<Hex, String> {
        u64::from_str_radix(&text, 16)
            .map(Hex)
            .map_err(|_| format!("{text:?} is not a hexadecimal number"))
    }
}

impl Identity {
    /// Reads the identity from `disk`, if there is one. `dir` is for the errors.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Identity>, StartError> {
        let Some(bytes) = read_file(disk, dir)? else {
            return Ok(None);
        };
        let found = Identity::decode(&bytes, dir)?;
        let file = dir.join(BOOTS);
        let boots = Boots::load(disk, found.incarnation.0).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof => lost(file, error),
            _ => cannot("read", file, error),
        })?;
        Ok(Some(Identity { boots, ..found }))
    }

    /// Reads the identity for a salvage: corrects a flipped bit, and does without `boots`. Also returns what was wrong.
    pub fn read_damaged(
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<Option<(Identity, Option<StartError>)>, StartError> {
        let error = match Identity::read(disk, dir) {
            Err(error) if error.is_corruption() => error,
            read => return Ok(read?.map(|identity| (identity, None))),
        };
        let mut bytes = read_file(disk, dir)?.unwrap_or_default();
        checksum::correct(&mut bytes);
        Ok(Some((Identity::decode(&bytes, dir)?, Some(error))))
    }

    fn decode(bytes: &[u8], dir: &Path) -> Result<Identity, StartError> {
        // The file of a later release is not corrupt, and its member must not be replaced.
        let unsupported = |why: String| {
            let error = io::Error::new(io::ErrorKind::Unsupported, why);
            StartError::io(format!("read {}", dir.join(IDENTITY).display()))(error)
        };
        let checksum = checksum::verify(bytes);
        let found: Identity = serde_json::from_slice(bytes).map_err(|error| match checksum {
            Checksum::Matches => unsupported(format!("it was written by a later release: {error}")),
            Checksum::Absent | Checksum::Differs => lost(dir.join(IDENTITY), error),
        })?;
        let lacks_checksum = match checksum {
            Checksum::Matches => false,
            Checksum::Absent => true,
            Checksum::Differs => {
                let why =
                    "checksum mismatch. If you edited the file, delete its last line, which looks blank";
                return Err(lost(dir.join(IDENTITY), why));
            }
        };
        if found.format != FORMAT {
            return Err(unsupported(format!(
                "format version {}, but this release supports version {FORMAT}",
                found.format
            )));
        }
        if found.group.0 != 0 {
            return Err(unsupported(format!(
                "it belongs to group {:016x}, but this release supports only group 0",
                found.group.0
            )));
        }
        Ok(Identity {
            lacks_checksum,
            ..found
        })
    }

    /// The identity of a directory without one.
    pub fn new(claim: &Claim<'_>, draw: Draw<'_>) -> io::Result<Identity> {
        Ok(Identity {
            format: FORMAT,
            group: Hex(0),
            cluster: Hex(claim.cluster),
            member: Hex(claim.member.0),
            name: claim.name.to_owned(),
            token: claim.token.map(str::to_owned),
            log: Hex(draw()?),
            joins: claim.joins,
            founded: false,
            incarnation: Hex(draw()?),
            members: BTreeMap::new(),
            recovered: None,
            boots: Boots::default(),
            lacks_checksum: false,
        })
    }

    /// The identity that replaces a lost one, beside the existing log `log`.
    pub fn for_log(claim: &Claim<'_>, log: u64, draw: Draw<'_>) -> io::Result<Identity> {
        Ok(Identity {
            log: Hex(log),
            ..Identity::new(claim, draw)?
        })
    }

    /// Reads the identity from `disk` and compares it with the claim. Creates it if there is none.
    pub fn open_or_create(
        disk: &dyn Disk,
        dir: &Path,
        claim: &Claim<'_>,
        draw: Draw<'_>,
    ) -> Result<Identity, StartError> {
        let before = Identity::read(disk, dir)?;
        let mut after = match before.clone() {
            None => Identity::new(claim, draw).map_err(StartError::io("generate a random number"))?,
            Some(mut found) => {
                if found.name.is_empty() && found.token.is_none() && found.recovered.is_some() {
                    // A salvage has rebuilt the file from a log that does not name the members.
                    claim.name.clone_into(&mut found.name);
                }
                found.check(dir, claim)?;
                refused::check(disk, dir, found.incarnation.0)?;
                found.token = found.token.or_else(|| claim.token.map(str::to_owned));
                found
            }
        };
        let cannot = |name: &str| StartError::io(format!("write {}", dir.join(name).display()));
        if before.is_none() {
            // This comes before the identity, which would count as damaged without it.
            after.boots = Boots::make(disk, after.incarnation.0).map_err(cannot(BOOTS))?;
        }
        if before.as_ref() != Some(&after) {
            after.write(disk).map_err(cannot(IDENTITY))?;
        }
        Ok(after)
    }

    /// Compares the identity with the claim.
    fn check(&self, dir: &Path, claim: &Claim<'_>) -> Result<(), StartError> {
        let wrong_member = || StartError::WrongMember {
            dir: dir.to_owned(),
            found: self.member(),
            found_name: self.name.clone(),
            expected: claim.member,
            expected_name: claim.name.to_owned(),
        };
        // The id of a recovered cluster is random and cannot be computed, so without a recorded token any
        // token is accepted.
        let found = self.token.as_deref();
        let found = found.or_else(|| self.recovered.and(claim.token));
        if let (Some(found), Some(expected)) = (found, claim.token) {
            if found != expected {
                return Err(StartError::WrongToken {
                    dir: dir.to_owned(),
                    name: self.name.clone(),
                    found: found.to_owned(),
                    expected: expected.to_owned(),
                });
            }
            return match self.name == claim.name {
                true => Ok(()),
                false => Err(wrong_member()),
            };
        }
        if self.cluster.0 != claim.cluster {
            return Err(StartError::WrongCluster {
                dir: dir.to_owned(),
                name: self.name.clone(),
                found: self.cluster.0,
                expected: claim.cluster,
            });
        }
        if self.member() != claim.member {
            return Err(wrong_member());
        }
        Ok(())
    }

    /// The cluster.
    pub fn cluster(&self) -> u64 {
        self.cluster.0
    }

    /// The member.
    pub fn member(&self) -> NodeId {
        NodeId(self.member.0)
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The cluster's token, if it was founded with one.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// The identity of the log.
    pub fn log(&self) -> u64 {
        self.log.0
    }

    /// Whether the log has been made.
    pub fn founded(&self) -> bool {
        self.founded
    }

    /// Whether this member was added to a running cluster. Its log is empty until a leader replicates to it.
    pub fn joins(&self) -> bool {
        self.joins
    }

    /// The random number that was drawn when the directory was founded.
    pub fn incarnation(&self) -> u64 {
        self.incarnation.0
    }

    /// The number of this start, after [`begin`](Identity::begin).
    pub fn boot(&self) -> u64 {
        self.boots.boot()
    }

    /// The nonces of the last starts, oldest first. After [`begin`](Identity::begin) the last one belongs to
    /// this start.
    pub fn nonces(&self) -> &[u64] {
        self.boots.nonces()
    }

    /// The members known when this one was founded or joined, with `host:port` of their peer listeners.
    pub fn members(&self) -> BTreeMap<NodeId, Vec<String>> {
        let members = self.members.iter();
        members
            .map(|(id, addresses)| (NodeId(id.0), addresses.clone()))
            .collect()
    }

    /// The members with which this one founded the cluster. Unknown if it joined, or if the cluster was
    /// recovered.
    pub fn founding(&self) -> Founding {
        match self.joins || self.recovered.is_some() {
            true => Founding::UNKNOWN,
            false => Founding::of(self.members.keys().map(|id| NodeId(id.0))),
        }
    }

    /// Replaces the members with which the cluster is founded. Only valid while the log is empty: the
    /// founding members are its first content.
    pub fn found_with(&mut self, disk: &dyn Disk, members: &BTreeMap<NodeId, Vec<String>>) -> io::Result<()> {
        if self
            .members
            .keys()
            .map(|id| id.0)
            .eq(members.keys().map(|id| id.0))
        {
            return Ok(());
        }
        self.set_members(members);
        self.write(disk)
    }

    /// Replaces [`members`](Identity::members). The next write makes that durable.
    pub fn set_members(&mut self, members: &BTreeMap<NodeId, Vec<String>>) {
        let members = members.iter();
        self.members = members
            .map(|(id, addresses)| (Hex(id.0), addresses.clone()))
            .collect();
    }

    /// Gives the member another name, durably.
    pub fn rename(&mut self, disk: &dyn Disk, name: &str) -> io::Result<()> {
        name.clone_into(&mut self.name);
        self.write(disk)
    }

    /// Counts a start, durably. The node must not send anything before. Starts that fail earlier do not
    /// count.
    pub fn begin(&mut self, disk: &dyn Disk, nonce: u64) -> io::Result<()> {
        if self.lacks_checksum {
            match self.write(disk) {
                // A full disk must not prevent the start.
                Err(error) if is_full(&error) => {}
                written => written?,
            }
        }
        self.boots.begin(disk, nonce)
    }

    /// Records that the log has been created.
    pub fn mark_founded(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if !self.founded {
            self.founded = true;
            self.write(disk)?;
        }
        Ok(())
    }

    /// Writes the identity of a directory that has everything else of a founder.
    pub fn complete(&mut self, disk: &dyn Disk) -> io::Result<()> {
        self.boots = Boots::make(disk, self.incarnation.0)?;
        self.mark_founded(disk)
    }

    /// The first entry of this cluster, if it was recovered from the data of another.
    pub fn recovered(&self) -> Option<LogId> {
        self.recovered.map(|first| LogId::new(first.term, first.index))
    }

    /// Makes this the directory of a new cluster's only member, durably. The cluster begins with the entry
    /// `first`. The member keeps its id, name and token. The members of the old cluster refuse it from now
    /// on.
    pub fn replace_cluster(
        &mut self,
        disk: &dyn Disk,
        cluster: u64,
        first: LogId,
        draw: Draw<'_>,
    ) -> io::Result<()> {
        self.cluster = Hex(cluster);
        (self.joins, self.founded) = (false, true);
        let (term, index) = (first.term.0, first.index.0);
        self.recovered = Some(First { term, index });
        self.incarnation = Hex(draw()?);
        self.members.clear();
        // Starts of the old incarnation do not count for the new one.
        self.boots = Boots::load(disk, self.incarnation.0)?;
        self.write(disk)
    }

    fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(self)?;
        text.push(b'\n');
        text.extend(checksum::line(&text));
        replace_file(disk, IDENTITY, STAGING, &text)
    }
}

/// Whether the disk has lost the data that was to be read. File systems with checksums report every flipped bit this
/// way: as EIO, or on ext4 and XFS as EBADMSG.
pub fn is_bad_sector(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
}

/// The error for a file whose content is gone.
fn lost(file: PathBuf, why: impl Display) -> StartError {
    let why = why.to_string();
    StartError::Identity { file, why }
}

fn cannot(what: &str, file: PathBuf, error: io::Error) -> StartError {
    if is_bad_sector(&error) {
        lost(file, error)
    } else {
        StartError::io(format!("{what} {}", file.display()))(error)
    }
}

fn read_file(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, StartError> {
    let failed = |what: &'static str| move |error| cannot(what, dir.join(IDENTITY), error);
    let file = match disk.open(IDENTITY, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("open")(error)),
    };
    let len = file.len().map_err(failed("read"))?.min(1 << 20) as usize;
    let mut bytes = vec![0; len];
    file.read_at(0, &mut bytes).map_err(failed("read"))?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use quorate_testkit::TempDir;

    use super::*;
    use crate::DirDisk;

    fn disk() -> (TempDir, DirDisk) {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        (dir, disk)
    }

    /// Starts with this claim, and with consecutive numbers as random ones.
    fn start(disk: &DirDisk, claim: &Claim<'_>) -> Result<Identity, StartError> {
        let mut next = 0xabc;
        let mut draw = || {
            next += 1;
            Ok(next)
        };
        let mut identity = Identity::open_or_create(disk, disk.dir(), claim, &mut draw)?;
        let nonce = 100 + identity.boot();
        identity.begin(disk, nonce).unwrap();
        Ok(identity)
    }

    fn claim(cluster: u64, member: u64) -> Claim<'static> {
        Claim {
            cluster,
            member: NodeId(member),
            name: "n1",
            token: None,
            joins: false,
        }
    }

    fn with_token(token: &'static str, name: &'static str) -> Claim<'static> {
        Claim {
            name,
            token: Some(token),
            ..claim(0xdead, 0xbeef)
        }
    }

    #[test]
    fn a_directory_belongs_to_its_first_member() {
        let (_dir, disk) = disk();
        let mut first = start(&disk, &claim(7, 1)).unwrap();
        assert!(!first.founded());
        first.mark_founded(&disk).unwrap();
        let again = start(&disk, &claim(7, 1)).unwrap();
        assert!(again.founded());
        assert_eq!((again.boot(), again.nonces()), (2, &[100, 101][..]));
        assert_eq!(
            (again.log(), again.incarnation()),
            (first.log(), first.incarnation())
        );

        let cluster = start(&disk, &claim(8, 1)).unwrap_err();
        assert!(
            matches!(
                cluster,
                StartError::WrongCluster {
                    found: 7,
                    expected: 8,
                    ..
                }
            ),
            "{cluster}"
        );
        assert!(
            cluster.to_string().contains("another data directory"),
            "{cluster}"
        );
        let member = start(&disk, &claim(7, 2)).unwrap_err();
        assert!(
            matches!(member, StartError::WrongMember { found: NodeId(1), .. }),
            "{member}"
        );
        assert!(member.to_string().contains("\"n1\""), "{member}");
    }

    #[test]
    fn with_a_token_the_computed_ids_do_not_matter() {
        let (_dir, disk) = disk();
        let first = Claim {
            token: Some("blue"),
            ..claim(7, 1)
        };
        let mut identity = start(&disk, &first).unwrap();
        identity.set_members(&[(NodeId(2), vec!["two:1".to_owned()])].into());
        identity.mark_founded(&disk).unwrap();
        let again = start(&disk, &with_token("blue", "n1")).unwrap();
        assert_eq!((again.cluster(), again.member()), (7, NodeId(1)));
        assert_eq!(again.members(), identity.members());
        let token = start(&disk, &with_token("green", "n1")).unwrap_err();
        assert!(token.to_string().contains("\"blue\""), "{token}");
        let name = start(&disk, &with_token("blue", "n2")).unwrap_err();
        assert!(matches!(name, StartError::WrongMember { .. }), "{name}");
        assert!(
            start(&disk, &claim(8, 1)).is_err(),
            "without a token the ids count"
        );
    }

    #[test]
    fn a_token_is_recorded_when_it_is_first_given() {
        let (_dir, disk) = disk();
        let identity = start(&disk, &claim(7, 1)).unwrap();
        assert!(
            start(&disk, &with_token("blue", "n1")).is_err(),
            "without a recorded token the ids count"
        );
        let claimed = Claim {
            token: Some("blue"),
            ..claim(7, 1)
        };
        start(&disk, &claimed).unwrap();
        let again = start(&disk, &with_token("blue", "n1")).unwrap();
        assert_eq!((again.incarnation(), again.boot()), (identity.incarnation(), 3));
    }

    /// The fixture was written by the first release.
    #[test]
    fn the_file_is_that_of_the_first_release_and_a_checksum() {
        let (dir, disk) = disk();
        let first = Claim {
            token: Some("blue"),
            ..claim(7, 1)
        };
        let mut identity = start(&disk, &first).unwrap();
        let members = [(1, "one:1"), (2, "two:1")].map(|(id, at)| (NodeId(id), vec![at.to_owned()]));
        identity.set_members(&members.into());
        identity.mark_founded(&disk).unwrap();
        let written = std::fs::read_to_string(dir.path().join(IDENTITY)).unwrap();
        let released = include_str!("../tests/fixtures/identity-v2");
        assert_eq!(written.trim_end(), released.trim_end());
        assert_eq!(checksum::verify(written.as_bytes()), Checksum::Matches);

        // After a rollback, the next start adds the checksum again.
        std::fs::write(dir.path().join(IDENTITY), released).unwrap();
        start(&disk, &first).unwrap();
        assert_eq!(
            std::fs::read_to_string(dir.path().join(IDENTITY)).unwrap(),
            written
        );

        std::fs::write(dir.path().join(IDENTITY), written.replace("two:1", "two:3")).unwrap();
        let error = start(&disk, &first).unwrap_err();
        assert!(
            error.is_corruption() && error.to_string().contains("checksum mismatch"),
            "{error}"
        );
    }

    #[test]
    fn the_directory_of_another_group_is_left_alone() {
        let (dir, disk) = disk();
        start(&disk, &claim(7, 1)).unwrap();
        let path = dir.path().join(IDENTITY);
        let plain = std::fs::read_to_string(&path).unwrap();
        let tagged = |group: &str| {
            plain.trim_end().replace(
                "\"format\": 2,",
                &format!("\"format\": 2, \"group\": \"{group}\","),
            )
        };
        std::fs::write(&path, tagged("17")).unwrap();
        let error = start(&disk, &claim(7, 1)).unwrap_err().to_string();
        assert!(error.contains("group 0000000000000017"), "{error}");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), tagged("17"));
        std::fs::write(&path, tagged("0")).unwrap();
        start(&disk, &claim(7, 1)).unwrap();
    }

    #[test]
    fn the_file_of_a_later_release_is_not_corrupt() {
        let (dir, disk) = disk();
        start(&disk, &claim(7, 1)).unwrap();
        let path = dir.path().join(IDENTITY);
        let plain = std::fs::read_to_string(&path).unwrap();
        for later in ["\"format\": 3,", "\"format\": 3, \"new\": true,"] {
            let mut text = plain.trim_end().replace("\"format\": 2,", later).into_bytes();
            text.push(b'\n');
            text.extend(checksum::line(&text));
            std::fs::write(&path, text).unwrap();
            let error = start(&disk, &claim(7, 1)).unwrap_err();
            assert!(!error.is_corruption(), "{error}");
        }
    }

    #[test]
    fn a_recovered_cluster_has_another_identity() {
        let (_dir, disk) = disk();
        let old = start(&disk, &claim(7, 1)).unwrap();
        let mut new = old.clone();
        let first = LogId::new(3, 9);
        new.replace_cluster(&disk, 8, first, &mut || Ok(0x77)).unwrap();
        assert!(start(&disk, &claim(7, 1)).is_err(), "no longer of that cluster");
        assert!(
            start(&disk, &with_token("blue", "n2")).is_err(),
            "nor another member"
        );
        let started = start(&disk, &with_token("blue", "n1")).unwrap();
        assert_eq!(started.recovered(), Some(first));
        assert_eq!((started.cluster(), started.member()), (8, NodeId(1)));
        assert_eq!((started.boot(), started.incarnation()), (1, 0x77));
        assert_eq!(started.log(), old.log(), "the log is the same");
    }

    #[test]
    fn a_founder_remembers_the_other_founders() {
        let (_dir, disk) = disk();
        let mut identity = start(&disk, &claim(7, 1)).unwrap();
        assert!(!identity.founding().is_known(), "nobody has said so yet");
        let members = |ids: &[u64]| {
            ids.iter()
                .map(|id| (NodeId(*id), vec![format!("h{id}:1")]))
                .collect()
        };
        identity.set_members(&members(&[1, 2]));
        identity.mark_founded(&disk).unwrap();
        let of = |ids: [u64; 3]| Founding::of(ids.map(NodeId));
        assert_eq!(start(&disk, &claim(7, 1)).unwrap().founding(), of([1, 2, 2]));
        identity.found_with(&disk, &members(&[1, 2, 3])).unwrap();
        let mut again = start(&disk, &claim(7, 1)).unwrap();
        assert_eq!(again.founding(), of([1, 2, 3]));
        again
            .replace_cluster(&disk, 8, LogId::new(3, 9), &mut || Ok(0x77))
            .unwrap();
        assert!(!again.founding().is_known(), "this cluster was not founded");
        let joined = Identity {
            joins: true,
            ..identity
        };
        assert!(!joined.founding().is_known());
    }

    #[test]
    fn an_unreadable_identity_is_never_replaced() {
        let (dir, disk) = disk();
        for text in [
            "",
            "{}",
            "not JSON",
            r#"{"format":3,"cluster":"7","member":"1","name":"","log":"0","founded":true}"#,
            r#"{"format":2,"cluster":"7","member":"1","name":"","log":"0","founded":true}"#,
        ] {
            std::fs::write(dir.path().join(IDENTITY), text).unwrap();
            let error = start(&disk, &claim(7, 1)).unwrap_err();
            assert!(matches!(error, StartError::Identity { .. }), "{text:?}: {error}");
            assert_eq!(std::fs::read_to_string(dir.path().join(IDENTITY)).unwrap(), text);
        }
    }
}
