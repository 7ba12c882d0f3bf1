//! What cannot be read of a log: flipped bytes, lost pages, deleted segments. A group has its whole log, or the beginning of it and
//! says so.

use kvorum::raft::log::OnlyVoter;
use kvorum::raft::rebuild::{Promise, adopt_promise, promise};

use kvorum::types::NodeId;

use super::*;

const BUSY: ShardId = ShardId(1);
const CONTESTED: ShardId = ShardId(2);
const IDLE: ShardId = ShardId(3);
const GROUPS: [ShardId; 3] = [BUSY, CONTESTED, IDLE];

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true }
}

/// What a group's log was after each change, oldest first, and the last vote.
#[derive(Clone, Default)]
struct History {
    states: Vec<Vec<LogId>>,
    vote: Option<Vote>,
}

/// A disk on which syncs take no time.
fn quick(has_copies: bool) -> LogOptions {
    LogOptions { files: Arc::new(Disk::new(ENDLESS, QUICK)), has_copies, ..small_segments(FsyncPolicy::EverySec) }
}

async fn append_one(group: &mut GroupLog, history: &mut History, term: u64) {
    let mut log = history.states.last().cloned().unwrap_or_default();
    let index = log.last().map_or(0, |last| last.index + 1);
    append(group, vec![entry(term, index, payload(index, 150))]).await.expect("appended");
    log.push(id(term, index));
    history.states.push(log);
}

/// Writes a log of a few segments: one group always has one leader, another loses its end to new leaders, one has entries at the
/// beginning only.
async fn write(dir: &Path, segment_bytes: u64) -> [History; 3] {
    let log = open(dir, LogOptions { segment_bytes, ..quick(false) });
    let mut groups = GROUPS.map(|shard| owned(&log, shard));
    let mut histories: [History; 3] = Default::default();
    for (group, history) in groups.iter_mut().zip(&mut histories) {
        group.save_vote(&vote(1)).await.expect("saved");
        history.vote = Some(vote(1));
        append_one(group, history, 1).await;
        group.save_committed(Some(id(1, 0))).await.expect("saved");
    }
    let mut term = 1;
    for round in 0..40 {
        append_one(&mut groups[0], &mut histories[0], 1).await;
        if round % 9 == 8 {
            term += 1;
            let mut log = histories[1].states.last().cloned().expect("it has entries");
            log.truncate(log.len() - 2);
            groups[1].save_vote(&vote(term)).await.expect("saved");
            groups[1].truncate_after(log.last().copied()).await.expect("truncated");
            histories[1].vote = Some(vote(term));
            histories[1].states.push(log);
        }
        append_one(&mut groups[1], &mut histories[1], term).await;
    }
    drop(groups);
    log.close().expect("closes");
    histories
}

/// What a log says of its groups: their entries, and whether they may lack entries or votes.
async fn found(log: &Arc<SharedLog>) -> Vec<(Vec<LogId>, bool, bool)> {
    let mut found = Vec::new();
    for shard in GROUPS {
        let ids = all(&mut owned(log, shard)).await.iter().map(|entry| entry.log_id).collect();
        let view = log.view(shard);
        found.push((ids, view.may_lack_entries(), view.may_lack_votes()));
    }
    found
}

/// Whether a log has nothing of a group.
fn is_unknown(log: &Arc<SharedLog>, shard: ShardId) -> bool {
    let view = log.view(shard);
    view.is_blank() && view.vote().is_none() && !view.may_lack_entries()
}

/// Damages a log in one way, and looks at what is left. Returns how many groups may lack something.
async fn check(sound: &Path, scratch: &Path, histories: &[History; 3], what: &str, damage: impl Fn(&Path)) -> usize {
    drop(fs::remove_dir_all(scratch));
    copy_dir(sound, scratch);
    damage(scratch);
    let is_whole = |found: &[(Vec<LogId>, bool, bool)]| {
        found.iter().zip(histories).all(|((ids, ..), history)| Some(ids) == history.states.last())
    };
    match SharedLog::open(scratch, quick(false)) {
        Ok(log) => {
            assert!(is_whole(&found(&log).await), "{what}: a standalone server runs without entries");
            return 0;
        }
        Err(LogError::TooNew { .. }) => panic!("{what}: it is taken for a newer format"),
        Err(_) => {
            assert!(SharedLog::open(scratch, quick(false)).is_err(), "{what}: the second start takes it for sound")
        }
    }
    let log = open(scratch, quick(true));
    let first = found(&log).await;
    for ((shard, history), (ids, lacks_entries, lacks_votes)) in GROUPS.iter().zip(histories).zip(&first) {
        let what = format!("{what}, group {}", shard.0);
        let last = history.states.last().expect("it has entries");
        if is_unknown(&log, *shard) {
            // The caller that opens it knows that it was here.
            continue;
        }
        assert!(ids == last || (*lacks_entries && (ids.is_empty() || history.states.contains(ids))), "{what}: {ids:?}");
        let view = log.view(*shard);
        assert!(if *lacks_votes { view.vote().is_none() } else { view.vote() == history.vote }, "{what}: its vote");
        assert!(view.is_untrusted() || !(*lacks_entries || *lacks_votes), "{what}: it would vote");
    }
    for (shard, (_, lacks_entries, _)) in GROUPS.iter().zip(&first) {
        if *lacks_entries {
            owned(&log, *shard).distrust().await.expect("written");
        }
    }
    drop(log);
    // As long as nobody has settled it, each start finds the same.
    let log = open(scratch, quick(true));
    assert_eq!(found(&log).await, first, "{what}, again");
    let mut expected = first.clone();
    for (shard, (ids, lacks_entries, lacks_votes)) in GROUPS.iter().zip(&mut expected) {
        if *lacks_votes || is_unknown(&log, *shard) {
            let mut group = owned(&log, *shard);
            if ids.is_empty() {
                group.begin_anew().await.expect("forgotten");
            }
            group.save_vote(&vote(9)).await.expect("saved");
        }
        let mut group = owned(&log, *shard);
        if *lacks_entries {
            group.settle().await.expect("settled");
        }
        (*lacks_entries, *lacks_votes) = (false, false);
        let next = ids.last().map_or(0, |last| last.index + 1);
        append(&mut group, vec![entry(9, next, "new")]).await.expect("appended");
        ids.push(id(9, next));
    }
    drop(log);
    let log = open(scratch, quick(false));
    assert_eq!(found(&log).await, expected, "{what}, settled");
    first.iter().filter(|(_, entries, votes)| *entries || *votes).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_segment_of_a_later_version_is_not_repaired() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), 4096).await;
    let last = segments(dir.path()).pop().expect("a segment");
    let mut bytes = fs::read(&last).expect("readable");
    bytes[8] += 1;
    let check = crc32fast::hash(&[&bytes[8..12], &bytes[16..32]].concat());
    bytes[12..16].copy_from_slice(&check.to_le_bytes());
    fs::write(&last, bytes).expect("written");
    assert!(matches!(SharedLog::open(dir.path(), quick(true)), Err(LogError::TooNew { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_is_whole_or_says_what_is_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let (sound, scratch) = (dir.path().join("sound"), dir.path().join("scratch"));
    let histories = write(&sound, 4096).await;
    let paths = segments(&sound);
    assert!(paths.len() >= 4, "{}", paths.len());
    let (mut flips, mut concerned) = (0, 0);
    for (number, path) in paths.iter().enumerate() {
        let (name, length) = (path.file_name().expect("a name"), fs::metadata(path).expect("a file").len() as usize);
        // An odd step meets every field of a record in turn. Bytes 8 to 11 are the version.
        for at in (0..length).step_by(127).chain(8..12) {
            flips += 1;
            concerned += check(&sound, &scratch, &histories, &format!("byte {at} of {name:?}"), |dir| {
                let mut bytes = fs::read(dir.join(name)).expect("readable");
                bytes[at] ^= 0x24;
                fs::write(dir.join(name), bytes).expect("written");
            })
            .await;
        }
        for (from, to) in [(0, 40), (200, length.min(900)), (length.min(1000), length), (0, length), (32, length)] {
            check(&sound, &scratch, &histories, &format!("zeros from {from} to {to} of {name:?}"), |dir| {
                let mut bytes = fs::read(dir.join(name)).expect("readable");
                bytes[from..to].fill(0);
                fs::write(dir.join(name), bytes).expect("written");
            })
            .await;
        }
        for length in [0, 32, 65, 100] {
            check(&sound, &scratch, &histories, &format!("{name:?} is cut to {length} bytes"), |dir| {
                let file = fs::File::options().write(true).open(dir.join(name)).expect("it is there");
                file.set_len(length).expect("cut");
            })
            .await;
        }
        if number == 0 {
            continue;
        }
        let lost = check(&sound, &scratch, &histories, &format!("{name:?} is gone"), |dir| {
            fs::remove_file(dir.join(name)).expect("removed");
        })
        .await;
        assert!(lost > 0, "{name:?} is missed");
    }
    // The idle group and the one whose record it was.
    assert!(concerned <= 2 * flips, "{concerned} groups in {flips} cases");
}

/// Segments are counted from the oldest that is there, so none is missing before it. What a group had committed tells.
#[tokio::test(flavor = "multi_thread")]
async fn an_oldest_segment_that_is_gone_is_missed() {
    let dir = tempfile::tempdir().expect("a directory");
    {
        let log = open(dir.path(), quick(false));
        let (mut idle, mut busy) = (owned(&log, IDLE), owned(&log, BUSY));
        let entries = (0..10).map(|index| entry(1, index, payload(index, 50))).collect();
        append(&mut idle, entries).await.expect("appended");
        idle.save_committed(Some(id(1, 9))).await.expect("saved");
        idle.purge(id(1, 4)).await.expect("purged");
        for index in 0..80 {
            append(&mut busy, vec![entry(1, index, payload(index, 150))]).await.expect("appended");
        }
        busy.purge(id(1, 70)).await.expect("purged");
        drop((idle, busy));
        log.close().expect("closes");
    }
    let paths = segments(dir.path());
    assert!(paths.len() > 2, "{}", paths.len());
    fs::remove_file(&paths[0]).expect("removed");
    for _ in 0..2 {
        assert!(SharedLog::open(dir.path(), quick(false)).is_err(), "a standalone server runs without entries");
    }
    let log = open(dir.path(), quick(true));
    assert_eq!([IDLE, BUSY].map(|shard| log.view(shard).may_lack_entries()), [true, false]);
}

/// The same where no committed position shows it.
#[tokio::test(flavor = "multi_thread")]
async fn entries_that_went_with_the_oldest_segment_can_be_given_up() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(false));
    let mut busy = owned(&log, BUSY);
    for index in 0..80 {
        append(&mut busy, vec![entry(1, index, payload(index, 150))]).await.expect("appended");
    }
    drop(busy);
    log.close().expect("closes");
    drop(log);
    fs::remove_file(&segments(dir.path())[0]).expect("removed");
    assert!(SharedLog::open(dir.path(), quick(false)).is_err(), "a standalone server runs without entries");
    let snapshots = Arc::new(|_| Some(id(1, 60)));
    drop(open(dir.path(), LogOptions { snapshots, ..quick(false) }));
    let log = open(dir.path(), quick(true));
    assert_eq!(log.damaged(), [BUSY]);
    owned(&log, BUSY).accept_loss(None).await.expect("accepted");
    drop(log);
    let log = open(dir.path(), quick(false));
    assert!(all(&mut owned(&log, BUSY)).await.is_empty());
}

/// What follows the damage is cut off from the group's beginning, and lies in segments that are sound.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_founded_again_goes_on_from_there_at_each_start() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), 4096).await;
    let first = &segments(dir.path())[0];
    let mut bytes = fs::read(first).expect("readable");
    bytes[32..1000].fill(0);
    fs::write(first, bytes).expect("written");
    let log = open(dir.path(), quick(true));
    for shard in GROUPS {
        assert!(log.view(shard).may_lack_entries() && all(&mut owned(&log, shard)).await.is_empty());
        let voter = OnlyVoter { node: NodeId(1), bus_address: "127.0.0.1:1".to_owned(), later_term: 1000 };
        let mut group = owned(&log, shard);
        group.accept_loss(Some(voter)).await.expect("accepted");
        assert_eq!(group.read_vote().await.expect("readable").expect("there is one").leader_id.term, 1000);
        append(&mut group, vec![entry(1001, 1, "new")]).await.expect("appended");
    }
    drop(log);
    for _ in 0..2 {
        let log = open(dir.path(), quick(false));
        for shard in GROUPS {
            assert_eq!(indexes(&all(&mut owned(&log, shard)).await), [0, 1]);
        }
        log.close().expect("closes");
    }
}

/// The damaged segment stays as long as others may lack something, and with it what the group had before.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_group_had_before_it_was_founded_again_does_not_follow_its_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), 4096).await;
    let first = segments(dir.path()).remove(0);
    let mut bytes = fs::read(&first).expect("readable");
    bytes[32..1000].fill(0);
    fs::write(&first, bytes).expect("written");
    let log = open(dir.path(), quick(true));
    let mut busy = owned(&log, BUSY);
    let voter = OnlyVoter { node: NodeId(1), bus_address: "127.0.0.1:1".to_owned(), later_term: 1000 };
    busy.accept_loss(Some(voter)).await.expect("accepted");
    append(&mut busy, (1..30).map(|index| entry(1001, index, "new")).collect()).await.expect("appended");
    busy.purge(id(1001, 25)).await.expect("purged");
    drop(busy);
    log.close().expect("closes");
    drop(log);
    assert!(first.exists());
    let snapshots = Arc::new(|shard| (shard == BUSY).then_some(id(1001, 25)));
    for _ in 0..2 {
        let log = open(dir.path(), LogOptions { snapshots: snapshots.clone(), ..quick(true) });
        let entries = all(&mut owned(&log, BUSY)).await;
        assert!(entries.iter().map(|entry| entry.log_id).eq((26..30).map(|index| id(1001, index))), "{entries:?}");
        assert!(!log.view(BUSY).may_lack_entries());
    }
}

/// Nothing needed it, so nobody misses it.
#[tokio::test(flavor = "multi_thread")]
async fn a_purged_segment_that_somebody_deletes_stops_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(false));
    let mut busy = owned(&log, BUSY);
    for index in 0..80 {
        append(&mut busy, vec![entry(1, index, payload(index, 150))]).await.expect("appended");
    }
    let paths = segments(dir.path());
    fs::remove_file(&paths[0]).expect("removed");
    busy.purge(id(1, 70)).await.expect("purged");
    eventually("the segments are given up", || segments(dir.path()).len() < paths.len() - 1).await;
    append(&mut busy, vec![entry(1, 80, "more")]).await.expect("appended");
    assert!(log.failure().is_none());
}

/// A follower may lose with the machine that it cut off an end in whose place its snapshot has other entries.
#[tokio::test]
async fn a_snapshot_takes_the_place_of_another_end() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(true));
    let mut group = owned(&log, BUSY);
    let entries = (0..12).map(|index| entry(7, index, payload(index, 50))).collect();
    append(&mut group, entries).await.expect("appended");
    group.follow_snapshot(Some(id(9, 10))).expect("it follows");
    let state = group.get_log_state().await.expect("known");
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(9, 10)), Some(id(9, 10))));
    append(&mut group, vec![entry(9, 11, "next")]).await.expect("appended");
}

/// Who elected the leader of an entry that is there need not be known any more.
#[tokio::test]
async fn a_voter_that_forgot_its_vote_tells_whom_its_entries_are_from() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(true));
    assert_eq!(promise(&log, BUSY), Promise::default());
    append(&mut owned(&log, BUSY), vec![entry(6, 0, "an entry")]).await.expect("appended");
    assert_eq!(promise(&log, BUSY), Promise { term: 6, node: 1 });
    owned(&log, BUSY).save_vote(&vote(8)).await.expect("saved");
    assert_eq!(promise(&log, BUSY), Promise { term: 8, node: 1 });
}

/// Whatever happens to a log wherever, it is whole, or says of each group that lacks something that it may.
#[tokio::test(flavor = "multi_thread")]
async fn no_damage_is_taken_for_the_end_of_the_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let (sound, scratch) = (dir.path().join("sound"), dir.path().join("scratch"));
    let mut rng = Rng::new(11);
    for segment_bytes in [4096, 1 << 20] {
        drop(fs::remove_dir_all(&sound));
        let histories = write(&sound, segment_bytes).await;
        let paths = segments(&sound);
        assert_eq!(paths.len() == 1, segment_bytes > 4096);
        for case in 0..36 {
            let name = paths[rng.below(paths.len() as u64) as usize].file_name().expect("a name");
            let mut bytes = fs::read(sound.join(name)).expect("readable");
            // Every other time near the beginning, where the state of all groups is.
            let bound = if rng.below(2) == 0 { bytes.len().min(400) } else { bytes.len() };
            let at = rng.below(bound as u64) as usize;
            let what = match case % 3 {
                0 => {
                    bytes[at] ^= 1 << rng.below(8);
                    "a flipped bit"
                }
                1 => {
                    let end = (at + 1 + rng.below(4096) as usize).min(bytes.len());
                    bytes[at..end].fill(0);
                    "zeros"
                }
                _ => {
                    bytes.truncate(at);
                    "a cut"
                }
            };
            let what = format!("{what} at {at} of {name:?}, one of {}", paths.len());
            check(&sound, &scratch, &histories, &what, |dir| fs::write(dir.join(name), &bytes).expect("written")).await;
        }
    }
}

/// Votes that are lost cost no entries: perhaps nobody else has them.
#[tokio::test(flavor = "multi_thread")]
async fn a_promise_that_others_told_leaves_the_entries() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, home) = (dir.path().join("log"), dir.path().join("group"));
    let histories = write(&path, 1 << 20).await;
    let segment = segments(&path).remove(0);
    let mut bytes = fs::read(&segment).expect("readable");
    let length = bytes.len();
    bytes[length - 2000..].fill(0);
    fs::write(&segment, bytes).expect("written");
    let log = open(&path, quick(true));
    for (shard, history) in GROUPS.iter().zip(&histories) {
        assert!(log.view(*shard).may_lack_votes());
        let before = all(&mut owned(&log, *shard)).await;
        adopt_promise(&log, *shard, &home, Promise { term: 1, node: 1 }).await.expect("adopted");
        let mut group = owned(&log, *shard);
        assert_eq!(all(&mut group).await, before);
        let last = before.last().map(|last| last.log_id).expect("there are entries");
        assert!(history.states.iter().any(|state| state.last() == Some(&last)));
        let vote = group.read_vote().await.expect("readable").expect("there is one");
        assert!(vote.leader_id >= last.leader_id && log.view(*shard).is_untrusted());
    }
}

/// The record that entries may be missing can be lost too.
#[tokio::test(flavor = "multi_thread")]
async fn a_hole_leaves_a_group_untrusted() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), options(FsyncPolicy::EverySec));
    let mut group = owned(&log, GROUP);
    append(&mut group, vec![entry(1, 0, "first")]).await.expect("appended");
    let path = segments(dir.path()).remove(0);
    let at = fs::metadata(&path).expect("a file").len() as usize;
    group.distrust().await.expect("written");
    group.save_vote(&vote(2)).await.expect("saved");
    append(&mut group, vec![entry(1, 1, "second")]).await.expect("appended");
    drop(group);
    log.close().expect("closes");
    let mut bytes = fs::read(&path).expect("readable");
    bytes[at + 14] ^= 1;
    fs::write(&path, bytes).expect("written");
    let log = open(dir.path(), quick(true));
    assert_eq!(all(&mut owned(&log, GROUP)).await.len(), 2);
    assert!(log.damaged().is_empty() && log.view(GROUP).is_untrusted());
}

/// That the oldest segment was deleted, and not purged, shows each group by itself.
#[tokio::test(flavor = "multi_thread")]
async fn a_log_without_its_beginning_says_so() {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), 4096).await;
    fs::remove_file(&segments(dir.path())[0]).expect("removed");
    let log = open(dir.path(), quick(true));
    for shard in GROUPS {
        let is_missed = owned(&log, shard).follow_snapshot(None).is_err();
        assert!(is_missed || log.view(shard).is_untrusted(), "group {}", shard.0);
    }
}

/// What a snapshot has is not missed, and the log goes on behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_hole_that_a_snapshot_covers_costs_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(false));
    let mut group = owned(&log, GROUP);
    group.save_vote(&vote(1)).await.expect("saved");
    for index in 0..60 {
        append(&mut group, vec![entry(1, index, payload(index, 300))]).await.expect("appended");
    }
    drop(group);
    log.close().expect("closes");
    let gone = segments(dir.path()).remove(1);
    fs::remove_file(&gone).expect("removed");
    let with_snapshot = |index| LogOptions { snapshots: Arc::new(move |_| Some(id(1, index))), ..quick(false) };
    let error = SharedLog::open(dir.path(), with_snapshot(3)).err().expect("entries are missing");
    assert!(matches!(&error, LogError::MissingSegment { segment } if *segment == gone), "{error}");
    let log = open(dir.path(), with_snapshot(40));
    assert_eq!(indexes(&all(&mut owned(&log, GROUP)).await), (41..60).collect::<Vec<_>>());
    assert!(!log.view(GROUP).is_untrusted() && log.damaged().is_empty());
}

/// Sectors of a file that the disk does not give back.
#[derive(Clone)]
struct BadSectors {
    disk: Disk,
    path: PathBuf,
    bytes: std::ops::Range<u64>,
}

struct BadFile(Arc<dyn LogFile>, std::ops::Range<u64>);

impl LogFile for BadFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<usize> {
        self.0.write_at(bytes, offset)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if offset < self.1.end && offset + buffer.len() as u64 > self.1.start {
            return Err(io::Error::from_raw_os_error(5));
        }
        self.0.read_at(buffer, offset)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.truncate(length)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl LogFiles for BadSectors {
    fn create(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        self.disk.create(path)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn LogFile>> {
        let bytes = if path == self.path { self.bytes.clone() } else { 0..0 };
        Ok(Arc::new(BadFile(self.disk.open(path)?, bytes)))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }
}

/// Of a segment with a bad sector everything else is read. When nobody needs it, it is kept under another name, and never
/// written over.
#[tokio::test(flavor = "multi_thread")]
async fn a_bad_sector_costs_what_was_there() {
    let dir = tempfile::tempdir().expect("a directory");
    let segment_bytes = 16 << 10;
    let log = open(dir.path(), LogOptions { segment_bytes, ..quick(false) });
    let (mut one, mut two) = (owned(&log, BUSY), owned(&log, CONTESTED));
    one.save_vote(&vote(1)).await.expect("saved");
    two.save_vote(&vote(1)).await.expect("saved");
    for index in 0..40 {
        append(&mut one, vec![entry(1, index, payload(index, 500))]).await.expect("appended");
    }
    for index in 0..40 {
        append(&mut two, vec![entry(1, index, payload(index, 500))]).await.expect("appended");
    }
    drop((one, two));
    log.close().expect("closes");
    let first = segments(dir.path()).remove(0);
    let files = BadSectors { disk: Disk::new(ENDLESS, QUICK), path: first.clone(), bytes: 4096..4608 };
    let log = open(dir.path(), LogOptions { segment_bytes, files: Arc::new(files), ..quick(true) });
    assert_eq!(log.damaged(), [BUSY], "the other had nothing there, or has the entries behind it");
    let (mut one, mut two) = (owned(&log, BUSY), owned(&log, CONTESTED));
    assert_eq!(indexes(&all(&mut one).await), (0..6).collect::<Vec<_>>());
    assert_eq!(all(&mut two).await.len(), 40);
    two.purge(id(1, 39)).await.expect("purged");
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!(first.exists(), "what it cost has to be found at each start");
    one.begin_anew().await.expect("forgotten");
    eventually("it is put aside", || first.with_extension("damaged").exists() && !first.exists()).await;
}

/// An entry that cannot be read any more ends the raft core. The next time the group is opened, the log begins behind it.
#[tokio::test(flavor = "multi_thread")]
async fn a_group_goes_on_behind_an_entry_that_became_unreadable() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = open(dir.path(), quick(true));
    let mut group = owned(&log, GROUP);
    for index in 0..60 {
        append(&mut group, vec![entry(1, index, payload(index, 300))]).await.expect("appended");
    }
    let second = segments(dir.path()).remove(1);
    let mut bytes = fs::read(&second).expect("readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&second, bytes).expect("written");
    group.follow_snapshot(None).expect("nobody has noticed");
    assert!(group.try_get_log_entries(..).await.is_err());
    let error = group.follow_snapshot(Some(id(1, 5))).expect_err("the snapshot does not have it");
    assert!(matches!(error, LogError::MissingEntries { .. }), "{error}");
    group.follow_snapshot(Some(id(1, 40))).expect("the snapshot has it");
    assert_eq!(indexes(&all(&mut group).await), (41..60).collect::<Vec<_>>());
}
