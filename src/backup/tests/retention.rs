//! Tests that retention keeps everything that a restore within the window needs, and little else.

use std::time::Duration;

use super::*;
use crate::backup::envelope::short_digest;
use crate::backup::retention::count_expired;

fn window_of(ms: u64) -> Window {
    Window { length: Duration::from_millis(ms), step_max: Duration::MAX }
}

#[test]
fn the_window_and_the_last_two_are_kept() {
    let expired = |start: u64| count_expired(&[10, 20, 30, 40].map(UnixMs), UnixMs(100), window_of(100 - start));
    assert_eq!([5, 10, 19, 20, 35, 99].map(expired), [0, 0, 0, 1, 2, 2]);
    assert_eq!(count_expired(&[], UnixMs(5), window_of(1)), 0);
}

#[test]
fn a_jump_of_the_clock_neither_expires_history_nor_keeps_it_forever() {
    let window = Window { step_max: Duration::from_millis(20), ..window_of(70) };
    assert_eq!(count_expired(&[10, 20, 30, 40, 9000].map(UnixMs), UnixMs(9000), window), 0);
    assert_eq!(count_expired(&[40, 9000, 50, 70, 90, 110, 130].map(UnixMs), UnixMs(130), window), 2);
}

#[tokio::test]
async fn random_histories_stay_restorable_within_the_window() {
    let mut deleted = 0;
    for seed in 0..4u8 {
        let mut count = 0u32;
        let mut below = |bound: u64| {
            count += 1;
            short_digest(&[&[seed][..], &count.to_le_bytes()].concat()) % bound
        };
        let (sample, window) = (Sample::new().await, 10 + below(60));
        let (mut chain, mut end, mut marks) = (CHAIN, 10, Vec::new());
        sample.full(chain, end, end).await;
        for _ in 0..16 {
            let last = end + 2 + below(12);
            if below(8) == 0 {
                chain.0 += 1;
                sample.full(chain, last, last).await;
            } else {
                sample.log(chain, SHARD, end + 1 - below(4), last).await;
                sample.marks(chain, &[(end + 1, flush()), (last, None)], Some(end as i64)).await;
                marks.extend([end + 1, last]);
                if below(3) == 0 {
                    sample.full(chain, end + 1, last).await;
                }
            }
            end = last;
            let removed = sample.archive.retain(UnixMs(end as i64), window_of(window), Some(chain)).await;
            deleted += removed.unwrap().fulls;
            marks.retain(|mark| mark + window >= end);
            for time in marks.first().into_iter().chain(marks.last()).map(|mark| *mark as i64) {
                assert_eq!(sample.restore(at(time)).await.unwrap(), time, "seed {seed}");
            }
        }
        assert_eq!(sample.problems().await, [""; 0], "seed {seed}");
    }
    assert!(deleted > 4);
}

#[tokio::test]
async fn only_our_unneeded_objects_are_deleted() {
    let (sample, new, starting) = (Sample::with_history().await, ShardId(2), ChainId(9));
    sample.full(CHAIN, 30, 32).await;
    sample.full(CHAIN, 35, 38).await;
    sample.image(CHAIN, new, 1).await;
    sample.image(starting, SHARD, 1).await;
    let foreign = sample.dir.path().join(format!("{CHAIN}/marks/notes.txt"));
    fs::write(&foreign, "not ours").unwrap();
    // Retention deletes 8 objects: a manifest, its image, the first segment, two batches and three labels.
    let removed = sample.archive.retain(UnixMs(1000), window_of(0), Some(CHAIN)).await.unwrap();
    assert_eq!(removed, Removed { fulls: 1, objects: 8 });
    assert!(foreign.exists());
    assert_eq!(sample.archive.images(CHAIN, new).await.unwrap().len(), 1);
    assert_eq!(sample.archive.images(starting, SHARD).await.unwrap().len(), 1);
    assert_eq!(sample.restore(at(32)).await.unwrap(), 32);

    // Much later, the shard that is in no backup counts as retired, and the chain without a backup as abandoned.
    let late = 1 << 50;
    sample.full(CHAIN, late, late).await;
    sample.full(CHAIN, late + 1, late + 1).await;
    sample.archive.retain(UnixMs(late as i64 + 9), window_of(0), Some(CHAIN)).await.unwrap();
    assert_eq!(sample.archive.images(CHAIN, new).await.unwrap(), []);
    assert_eq!(sample.archive.chains().await.unwrap(), [CHAIN]);
}
