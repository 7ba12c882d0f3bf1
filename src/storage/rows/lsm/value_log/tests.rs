//! Tests the value log against a model, with a crash after every step of the writer and the cleaner.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rocksdb::{PerfContext, PerfMetric};

use super::format::{Block, Extent, decode_index, encode_index, file_row, push_record, stub};
use crate::crash_image::copy_dir;
use crate::storage::StorageResult;
use crate::storage::rows::format::{KeyOrder, Meta, Physical, RowRange, STATE_ROW, Shape, key_prefix, key_row};
use crate::storage::rows::frozen::rows_of;
use crate::storage::rows::lsm::LsmStore;
use crate::storage::rows::options::RowOptions;
use crate::storage::rows::store::{Cleaning, Fill, KeyCounts, OrderedStore, Rows};
use crate::types::rng::Rng;
use crate::types::{Slot, UnixMs};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

const NO_KEYS: KeyCounts = KeyCounts { keys: 0, expires: 0, logged: 0 };

fn open(path: &Path, has_directory: bool) -> StorageResult<LsmStore> {
    let lsm_directory_secret = has_directory.then_some([1, 2]);
    // Few descriptors, so that files are closed and opened again.
    LsmStore::open(path, &RowOptions { lsm_directory_secret, lsm_files_max: 32, ..RowOptions::default() })
}

fn row(physical: u32, number: u64) -> Vec<u8> {
    key_row(KeyOrder::Slot, Physical(physical), Slot(0), &number.to_be_bytes())
}

fn noise(rng: &mut Rng, bytes: usize) -> Vec<u8> {
    let mut noise = Vec::from_iter((0..bytes.div_ceil(8)).flat_map(|_| rng.next_u64().to_le_bytes()));
    noise.truncate(bytes);
    noise
}

fn string(body: &[u8]) -> Vec<u8> {
    Meta::new(Shape::Bytes, b"", body).encode()
}

fn put(store: &LsmStore, numbers: impl Iterator<Item = u64>, mut body: impl FnMut(u64) -> Vec<u8>) -> Model {
    let model = Model::from_iter(numbers.map(|number| (row(1, number), string(&body(number)))));
    for batch in Vec::from_iter(model.clone()).chunks(20) {
        store.write(&batch.iter().map(|(row, value)| (row.clone(), Some(value.clone()))).collect(), &[]).unwrap();
    }
    model
}

fn get(store: &dyn OrderedStore, row: &[u8]) -> StorageResult<Option<Vec<u8>>> {
    let mut found = None;
    store.view()?.get(row, &mut |value| found = Some(value.to_vec()))?;
    Ok(found)
}

fn all_rows(store: &dyn OrderedStore) -> StorageResult<Model> {
    let mut rows = Model::new();
    store
        .view()?
        .walk(&[0], &[0xff], false, &mut |row, value| Ok(rows.insert(row.to_vec(), value.to_vec()).is_none()))?;
    Ok(rows)
}

fn frozen_rows(store: &LsmStore) -> StorageResult<Model> {
    let (mut frozen, mut rows) = (store.freeze()?, Model::new());
    while let Some(chunk) = frozen.next()? {
        for (row, value) in rows_of(&chunk)? {
            assert!(rows.insert(row, value.unwrap()).is_none(), "a row came twice");
        }
    }
    Ok(rows)
}

fn verify(store: &LsmStore) -> StorageResult<usize> {
    let (mut next, mut bytes) = (Some(Vec::new()), 0);
    while let Some(position) = next {
        let verified = store.pin()?.verify_values(&position)?;
        (next, bytes) = (verified.next, bytes + verified.bytes);
    }
    Ok(bytes)
}

/// Runs rounds until each file has been sampled and nothing is left to clean.
fn clean(store: &LsmStore) {
    let files = store.values.files().all().len();
    for _ in 0..files + 3 {
        while store.clean(false).unwrap() != Cleaning::IsDone {}
    }
}

fn value_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut paths = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "values")));
    paths.sort();
    paths
}

fn bytes_on_disk(dir: &Path) -> u64 {
    value_files(dir).iter().map(|path| fs::metadata(path).unwrap().len()).sum()
}

/// A store, and the rows that it had after each batch. The state row has the batch's number.
struct Run {
    dir: tempfile::TempDir,
    store: LsmStore,
    history: Vec<Model>,
    /// The first batch that a crash may lose.
    unsynced: usize,
    /// The one database in use, because the rows of a deleted range are never written again.
    physical: u32,
    pins: Vec<(usize, Box<dyn OrderedStore>)>,
}

impl Run {
    fn write(&mut self, mut rows: Rows, removed: &[RowRange]) {
        let mut model = self.history.last().unwrap().clone();
        model.retain(|row, _| !removed.iter().any(|range| (&range.start..&range.end).contains(&row)));
        if !rows.is_empty() {
            rows.insert(STATE_ROW.to_vec(), Some(self.history.len().to_be_bytes().to_vec()));
        }
        self.store.write(&rows, removed).unwrap();
        for (row, value) in rows {
            match value {
                Some(value) => model.insert(row, value),
                None => model.remove(&row),
            };
        }
        self.history.push(model);
    }

    fn write_randomly(&mut self, rng: &mut Rng, removed: &[RowRange]) {
        let change = |_| {
            let bytes = [0, 511, 512, 1000, 1000, 1000, 3000, 9000][rng.below(8) as usize];
            let body = if rng.below(3) == 0 { noise(rng, 7).repeat(1300)[..bytes].to_vec() } else { noise(rng, bytes) };
            let expires_at = [None, None, Some(UnixMs(5000)), Some(UnixMs(i64::MAX))][rng.below(4) as usize];
            let value = (rng.below(5) > 0).then(|| Meta { expires_at, ..Meta::new(Shape::Bytes, b"", &body) }.encode());
            (row(self.physical, rng.below(120)), value)
        };
        let rows = (0..24).map(change).collect();
        self.write(rows, removed);
    }

    /// Opens a copy of the files, and checks that it has the rows after some batch that a crash may end with.
    fn crash(&self, has_directory: bool) -> Result<(tempfile::TempDir, LsmStore, usize), String> {
        let image = tempfile::tempdir().unwrap();
        copy_dir(self.dir.path(), image.path());
        let store = open(image.path(), has_directory).map_err(|error| error.to_string())?;
        let rows = all_rows(&store).map_err(|error| error.to_string())?;
        let batch = (self.unsynced - 1..self.history.len()).rfind(|&batch| self.history[batch] == rows);
        assert_eq!(bytes_on_disk(image.path()), store.values.files().bytes(), "unlisted bytes are left");
        Ok((image, store, batch.ok_or("the rows are not those after any unsynced batch")?))
    }
}

/// Returns the bytes cleaned, or what a crash has lost.
fn run_with_crashes(seed: u64, steps: usize, skips_flush: bool) -> Result<u64, String> {
    let (dir, rng, has_directory) = (tempfile::tempdir().unwrap(), &mut Rng::new(seed), seed % 2 == 1);
    let store = open(dir.path(), has_directory).unwrap();
    let mut run = Run { dir, store, history: vec![Model::new()], unsynced: 1, physical: 1, pins: Vec::new() };
    let mut cleaned_bytes = 0;
    for step in 1..=steps {
        match rng.below(100) {
            _ if step % 97 == 0 => {
                let flushed = RowRange::with_prefix(key_prefix(Physical(run.physical)));
                run.physical += 1;
                run.write_randomly(rng, &[flushed]);
            }
            _ if step % 151 == 0 => run.write(Rows::new(), &[RowRange { start: vec![0], end: vec![0xff; 4] }]),
            0..25 => run.write_randomly(rng, &[]),
            25..28 => {
                run.store.sync_job()().unwrap();
                run.unsynced = run.history.len();
            }
            // As RocksDB does by itself after a full disk.
            28..30 => run.store.db.flush().unwrap(),
            30..34 => run.pins.push((run.history.len() - 1, run.store.pin().unwrap())),
            34..36 => run.store.cleaner.note_fill([Fill::Full, Fill::Roomy][rng.below(2) as usize], &run.store.values),
            36..40 => _ = run.store.extend_directory(NO_KEYS).unwrap(),
            _ => _ = run.store.clean(skips_flush).unwrap(),
        }
        let model = run.history.last().unwrap();
        for row in (0..10).map(|_| row(run.physical, rng.below(120))) {
            assert!(get(&run.store, &row).unwrap().as_ref() == model.get(&row), "step {step}");
        }
        if step % 10 == 0 {
            assert!(frozen_rows(&run.store).unwrap() == *model, "step {step}");
            assert_eq!(verify(&run.store).unwrap() > 0, run.store.values.files().records() > 0);
        }
        if let Some((batch, pin)) = (step % 20 == 19 && !run.pins.is_empty()).then(|| run.pins.remove(0)) {
            assert!(all_rows(&*pin).unwrap() == run.history[batch], "step {step}");
        }
        let (dir, store, batch) = run.crash(has_directory).map_err(|error| format!("step {step}: {error}"))?;
        if step % 60 == 0 {
            cleaned_bytes += run.store.cleaner.cleaned_bytes();
            run.history.truncate(batch + 1);
            run.pins.clear();
            (run.store, run.unsynced) = (store, batch + 1);
            run.dir = dir;
        }
    }
    Ok(cleaned_bytes)
}

#[test]
fn a_crash_after_any_step_leaves_the_rows_of_some_batch() {
    for seed in 1..=std::env::var("KVORUM_SIMULATIONS").map_or(2, |count| count.parse().unwrap()) {
        let cleaned_bytes = run_with_crashes(seed, 180, false).unwrap_or_else(|lost| panic!("seed {seed}, {lost}"));
        assert!(cleaned_bytes > 50_000, "seed {seed}: only {cleaned_bytes} bytes were cleaned");
    }
}

#[test]
fn the_crashes_find_a_cleaner_that_deletes_files_too_early() {
    let lost = run_with_crashes(1, 180, true).unwrap_err();
    assert!(lost.contains(".values: No such file"), "{lost}");
}

#[test]
fn after_a_failed_sync_no_flush_takes_effect() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let store = open(dir.path(), true).unwrap();
    let synced = put(&store, 0..50, |_| noise(rng, 1000));
    store.sync_job()().unwrap();
    put(&store, 0..50, |_| noise(rng, 1000));
    // A pipe cannot be synced.
    store.values.syncer.add(&Arc::new(File::from(OwnedFd::from(std::io::pipe().unwrap().1)))).unwrap();
    for error in [store.sync_job()(), store.sync_job()(), store.write(&Rows::new(), &[])].map(Result::unwrap_err) {
        assert!(error.to_string().contains("could not be synced") && !error.is_storage_full(), "{error}");
    }
    drop(store);
    assert!(all_rows(&open(dir.path(), true).unwrap()).unwrap() == synced);
}

#[test]
fn values_stay_in_the_tree_while_the_log_cannot_be_written() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let store = open(dir.path(), true).unwrap();
    let mut model = put(&store, 0..10, |_| noise(rng, 1000));
    store.values.tail.lock().open.as_mut().unwrap().0.out = File::open(&value_files(dir.path())[0]).unwrap().into();
    model.extend(put(&store, 5..30, |_| noise(rng, 1000)));
    assert_eq!(store.values.files().records(), 10);
    drop(store);
    let store = open(dir.path(), true).unwrap();
    model.extend(put(&store, 25..40, |_| noise(rng, 1000)));
    assert_eq!(store.values.files().records(), 25);
    assert!(all_rows(&store).unwrap() == model);
}

#[test]
fn nothing_is_logged_until_the_level_allows_it() {
    let (dir, options) =
        (tempfile::tempdir().unwrap(), RowOptions { lsm_logs_values: || false, ..RowOptions::default() });
    let store = LsmStore::open(dir.path(), &options).unwrap();
    let model = put(&store, 0..100, |number| noise(&mut Rng::new(number), 1000));
    clean(&store);
    let stored = store.db.iterator(rocksdb::IteratorMode::Start).map(|row| row.unwrap());
    assert!(Model::from_iter(stored.map(|(row, value)| (row.into(), value.into()))) == model);
    assert_eq!(value_files(dir.path()), [] as [PathBuf; 0]);
}

#[test]
fn the_files_stay_near_the_live_values_through_overwrites_deletions_and_restarts() {
    for has_directory in [true, false] {
        let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
        let mut store = open(dir.path(), has_directory).unwrap();
        let mut model = put(&store, 0..1500, |number| noise(rng, if number % 100 == 0 { 60_000 } else { 1000 }));
        for pass in 0..5 {
            if pass == 4 {
                // Two fifths of the bytes, in a hundredth of the records.
                let long = Rows::from_iter((0..15).map(|number| (row(1, number * 100), None)));
                store.write(&long, &[]).unwrap();
                model.retain(|row, _| !long.contains_key(row));
            } else {
                let numbers = Vec::from_iter((0..600).map(|_| rng.below(1500)).filter(|number| number % 100 > 0));
                model.extend(put(&store, numbers.into_iter(), |_| noise(rng, 1000)));
            }
            if pass == 2 {
                drop(store);
                store = open(dir.path(), has_directory).unwrap();
            }
            clean(&store);
            let live_bytes = model.values().map(|value| value.len() as u64).sum::<u64>();
            let percent = bytes_on_disk(dir.path()) * 100 / live_bytes;
            assert!(percent <= 140, "{percent}% in pass {pass}");
        }
        assert!(all_rows(&store).unwrap() == model);
        let (pin, before) = (store.pin().unwrap(), bytes_on_disk(dir.path()));
        store.write(&model.keys().step_by(2).map(|row| (row.clone(), None)).collect(), &[]).unwrap();
        clean(&store);
        assert!(bytes_on_disk(dir.path()) < before + before / 8, "files were copied although the snapshot held them");
        store.write(&Rows::new(), &[RowRange::with_prefix(key_prefix(Physical(1)))]).unwrap();
        clean(&store);
        assert!(all_rows(&*pin).unwrap() == model);
        drop(pin);
        clean(&store);
        assert!(bytes_on_disk(dir.path()) < 10_000, "{} bytes are left", bytes_on_disk(dir.path()));
    }
}

#[test]
fn values_are_compressed_with_what_they_share() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let (store, shared) = (open(dir.path(), true).unwrap(), noise(rng, 800));
    let model = put(&store, 0..1000, |_| [&shared[..400], &noise(rng, 200), &shared[400..]].concat());
    assert!(bytes_on_disk(dir.path()) < 300_000, "{} bytes", bytes_on_disk(dir.path()));
    assert!(store.usage().compression_saved_bytes > 700_000);
    drop(store);
    assert!(all_rows(&open(dir.path(), true).unwrap()).unwrap() == model);
}

#[test]
fn a_read_needs_no_block_of_the_tree_and_attributes_need_no_value() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let model = put(&open(dir.path(), true).unwrap(), 0..200, |_| noise(rng, 3000));
    let store = open(dir.path(), true).unwrap();
    let (view, mut longest) = (store.view().unwrap(), 0);
    model.keys().for_each(|row| view.get_attributes(row, &mut |stub| longest = stub.len().max(longest)).unwrap());
    assert_eq!(longest, 9);
    while store.extend_directory(NO_KEYS).unwrap() {}
    assert!(store.values.files().all().iter().all(|it| it.contents.read().index.is_some() != it.extent().is_sealed()));
    let mut context = PerfContext::default();
    context.reset();
    assert!(model.iter().all(|(row, value)| get(&store, row).unwrap().as_ref() == Some(value)));
    assert_eq!(context.metric(PerfMetric::BlockReadCount) + context.metric(PerfMetric::BlockCacheHitCount), 0);
}

#[test]
fn a_direct_read_caches_its_row_unless_the_key_was_written_meanwhile() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let store = open(dir.path(), true).unwrap();
    let mut model = put(&store, 0..3, |_| noise(rng, 5000));
    get(&store, &row(1, 0)).unwrap();
    if crate::disk::DirectFile::open(&value_files(dir.path())[0]).is_err() {
        return assert!(store.direct_read(&row(1, 0)).is_none());
    }
    // Another block may have left the same tag, so that this one seems to be read again. The next one then is not.
    let mut direct = |number| loop {
        if let Some(read) = store.direct_read(&row(1, number)) {
            let content = fs::read(value_files(dir.path()).last().unwrap()).unwrap();
            break (read.accept, content[read.range.start as usize..read.range.end as usize].to_vec());
        }
        model.extend(put(&store, number..number + 1, |_| noise(rng, 5000)));
    };
    let [kept, overwritten, corrupt] = [0, 1, 2].map(&mut direct);
    model.extend(put(&store, 1..2, |_| noise(rng, 5000)));
    assert!(kept.0(&kept.1) && !overwritten.0(&overwritten.1) && !corrupt.0(&corrupt.1[1..]));
    let cached =
        |number| store.shared.rows.get(store.shortcuts.owner(), &row(1, number)).flatten().map(|it| it.to_vec());
    assert!([0, 1, 2].map(cached) == [model.get(&row(1, 0)).cloned(), None, None]);
}

#[test]
fn damage_is_named_and_never_served_or_cleaned_away() {
    let (dir, rng) = (tempfile::tempdir().unwrap(), &mut Rng::new(1));
    let model = put(&open(dir.path(), true).unwrap(), 0..200, |_| noise(rng, 3000));
    let paths = value_files(dir.path());
    let with = |file: usize, change: &dyn Fn(&mut Vec<u8>)| {
        let image = tempfile::tempdir().unwrap();
        copy_dir(dir.path(), image.path());
        let (name, mut content) = (paths[file].file_name().unwrap(), fs::read(&paths[file]).unwrap());
        change(&mut content);
        fs::write(image.path().join(name), content).unwrap();
        (open(image.path(), true), name.to_str().unwrap(), image)
    };
    let index_offset = fs::read(&paths[1]).unwrap().len() - 1;
    // Each field of a record's header, its row key and its value, the index, and a value in the unsealed file.
    let places = [0, 7, 10, 13, 14, 20, 100, index_offset].map(|offset| (1, offset));
    for (file, offset) in places.into_iter().chain([(paths.len() - 1, 20_000)]) {
        let (store, name, image) = with(file, &|content| content[offset] ^= 1);
        let store = store.unwrap();
        assert!(verify(&store).is_err_and(|error| error.is_damage()), "offset {offset}");
        assert!(store.damage().unwrap().contains(name) && frozen_rows(&store).is_err());
        let read = |(row, value): (&Vec<u8>, &Vec<u8>)| get(&store, row).map(|it| assert!(it.as_ref() == Some(value)));
        let errors = Vec::from_iter(model.iter().map(read).filter_map(Result::err));
        assert!((1..=20).contains(&errors.len()) && errors[0].to_string().contains(name), "offset {offset}");
        store.write(&model.keys().map(|row| (row.clone(), None)).collect(), &[]).unwrap();
        (0..500).for_each(|_| drop(store.clean(false)));
        assert_eq!(value_files(image.path()), [image.path().join(name)], "offset {offset}");
    }
    let last = paths.len() - 1;
    for (opened, name, _image) in [with(1, &|it| _ = it.pop()), with(last, &Vec::clear), with(last, &|it| it[7] ^= 1)] {
        assert!(opened.is_err_and(|error| error.is_damage() && error.to_string().contains(name)));
    }
}

#[test]
fn the_format_is_as_documented() {
    let mut record = Vec::new();
    push_record(&mut record, 2, b"K", b"value", false);
    assert_eq!(record[4..], *b"\0\0\0\x02\0\0\0\x05\0\x01\0Kvalue");
    assert_eq!(record[..4], crc32fast::hash(&record[4..]).to_be_bytes());
    let (block, index) = (Block { id: 1, offset: 2 }, b"\0\x01d\0\0\0\x01\0\0\0\x02");
    assert_eq!(encode_index(b"d", [block].into_iter()), index);
    assert_eq!(decode_index(index), Some((&b"d"[..], vec![block])));
    let extent = Extent { first_id: 1, end_id: 2, records: 3, record_bytes: 4, index_bytes: 5, saved_bytes: 6 };
    assert_eq!(
        hex::encode(extent.encode()),
        "000000000000000100000000000000020000000300000004000000050000000000000006"
    );
    assert_eq!(hex::encode(file_row(7)), "ffffffff0000000000000007");
    let meta = Meta { expires_at: Some(UnixMs(1)), ..Meta::new(Shape::Bytes, b"key", b"value") };
    assert_eq!(hex::encode(stub(meta, 8)), "1900000000000000010000000000000008");
}
