//! Decompresses the stream format of snappy-java, which differs from Snappy's standard framing: a 16-byte
//! header, then raw Snappy blocks, each preceded by its big-endian length.

use std::io::{self, BufRead, Cursor, Read};

const MAGIC: &[u8] = b"\x82SNAPPY\0";

/// The limit of a block, compressed or not. ZooKeeper writes blocks of 32 KiB.
const MAX_BLOCK: usize = 256 << 10;

pub struct Decoder<R> {
    input: R,
    has_header: bool,
    block: Cursor<Vec<u8>>,
}

impl<R: BufRead> Decoder<R> {
    pub fn new(input: R) -> Decoder<R> {
        Decoder {
            input,
            has_header: false,
            block: Cursor::default(),
        }
    }

    fn read_header(&mut self) -> io::Result<()> {
        let mut header = [0; 16];
        self.input.read_exact(&mut header)?;
        if !header.starts_with(MAGIC) {
            return Err(invalid("invalid Snappy header"));
        }
        self.has_header = true;
        Ok(())
    }

    fn read_block(&mut self) -> io::Result<()> {
        let mut length = [0; 4];
        self.input.read_exact(&mut length)?;
        let mut compressed = vec![0; limited(u32::from_be_bytes(length) as usize)?];
        self.input.read_exact(&mut compressed)?;
        limited(snap::raw::decompress_len(&compressed)?)?;
        self.block = Cursor::new(snap::raw::Decoder::new().decompress_vec(&compressed)?);
        Ok(())
    }
}

impl<R: BufRead> Read for Decoder<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.has_header {
            self.read_header()?;
        }
        while self.block.fill_buf()?.is_empty() && !self.input.fill_buf()?.is_empty() {
            self.read_block()?;
        }
        self.block.read(buffer)
    }
}

fn limited(length: usize) -> io::Result<usize> {
    if length > MAX_BLOCK {
        return Err(invalid("invalid Snappy block length"));
    }
    Ok(length)
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text)
}
