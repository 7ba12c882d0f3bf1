//! Passes the requests of a pipeline that no shard has executed to the driver.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;

use super::{How, Item, PendingBatches};
use crate::limits::READ_CHUNK_BYTES;
use crate::resp::ReplyBuffer;
use crate::server::cross_shard::Job;
use crate::shard::{ExecuteOptions, Replies, Request};
use crate::types::ReadPolicy;

impl PendingBatches {
    /// Executes the last `count` requests of the only part, and appends their replies to `out`.
    pub(super) async fn drive_last(&mut self, how: &How<'_>, count: usize, out: &mut ReplyBuffer) {
        let mut requests = self.parts[0].batch.requests();
        requests.drain(..requests.len().saturating_sub(count));
        // The requests are executed even if the replies were truncated and the connection will be closed.
        let mut replies = self.drive(how, requests).await;
        out.append(&mut replies.bytes);
    }

    /// Executes the requests that have no reply yet, in pipeline order.
    pub(super) async fn drive_unanswered(&mut self, how: &How<'_>) {
        let mut of_parts: Vec<_> = Vec::with_capacity(self.active);
        for part in &self.parts[..self.active] {
            let requests = if part.is_handed_back() { part.batch.requests() } else { Vec::new() };
            of_parts.push(requests.into_iter().enumerate());
        }
        let (mut requests, mut origins) = (Vec::new(), Vec::new());
        for index in self.parts_in_order() {
            if let Some((number, request)) = of_parts[index].next()
                && number >= self.parts[index].ends.len()
            {
                requests.push(request);
                origins.push(index);
            }
        }
        let Replies { bytes, ends, .. } = self.drive(how, requests).await;
        if bytes.is_cut() {
            self.parts[0].replies = bytes;
            return;
        }
        let (bytes, mut start) = (bytes.into_vec(), 0);
        for (index, end) in origins.into_iter().zip(ends) {
            let part = &mut self.parts[index];
            super::push(&mut part.replies, &bytes[std::mem::replace(&mut start, end)..end]);
            part.ends.push(part.replies.len());
        }
    }

    /// Returns the part index of each request, in pipeline order. A split command has a request in several parts.
    pub(super) fn parts_in_order(&self) -> Vec<usize> {
        let (mut all, mut routes) = (Vec::with_capacity(self.order.len()), &self.routes[..]);
        for item in &self.order {
            match *item {
                Item::ShardBatch(index) => all.push(index),
                Item::Held(_) | Item::Message => {}
                Item::Merged { keys, .. } => {
                    let (mine, rest) = routes.split_at(keys);
                    routes = rest;
                    let mut parts: SmallVec<[u16; 16]> = SmallVec::from_slice(mine);
                    parts.sort_unstable();
                    parts.dedup();
                    all.extend(parts.into_iter().map(usize::from));
                }
            }
        }
        all
    }

    async fn drive(&mut self, how: &How<'_>, requests: Vec<Request>) -> Replies {
        self.were_many_driven |= requests.len() > 1 && self.bytes >= READ_CHUNK_BYTES / 4;
        let policy =
            self.parts[..self.active].iter().map(|part| part.policy).fold(ReadPolicy::Lease, ReadPolicy::stricter);
        let (mailbox, options) = (how.mailbox.sibling(), ExecuteOptions { policy, ..how.options });
        mailbox.limit_replies(self.replies_max_bytes);
        let (watches, is_redirected) = (Vec::new(), how.is_redirected);
        let job = Job { requests, watches, mailbox: Arc::clone(&mailbox), options, is_redirected, caller: None };
        let replies = how.server.transact(job).await;
        how.mailbox.note_work(Duration::from_nanos(how.mailbox.take_work_ns().max(mailbox.take_work_ns())));
        replies
    }
}
