//! Tests for corruption in every part of the file, the conversion of files without checksums, and the journal.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;

use super::*;
use crate::types::rng::Rng;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(path: &Path) -> StorageResult<BTreeStore> {
    BTreeStore::open(path, &RowOptions { durable: false, btree_map_bytes: 64 << 20, ..RowOptions::default() })
}

fn data_file(path: &Path) -> File {
    File::options().read(true).write(true).open(path.join(DATA_FILE)).unwrap()
}

/// The keys are long, so that few rows make a tree of three levels.
fn key(number: u64) -> Vec<u8> {
    format!("K{number:04}{}", "k".repeat(300)).into_bytes()
}

fn write(store: &BTreeStore, model: &mut Model, rows: Rows) -> StorageResult<()> {
    store.write(&rows, &[])?;
    for (row, value) in rows {
        match value {
            Some(value) => model.insert(row, value),
            None => model.remove(&row),
        };
    }
    Ok(())
}

fn random_rows(rng: &mut Rng, count: usize, keys: u64) -> Rows {
    let mut row = || {
        let number = rng.next_u64();
        let bytes = [0, 8, 8, 8, 100, 240, 241, 5000][(number >> 8) as usize % 8];
        (key(rng.next_u64() % keys), (!number.is_multiple_of(5)).then(|| vec![(number >> 16) as u8; bytes]))
    };
    (0..count).map(|_| row()).collect()
}

fn walked(store: &BTreeStore, start: &[u8], end: &[u8], reverse: bool) -> StorageResult<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut rows = Vec::new();
    store.view()?.walk(start, end, reverse, &mut |row, value| {
        rows.push((row.to_vec(), value.to_vec()));
        Ok(true)
    })?;
    if reverse {
        rows.reverse();
    }
    Ok(rows)
}

/// Asserts that each read is correct or reports corruption, and returns the number of errors.
fn check_reads(store: &BTreeStore, model: &Model, keys: u64, case: &str) -> usize {
    let mut errors = Vec::new();
    let view = store.view().unwrap();
    for row in (0..keys).map(key) {
        let mut found = None;
        match view.get(&row, &mut |value| found = Some(value.to_vec())) {
            Ok(()) => assert!(found.as_ref() == model.get(&row), "{case}: wrong value of {}", row[..5].escape_ascii()),
            Err(error) => errors.push(error),
        }
    }
    for (start, end, reverse) in [(0, keys, false), (keys / 3, keys / 2, false), (keys / 2, keys - 9, true)] {
        match walked(store, &key(start), &key(end), reverse) {
            Ok(rows) => {
                let expected = model.range(key(start)..key(end));
                assert!(rows.iter().map(|(row, value)| (row, value)).eq(expected), "{case}: wrong walk");
            }
            Err(error) => errors.push(error),
        }
    }
    errors.iter().for_each(|error| assert_names_file(error, case));
    assert!(errors.is_empty() || store.damage().is_some(), "{case}");
    errors.len()
}

fn assert_names_file(error: &StorageError, case: &str) {
    assert!(error.is_damage() && error.to_string().contains(DATA_FILE), "{case}: {error}");
}

const KEYS: u64 = 160;

/// Creates a file with checksums, three levels, overflow pages and stale copies of pages.
fn sample(path: &Path) -> Model {
    let (store, mut model, mut rng) = (open(path).unwrap(), Model::new(), Rng::new(1));
    store.add_checksums(1).unwrap();
    for count in [400, 20, 20] {
        write(&store, &mut model, random_rows(&mut rng, count, KEYS)).unwrap();
    }
    // Make the last two commits identical, because losing the last commit is allowed: the raft log replays it.
    let (row, value) = model.first_key_value().unwrap();
    store.write(&Rows::from([(row.clone(), Some(value.clone()))]), &[]).unwrap();
    model
}

/// Returns a random offset in a meta page, page header, node offset, node header, key or value.
fn offset_to_damage(bytes: &[u8], rng: &mut Rng) -> usize {
    let mut below = |bound: usize| rng.next_u64() as usize % bound;
    let page_bytes = page::u32_at(bytes, 40) as usize;
    let page = below(bytes.len() / page_bytes) * page_bytes;
    let node = usize::from(page::u16_at(bytes, page + 16 + 2 * below(4)));
    match below(8) {
        0 => below(2) * page_bytes + below(152),
        1 | 2 => page + 8 + below(20),
        3..=6 => page + (node + below(13)) % page_bytes,
        _ => page + below(page_bytes),
    }
}

/// `DAMAGE_CASES` sets the number of cases for a longer run.
#[test]
fn a_flipped_bit_is_never_served_and_never_spreads() {
    let dir = tempfile::tempdir().unwrap();
    let intact_model = sample(dir.path());
    let intact = std::fs::read(dir.path().join(DATA_FILE)).unwrap();
    let cases: usize = std::env::var("DAMAGE_CASES").map_or(200, |cases| cases.parse().unwrap());
    let (mut rng, mut detected) = (Rng::new(2), 0);
    for _ in 0..cases {
        let (offset, bit) = (offset_to_damage(&intact, &mut rng), 1 << (rng.next_u64() % 8));
        let case = format!("bit {bit:#x} of byte {offset}");
        let mut bytes = intact.clone();
        bytes[offset] ^= bit;
        data_file(dir.path()).write_all_at(&bytes, 0).unwrap();
        data_file(dir.path()).set_len(bytes.len() as u64).unwrap();
        let Ok(store) = open(dir.path()).inspect_err(|error| assert_names_file(error, &case)) else {
            detected += 1;
            continue;
        };
        let mut model = intact_model.clone();
        detected += usize::from(check_reads(&store, &model, KEYS, &case) > 0);
        if let Err(error) = write(&store, &mut model, random_rows(&mut rng, 12, KEYS)) {
            assert_names_file(&error, &case);
        }
        check_reads(&store, &model, KEYS, &case);
    }
    assert!(detected > cases / 10, "only {detected} flips hit a page in use");
}

#[test]
fn no_byte_of_a_wide_branch_hides_a_row_unnoticed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    store.add_checksums(1).unwrap();
    let rows: Rows = (0..64).map(|number| (format!("K{number:03}").into_bytes(), Some(vec![1; 1000]))).collect();
    store.write(&rows, &[]).unwrap();
    let (file, bytes) = (data_file(dir.path()), std::fs::read(dir.path().join(DATA_FILE)).unwrap());
    let header = header::Header::read(&file).unwrap().unwrap();
    let root_at = header.rows.page as usize * header.page_bytes;
    let [lower, upper] = [12, 14].map(|at| usize::from(page::u16_at(&bytes, root_at + at)));
    // Only the audit can detect a pointer to a stale copy of the leaf.
    let points_to_free_page =
        || store.last().tree.audit().is_err_and(|error| error.to_string().contains("referenced twice"));
    let mut reports = 0;
    for at in (0..lower).chain(upper..header.page_bytes).map(|at| root_at + at) {
        for bit in [1, 2, 4, 0x10] {
            file.write_all_at(&[bytes[at] ^ bit], at as u64).unwrap();
            for row in rows.keys() {
                let mut is_found = false;
                let result = store.view().unwrap().get(row, &mut |_| is_found = true);
                let is_noticed = is_found || result.is_err() || points_to_free_page();
                assert!(is_noticed, "bit {bit:#x} of byte {at} hides {}", row.escape_ascii());
                reports += usize::from(result.is_err());
            }
        }
        file.write_all_at(&[bytes[at]], at as u64).unwrap();
    }
    assert!(header.rows.depth == 2 && reports > 0);
}

#[test]
fn a_root_that_points_to_an_outdated_copy_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    sample(dir.path());
    let bytes = std::fs::read(dir.path().join(DATA_FILE)).unwrap();
    let page_bytes = page::u32_at(&bytes, 40) as usize;
    for (from, to) in [(0, page_bytes), (page_bytes, 0)] {
        data_file(dir.path()).write_all_at(&bytes[from + 128..][..8], to as u64 + 128).unwrap();
    }
    let error = open(dir.path()).err().unwrap();
    assert!(error.to_string().contains("referenced twice"), "{error}");
}

#[test]
fn a_write_does_not_hide_a_damaged_key() {
    for written in [b"K25", b"K27"] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path()).unwrap();
        store.add_checksums(1).unwrap();
        let row = |key: &[u8; 3]| (key.to_vec(), Some(b"value".to_vec()));
        store.write(&Rows::from([b"K10", b"K20", b"K30"].map(row)), &[]).unwrap();
        let bytes = std::fs::read(dir.path().join(DATA_FILE)).unwrap();
        let at = memchr::memmem::find(&bytes, b"K20value").unwrap();
        data_file(dir.path()).write_all_at(b"K27", at as u64).unwrap();
        assert_names_file(&store.write(&Rows::from([row(written)]), &[]).unwrap_err(), "write");
        assert_names_file(&store.view().unwrap().get(b"K20", &mut |_| {}).unwrap_err(), "read");
    }
}

#[test]
fn a_truncated_file_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    sample(dir.path());
    let len = data_file(dir.path()).metadata().unwrap().len();
    for kept in [len / 2 + 100, len / 8192 * 4096, 8192, 8000, 4096, 100, 1] {
        data_file(dir.path()).set_len(kept).unwrap();
        assert_names_file(&open(dir.path()).err().unwrap(), &format!("{kept} bytes"));
    }
}

#[test]
fn truncating_an_open_file_raises_no_signal() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = sample(dir.path());
    let store = open(dir.path()).unwrap();
    let mut frozen = store.freeze().unwrap();
    data_file(dir.path()).set_len(8192).unwrap();
    assert!(check_reads(&store, &model, KEYS, "truncated") >= KEYS as usize);
    assert_names_file(&frozen.next().unwrap_err(), "copy");
    assert_names_file(&write(&store, &mut model, Rows::from([(key(1), None)])).unwrap_err(), "write");
}

#[test]
fn intact_files_pass_all_checks_while_they_gain_checksums() {
    let (dir, mut model, mut rng) = (tempfile::tempdir().unwrap(), Model::new(), Rng::new(3));
    let mut store = open(dir.path()).unwrap();
    write(&store, &mut model, random_rows(&mut rng, 600, 400)).unwrap();
    let mut steps = 0;
    for round in 0..60 {
        // A pin keeps pages from being reused, which makes the free list long.
        let pin = (round % 4 == 0).then(|| store.pin().unwrap());
        if round >= 5 && store.lacks_checksums() {
            store.add_checksums(20_000).unwrap();
            steps += 1;
        }
        write(&store, &mut model, random_rows(&mut rng, 40, 400)).unwrap();
        if round % 25 == 24 {
            write(&store, &mut model, (0..390).map(|number| (key(number), None)).collect()).unwrap();
        }
        drop((pin, store));
        store = open(dir.path()).unwrap();
        assert_eq!(check_reads(&store, &model, 400, "intact"), 0);
    }
    assert!(steps > 5 && !store.lacks_checksums(), "{steps} steps");
}

#[test]
fn copies_carry_no_checksums_and_a_wipe_keeps_the_marker() {
    let dir = tempfile::tempdir().unwrap();
    let model = sample(dir.path());
    let store = open(dir.path()).unwrap();
    let chunk = store.freeze().unwrap().next().unwrap().unwrap();
    let copied = crate::storage::rows::frozen::rows_of(&chunk).unwrap();
    assert!(copied.into_iter().eq(model.into_iter().map(|(row, value)| (row, Some(value)))));
    store.write(&Rows::new(), &[RowRange { start: vec![0], end: vec![0xff; 4] }]).unwrap();
    drop(store);
    let store = open(dir.path()).unwrap();
    assert!(!store.lacks_checksums() && walked(&store, &[0], &[0xff], false).unwrap().is_empty());
}

/// Checks the on-disk form of rows with checksums. `KEEP_FIXTURE=1` writes the fixture for a new version.
#[test]
fn checksums_are_stored_as_in_the_fixture() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let row = |bytes: usize| (format!("K{bytes:03}").into_bytes(), Some(vec![b'v'; bytes]));
    store.write(&Rows::from([0, 5, 240, 241, 300].map(row)), &[]).unwrap();
    store.add_checksums(700).unwrap();
    let read = store.env.read_txn().unwrap();
    let line = |(row, stored): (&[u8], &[u8])| format!("{} {}\n", row.escape_ascii(), stored.escape_ascii());
    let stored: String = store.table.iter(&read).unwrap().map(|item| line(item.unwrap())).collect();
    let fixture = "tests/fixtures/btree-checksums-v1.txt";
    if std::env::var_os("KEEP_FIXTURE").is_some() {
        std::fs::write(fixture, &stored).unwrap();
    }
    assert_eq!(stored, std::fs::read_to_string(fixture).unwrap());
}

#[test]
fn a_full_map_says_so_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let options = RowOptions { btree_map_bytes: 1 << 20, ..RowOptions::default() };
    let store = BTreeStore::open(dir.path(), &options).unwrap();
    let row = |key: &[u8], bytes: usize| Rows::from([(key.to_vec(), Some(vec![7; bytes]))]);
    store.write(&row(b"small", 100), &[]).unwrap();
    let error = store.write(&row(b"large", 2 << 20), &[]).unwrap_err();
    assert!(error.to_string().contains("limit of 1048576 bytes"), "{error}");
    store.write(&row(b"other", 100), &[]).unwrap();
    let view = store.view().unwrap();
    let mut rows = Vec::new();
    view.walk(b"a", b"z", false, &mut |row, _| {
        rows.push(row.to_vec());
        Ok(true)
    })
    .unwrap();
    assert_eq!(rows, [b"other".to_vec(), b"small".to_vec()]);
}

/// Returns random changes to the slot index of two databases, and to rows that sort around the index and the journal.
fn index_rows(rng: &mut Rng, count: usize, removed_tenths: u64) -> Rows {
    let mut row = || {
        let (number, tag) =
            (rng.next_u64() % 3000, ["G", "K", "X", "S0", "S0", "S0", "S1", "S1"][rng.next_u64() as usize % 8]);
        let value = if number.is_multiple_of(50) { b"a digested name".to_vec() } else { Vec::new() };
        let row = format!("{tag}{number:04}{}", "k".repeat(number as usize % 40));
        (row.into_bytes(), (rng.next_u64() % 10 >= removed_tenths).then_some(value))
    };
    (0..count).map(|_| row()).collect()
}

fn rows_in_file(store: &BTreeStore, start: &[u8], end: &[u8]) -> usize {
    let mut count = 0;
    store
        .last()
        .tree
        .walk(start, end, false, &mut |_, _| {
            count += 1;
            Ok(true)
        })
        .unwrap();
    count
}

#[test]
fn deferred_rows_are_read_in_place_and_outlast_a_restart_and_a_mirror() {
    const LIMIT_BYTES: u64 = 20_000;
    let (dir, mut rng, mut model) = (tempfile::tempdir().unwrap(), Rng::new(7), Model::new());
    let mut path = dir.path().join("first");
    let mut store = open(&path).unwrap();
    store.add_checksums(0).unwrap();
    let (mut most_deferred, mut most_pieces) = (0, 0);
    for round in 0..600 {
        let (pinned, before) = (store.pin().unwrap(), model.clone());
        let rows = index_rows(&mut rng, [1, 10, 200][round % 3], [1, 5, 9][round / 50 % 3]);
        let removed = Vec::from_iter((round % 97 == 96).then(|| RowRange::with_prefix(b"S1".to_vec())));
        store.write_deferring(&rows, &removed, if round / 20 % 10 == 9 { 0 } else { LIMIT_BYTES }).unwrap();
        model.retain(|row, _| removed.is_empty() || !row.starts_with(b"S1"));
        for (row, value) in rows {
            let mut found = None;
            store.view().unwrap().get(&row, &mut |value| found = Some(value.to_vec())).unwrap();
            assert_eq!(found, value, "round {round}");
            drop(if let Some(value) = value { model.insert(row, value) } else { model.remove(&row) });
        }
        let mut pinned_rows = 0;
        pinned
            .view()
            .unwrap()
            .walk(b"S", b"T", false, &mut |row, _| {
                pinned_rows += 1;
                Ok(before.contains_key(row))
            })
            .unwrap();
        assert_eq!(pinned_rows, before.range(b"S".to_vec()..b"T".to_vec()).count(), "round {round}");
        drop(pinned);
        if round % 71 == 60 {
            let options = RowOptions { durable: false, btree_map_bytes: 64 << 20, ..RowOptions::default() };
            path = dir.path().join(round.to_string());
            store.begin_mirror(&path, &options, &|| false).unwrap();
            while !store.extend_mirror().unwrap() {}
        } else if round % 71 == 70 {
            assert!(store.end_mirror().unwrap());
            drop(store);
            store = open(&path).unwrap();
        }
        let from = format!("S0{:04}", rng.next_u64() % 3000).into_bytes();
        for (start, end, reverse) in [(FIRST_ROW, END, round % 2 == 0), (&from, b"S11", round % 2 == 1)] {
            let expected = model.range(start.to_vec()..end.to_vec());
            let found = walked(&store, start, end, reverse).unwrap();
            assert!(found.iter().map(|(row, value)| (row, value)).eq(expected), "round {round}");
        }
        most_deferred = most_deferred.max(store.usage().memory_bytes);
        most_pieces = most_pieces.max(rows_in_file(&store, b"J", b"K") as u64);
    }
    assert!((LIMIT_BYTES / 2..LIMIT_BYTES * 3 / 2).contains(&most_deferred), "{most_deferred}");
    assert!(most_pieces * 1000 < 6 * LIMIT_BYTES, "{most_pieces}");
    store.write_deferring(&index_rows(&mut rng, 100, 0), &[], u64::MAX).unwrap();
    store.write(&Rows::new(), &[RowRange { start: vec![0], end: END.to_vec() }]).unwrap();
    assert_eq!((walked(&store, FIRST_ROW, END, false).unwrap(), rows_in_file(&store, FIRST_ROW, END)), (vec![], 0));
}
