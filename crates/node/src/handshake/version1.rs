//! The greeting of protocol version 1, which the first release (4e30b4e) sends and expects when its feature
//! level is 1. It is the first [`HELLO_LEN`] bytes of a [`Hello`], with nothing but the feature level in
//! bytes 12 to 15. It says nothing about the dialler's data directory, so it is used with that release only.

use bytes::Bytes;
use quorate_base::NodeId;

use super::{HELLO_LEN, Hello, MAGIC, NodeInfo};
use crate::codec::{DecodeError, Put, Reader};

const VERSION: u32 = 1;
/// The only feature level at which the first release is limited to this version.
const LEVEL: u32 = 1;

impl Hello {
    /// The bytes of this greeting in protocol version 1, for a listener that has refused version 2.
    ///
    /// They claim at least feature level 2. Every listener that speaks version 2 refuses that, so a node
    /// cannot get past the check of its data directory this way.
    pub fn encode_version1(&self) -> Bytes {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u32(VERSION);
        bytes.put_u32(self.features.max(LEVEL + 1));
        for number in [self.cluster, self.from.0, self.to.0, self.boot] {
            bytes.put_u64(number);
        }
        bytes.put_u8(self.lane);
        bytes.into()
    }

    /// Reads the greeting of a member that speaks only protocol version 1. `None` for all other bytes.
    pub fn decode_version1(bytes: &Bytes) -> Option<Hello> {
        if bytes.len() != HELLO_LEN || !bytes.starts_with(&MAGIC) {
            return None;
        }
        let (version, hello) = read(Reader::new(bytes.slice(MAGIC.len()..))).ok()?;
        (version == VERSION && hello.is_version1() && !hello.is_inquiry()).then_some(hello)
    }

    /// Whether this is a greeting as [`decode_version1`](Hello::decode_version1) returns it.
    pub fn is_version1(&self) -> bool {
        self.features == LEVEL && self.info == NodeInfo::default()
    }
}

fn read(mut reader: Reader) -> Result<(u32, Hello), DecodeError> {
    let version = reader.u32()?;
    let hello = Hello {
        features: reader.u32()?,
        cluster: reader.u64()?,
        from: NodeId(reader.u64()?),
        to: NodeId(reader.u64()?),
        boot: reader.u64()?,
        lane: reader.u8()?,
        info: NodeInfo::default(),
    };
    Ok((version, hello))
}
