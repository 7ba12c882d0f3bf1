//! Tests that objects are read back exactly as written, or fail with an error.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::*;
use crate::backup::envelope::{Decoder, Encoder, Fault};
use crate::backup::images::part_bytes;

#[test]
fn every_flipped_bit_and_every_cut_is_damage() {
    check_damage(&Keys::default());
    check_damage(&Keys::parse(&"k".repeat(32)).unwrap());
}

fn check_damage(keys: &Keys) {
    let mut encoder = Encoder::new(Vec::new(), "name", &Origin::of_this_build(), b"attributes", keys).unwrap();
    encoder.write_all(&b"compressible ".repeat(20)).unwrap();
    let bytes = encoder.finish().unwrap();
    let read = |bytes: &[u8]| {
        let mut decoder = Decoder::new(bytes);
        decoder.header("name", keys)?;
        decoder.body(&mut io::sink())
    };
    read(&bytes).unwrap();
    for bit in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[bit / 8] ^= 1 << (bit % 8);
        assert!(matches!(read(&changed), Err(Fault::Damaged(_))), "bit {bit}");
        assert!(matches!(read(&bytes[..bit / 8]), Err(Fault::Damaged(_))), "cut at {}", bit / 8);
    }
    assert!(matches!(read(&[&bytes[..], b"x"].concat()), Err(Fault::Damaged(_))));
}

#[test]
fn an_encrypted_object_cannot_be_changed_with_a_new_checksum() {
    let keys = Keys::parse(&"k".repeat(32)).unwrap();
    let mut encoder = Encoder::new(Vec::new(), "name", &Origin::of_this_build(), &[], &keys).unwrap();
    encoder.write_all(b"content").unwrap();
    let mut bytes = encoder.finish().unwrap();
    bytes.truncate(bytes.len() - 32);
    // The block is two lengths, the content and its tag (31 bytes). The end marker and its tag follow (20 bytes).
    let block = bytes.len() - 20 - 31..bytes.len() - 20;
    let (mut flipped, mut cut) = (bytes.clone(), bytes.clone());
    flipped[block.start + 8] ^= 1;
    cut.drain(block);
    let is_read = [bytes, flipped, cut].map(|mut bytes| {
        bytes.extend_from_slice(ring::digest::digest(&ring::digest::SHA256, &bytes).as_ref());
        let mut decoder = Decoder::new(&bytes[..]);
        decoder.header("name", &keys).unwrap();
        decoder.body(&mut io::sink()).is_ok()
    });
    assert_eq!(is_read, [true, false, false]);
}

#[tokio::test]
async fn an_unknown_level_names_the_build() {
    let sample = Sample::new().await;
    let origin = Origin { level: 99, build: "9.0.0".to_owned(), architecture: "x86_64".to_owned() };
    fs::write(
        sample.file(Name::Id),
        Encoder::new(Vec::new(), "id", &origin, &[], &Keys::default()).unwrap().finish().unwrap(),
    )
    .unwrap();
    let error = sample.archive.id().await.unwrap_err().to_string();
    assert!(error.contains("/id was written by kvorum 9.0.0 and needs feature level 99"), "{error}");
}

#[tokio::test]
async fn an_image_of_several_parts_comes_back() {
    let sample = Sample::new().await;
    let noise = (0..1u64 << 14).flat_map(|n| crate::backup::envelope::short_digest(&n.to_le_bytes()).to_le_bytes());
    let body = Bytes::from([noise.collect::<Vec<u8>>().repeat(70), vec![0; 3 << 20]].concat());
    let (copy, reports) = (body.clone(), parking_lot::Mutex::new(Vec::new()));
    let report = |bytes| reports.lock().push(bytes);
    let stored =
        sample.archive.put_image(CHAIN, header(SHARD, 5), move |out| out.write_all(&copy), report).await.unwrap();
    assert_eq!(*reports.lock(), [8 << 20, stored]);
    assert!(stored < 10 << 20);
    let (image, path) = (sample.archive.images(CHAIN, SHARD).await.unwrap()[0], sample.dir.path().join("copy"));
    assert_eq!(sample.archive.image_header(image).await.unwrap(), header(SHARD, 5));
    sample.archive.download_image(image, &path, |done, _| reports.lock().push(done)).await.unwrap();
    assert!(fs::read(&path).unwrap() == body);
    assert_eq!(reports.lock().last(), Some(&stored));
    fs::File::options().write(true).open(sample.file(Name::Image(image))).unwrap().set_len(stored - 1).unwrap();
    assert!(sample.archive.download_image(image, &path, |_, _| {}).await.unwrap_err().is_damage());
    assert!(!path.exists());
}

#[tokio::test]
async fn an_image_whose_source_fails_does_not_appear() {
    let sample = Sample::new().await;
    let write = |out: &mut dyn Write| out.write_all(b"half").and(Err(io::Error::other("the disk is gone")));
    let error = sample.archive.put_image(CHAIN, header(SHARD, 5), write, |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("the disk is gone"));
    assert_eq!(sample.names("").await, []);
}

#[tokio::test]
async fn an_image_in_clear_does_not_appear_once_others_encrypt() {
    static IS_ENCRYPTED: AtomicBool = AtomicBool::new(false);
    let sample = Sample::new().await;
    sample.archive.reject_plaintext_while(|| IS_ENCRYPTED.load(Relaxed));
    let write = |out: &mut dyn Write| out.write_all(b"secret").map(|()| IS_ENCRYPTED.store(true, Relaxed));
    let error = sample.archive.put_image(CHAIN, header(SHARD, 5), write, |_| {}).await.unwrap_err();
    assert!(IS_ENCRYPTED.load(Relaxed) && error.to_string().contains("backup-encryption-key-file"));
    assert_eq!(sample.names("").await, []);
}

#[test]
fn parts_stay_within_the_limits_of_s3() {
    assert!((0..10_000).all(|number| (5 << 20..=5 << 30).contains(&part_bytes(number))));
    assert!((0..10_000).map(part_bytes).sum::<usize>() > 5 << 40);
}

#[tokio::test]
async fn verify_names_each_damaged_swapped_or_missing_object() {
    let sample = Sample::with_history().await;
    assert_eq!(sample.problems().await, [""; 0]);
    let (names, other) = (sample.names("").await, fs::read(sample.file(Name::Id)).unwrap());
    for name in names {
        let (path, text) = (sample.file(name), name.to_string());
        let whole = fs::read(&path).unwrap();
        for content in [&whole[..whole.len() - 1], &other] {
            fs::write(&path, content).unwrap();
            let problems = sample.problems().await;
            assert!(problems.len() == 1 && problems[0].contains(&text), "{name}: {problems:?}");
        }
        fs::remove_file(&path).unwrap();
        // Nothing refers to a manifest or to the newest batch, so their loss is not detected.
        if !matches!(name, Name::Manifest(..)) && !matches!(name, Name::Batch(_, it) if it.last.0 == 45) {
            let problems = sample.problems().await;
            let folder = text.rsplit_once('/').unwrap().0;
            assert!(problems.iter().any(|it| it.contains(folder) && it.contains("missing")), "{name}: {problems:?}");
        }
        fs::write(&path, whole).unwrap();
    }
}

#[test]
fn times_are_shown_in_utc() {
    assert_eq!(utc(UnixMs(-1)), "1969-12-31T23:59:59.999Z");
    assert_eq!(utc(UnixMs(951_782_400_000)), "2000-02-29T00:00:00.000Z");
    assert_eq!(utc(UnixMs(4_107_542_400_001)), "2100-03-01T00:00:00.001Z");
    assert_eq!(utc(UnixMs(i64::MAX)), "292278994-08-17T07:12:55.807Z");
}
