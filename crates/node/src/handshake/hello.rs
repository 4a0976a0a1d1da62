//! The dialler's greeting and its bytes. All numbers are little-endian.
//!
//! ```text
//! offset  bytes  field
//!      0      8  "quorate" and a byte 1
//!      8      4  protocol version: 2
//!     12      1  the dialler's feature level; from level 5 on, a host of many groups adds 128
//!     13      3  lowest bit: whether the dialler has ever had a leader; the other 23: the founders of its
//!                cluster, see [`Founding`], or 0
//!     16      8  cluster; 0 in an inquiry
//!     24      8  the dialler; 0 in an inquiry
//!     32      8  whom it means to reach; 0 in an inquiry
//!     40      8  boot: which start of the dialler's data directory this is
//!     48      1  which connection between the two; the transport numbers them
//!     49      4  length of the rest
//!     53      …  incarnation (8), number of nonces (4), nonces (8 each), term (8), last index (8), lease
//!                timeout in ms (4, 0 is off), number of addresses (4), addresses (length (4), UTF-8)
//!             8  group; left out for group 0, unless a history follows
//!             …  the dialler's [`History`], once that has an ID, and so only in a cluster at feature level 6
//!             4  CRC32C of everything before it
//! ```
//!
//! **Groups.** A greeting without a group opens a connection of the whole process: frames of all its groups
//! may travel there, and term and last index are those of group 0. A greeting with a group speaks of that
//! group alone. This program has group 0 only and refuses any other by its name.

use bytes::Bytes;
use quorate_base::{GroupId, Index, NodeId, Term};
use quorate_marks::reached;

use super::{Founding, PROTOCOL, Refusal, Served};
use crate::codec::{DecodeError, Put, Reader, length};
use crate::history::History;

/// What every connection between members starts with.
pub const MAGIC: [u8; 8] = *b"quorate\x01";

/// Bytes of a greeting before the length of the rest.
pub const HELLO_LEN: usize = 49;

/// A node shows the nonces of this many starts.
pub const MAX_NONCES: usize = 32;

/// The longest rest of a greeting that is read.
const MAX_INFO: usize = 16 << 10;
/// The most addresses of one node, and the longest.
const MAX_ADDRESSES: (usize, usize) = (16, 300);
/// Bytes of the field that tells the length of the rest.
const LENGTH: usize = 4;

/// The dialler's first words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The dialler's feature level.
    pub features: u32,
    /// The cluster.
    pub cluster: u64,
    /// The dialler.
    pub from: NodeId,
    /// Whom it means to reach.
    pub to: NodeId,
    /// Which start of the dialler's data directory this is, counted from 1.
    pub boot: u64,
    /// Which of the connections between the two; the transport numbers them.
    pub lane: u8,
    /// What the dialler tells of itself.
    pub info: NodeInfo,
}

/// What a node tells of itself and its data directory. Peers use it to recognise the directory, and to notice
/// that it has lost data or is a copy.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct NodeInfo {
    /// A random number, drawn when the data directory was founded.
    pub incarnation: u64,
    /// A random number for each of the last starts, this one included, oldest first; at most [`MAX_NONCES`].
    /// Two processes that started from copies of one directory differ in the last.
    pub nonces: Vec<u64>,
    /// The term that was durable when the node started.
    pub term: Term,
    /// The last index of the log that was durable when the node started.
    pub last: Index,
    /// With lease reads on, the election timeout in milliseconds.
    pub leases: Option<u32>,
    /// The founders of its cluster, if it was one of them.
    pub founding: Founding,
    /// Whether it has ever had a leader.
    pub served: Served,
    /// `host:port` of its peer listeners. Surplus and overlong ones are not sent.
    pub addresses: Vec<String>,
}

/// The protocol version in a greeting of at least [`HELLO_LEN`] bytes.
fn protocol(greeting: &[u8]) -> u32 {
    u32::from_le_bytes([8, 9, 10, 11].map(|at: usize| greeting[at]))
}

impl Hello {
    /// A greeting by a node that is no member yet and asks what to join. Its addresses say which member it
    /// will be.
    pub fn inquiry(features: u32, addresses: Vec<String>) -> Hello {
        Hello {
            features,
            cluster: 0,
            from: NodeId::ZERO,
            to: NodeId::ZERO,
            boot: 0,
            lane: 0,
            info: NodeInfo {
                addresses,
                ..NodeInfo::default()
            },
        }
    }

    /// Whether this is an inquiry.
    pub fn is_inquiry(&self) -> bool {
        self.from == NodeId::ZERO && self.to == NodeId::ZERO
    }

    /// The bytes to send.
    pub fn encode(&self) -> Bytes {
        self.encode_with(&History::default())
    }

    /// The bytes to send, with the dialler's history if that has an ID.
    pub fn encode_with(&self, history: &History) -> Bytes {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(PROTOCOL);
        assert!(self.features <= u32::from(u8::MAX), "feature levels are small");
        bytes.put_u32(self.info.beginning() << 8 | self.features);
        for number in [self.cluster, self.from.0, self.to.0, self.boot] {
            bytes.put_u64(number);
        }
        bytes.put_u8(self.lane);
        let mut rest = self.info.encode();
        if history.id().is_some() {
            rest.put_u64(GroupId::ZERO.0);
            history.write(&mut rest);
        }
        bytes.put_u32(length(rest.len() + LENGTH));
        bytes.extend_from_slice(&rest);
        bytes.put_u32(crc32c::crc32c(&bytes));
        bytes.into()
    }

    /// Up to which length the caller must read the greeting, given its `first` bytes. The greeting is whole
    /// once `first` has that length. Garbage is refused at its first wrong byte, since it may be shorter than
    /// a greeting, and the listener would wait for more.
    pub fn needs(first: &[u8]) -> Result<usize, Refusal> {
        let known = first.len().min(MAGIC.len());
        if first[..known] != MAGIC[..known] {
            return Err(Refusal::NotAPeer);
        }
        Ok(match first.len() {
            0 => 1,
            1..HELLO_LEN => HELLO_LEN,
            // A greeting of protocol 1 ends here.
            _ if protocol(first) < PROTOCOL => HELLO_LEN,
            len if len < HELLO_LEN + LENGTH => HELLO_LEN + LENGTH,
            _ => match u32::from_le_bytes([0, 1, 2, 3].map(|at| first[HELLO_LEN + at])) as usize {
                len if len <= MAX_INFO => HELLO_LEN + LENGTH + len,
                _ => return Err(Refusal::NotAPeer),
            },
        })
    }

    /// Reads a whole greeting, or refuses it: another protocol, or a group that this program does not have.
    pub fn decode(bytes: Bytes) -> Result<Hello, Refusal> {
        Hello::decode_with_history(bytes).map(|(hello, _)| hello)
    }

    /// Like [`decode`](Hello::decode). The history is empty if the dialler has sent none.
    pub fn decode_with_history(bytes: Bytes) -> Result<(Hello, History), Refusal> {
        if Hello::needs(&bytes)? != bytes.len() {
            return Err(Refusal::NotAPeer);
        }
        let theirs = protocol(&bytes);
        if theirs != PROTOCOL {
            reached!("node.handshake.protocol");
            return Err(Refusal::Protocol { theirs });
        }
        match Hello::read(bytes).map_err(|_| Refusal::NotAPeer)? {
            (hello, GroupId::ZERO, history) => Ok((hello, history)),
            (_, group, _) => {
                reached!("node.handshake.other_group");
                Err(Refusal::Group(group))
            }
        }
    }

    fn read(bytes: Bytes) -> Result<(Hello, GroupId, History), DecodeError> {
        let Some((covered, crc)) = bytes.split_last_chunk::<4>() else {
            return Err(DecodeError::Short);
        };
        if crc32c::crc32c(covered) != u32::from_le_bytes(*crc) {
            return Err(DecodeError::Invalid("checksum mismatch in the handshake request"));
        }
        let mut reader = Reader::new(bytes.slice(MAGIC.len() + 4..covered.len()));
        let word = reader.u32()?;
        let (features, beginning) = (word & 0xff, word >> 8);
        let (cluster, from, to) = (reader.u64()?, NodeId(reader.u64()?), NodeId(reader.u64()?));
        let (boot, lane, _length) = (reader.u64()?, reader.u8()?, reader.u32()?);
        let info = NodeInfo {
            founding: Founding::from_bits(beginning >> 1),
            served: Served::new(beginning & 1 > 0),
            ..NodeInfo::read(&mut reader)?
        };
        let group = match reader.is_empty() {
            true => GroupId::ZERO,
            false => GroupId(reader.u64()?),
        };
        let history = if reader.is_empty() {
            History::default()
        } else {
            History::read(&mut reader)?
        };
        reader.end()?;
        let hello = Hello {
            features,
            cluster,
            from,
            to,
            boot,
            lane,
            info,
        };
        Ok((hello, group, history))
    }
}

impl NodeInfo {
    /// The three bytes beside the features.
    fn beginning(&self) -> u32 {
        self.founding.bits() << 1 | u32::from(self.served.yet())
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u64(self.incarnation);
        let nonces = &self.nonces[self.nonces.len().saturating_sub(MAX_NONCES)..];
        bytes.put_u32(length(nonces.len()));
        nonces.iter().for_each(|nonce| bytes.put_u64(*nonce));
        bytes.put_u64(self.term.0);
        bytes.put_u64(self.last.0);
        bytes.put_u32(self.leases.unwrap_or(0));
        let addresses = self.addresses.iter().filter(|text| text.len() <= MAX_ADDRESSES.1);
        let addresses: Vec<&String> = addresses.take(MAX_ADDRESSES.0).collect();
        bytes.put_u32(length(addresses.len()));
        for address in addresses {
            bytes.put_u32(length(address.len()));
            bytes.extend_from_slice(address.as_bytes());
        }
        bytes
    }

    fn read(reader: &mut Reader) -> Result<NodeInfo, DecodeError> {
        let mut info = NodeInfo {
            incarnation: reader.u64()?,
            ..NodeInfo::default()
        };
        let nonces = reader.count(8)?;
        if nonces > MAX_NONCES {
            return Err(DecodeError::Invalid("too many nonces"));
        }
        for _ in 0..nonces {
            info.nonces.push(reader.u64()?);
        }
        (info.term, info.last) = (reader.term()?, reader.index()?);
        info.leases = Some(reader.u32()?).filter(|millis| *millis > 0);
        let addresses = reader.count(4)?;
        if addresses > MAX_ADDRESSES.0 {
            return Err(DecodeError::Invalid("too many addresses"));
        }
        for _ in 0..addresses {
            let len = reader.u32()? as usize;
            let text = reader.bytes(len)?;
            match std::str::from_utf8(&text) {
                Ok(text) if len <= MAX_ADDRESSES.1 => info.addresses.push(text.to_owned()),
                _ => return Err(DecodeError::Invalid("invalid address")),
            }
        }
        Ok(info)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hello() -> Hello {
        Hello {
            features: 2,
            cluster: 9,
            from: NodeId(1),
            to: NodeId(2),
            boot: 5,
            lane: 1,
            info: NodeInfo {
                incarnation: 77,
                nonces: vec![4, 5],
                term: Term(3),
                last: Index(8),
                leases: Some(1000),
                founding: Founding::of([NodeId(1), NodeId(2)]),
                served: Served::new(true),
                addresses: vec!["one:2380".into(), "[::1]:2380".into()],
            },
        }
    }

    /// Reads as a driver does: only as much as is asked for.
    fn piecemeal(bytes: &Bytes) -> Result<Hello, Refusal> {
        let mut have = 0;
        loop {
            let needs = Hello::needs(&bytes[..have])?;
            assert!(needs >= have && needs <= bytes.len());
            if needs == have {
                return Hello::decode(bytes.slice(..have));
            }
            have = needs;
        }
    }

    #[test]
    fn a_greeting_survives_the_wire() {
        for hello in [hello(), Hello::inquiry(2, Vec::new())] {
            let bytes = hello.encode();
            assert_eq!(piecemeal(&bytes), Ok(hello));
            for cut in 0..bytes.len() {
                assert_eq!(Hello::decode(bytes.slice(..cut)), Err(Refusal::NotAPeer));
            }
        }
        assert_eq!(Hello::needs(b"GET / HTTP/1.1\r\n"), Err(Refusal::NotAPeer));
        assert_eq!(Hello::needs(b"qo"), Err(Refusal::NotAPeer));
    }

    /// The bytes are what the first release's encoder wrote.
    #[test]
    fn the_first_release_says_the_same() {
        let mut body = b"quorate\x01\x02\0\0\0\x02\0\0\0".to_vec();
        [9, 1, 2, 3].iter().for_each(|number| body.put_u64(*number));
        body.extend_from_slice(&[1, 76, 0, 0, 0]);
        body.put_u64(77);
        body.put_u32(3);
        [4, 5, 6, 3, 8].iter().for_each(|number| body.put_u64(*number));
        [1000, 1, 8].iter().for_each(|number| body.put_u32(*number));
        body.extend_from_slice(b"one:2380\xd2\x96\x23\x58");
        let said = Hello {
            boot: 3,
            info: NodeInfo {
                nonces: vec![4, 5, 6],
                founding: Founding::UNKNOWN,
                served: Served::new(false),
                addresses: vec!["one:2380".into()],
                ..hello().info
            },
            ..hello()
        };
        assert_eq!(said.encode(), body);
        assert_eq!(piecemeal(&body.into()), Ok(said));
    }

    #[test]
    fn a_greeting_for_another_group_is_refused_by_its_name() {
        let plain = hello().encode();
        for (group, read) in [(0, Ok(hello())), (0x17, Err(Refusal::Group(GroupId(0x17))))] {
            let mut tagged = plain[..plain.len() - 4].to_vec();
            tagged[HELLO_LEN] += 8;
            tagged.put_u64(group);
            tagged.put_u32(crc32c::crc32c(&tagged));
            assert_eq!(piecemeal(&tagged.into()), read);
        }
        let said = Refusal::Group(GroupId(0x17)).to_string();
        assert!(said.contains("0000000000000017"), "{said}");
    }

    #[test]
    fn surplus_nonces_and_addresses_are_not_sent() {
        let mut hello = hello();
        hello.info.nonces = (0..100).collect();
        hello.info.addresses = vec!["x".repeat(1000)];
        hello
            .info
            .addresses
            .extend((0..100).map(|n| format!("host{n}:1")));
        let read = piecemeal(&hello.encode()).unwrap().info;
        assert_eq!(read.nonces, (100 - MAX_NONCES as u64..100).collect::<Vec<_>>());
        assert_eq!(read.addresses.len(), MAX_ADDRESSES.0);
        assert_eq!(read.addresses[0], "host0:1");
    }

    #[test]
    fn a_flipped_bit_makes_no_other_greeting() {
        let bytes = hello().encode();
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            // The length may then ask for more than there is.
            let needs = Hello::needs(&flipped).unwrap_or(0).min(bytes.len());
            assert!(
                Hello::decode(Bytes::from(flipped).slice(..needs)).is_err(),
                "bit {bit}"
            );
        }
    }

    #[test]
    fn other_protocols_are_refused_by_their_number() {
        let bytes = hello().encode();
        for (theirs, len) in [(1, HELLO_LEN), (3, bytes.len())] {
            let mut other = bytes[..len].to_vec();
            other[8] = theirs as u8;
            assert_eq!(piecemeal(&other.into()), Err(Refusal::Protocol { theirs }));
        }
    }

    #[test]
    fn a_greeting_with_too_long_a_rest_is_refused_at_once() {
        let mut bytes = hello().encode().to_vec();
        bytes[HELLO_LEN..HELLO_LEN + LENGTH].copy_from_slice(&u32::MAX.to_le_bytes());
        assert_eq!(Hello::needs(&bytes), Err(Refusal::NotAPeer));
    }
}
