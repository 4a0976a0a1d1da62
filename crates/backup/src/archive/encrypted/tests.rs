use quorate_testkit::{Random, TempDir};

use super::*;
use crate::encryption::tests::{classic, read};

#[tokio::test]
async fn a_snapshot_is_encrypted_in_equal_parts_and_decrypted_from_any_chunks() {
    let keys = read(&classic()).unwrap();
    let content = Random(1).bytes(PART_BYTES + 32);
    let (sender, source) = mpsc::channel(2);
    for (bytes, is_last) in [
        (content.slice(..PART_BYTES), false),
        (content.slice(PART_BYTES..), true),
    ] {
        sender
            .try_send(Ok(Part {
                bytes,
                remaining: 0,
                is_last,
            }))
            .unwrap();
    }
    drop(sender);
    let mut parts = encrypt_parts(keys.clone(), "a".into(), source);
    let first = parts.recv().await.unwrap().unwrap();
    assert_eq!((first.bytes.len(), first.is_last), (PART_BYTES, false));
    let last = parts.recv().await.unwrap().unwrap();
    assert!(last.is_last && parts.recv().await.is_none());

    let (chunks, received) = blocking::channel();
    for chunk in [first.bytes, Bytes::new(), last.bytes] {
        chunks.send(chunk).unwrap();
    }
    drop(chunks);
    let (mut input, mut output) = (ChunkReader(received, Bytes::new()), Vec::new());
    keys.decrypt(Some("a"), &mut input, &mut output).unwrap();
    assert!(output == content);
}

#[tokio::test]
async fn the_header_reveals_a_truncated_snapshot_and_only_the_whole_a_modified_one() {
    let (keys, dir) = (read(&classic()).unwrap(), TempDir::new());
    let archive = Archive::open(dir.0.to_str().unwrap()).unwrap();
    let mut intact = Vec::new();
    keys.encrypt("a", &mut &[0; 512 + 32][..], &mut intact).unwrap();
    let (mut modified, last) = (intact.clone(), intact.len() - 1);
    modified[last] ^= 1;
    for (object, expected) in [
        (&intact[..], [true, true]),
        (&modified[..], [true, false]),
        (&intact[..last], [false, false]),
        (&[], [false, false]),
    ] {
        std::fs::write(dir.0.join("a"), object).unwrap();
        for (extent, passes) in [Extent::Header, Extent::Whole].into_iter().zip(expected) {
            let result = archive
                .authenticate(&keys, "a", object.len() as u64, extent)
                .await;
            assert!(
                matches!(
                    (&result, passes),
                    (Ok(()), true) | (Err(Error::NotAuthentic { .. }), false)
                ),
                "{extent:?} of {} bytes: {result:?}",
                object.len()
            );
        }
    }
}
