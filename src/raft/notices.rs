//! Commit notices: append requests without entries, which only announce a commit to a follower.
//!
//! A notice costs a round trip, and the next entry carries the same information. So a group may delay notices by
//! [`COMMIT_NOTICE_DELAY`], and drops a notice if an entry follows in that time. A notice that a follower is waiting
//! for is not delayed.
//!
//! In every group, a notice also waits until the leader has applied the entry, because the leader announces only
//! applied commits ([`announced_commit`]). When the stream ends, a pending notice is sent at once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use futures_core::Stream;
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep};

use super::lease::Gate;
use super::types::LogId;
use super::wire;
use crate::limits::COMMIT_NOTICE_DELAY;
use crate::types::{LogIndex, NodeId};

/// Returns the commit to announce in a request.
///
/// The leader announces only commits that it has applied, so that no follower exposes a write which a read on the
/// leader could miss. The limit does not apply until the leader has applied an entry of its own term: it serves no
/// reads before that, and voters that lost entries are waiting for the term's first commit.
pub(super) fn announced_commit(request: &wire::Append, applied: Option<LogId>) -> Option<LogId> {
    let serves = applied.is_some_and(|id| id.leader_id.term == request.vote.leader_id.term);
    if !serves {
        return request.leader_commit;
    }
    let told = request.leader_commit.min(applied);
    let reaches = request.last_log_id();
    // A voter that reaches the announced commit concludes that it has caught up (`votes::Progress`). Announce nothing
    // if that conclusion would be wrong.
    if reaches >= told && reaches < request.leader_commit { None } else { told }
}

struct Held {
    request: wire::Append,
    is_delayed: bool,
    applied: Option<oneshot::Receiver<()>>,
}

/// The stream of requests to one follower, without the notices that later requests make redundant.
pub(super) struct Paced<S> {
    input: Option<S>,
    gate: Arc<Gate>,
    follower: NodeId,
    /// The first request is never delayed: it may be a probe whose response openraft is waiting for.
    is_first: bool,
    told: Option<LogIndex>,
    held: Option<Held>,
    delay: Pin<Box<Sleep>>,
}

impl<S> Paced<S> {
    pub(super) fn new(input: S, gate: Arc<Gate>, follower: NodeId) -> Self {
        let delay = Box::pin(tokio::time::sleep(COMMIT_NOTICE_DELAY));
        Self { input: Some(input), gate, follower, is_first: true, told: None, held: None, delay }
    }

    /// Holds a notice back. If it replaces a pending notice, the earlier deadline is kept.
    fn hold(&mut self, request: wire::Append) {
        let is_delayed = match &self.held {
            Some(held) => held.is_delayed,
            None if self.is_first || !self.gate.notices.may_delay.load(Relaxed) => false,
            None => {
                self.delay.as_mut().reset(Instant::now() + COMMIT_NOTICE_DELAY);
                true
            }
        };
        self.held = Some(Held { request, is_delayed, applied: None });
    }

    fn poll_due(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(held) = &mut self.held else { return Poll::Pending };
        if held.is_delayed
            && self.gate.notices.poll_beyond(self.follower, self.told, context).is_pending()
            && self.delay.as_mut().poll(context).is_pending()
        {
            return Poll::Pending;
        }
        held.is_delayed = false;
        match held.request.leader_commit {
            Some(commit) if Some(commit) > announced_commit(&held.request, self.gate.applied_id()) => {
                let applied = held.applied.get_or_insert_with(|| self.gate.applied(LogIndex(commit.index)));
                Pin::new(applied).poll(context).map(drop)
            }
            _ => Poll::Ready(()),
        }
    }

    fn pass(&mut self, request: Option<wire::Append>) -> Poll<Option<wire::Append>> {
        let told = request.as_ref().and_then(|request| announced_commit(request, self.gate.applied_id()));
        self.told = self.told.max(told.map(|id| LogIndex(id.index)));
        self.is_first = false;
        Poll::Ready(request)
    }
}

impl<S: Stream<Item = wire::Append> + Unpin> Stream for Paced<S> {
    type Item = wire::Append;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<wire::Append>> {
        let this = &mut *self;
        while let Some(input) = &mut this.input {
            match Pin::new(input).poll_next(context) {
                Poll::Ready(Some(request)) if request.entries.is_empty() => {
                    this.hold(request);
                }
                Poll::Ready(Some(request)) => {
                    this.held = None;
                    return this.pass(Some(request));
                }
                Poll::Ready(None) => this.input = None,
                Poll::Pending => {
                    std::task::ready!(this.poll_due(context));
                    break;
                }
            }
        }
        let held = this.held.take();
        this.pass(held.map(|held| held.request))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::StreamExt;
    use tokio::sync::mpsc;

    use super::super::types::{Entry, EntryPayload, LeaderId, Vote};
    use super::*;

    const FOLLOWER: NodeId = NodeId(2);
    const LEADER: LeaderId = LeaderId { term: 1, node_id: 1 };
    const NEVER: Duration = Duration::from_secs(60);

    fn id(index: u64) -> LogId {
        LogId { leader_id: LEADER, index }
    }

    fn notice(index: u64) -> wire::Append {
        let vote = Vote { leader_id: LEADER, committed: true };
        wire::Append { vote, prev_log_id: Some(id(index)), entries: Vec::new(), leader_commit: Some(id(index)) }
    }

    fn entry(index: u64) -> wire::Append {
        wire::Append { entries: vec![Entry { log_id: id(index), payload: EntryPayload::Blank }], ..notice(index - 1) }
    }

    /// A leader that has sent and applied entry 2.
    struct Leader {
        gate: Arc<Gate>,
        requests: mpsc::UnboundedSender<wire::Append>,
        sent: Pin<Box<dyn Stream<Item = wire::Append>>>,
    }

    impl Leader {
        async fn new(may_delay: bool) -> Self {
            let (gate, (requests, mut receiver)) = (Arc::<Gate>::default(), mpsc::unbounded_channel());
            gate.notices.may_delay.store(may_delay, Relaxed);
            gate.note_applied_id(id(1));
            let input = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
            let mut leader = Self { sent: Box::pin(Paced::new(input, Arc::clone(&gate), FOLLOWER)), gate, requests };
            assert_eq!(leader.offer([entry(2)]).await, Some((Duration::ZERO, 1, 1)));
            leader.gate.note_applied_id(id(2));
            leader
        }

        /// Feeds in `requests`, and returns the delay, entry count and commit index of the next request that is sent.
        async fn offer<const N: usize>(&mut self, requests: [wire::Append; N]) -> Option<(Duration, usize, u64)> {
            requests.into_iter().for_each(|request| self.requests.send(request).unwrap());
            let begun = Instant::now();
            let request = tokio::time::timeout(NEVER, self.sent.next()).await.ok()??;
            Some((begun.elapsed(), request.entries.len(), request.leader_commit?.index))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_only_if_its_group_allows_it() {
        assert_eq!(Leader::new(true).await.offer([notice(2)]).await, Some((COMMIT_NOTICE_DELAY, 0, 2)));
        assert_eq!(Leader::new(false).await.offer([notice(2)]).await, Some((Duration::ZERO, 0, 2)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_takes_the_place_of_a_notice() {
        let mut leader = Leader::new(true).await;
        assert_eq!(leader.offer([notice(2), entry(3)]).await, Some((Duration::ZERO, 1, 2)));
        assert_eq!(leader.offer([]).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_that_its_follower_waits_for_is_not_delayed() {
        let mut leader = Leader::new(true).await;
        let (gate, pause) = (Arc::clone(&leader.gate), Duration::from_millis(1));
        tokio::spawn(async move {
            gate.notices.note(NodeId(3), LogIndex(2));
            gate.notices.note(FOLLOWER, LogIndex(1));
            tokio::time::sleep(pause).await;
            gate.notices.note(FOLLOWER, LogIndex(2));
        });
        assert_eq!(leader.offer([notice(2)]).await, Some((pause, 0, 2)));
        leader.offer([entry(3)]).await.unwrap();
        leader.gate.note_applied_id(id(3));
        assert_eq!(leader.offer([notice(3)]).await, Some((COMMIT_NOTICE_DELAY, 0, 3)), "the demand was met");
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_until_the_leader_has_applied_its_entry() {
        let mut leader = Leader::new(true).await;
        leader.offer([entry(3)]).await.unwrap();
        leader.gate.notices.note(FOLLOWER, LogIndex(3));
        assert_eq!(leader.offer([notice(3)]).await, None);
        leader.gate.note_applied_id(id(3));
        assert_eq!(leader.offer([]).await, Some((Duration::ZERO, 0, 3)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_end_of_a_stream_sends_its_notice() {
        let Leader { requests, sent, .. } = Leader::new(true).await;
        requests.send(notice(2)).unwrap();
        drop(requests);
        let begun = Instant::now();
        let commits: Vec<_> = sent.map(|request| request.leader_commit).collect().await;
        assert_eq!((commits, begun.elapsed()), (vec![Some(id(2))], Duration::ZERO));
    }
}
