//! Passes the requests of a pipeline that no shard has executed to the driver.

use std::sync::Arc;

use super::{How, PendingBatches, parts_in};
use crate::limits::READ_CHUNK_BYTES;
use crate::resp::ReplyBuffer;
use crate::server::cross_shard::Job;
use crate::server::dispatch::driven::is_whole;
use crate::shard::{ExecuteOptions, Replies, Request};
use crate::types::ReadPolicy;

/// Returns how many requests of a batch must not go to the driver. That is all of them if the replies are truncated.
#[inline]
pub(super) fn answered(replies: &Replies) -> usize {
    if is_whole(&replies.bytes, &replies.ends) { replies.ends.len() } else { usize::MAX }
}

impl PendingBatches {
    /// Executes the last `count` requests of the only part, and appends their replies to `out`.
    pub(super) async fn drive_last(&mut self, how: &How<'_>, count: usize, out: &mut ReplyBuffer) {
        let mut requests = self.requests.requests();
        requests.drain(..requests.len().saturating_sub(count));
        // The requests are executed even if the replies were truncated and the connection will be closed.
        let mut replies = self.drive(how, requests).await;
        out.append(&mut replies.bytes);
    }

    /// Returns the requests that have no reply, in the order sent. `of_parts` omits the parts that were not submitted.
    pub(super) fn unanswered(&self, of_parts: &[Replies]) -> Vec<Request> {
        if of_parts.iter().map(answered).fold(0, usize::saturating_add) == self.requests.len() {
            return Vec::new();
        }
        let (mut to_skip, mut requests) = (Vec::from_iter(of_parts.iter().map(answered)), Vec::new());
        for (request, part) in self.requests.requests().into_iter().zip(parts_in(&self.order)) {
            match to_skip.get_mut(part) {
                None | Some(0) => requests.push(request),
                Some(count) => *count -= 1,
            }
        }
        requests
    }

    pub(super) async fn drive(&mut self, how: &How<'_>, requests: Vec<Request>) -> Replies {
        self.were_many_driven |= requests.len() > 1 && self.bytes() >= READ_CHUNK_BYTES / 4;
        let policy = self.parts.iter().map(|part| part.policy).fold(ReadPolicy::Lease, ReadPolicy::stricter);
        let (mailbox, options) = (how.mailbox.sibling(), ExecuteOptions { policy, ..how.options });
        let (watches, is_redirected) = (Vec::new(), how.is_redirected);
        let job = Job { requests, watches, mailbox: Arc::clone(&mailbox), options, is_redirected, caller: None };
        let replies = how.server.transact(job).await;
        how.note_slowest(&mailbox);
        replies
    }
}
