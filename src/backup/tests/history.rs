//! Tests every short history of clock steps and writer changes, while objects expire one by one as under a bucket's
//! expiry rule.

use super::*;

/// Why a new chain begins.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    ClockForward,
    ClockBack,
    SecondWriter,
}

/// Writes a history to the archive. Returns the time of each chain's named mark, and the objects to expire, in order.
async fn play(sample: &Sample, history: [Event; 2]) -> (Vec<i64>, Vec<Name>) {
    let (mut now, mut times, mut objects) = (5000, Vec::new(), Vec::new());
    for (number, event) in (0..).zip(history.map(Some).into_iter().chain([None])) {
        // Later chains get lower IDs, so that sorting by ID cannot give the right order by accident.
        let chain = ChainId(9 - number);
        sample.full(chain, now, now).await;
        sample.log(chain, SHARD, now + 1, now + 5).await;
        sample.marks(chain, &[(now + 5, Some(Label::Named(format!("mark {number}"))))], Some(now as i64 + 5)).await;
        times.push(now as i64 + 5);
        if event == Some(Event::SecondWriter) {
            let end = Break { time: UnixMs(now as i64 + 9), reason: Break::OTHER_WRITER.to_owned() };
            sample.archive.put_break(chain, &end).await.unwrap();
        }
        for folder in ["image", "meta", "full", "log", "labels", "marks"] {
            let listed = sample.archive.store.list(format!("{chain}/{folder}"), 0).await.unwrap();
            objects.extend(listed.iter().map(|object| object.name));
        }
        now = match event {
            Some(Event::ClockForward) => now + 1000,
            Some(Event::ClockBack) => now - 700,
            Some(Event::SecondWriter) | None => now + 10,
        };
    }
    (times, objects)
}

#[tokio::test]
async fn a_restore_gives_the_state_that_was_asked_for_or_an_error() {
    let events = [Event::ClockForward, Event::ClockBack, Event::SecondWriter];
    for history in events.into_iter().flat_map(|first| events.map(|second| [first, second])) {
        let sample = Sample::new().await;
        let (times, objects) = play(&sample, history).await;
        let warnings = sample.archive.choose(&Target::Latest).await.unwrap().warnings;
        assert_eq!(warnings.iter().any(|it| it.contains("original's data")), history.contains(&Event::SecondWriter));
        for (expired, &oldest) in objects.iter().enumerate() {
            let named = (0..times.len()).map(|chain| (chain, Target::Named(format!("mark {chain}"))));
            for (chain, target) in named.chain([(times.len() - 1, Target::Latest)]) {
                let is_intact = expired <= chain * objects.len() / times.len();
                let restored = sample.restore(target.clone()).await.ok();
                assert_eq!(restored, is_intact.then_some(times[chain]), "{target:?} in {history:?} after {expired}");
            }
            fs::remove_file(sample.file(oldest)).unwrap();
        }
    }
}
