//! Ends a batch's wait for a lock or a long script once nobody wants its replies.
//!
//! Such a wait has no deadline, so the clients that time out and retry would otherwise pile up. The node of a forwarded
//! write cancels it by asking for its outcome. A forwarded read has no ID, so it is returned after a while, and its
//! node sends it again if the client is still there.

use std::time::Duration;

use crate::clock;
use crate::level::Level;
use crate::limits::{LOCK_WAIT_MAX, REQUEST_DELAYED_AFTER};
use crate::shard::{CommandBatch, Mailbox, Shard};

/// How often a waiting batch checks for its client. Thousands may wait, and a check can cost a system call.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Awaits `wait`, during which the batch must not be in the queue. Returns `None` if the batch is to be dropped.
pub(super) async fn unless_left<T>(
    shard: &Shard,
    batch: &CommandBatch,
    mailbox: &Mailbox,
    wait: impl Future<Output = T>,
) -> Option<T> {
    let left = async {
        let begun = clock::instant();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if has_left(shard, batch, mailbox, begun.elapsed()) {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        output = wait => Some(output),
        () = left => None,
    }
}

fn has_left(shard: &Shard, batch: &CommandBatch, mailbox: &Mailbox, waited: Duration) -> bool {
    if mailbox.is_abandoned() || batch.attempt.is_some_and(|attempt| shard.outcomes.is_cancelled(attempt)) {
        return true;
    }
    match mailbox.requester() {
        Some(requester) if batch.has_no_effect() => requester.drops_read(batch.waited + waited),
        Some(requester) => requester.drops_write(),
        // A returned read loses its position in the line. Each stay is twice as long, so that it cannot starve.
        None if mailbox.is_forwarded() && batch.has_no_effect() => {
            waited > LOCK_WAIT_MAX + batch.waited && Level::BOUNDED_WAITS.is_in_force()
        }
        None => false,
    }
}

/// Returns whether a script has held this replica's store for so long that clients may time out.
#[inline]
pub(super) fn is_held_by_script(shard: &Shard) -> bool {
    let scripts = &shard.counters.scripts;
    scripts.any_long()
        && shard.is_replicated()
        && shard.store.is_locked_exclusive()
        && scripts.long().iter().any(|it| it.shard == Some(shard.id) && it.begun.elapsed() >= REQUEST_DELAYED_AFTER)
}
