//! Encrypts and authenticates backups in the age format, so that the standard tool can decrypt them.
//!
//! age alone does not show who wrote a file, since anyone with the public key can. So the header has one more stanza,
//! which other tools ignore: a MAC of the file key and the object's name, under the secret key. The file key in turn
//! authenticates the content.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{cell::Cell, fmt, iter};

use age::secrecy::{ExposeSecret, SecretString};
use age::stream::StreamWriter;
use age::{Decryptor, Encryptor, pq, x25519};
use age_core::format::{FileKey, Stanza};
use quorate_archive::ENCRYPTED_PREFIX;
pub use quorate_archive::Rejection;
use ring::hmac;

pub(crate) const STANZA: &str = "quorate";
const MAC_BYTES: usize = 32;
/// A key's ID is the beginning of its public key.
const ID_CHARS: usize = 20;
const MAX_KEY_FILE_BYTES: u64 = 1 << 20;
/// Parsing a header takes quadratic time. Ours have less than 3 KiB.
pub(crate) const MAX_HEADER_BYTES: u64 = 8 << 10;

/// Why a key file cannot be used. The text never quotes the file's content.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("cannot read {}: {source}", .path.display())]
    #[allow(missing_docs)]
    Read { path: PathBuf, source: io::Error },
    /// A line is neither a comment nor a secret key.
    #[error("{}: line {line} is not a secret key (AGE-SECRET-KEY-...); create the file with age-keygen", .path.display())]
    #[allow(missing_docs)]
    Line { path: PathBuf, line: usize },
    /// The file has no key, or is too large to be a key file.
    #[error("{} is not a key file; create one with age-keygen", .0.display())]
    NoKey(PathBuf),
}

/// Why a file was not decrypted.
#[derive(Debug, thiserror::Error)]
pub enum DecryptError {
    /// It is not authentic.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// Reading or writing failed.
    #[error(transparent)]
    Io(#[from] io::Error),
}

enum Identity {
    Classic(x25519::Identity),
    PostQuantum(Box<pq::Identity>),
}

struct Key {
    identity: Identity,
    id: String,
    mac: hmac::Key,
}

impl Key {
    fn parse(text: &str) -> Option<Key> {
        let (secret, public, identity): (SecretString, _, _) = match text.parse::<x25519::Identity>() {
            Ok(key) => (
                key.to_string(),
                key.to_public().to_string(),
                Identity::Classic(key),
            ),
            Err(_) => {
                let key: Box<pq::Identity> = Box::new(text.parse().ok()?);
                (
                    key.to_string(),
                    key.to_public().to_string(),
                    Identity::PostQuantum(key),
                )
            }
        };
        Some(Key {
            identity,
            id: public.chars().take(ID_CHARS).collect(),
            mac: hmac::Key::new(hmac::HMAC_SHA256, secret.expose_secret().as_bytes()),
        })
    }
}

fn signed(file_key: &FileKey, name: &[u8]) -> Vec<u8> {
    [&b"quorate/v1"[..], file_key.expose_secret(), name].concat()
}

/// A key as the recipient of the object with this name.
struct Sealer<'a>(&'a Key, &'a str);

impl age::Recipient for Sealer<'_> {
    fn wrap_file_key(&self, file_key: &FileKey) -> Result<(Vec<Stanza>, HashSet<String>), age::EncryptError> {
        let Sealer(key, name) = self;
        let (mut stanzas, labels) = match &key.identity {
            Identity::Classic(it) => it.to_public().wrap_file_key(file_key),
            Identity::PostQuantum(it) => it.to_public().wrap_file_key(file_key),
        }?;
        let mac = hmac::sign(&key.mac, &signed(file_key, name.as_bytes()));
        stanzas.push(Stanza {
            tag: STANZA.to_owned(),
            args: vec![key.id.clone()],
            body: [mac.as_ref(), name.as_bytes()].concat(),
        });
        Ok((stanzas, labels))
    }
}

/// Releases the file key only if our stanza vouches for it.
struct Opener<'a> {
    keys: &'a [Key],
    name: Option<&'a str>,
    /// age's own error type has no place for this.
    rejection: Cell<Rejection>,
}

impl Opener<'_> {
    fn file_key(&self, stanzas: &[Stanza]) -> Result<FileKey, Rejection> {
        let ours = stanzas
            .iter()
            .find(|it| it.tag == STANZA)
            .ok_or(Rejection::Modified)?;
        let id = ours.args.first().filter(|id| id.len() == ID_CHARS);
        let (id, (mac, name)) = id
            .zip(ours.body.split_at_checked(MAC_BYTES))
            .ok_or(Rejection::Modified)?;
        let key = self.keys.iter().find(|key| key.id == *id);
        let key = key.ok_or_else(|| Rejection::Key(id.clone()))?;
        let identity: &dyn age::Identity = match &key.identity {
            Identity::Classic(it) => it,
            Identity::PostQuantum(it) => &**it,
        };
        let file_key = identity.unwrap_stanzas(stanzas).and_then(Result::ok);
        let file_key = file_key.ok_or(Rejection::Modified)?;
        hmac::verify(&key.mac, &signed(&file_key, name), mac).map_err(|_| Rejection::Modified)?;
        if self.name.is_some_and(|expected| expected.as_bytes() != name) {
            return Err(Rejection::Renamed);
        }
        Ok(file_key)
    }
}

impl age::Identity for Opener<'_> {
    fn unwrap_stanza(&self, _: &Stanza) -> Option<Result<FileKey, age::DecryptError>> {
        // One stanza is never enough.
        None
    }

    fn unwrap_stanzas(&self, stanzas: &[Stanza]) -> Option<Result<FileKey, age::DecryptError>> {
        self.file_key(stanzas)
            .map_err(|it| self.rejection.set(it))
            .ok()
            .map(Ok)
    }
}

/// The secret keys of an age identity file. The first one encrypts, and all of them decrypt.
#[derive(Clone)]
pub struct Keys(Arc<[Key]>);

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|key| &key.id)).finish()
    }
}

impl Keys {
    /// Reads a file as `age-keygen` writes it.
    ///
    /// # Errors
    /// If the file cannot be read, or has anything but comments and secret keys.
    pub fn read(path: &Path) -> Result<Keys, KeyFileError> {
        let mut bytes = Vec::new();
        let read = File::open(path).and_then(|file| file.take(MAX_KEY_FILE_BYTES).read_to_end(&mut bytes));
        // A key that was given in place of its file must not reach a log.
        let is_key = path.to_string_lossy().contains("AGE-SECRET-KEY-");
        let path = if is_key {
            "(a key instead of a file name)".into()
        } else {
            path.to_owned()
        };
        match read {
            Err(source) => return Err(KeyFileError::Read { path, source }),
            Ok(length) if length as u64 == MAX_KEY_FILE_BYTES => return Err(KeyFileError::NoKey(path)),
            Ok(_) => {}
        }
        let mut keys = Vec::new();
        let text = encoding_rs::UTF_8.decode(&bytes).0.replace("\r\n", "\n");
        for (text, line) in text.split(['\n', '\r']).zip(1..) {
            // Key files are concatenated to rotate keys, and each part may have a byte order mark.
            let text = text.trim_start_matches('\u{feff}').trim();
            if !text.is_empty() && !text.starts_with('#') {
                let path = path.clone();
                keys.push(Key::parse(text).ok_or(KeyFileError::Line { path, line })?);
            }
        }
        if keys.is_empty() {
            return Err(KeyFileError::NoKey(path));
        }
        Ok(Keys(keys.into()))
    }

    /// The ID of the key that encrypts: the beginning of its public key.
    pub fn id(&self) -> &str {
        &self.0[0].id
    }

    /// The IDs of all keys, in order.
    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|key| key.id.as_str())
    }

    /// The result must be finished.
    pub(crate) fn writer<W: Write>(&self, name: &str, output: W) -> io::Result<StreamWriter<W>> {
        let recipient: &dyn age::Recipient = &Sealer(&self.0[0], name);
        let encryptor = Encryptor::with_recipients(iter::once(recipient));
        encryptor
            .expect("a native key wraps any file key")
            .wrap_output(output)
    }

    /// Encrypts all of `input` as the object `name`.
    ///
    /// # Errors
    /// If reading or writing fails.
    pub fn encrypt(&self, name: &str, input: &mut dyn Read, output: &mut dyn Write) -> io::Result<()> {
        let mut writer = self.writer(name, output)?;
        io::copy(input, &mut writer)?;
        writer.finish()?.flush()
    }

    /// Decrypts all of `input`, which must have been written under `name` if that is given. After an error, `output`
    /// may have an authentic prefix of the content.
    ///
    /// # Errors
    /// If the input is not authentic, or reading or writing fails.
    pub fn decrypt(
        &self,
        name: Option<&str>,
        input: &mut dyn Read,
        output: &mut dyn Write,
    ) -> Result<(), DecryptError> {
        let mut start = Vec::new();
        input.take(MAX_HEADER_BYTES).read_to_end(&mut start)?;
        let (mut reader, _) = self.open(name, &start, input)?;
        let mut buffer = vec![0; CHUNK_BYTES as usize];
        loop {
            match reader.read(&mut buffer) {
                Ok(0) => return Ok(output.flush()?),
                Ok(length) => output.write_all(&buffer[..length])?,
                Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
                    return Err(Rejection::Modified.into());
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Authenticates the header in the `start` of an object of `size` bytes, and returns the size of its content.
    pub(crate) fn content_size(&self, name: &str, start: &[u8], size: u64) -> Result<u64, Rejection> {
        let (_, header) = self.open(Some(name), start, io::empty())?;
        let payload = size.saturating_sub(header as u64 + NONCE_BYTES);
        Ok(payload.saturating_sub(payload.div_ceil(CHUNK_BYTES + TAG_BYTES) * TAG_BYTES))
    }

    /// Also returns the length of the header.
    fn open<R: Read>(
        &self,
        name: Option<&str>,
        start: &[u8],
        rest: R,
    ) -> Result<(impl Read + use<R>, usize), Rejection> {
        if !start.starts_with(ENCRYPTED_PREFIX) {
            return Err(Rejection::Unencrypted);
        }
        let header = start.windows(HEADER_END.len()).position(|it| it == HEADER_END);
        let header = header.ok_or(Rejection::Modified)? + HEADER_END.len() + HEADER_MAC_BYTES;
        let input = BufReader::new(Cursor::new(start.to_vec()).chain(rest));
        let opener = Opener {
            keys: &self.0,
            name,
            rejection: Cell::new(Rejection::Modified),
        };
        let reader = Decryptor::new_buffered(input).and_then(|it| it.decrypt(iter::once(&opener as _)));
        Ok((reader.map_err(|_| opener.rejection.into_inner())?, header))
    }
}

// These are from the age specification.
const HEADER_END: &[u8] = b"\n--- ";
const HEADER_MAC_BYTES: usize = 44;
const NONCE_BYTES: u64 = 16;
const CHUNK_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;

/// An upper bound of the encrypted size of `content` bytes.
pub(crate) fn max_encrypted_size(content: u64) -> u64 {
    MAX_HEADER_BYTES + content + (content / CHUNK_BYTES + 1) * TAG_BYTES
}

#[cfg(test)]
pub(crate) mod tests;
