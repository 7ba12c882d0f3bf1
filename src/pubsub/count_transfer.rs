//! Sends a node all subscriber counts, in bounded pieces.
//!
//! A piece has the current counts of the next names in order, and shares a queue with the changes of counts. So the
//! receiver ends up with the right count for every name, however subscriptions change meanwhile. At most one piece is
//! queued, so counts never crowd out messages.

use std::ops::Bound;

use super::channels::Topics;
use super::inbox::Subscription;
use super::peer_queue::PeerQueue;
use super::records::{COUNTS_BEGIN, COUNTS_END, RESET, push_count};
use crate::level::Level;
use crate::limits::PEER_CHUNK_BYTES;

/// A piece ends with the first count that reaches this size.
const PIECE_BYTES: usize = PEER_CHUNK_BYTES / 2;

#[derive(Default)]
enum Progress {
    #[default]
    Idle,
    Due,
    Sending(Cursor),
}

struct Cursor {
    /// An index into `Subscription::ALL`.
    kind: usize,
    /// The last name of this kind that was sent.
    last: Option<Vec<u8>>,
    /// The transfer began with `COUNTS_BEGIN`.
    needs_end: bool,
}

#[derive(Default)]
pub(super) struct CountTransfer {
    progress: Progress,
    /// The queue's offsets at the end of the latest transfer's first piece, and of its latest piece.
    first_end: u64,
    latest_end: u64,
}

impl CountTransfer {
    /// Queues the next piece, if any. Starts over if counts were dropped, or if the node has none: it `is_asking`,
    /// although no first piece is waiting for it.
    pub(super) fn advance(&mut self, topics: &Topics, queue: &PeerQueue, is_asking: bool) {
        if queue.take_dropped_counts() || (is_asking && queue.has_passed(self.first_end)) {
            self.progress = Progress::Due;
        }
        if !queue.has_passed(self.latest_end) {
            return;
        }
        let (mut piece, mut cursor) = match std::mem::take(&mut self.progress) {
            Progress::Idle => return,
            Progress::Due => {
                let needs_end = Level::COUNTS_IN_PIECES.is_in_force();
                (vec![if needs_end { COUNTS_BEGIN } else { RESET }], Cursor { kind: 0, last: None, needs_end })
            }
            Progress::Sending(cursor) => (Vec::new(), cursor),
        };
        let is_first = !piece.is_empty();
        if cursor.fill(&mut piece, topics) {
            self.progress = Progress::Sending(cursor);
        } else if cursor.needs_end {
            piece.push(COUNTS_END);
        }
        self.latest_end = queue.push_counts(piece);
        if is_first {
            self.first_end = self.latest_end;
        }
    }
}

impl Cursor {
    /// Appends the next counts. Returns whether the piece is full, so that more may follow.
    fn fill(&mut self, piece: &mut Vec<u8>, topics: &Topics) -> bool {
        while let Some(&kind) = Subscription::ALL.get(self.kind) {
            let after = self.last.take().map_or(Bound::Unbounded, Bound::Excluded);
            for (name, topic) in topics[kind as usize].range((after, Bound::Unbounded)) {
                push_count(piece, kind, name, topic.subscribers.len());
                if piece.len() >= PIECE_BYTES {
                    self.last = Some(name.clone());
                    return true;
                }
            }
            self.kind += 1;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures_util::FutureExt;

    use super::*;
    use crate::limits::PEER_QUEUE_MAX_BYTES;
    use crate::pubsub::{Inbox, Known, Peer, PubSub};
    use crate::types::NodeId;
    use crate::types::rng::Rng;

    const NAMES: u64 = 200;

    struct Link {
        sender: PubSub,
        peer: Arc<Peer>,
        receiver: PubSub,
        inbox: Arc<Inbox>,
    }

    fn topic(number: u64) -> (Subscription, Vec<u8>) {
        (Subscription::ALL[number as usize % 3], format!("{number:05000}").into_bytes())
    }

    impl Link {
        fn new() -> Self {
            Level::COUNTS_IN_PIECES.enforce();
            let (sender, peer, receiver) = Default::default();
            let link = Self { sender, peer, receiver, inbox: Inbox::new(1, || {}) };
            (0..NAMES).for_each(|number| link.set(number, true));
            link.sender.set_peers([(NodeId(2), Arc::clone(&link.peer))].into());
            link.sender.send_counts(&link.peer, true);
            link
        }

        fn set(&self, number: u64, is_subscribed: bool) {
            let (kind, name) = topic(number);
            if is_subscribed {
                self.sender.subscribe(&self.inbox, kind, &name, || {});
            } else {
                self.sender.unsubscribe(&self.inbox, kind, &name);
            }
        }

        /// Delivers the next chunk, if there is one.
        fn deliver(&self) -> Option<Known> {
            let chunk = self.peer.queue.next().now_or_never()?;
            assert!(chunk.len() <= PEER_CHUNK_BYTES);
            let known = self.receiver.receive((NodeId(1), 7), &chunk).unwrap();
            self.sender.send_counts(&self.peer, known == Known::Changes);
            Some(known)
        }

        fn agrees_on(&self, number: u64) -> bool {
            let (kind, name) = topic(number);
            self.receiver.known_subscribers(kind, false, &name) == self.sender.known_subscribers(kind, true, &name)
        }
    }

    #[test]
    fn counts_that_change_during_a_transfer_arrive_too() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        let (link, mut rng, mut pieces) = (Link::new(), Rng::new(5), 1);
        while link.deliver().unwrap() != Known::All {
            pieces += 1;
            (0..10).for_each(|_| link.set(rng.below(2 * NAMES), rng.below(2) == 0));
        }
        while link.deliver().is_some() {}
        assert!(pieces > 4 && (0..2 * NAMES).all(|number| link.agrees_on(number)));
    }

    #[test]
    fn only_a_dropped_count_repeats_the_transfer_and_no_count_lapses_meanwhile() {
        if crate::own_process::ran_in_own_process() {
            return;
        }
        let link = Link::new();
        while link.deliver().is_some() {}
        let message = vec![0; PEER_CHUNK_BYTES / 2];
        let flood = || {
            for _ in 0..=PEER_QUEUE_MAX_BYTES / message.len() {
                link.sender.publish_to(true, b"c", &message);
            }
        };
        flood();
        assert!(link.peer.queue.take_dropped());
        assert!(std::iter::from_fn(|| link.deliver()).all(|known| known == Known::All));

        flood();
        (0..3).for_each(|number| link.set(number, false));
        while let Some(known) = link.deliver() {
            assert!(known == Known::All || (3..NAMES).all(|number| link.agrees_on(number)));
        }
        assert!((0..NAMES).all(|number| link.agrees_on(number)));
    }
}
