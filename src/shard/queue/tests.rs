//! Tests of the queue.

use super::*;
use crate::command::find;
use crate::shard::events::watch::WatchId;
use crate::shard::log_entry::{Header, Record, fence_of};
use crate::types::{Db, UnixMs};

fn set() -> CommandBatch {
    let mut batch = CommandBatch::default();
    batch.push_write(find(b"SET").expect("it exists"), Db(0), &[b"SET", b"k", b"v"]);
    batch
}

/// Queues a sweep and then a SET. Returns the closed entry and the SET's mailbox.
fn gathered(queue: &Queue) -> (Vec<u8>, Arc<Mailbox>) {
    let mailbox = Mailbox::new();
    queue.submit_sweep(Box::new(|_applied| ()));
    queue.submit(&set(), &mailbox, Protocol::Resp2, true).expect("there is room");
    (queue.take(|_| (1, UnixMs(77), 0), 5).expect("an entry"), mailbox)
}

#[test]
fn among_other_replicas_an_entry_counts_only_in_the_term_in_which_it_was_proposed() {
    assert_eq!(fence_of(&gathered(&Queue::new(7, true)).0), Some(5));
    assert_eq!(fence_of(&gathered(&Queue::new(7, false)).0), None, "alone nobody can come between");
}

#[test]
fn a_batch_has_a_guard_if_its_shard_is_replicated() {
    for fences in [true, false] {
        let queue = Queue::new(7, fences);
        queue.submit(&set(), &Mailbox::new(), Protocol::Resp2, true).expect("there is room");
        let entry = queue.take(|_| (1, UnixMs(77), 0), 5).expect("an entry");
        let (header, mut records) = Header::read(&entry).unwrap();
        let mut all = std::iter::from_fn(|| records.next(&mut Vec::new()).unwrap());
        let has_guard = all.any(|record| matches!(record, Record::Guard(_)));
        assert_eq!(has_guard, fences);
        assert_eq!(queue.claim(&header).expect("it is in flight").batches[0].is_guarded, has_guard);
    }
}

#[test]
fn a_sweep_goes_by_the_time_of_its_entry_and_comes_last() {
    for fences in [false, true] {
        let (entry, _mailbox) = gathered(&Queue::new(7, fences));
        let (_, mut records) = Header::read(&entry).unwrap();
        let mut last = None;
        while let Some(record) = records.next(&mut Vec::new()).unwrap() {
            last = Some(record);
        }
        assert_eq!(last, Some(Record::Expire { until: UnixMs(77), limit: EXPIRE_SWEEP_MAX_KEYS }));
    }
}

#[test]
fn transactions_on_a_condition_have_a_bound() {
    let queue = Queue::new(7, true);
    let value = vec![b'v'; PROPOSAL_QUEUE_MAX_BYTES / 3 * 2];
    let mut batch = CommandBatch::default();
    batch.push_write(find(b"SET").expect("it exists"), Db(0), &[b"SET", b"k", &value]);
    let watch = WatchId { origin: 1, number: 1 };
    let submit = || queue.submit_conditional((&batch, watch), &Mailbox::new(), Protocol::Resp2, true);
    assert!(submit().is_ok());
    assert!(matches!(submit(), Err(Refusal::Full)));
    for (verdict, is_decided) in [(Verdict::Later, false), (Verdict::Holds, true)] {
        let mut verdict = Some(verdict);
        let mut decide = |_: &Conditional| {
            // The queue may be drained concurrently while a decision runs.
            queue.drain_waiting();
            verdict.take().expect("there is one")
        };
        let entry = queue.take_conditional((1, UnixMs(77), 0), 5, &mut decide, &mut Vec::new());
        assert_eq!((entry.is_some(), submit().is_ok()), (is_decided, is_decided), "room for another");
    }
}

#[test]
fn whoever_is_forgotten_hears_that_the_outcome_is_unknown() {
    let queue = Queue::new(7, false);
    let (_, mailbox) = gathered(&queue);
    drop(queue.abandon_all());
    let mut replies = crate::resp::ReplyBuffer::default();
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(mailbox.poll_done(&mut context, &mut replies).is_ready());
    assert!(replies.to_vec().starts_with(b"-ERR outcome unknown"));
}

#[test]
fn a_large_batch_gives_its_buffer_to_the_entry_unless_it_may_be_sent_again() {
    for (fences, is_first) in [(false, true), (false, false), (true, true)] {
        let entry_of = |submission: Submission<'_>| {
            let queue = Queue::new(7, fences);
            if !is_first {
                queue.submit(&set(), &Mailbox::new(), Protocol::Resp2, true).unwrap();
            }
            queue.submit(submission, &Mailbox::new(), Protocol::Resp2, true).unwrap();
            queue.take(|_| (1, UnixMs(77), 0), 5).unwrap()
        };
        let mut batch = CommandBatch::default();
        batch.push_write(find(b"SET").unwrap(), Db(0), &[b"SET", b"k", &vec![b'v'; LARGE_WRITE_BYTES], b"NX"]);
        let (place, copied) = (batch.log.as_ptr(), entry_of(Submission::Lent(&batch)));
        let moved = entry_of(Submission::Given(&mut batch));
        assert_eq!(moved[1..], copied[1..]);
        assert_eq!(batch.is_spent(), !fences);
        assert!(fences || !is_first || moved[HEADER_BYTES..].as_ptr() == place);
    }
}
