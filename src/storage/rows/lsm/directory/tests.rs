//! Tests that the directory agrees with the rows, and that an engine writes the same rows with and without it.

use std::cell::RefCell;
use std::path::Path;

use rocksdb::{PerfContext, PerfMetric};

use super::*;
use crate::storage::rows::format::{KeyOrder, Shape, collection_body, key_row};
use crate::storage::rows::store::Rows;
use crate::storage::rows::tests::{NOW, at, sync};
use crate::storage::rows::{RowEngine, RowOptions, ValuePart};
use crate::storage::{Address, Engine, Expiry};
use crate::types::rng::Rng;
use crate::types::{Db, Slot};

const NO_KEYS: KeyCounts = KeyCounts { keys: 0, expires: 0, logged: 0 };
const EXPIRIES: [i64; 7] = [i64::MIN, -1, 0, 1_800_000_000_000, (1 << 48) - 1, 1 << 48, i64::MAX];

fn row(physical: u64, number: u64) -> Vec<u8> {
    key_row(KeyOrder::Slot, Physical(physical as u32), Slot(0), &number.to_be_bytes())
}

/// A directory, and a model of the files that it follows.
struct Followed {
    directory: Directory,
    files: RefCell<BTreeMap<Vec<u8>, Vec<u8>>>,
}

impl Followed {
    fn new(budget: &'static Budget, has_no_rows: bool) -> Self {
        Self { directory: Directory::new(Some([1, 2]), budget, has_no_rows), files: RefCell::default() }
    }

    fn write(&self, rows: &Rows, removed: &[RowRange]) {
        let mut files = self.files.borrow_mut();
        files.retain(|row, _| !removed.iter().any(|range| (&range.start..&range.end).contains(&row)));
        for (row, value) in rows.clone() {
            match value {
                Some(value) => files.insert(row, value),
                None => files.remove(&row),
            };
        }
        let stored = Vec::from_iter(rows.iter().map(|(row, value)| (&row[..], value.as_deref())));
        self.directory.note_written(&stored, removed, &mut |_| {});
    }

    fn write_randomly(&self, rng: &mut Rng, count: u64) {
        let change = |_| {
            let shape = [Shape::Bytes, Shape::Logged, Shape::Int, Shape::Hash, Shape::Paged][rng.below(5) as usize];
            let (expires_at, body) = (EXPIRIES.get(rng.below(12) as usize).copied().map(UnixMs), collection_body(1, 1));
            let id = ({ *rng }.next_u64() >> 16).to_be_bytes();
            let body = if shape == Shape::Logged { &id[..] } else { &body };
            let value = (rng.below(4) > 0).then(|| Meta { expires_at, ..Meta::new(shape, b"", body) }.encode());
            (row(rng.below(3), rng.below(300)), value)
        };
        self.write(&(0..count).map(change).collect(), &[]);
    }

    /// Runs a step of the scan, with writes before and after it takes its snapshot of the files.
    fn scan(&self, race: impl FnMut()) -> bool {
        let race = RefCell::new(race);
        let walk = |range: &RowRange, visit: &mut VisitRow<'_>| {
            race.borrow_mut()();
            let snapshot = self.files.borrow().clone();
            race.borrow_mut()();
            snapshot.range(range.start.clone()..range.end.clone()).all(|(row, value)| visit(row, value).unwrap());
            Ok(())
        };
        self.directory.scan(NO_KEYS, &walk).unwrap()
    }

    /// Asserts that each answer is that of the row, and returns the number of answers.
    fn check(&self) -> usize {
        let answered = |row: &Vec<u8>| {
            let stored = self.files.borrow().get(row).map(|value| Known::of(&Meta::decode(value).unwrap()).unwrap());
            let parts = |known: Option<Known>| known.map(|it| (it.kind, it.expires_at, it.collection));
            let answer = self.directory.known(row).inspect(|&known| assert_eq!(parts(known), parts(stored)));
            let is_plain = |it: Known| it.collection.is_none() && it.expires_at.is_none_or(|at| at.0 >> 48 == 0);
            assert!(answer.is_some() || !self.directory.is_complete() || !stored.is_none_or(is_plain));
            let expected = match self.files.borrow().get(row) {
                _ if answer.is_none() => Whereabouts::Unknown,
                None => Whereabouts::Absent,
                Some(value) => {
                    Meta::decode(value).unwrap().logged_id().map_or(Whereabouts::InTree, Whereabouts::Logged)
                }
            };
            assert_eq!(self.directory.whereabouts(row), expected);
            answer.is_some()
        };
        (0..900).map(|number| row(number / 300, number % 300)).filter(answered).count()
    }
}

#[test]
fn a_scan_amid_writes_and_removed_ranges_gives_only_true_answers() {
    static BUDGET: Budget = Budget::new();
    for seed in 0..12 {
        let (followed, rng, mut partial) = (Followed::new(&BUDGET, false), &mut Rng::new(seed), 0);
        followed.write_randomly(rng, 2000);
        assert_eq!(followed.check(), 0);
        let mut race = || {
            followed.write_randomly(rng, 40);
            let range = match rng.below(120) {
                0..3 => RowRange::with_prefix(key_prefix(Physical(rng.below(3) as u32))),
                3 if seed % 3 == 0 => RowRange { start: vec![0], end: vec![0xff; 4] },
                4 if seed % 3 == 1 => RowRange { start: row(1, 0), end: b"L".to_vec() },
                _ => return,
            };
            followed.write(&Rows::new(), &[range]);
        };
        while followed.directory.review(NO_KEYS) {
            followed.scan(&mut race);
            partial += usize::from(followed.check() > 0 && !followed.directory.is_complete());
        }
        assert!(partial > 0 && followed.directory.is_complete(), "seed {seed}");
        followed.write_randomly(rng, 500);
        assert!(followed.check() > 400, "seed {seed}");
    }
}

#[test]
fn a_directory_that_does_not_fit_is_dropped_and_returns_with_the_memory() {
    static BUDGET: Budget = Budget::new();
    let (followed, rng) = (Followed::new(&BUDGET, true), &mut Rng::new(1));
    let many = KeyCounts { keys: 10_000, ..NO_KEYS };
    BUDGET.set_limit(20_000);
    followed.write_randomly(rng, 2000);
    assert_eq!((followed.check(), BUDGET.used_bytes()), (0, 0));
    assert!(!followed.directory.review(many), "it would not fit");
    while followed.scan(|| {}) {}
    assert_eq!((followed.check(), BUDGET.used_bytes()), (0, 0), "the counts were too low");

    BUDGET.set_limit(1 << 20);
    assert!(followed.directory.review(many));
    while followed.scan(|| {}) {}
    assert!(followed.check() > 400 && followed.directory.bytes() == BUDGET.used_bytes());

    BUDGET.set_limit(BUDGET.used_bytes() - 1);
    assert!(!followed.directory.review(many));
    assert_eq!((followed.check(), BUDGET.used_bytes()), (0, 0));
}

#[test]
fn a_flushed_database_takes_no_memory_while_it_is_swept() {
    static BUDGET: Budget = Budget::new();
    for is_complete in [true, false] {
        let (followed, rng) = (Followed::new(&BUDGET, is_complete), &mut Rng::new(1));
        let garbage =
            |exists: bool| (0..3).map(|it| (Garbage::Database(Physical(it)).row(), exists.then(Vec::new))).collect();
        followed.write_randomly(rng, 2000);
        followed.write(&garbage(true), &[]);
        let steps = std::iter::repeat_with(|| followed.scan(|| {})).take_while(|&goes_on| goes_on).count();
        followed.write_randomly(rng, 100);
        assert!(steps <= 3 && followed.directory.is_complete());
        assert!((0..3).all(|physical| followed.directory.known(&row(physical, 1)).is_none()));
        assert_eq!(BUDGET.used_bytes(), 0);
        followed.write(&garbage(false), &[0, 1, 2].map(|it| RowRange::with_prefix(key_prefix(Physical(it)))));
        assert_eq!(followed.check(), 900);
    }
}

#[test]
fn a_failed_step_adds_nothing_and_is_repeated() {
    static BUDGET: Budget = Budget::new();
    let followed = Followed::new(&BUDGET, false);
    followed.write_randomly(&mut Rng::new(1), 2000);
    assert!(followed.directory.scan(NO_KEYS, &|_, _| Err(std::io::Error::other("no descriptors").into())).is_err());
    assert_eq!(followed.check(), 0);
    while followed.scan(|| {}) {}
    assert!(followed.check() > 400);
}

#[test]
fn fingerprints_depend_on_the_secret() {
    let [one, other] = [[1, 2], [1, 3]].map(|secret| Directory::new(Some(secret), &BUDGET, true).locate(&row(1, 1)));
    assert!(one.is_some() && one != other);
}

fn open(path: &Path, has_directory: bool) -> RowEngine {
    let lsm_directory_secret = has_directory.then_some([3, 4]);
    let options =
        RowOptions { lsm_directory_secret, lsm_logs_values: || false, overlay_rows: Some(20), ..RowOptions::default() };
    RowEngine::open_lsm_with(path, &options).unwrap()
}

fn all_rows(engine: &mut RowEngine) -> Vec<Vec<u8>> {
    let mut frozen = engine.freeze().unwrap();
    std::iter::from_fn(|| frozen.next().unwrap()).collect()
}

/// Applies a random entry, and returns its replies.
fn apply(engine: &mut RowEngine, index: u64) -> Vec<String> {
    let (rng, now, mut replies) = (&mut Rng::new(index), UnixMs(index.cast_signed()), Vec::new());
    engine.set_savepoint(true);
    for _ in 0..4 {
        let names = [(); 2].map(|()| format!("{:01$}", rng.below(150), if rng.below(9) == 0 { 500 } else { 1 }));
        let [at, other] = names.each_ref().map(|name| Address::new(Db(rng.below(2) as u16), name.as_bytes()));
        let later = UnixMs(now.0 + rng.below(300).cast_signed());
        let expiry = [Expiry::Clear, Expiry::Keep, Expiry::At(later), Expiry::At(UnixMs(i64::MAX))];
        replies.push(match rng.below(200) {
            0..70 => format!("{:?}", engine.set_string(at, b"value", expiry[rng.below(4) as usize], now)),
            70..100 => format!("{:?}", engine.remove(at, now)),
            100..120 => format!("{:?}", engine.meta(at, now).map(|it| it.map(|it| (it.kind, it.expires_at)))),
            120..140 => format!("{:?}", engine.hash_set(at, &[(b"field", b"value")], now)),
            140..160 => format!("{:?}", engine.set_expiry(at, (rng.below(2) == 0).then_some(later), now)),
            160..175 => format!("{:?}", engine.transfer(at, other, rng.below(2) == 0, now)),
            175..185 => format!("{:?}", engine.string(at, now).map(|it| it.map(|it| it.into_bytes().into_owned()))),
            185..197 => format!("{:?}", engine.expire_due(now, 5, &mut |_, _| {})),
            197 if rng.below(4) == 0 => format!("{:?}", engine.flush_db(at.db)),
            _ => format!("{:?}", engine.swap_db(Db(0), Db(1))),
        });
    }
    if rng.below(8) == 0 {
        engine.roll_back();
    }
    engine.set_savepoint(false);
    engine.commit(index).unwrap();
    replies
}

#[test]
fn replicas_with_and_without_a_directory_write_the_same_rows() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    for first in [1, 1001, 2001] {
        let (mut with, mut without) = (open(dirs[0].path(), true), open(dirs[1].path(), false));
        assert_eq!(with.demand().lacks_directory, first > 1, "only an empty engine needs no scan");
        for index in first..first + 1000 {
            assert_eq!(apply(&mut with, index), apply(&mut without, index), "entry {index}");
            if let Some(scan) = with.review_directory().filter(|_| index % 50 == 0) {
                scan.step().unwrap();
            }
        }
        assert!(all_rows(&mut with) == all_rows(&mut without));
        assert!(!with.demand().lacks_directory && without.demand().lacks_directory);
    }
}

#[test]
fn writes_of_strings_read_no_file_and_need_no_prefetch() {
    let dir = tempfile::tempdir().unwrap();
    let key = |number: u32| number.to_be_bytes();
    let mut engine = open(dir.path(), true);
    for number in 0..600 {
        let expiry = if number % 2 == 0 { Expiry::Clear } else { Expiry::At(UnixMs(5000)) };
        engine.set_string(at(&key(number)), &[7; 3000], expiry, NOW).unwrap();
    }
    engine.commit(1).unwrap();
    sync(&mut engine);
    drop(engine);
    for (index, has_directory, keys) in [(2, false, 0..200), (3, true, 200..400)] {
        let mut engine = open(dir.path(), has_directory);
        while engine.review_directory().is_some_and(|scan| scan.step().unwrap()) {}
        assert_eq!(engine.missing_rows(at(&key(599)), ValuePart::Attributes).is_none(), has_directory);
        assert!(engine.missing_rows(at(&key(599)), ValuePart::Key).is_some());
        let mut context = PerfContext::default();
        context.reset();
        for number in keys {
            match number % 3 {
                0 => engine.set_string(at(&key(number)), b"new", Expiry::Keep, NOW).unwrap(),
                1 => assert!(engine.remove(at(&key(number)), NOW).unwrap()),
                _ => assert_eq!(engine.meta(at(&key(number)), UnixMs(6000)).unwrap().is_some(), number % 2 == 0),
            }
            assert!(engine.string(at(&key(number + 1000)), NOW).unwrap().is_none());
        }
        assert_eq!(context.metric(PerfMetric::BlockReadCount) == 0, has_directory);
        engine.commit(index).unwrap();
        sync(&mut engine);
    }
}
