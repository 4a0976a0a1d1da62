use quorate_testkit::TempDir;

use super::*;

pub(crate) fn read(text: &(impl AsRef<[u8]> + ?Sized)) -> Result<Keys, KeyFileError> {
    let dir = TempDir::new();
    std::fs::write(dir.0.join("key"), text).unwrap();
    Keys::read(&dir.0.join("key"))
}

#[allow(deprecated, reason = "age-keygen still makes these by default")]
pub(crate) fn classic() -> String {
    x25519::Identity::generate()
        .to_string()
        .expose_secret()
        .to_owned()
}

fn encrypted(keys: &Keys, content: &[u8]) -> Vec<u8> {
    let mut object = Vec::new();
    keys.encrypt("a", &mut &content[..], &mut object).unwrap();
    object
}

fn decrypted(keys: &Keys, name: &str, mut object: &[u8]) -> Result<Vec<u8>, Rejection> {
    let mut content = Vec::new();
    match keys.decrypt(Some(name), &mut object, &mut content) {
        Ok(()) => Ok(content),
        Err(DecryptError::Rejected(rejection)) => Err(rejection),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn the_first_key_encrypts_and_all_decrypt() {
    let (old, new) = (
        classic(),
        pq::Identity::generate().to_string().expose_secret().to_owned(),
    );
    let both = read(&format!("\u{feff}# new\r\n{new}\r\n\r\n {old} ")).unwrap();
    let old = read(&old).unwrap();
    assert_eq!(decrypted(&both, "a", &encrypted(&old, b"x")).unwrap(), b"x");
    let object = encrypted(&both, b"x");
    assert_eq!(decrypted(&both, "a", &object).unwrap(), b"x");
    assert_eq!(
        decrypted(&old, "a", &object),
        Err(Rejection::Key(both.id().to_owned()))
    );
}

#[test]
fn a_key_file_may_be_in_utf_16_and_have_any_line_ends() {
    let (new, old) = (classic(), classic());
    let expected = format!("{:?}", read(&format!("{new}\n{old}")).unwrap());
    for end in ["\r\n", "\n", "\r"] {
        let utf_8 = |text: &str| text.as_bytes().to_vec();
        let little = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
        let big = |text: &str| Vec::from_iter(text.encode_utf16().flat_map(u16::to_be_bytes));
        for encode in [utf_8 as fn(&str) -> Vec<u8>, little, big] {
            let first = encode(&format!("\u{feff}# Zürich{end}{new}{end}"));
            let keys = read(&[&first[..], &encode(&format!("\u{feff}{old}"))].concat());
            assert_eq!(format!("{:?}", keys.unwrap()), expected);
            let error = read(&[&first, &b"x"[..]].concat()).unwrap_err();
            assert!(matches!(error, KeyFileError::Line { line: 3, .. }));
        }
    }
}

#[test]
fn a_bad_key_file_is_refused_without_quoting_it() {
    let key = classic();
    let error = read(&format!("{key}\n{}", &key[..key.len() - 1])).unwrap_err();
    assert!(matches!(error, KeyFileError::Line { line: 2, .. }));
    assert!(!error.to_string().contains(&key[20..40]));
    for text in ["", "# only a comment", &format!("{key}{}", "\n".repeat(1 << 20))] {
        assert!(matches!(read(text), Err(KeyFileError::NoKey(_))));
    }
}

#[test]
fn every_change_is_rejected() {
    let keys = read(&classic()).unwrap();
    let object = encrypted(&keys, b"content");
    assert_eq!(decrypted(&keys, "b", &object), Err(Rejection::Renamed));
    assert_eq!(decrypted(&keys, "a", b"content"), Err(Rejection::Unencrypted));
    assert!(decrypted(&keys, "a", &[&object[..], b"x"].concat()).is_err());
    for at in 0..object.len() {
        let mut changed = object.clone();
        changed[at] ^= 1;
        assert!(decrypted(&keys, "a", &changed).is_err(), "byte {at}");
        assert!(decrypted(&keys, "a", &object[..at]).is_err(), "length {at}");
    }
    let long = encrypted(&keys, &[0; CHUNK_BYTES as usize + 1]);
    let whole_chunks = &long[..long.len() - 1 - TAG_BYTES as usize];
    assert_eq!(decrypted(&keys, "a", whole_chunks), Err(Rejection::Modified));
}

#[test]
fn the_public_key_does_not_suffice_to_write_an_object() {
    let key = classic();
    let mut forger = Key::parse(&key).unwrap();
    forger.mac = Key::parse(&classic()).unwrap().mac;
    let forged = encrypted(&Keys([forger].into()), b"x");
    let public = key.parse::<x25519::Identity>().unwrap().to_public();
    for object in [forged, age::encrypt(&public, b"x").unwrap()] {
        assert_eq!(
            decrypted(&read(&key).unwrap(), "a", &object),
            Err(Rejection::Modified)
        );
    }
}

#[test]
fn a_stanza_vouches_only_for_its_own_file_key() {
    use age::Recipient;

    let keys = read(&classic()).unwrap();
    let seal = |byte| {
        let file_key = FileKey::new(Box::new([byte; 16]));
        Sealer(&keys.0[0], "a").wrap_file_key(&file_key).unwrap().0
    };
    let opener = Opener {
        keys: &keys.0,
        name: Some("a"),
        rejection: Cell::new(Rejection::Modified),
    };
    let mut stanzas = seal(1);
    assert!(opener.file_key(&stanzas).is_ok());
    // The public key suffices to make the first stanza.
    stanzas[0] = seal(2).remove(0);
    assert_eq!(opener.file_key(&stanzas).err(), Some(Rejection::Modified));
}

#[test]
fn the_header_and_the_size_give_the_size_of_the_content() {
    let keys = read(&classic()).unwrap();
    for size in [
        0,
        1,
        CHUNK_BYTES - 1,
        CHUNK_BYTES,
        CHUNK_BYTES + 1,
        2 * CHUNK_BYTES,
    ] {
        let object = encrypted(&keys, &vec![0; size as usize]);
        assert_eq!(keys.content_size("a", &object, object.len() as u64), Ok(size));
        assert!(object.len() as u64 <= max_encrypted_size(size));
    }
}

#[test]
fn an_error_names_the_key_file_unless_its_name_is_a_key() {
    let dir = TempDir::new();
    let is_named = |name: &str| {
        Keys::read(&dir.0.join(name))
            .unwrap_err()
            .to_string()
            .contains(name)
    };
    assert!(is_named("missing.txt") && !is_named(&classic()));
}

#[test]
fn a_malformed_key_id_is_not_reported_as_a_missing_key() {
    let key = classic();
    let mut writer = Key::parse(&key).unwrap();
    writer.id.push('x');
    let object = encrypted(&Keys([writer].into()), b"x");
    assert_eq!(
        decrypted(&read(&key).unwrap(), "a", &object),
        Err(Rejection::Modified)
    );
}

#[test]
fn a_failed_read_is_not_reported_as_a_modification() {
    struct Failing;
    impl Read for Failing {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(ErrorKind::TimedOut.into())
        }
    }
    let keys = read(&classic()).unwrap();
    let object = encrypted(&keys, &[0; MAX_HEADER_BYTES as usize]);
    for length in [10, object.len() - 1] {
        let result = keys.decrypt(None, &mut object[..length].chain(Failing), &mut io::sink());
        assert!(matches!(result, Err(DecryptError::Io(_))), "{result:?}");
    }
}
