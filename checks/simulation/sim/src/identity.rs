//! The identity of a simulated machine. Its file has the cluster, the incarnation, the number of starts, and
//! their random numbers, as in the production runtime. The machine's greeting is made from it. The rules of
//! the handshake and the known peers are the node's own code.

use std::io;

use bytes::Bytes;
use quorate_base::{Disk, Index, NodeId, Term};
use quorate_node::handshake::{Founding, Hello, MAX_NONCES, NodeInfo, Served};

/// The identity file, and the name of its next version until the rename.
const FILE: &str = "identity";
const NEXT: &str = "identity.new";

/// The identity of a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: u64,
    /// The random number from the first use of the disk.
    pub incarnation: u64,
    /// The number of this start.
    pub boot: u64,
    /// A random number for each of the last starts.
    pub nonces: Vec<u64>,
    /// The durable term and last index at this start. They are not in the file.
    pub start: (Term, Index),
    /// The founders, if this machine is one of them. They are not in the file.
    pub founding: Founding,
    /// Whether it has ever had a leader. This is not in the file.
    pub served: Served,
}

impl Identity {
    /// Counts a start durably. On an empty disk, this begins a new incarnation. The node may send nothing
    /// before this returns.
    pub fn begin(disk: &dyn Disk, cluster: u64, nonce: u64) -> io::Result<Identity> {
        let mut identity = Identity::load(disk)?.unwrap_or(Identity {
            cluster,
            incarnation: nonce,
            boot: 0,
            nonces: Vec::new(),
            start: (Term::ZERO, Index::ZERO),
            founding: Founding::UNKNOWN,
            served: Served::default(),
        });
        identity.boot += 1;
        identity.nonces.push(nonce);
        let surplus = identity.nonces.len().saturating_sub(MAX_NONCES);
        identity.nonces.drain(..surplus);
        identity.save(disk)?;
        Ok(identity)
    }

    fn load(disk: &dyn Disk) -> io::Result<Option<Identity>> {
        let file = match disk.open(FILE, false) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(0, &mut bytes)?;
        let words = bytes.as_chunks().0.iter().copied();
        let words: Vec<u64> = words.map(u64::from_le_bytes).collect();
        let [cluster, incarnation, boot, nonces @ ..] = &words[..] else {
            return Err(io::Error::other("the identity is cut short"));
        };
        Ok(Some(Identity {
            cluster: *cluster,
            incarnation: *incarnation,
            boot: *boot,
            nonces: nonces.to_vec(),
            start: (Term::ZERO, Index::ZERO),
            founding: Founding::UNKNOWN,
            served: Served::default(),
        }))
    }

    fn save(&self, disk: &dyn Disk) -> io::Result<()> {
        let mut bytes = Vec::new();
        for word in [self.cluster, self.incarnation, self.boot]
            .iter()
            .chain(&self.nonces)
        {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
        let file = disk.open(NEXT, true)?;
        file.set_len(0)?;
        file.write_at(0, &bytes)?;
        file.sync()?;
        disk.rename(NEXT, FILE)?;
        disk.sync_dir()
    }

    /// The greeting for `to`.
    pub fn greeting(&self, from: NodeId, to: NodeId, features: u32, leases: Option<u32>) -> Hello {
        Hello {
            features,
            cluster: self.cluster,
            from,
            to,
            boot: self.boot,
            lane: 0,
            info: NodeInfo {
                incarnation: self.incarnation,
                nonces: self.nonces.clone(),
                term: self.start.0,
                last: self.start.1,
                leases,
                founding: self.founding,
                served: self.served.clone(),
                addresses: vec![address(from)],
            },
        }
    }
}

/// The address of a member.
pub fn address(id: NodeId) -> String {
    format!("n{id}:1")
}

/// A greeting after it was encoded and decoded.
pub fn over_the_wire(hello: &Hello) -> Hello {
    let bytes: Bytes = hello.encode();
    Hello::decode(bytes).expect("what this program says it understands")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::rng::Rng;

    #[test]
    fn starts_are_counted_and_their_numbers_kept() {
        let disk = SimDisk::new(Rng::new(1));
        let mut last = 0;
        for start in 1..=40 {
            let identity = Identity::begin(&*disk.mount(), 7, 100 + start).unwrap();
            assert_eq!((identity.incarnation, identity.boot), (101, start));
            assert_eq!(identity.nonces.len() as u64, start.min(32));
            assert!(*identity.nonces.last().unwrap() > last);
            last = *identity.nonces.last().unwrap();
            disk.crash();
        }
    }
}
