//! Decides when a member that has moved corrects its addresses in the log. Pods, containers and machines with
//! leased addresses come back at another address, and nobody tells the cluster. Greetings name the new
//! address, so the member takes part at once. Then it changes its description in the log.
//!
//! It must not undo an update: an operator may have changed the log while the member was down, or before it
//! moves, and may start it at its old address once more. So the member remembers the addresses with which it
//! was started last. It has moved only if it is started with others. The file `whereabouts` keeps them. A
//! member that never moved has no such file.

use std::io;
use std::net::IpAddr;

use quorate_base::Disk;
use quorate_base::disk::replace_file;
use serde::{Deserialize, Serialize};

/// The name of the file.
const FILE: &str = "whereabouts";
/// The next version of the file, before it takes the name.
const STAGING: &str = "whereabouts.new";
/// The registered addresses at which a peer has reached this member, although it does not reach itself there.
const BEHIND_NAT: &str = "quorate-behind-nat";
const BEHIND_NAT_STAGING: &str = "quorate-behind-nat.new";
/// No list of addresses is as long.
const MAX_LEN: u64 = 1 << 20;

/// What a member remembers from one start to the next. All addresses are `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct OwnAddresses {
    /// Its addresses in its own configuration.
    #[serde(rename = "told")]
    pub configured: Vec<String>,
    /// If it has moved: its addresses in the log at that time. It replaces them as long as the log still has
    /// them.
    pub replaces: Option<Vec<String>>,
}

impl OwnAddresses {
    /// What to remember of this start. `configured` are the addresses in its own configuration, `listed`
    /// those in the log.
    pub(crate) fn next(&self, configured: &[String], listed: &[String]) -> OwnAddresses {
        let agreed = configured.iter().all(|address| listed.contains(address));
        let replaces = if agreed || !may_replace(configured, listed) {
            None
        } else if self.configured != configured {
            Some(listed.to_vec())
        } else {
            // If the log still has the addresses from before its last move, it replaces them. Otherwise
            // somebody has updated the log.
            self.replaces.clone().filter(|replaced| replaced == listed)
        };
        let configured = configured.to_vec();
        OwnAddresses { configured, replaces }
    }

    /// Whether the member replaces its addresses in the log, which are `listed`.
    pub(crate) fn corrects(&self, listed: &[String]) -> bool {
        self.replaces.as_deref() == Some(listed)
    }

    /// Loads the file. `None`: the member never moved.
    pub(crate) fn load(disk: &dyn Disk) -> io::Result<Option<OwnAddresses>> {
        Ok(read(disk, FILE)?
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose()?)
    }

    /// Replaces the file. Durable when it returns.
    pub(crate) fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(self)?;
        text.push(b'\n');
        replace_file(disk, FILE, STAGING, &text)
    }
}

fn read(disk: &dyn Disk, name: &str) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(name, false) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = vec![0; file.len()?.min(MAX_LEN) as usize];
    file.read_at(0, &mut bytes)?;
    Ok(Some(bytes))
}

/// Whether [`BEHIND_NAT`] has these addresses, after recording what this process has `observed`.
pub(super) fn is_behind_nat(disk: &dyn Disk, listed: &[String], observed: Option<bool>) -> io::Result<bool> {
    let text = listed.join("\n").into_bytes();
    let recorded = read(disk, BEHIND_NAT)?.is_some_and(|it| it == text);
    match (recorded, observed) {
        (false, Some(true)) => replace_file(disk, BEHIND_NAT, BEHIND_NAT_STAGING, &text)?,
        (true, Some(false)) => disk.remove(BEHIND_NAT).and_then(|()| disk.sync_dir())?,
        _ => {}
    }
    Ok(observed.unwrap_or(recorded))
}

/// A member that is started without addresses gets wildcard or loopback addresses by default. They mean
/// nothing on other machines.
fn may_replace(configured: &[String], listed: &[String]) -> bool {
    let only_local = configured.iter().any(|address| is_local(address));
    !configured.is_empty() && !listed.is_empty() && (!only_local || listed.iter().any(|at| is_local(at)))
}

/// Whether this address leads other machines to themselves, or nowhere.
fn is_local(address: &str) -> bool {
    let host = host_of(address);
    host.eq_ignore_ascii_case("localhost")
        || is_wildcard(address)
        || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Whether this address stands for all interfaces.
pub(super) fn is_wildcard(address: &str) -> bool {
    host_of(address)
        .parse()
        .is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

fn host_of(address: &str) -> &str {
    let address = address.rsplit_once("//").map_or(address, |(_, rest)| rest);
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

#[cfg(test)]
mod tests {
    use quorate_dir::DirDisk;

    use super::*;
    use crate::testing::TempDir;

    fn at(addresses: &[&str]) -> Vec<String> {
        addresses.iter().map(|address| (*address).to_owned()).collect()
    }

    fn start(before: &OwnAddresses, configured: &str, listed: &str) -> OwnAddresses {
        before.next(&at(&[configured]), &at(&[listed]))
    }

    fn founded() -> OwnAddresses {
        start(&OwnAddresses::default(), "a:1", "a:1")
    }

    #[test]
    fn the_log_follows_a_member_that_has_moved() {
        let moved = start(&founded(), "b:1", "a:1");
        assert!(moved.corrects(&at(&["a:1"])));
        assert!(!moved.corrects(&at(&["b:1"])), "the log has followed");
        assert!(!moved.corrects(&at(&["c:1"])), "somebody knows better since");
        // Without a leader the log could not follow yet.
        assert_eq!(start(&moved, "b:1", "a:1"), moved);
        let again = start(&moved, "c:1", "a:1");
        assert!(again.corrects(&at(&["a:1"])) && again.configured == at(&["c:1"]));
    }

    #[test]
    fn an_update_stands_until_the_member_has_moved() {
        let waits = start(&founded(), "a:1", "b:1");
        assert_eq!(waits.replaces, None, "it starts at the old address once more");
        let there = start(&waits, "b:1", "b:1");
        assert_eq!(there.replaces, None);
        // The member has moved, and then an operator updates the log.
        let moved = start(&founded(), "b:1", "a:1");
        assert_eq!(start(&moved, "b:1", "c:1").replaces, None);
    }

    #[test]
    fn wildcard_and_loopback_addresses_replace_no_others() {
        for nothing in ["localhost:1", "0.0.0.0:1", "127.0.0.1:1", "[::]:1", "[::1]:1"] {
            assert_eq!(start(&founded(), nothing, "a:1").replaces, None, "{nothing}");
        }
        let here = start(&OwnAddresses::default(), "127.0.0.1:1", "127.0.0.1:1");
        assert!(start(&here, "127.0.0.1:2", "127.0.0.1:1").replaces.is_some());
        assert_eq!(founded().next(&[], &at(&["a:1"])).replaces, None);
        assert_eq!(founded().next(&at(&["a:1"]), &[]).replaces, None);
    }

    #[test]
    fn the_file_is_read_back() {
        let dir = TempDir::new();
        let disk = DirDisk::open(dir.path()).unwrap();
        assert_eq!(OwnAddresses::load(&disk).unwrap(), None);
        for own_addresses in [founded(), start(&founded(), "b:1", "a:1")] {
            own_addresses.save(&disk).unwrap();
            assert_eq!(OwnAddresses::load(&disk).unwrap(), Some(own_addresses));
        }
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(OwnAddresses::load(&disk).is_err());
    }
}
