//! Detects that a connection's requests are delayed, so that a disconnect then cancels them; see [`Requester`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep};

use super::session::{ReplyMode, Session};
use crate::clock;
use crate::cluster::node::outage;
use crate::cluster::node::router::Router;
use crate::limits::REQUEST_DELAYED_AFTER;
use crate::server::Server;
use crate::shard::Requester;
use crate::stats::planted::Bug;

pub(super) struct DelayWatch<'a> {
    server: &'a Server,
    requester: Arc<Requester>,
    /// When to check whether the client is still waiting for its replies, on the `clock::steady_us` clock.
    due_us: Option<i64>,
    /// Left running between requests, so that a busy connection resets it only ten times a second.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<'a> DelayWatch<'a> {
    pub(super) fn new(server: &'a Server, requester: Arc<Requester>) -> Self {
        Self { server, requester, due_us: None, timer: None }
    }

    /// Returns false if the client has hung up, and one of the last turn's requests hit a fault or was dropped. The
    /// remaining input must then be dropped too.
    #[inline]
    pub(super) fn begin_turn(&mut self, session: &Session, router: &Router) -> bool {
        // A standalone server with one shard never forwards or reroutes a request, so delays do not matter there.
        if self.server.cluster.is_none() && router.is_undivided() {
            return true;
        }
        if self.requester.drops_input() {
            return false;
        }
        let now_us = clock::steady_us();
        self.requester.begin(now_us);
        outage::note_time(now_us);
        if self.server.counters.planted.has(Bug::Resend) {
            self.requester.make_unstoppable();
        }
        // If this process has stalled, the requests may have waited in the socket for longer than the client's timeout.
        if self.has_stalled(now_us) {
            self.requester.note_fault();
        }
        self.due_us = (session.reply_mode != ReplyMode::Off).then(|| now_us + REQUEST_DELAYED_AFTER.as_micros() as i64);
        true
    }

    /// Records that all requests so far have their replies.
    #[inline]
    pub(super) fn end_pipeline(&self) {
        self.requester.begin(i64::MAX);
    }

    #[inline]
    pub(super) fn during<F: Future>(&mut self, mut work: Pin<&mut F>) -> impl Future<Output = F::Output> {
        let mut has_waited = false;
        std::future::poll_fn(move |cx| {
            if std::mem::replace(&mut has_waited, true) && self.due_us.is_some() {
                self.check();
            }
            let polled = work.as_mut().poll(cx);
            if polled.is_pending() && self.due_us.is_some() {
                self.wake_when_due(cx);
            }
            polled
        })
    }

    fn check(&mut self) {
        let now_us = clock::steady_us();
        if self.has_stalled(now_us) {
            self.requester.note_fault();
        }
        if self.due_us.take_if(|due_us| now_us >= *due_us).is_some() && !self.requester.has_hung_up() {
            self.requester.note_awaited();
        }
    }

    fn wake_when_due(&mut self, cx: &mut Context<'_>) {
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(REQUEST_DELAYED_AFTER)));
        while timer.as_mut().poll(cx).is_ready() {
            let left_us = self.due_us.unwrap_or_default() - clock::steady_us();
            timer.as_mut().reset(Instant::now() + Duration::from_micros(left_us.max(1).unsigned_abs()));
        }
    }

    #[inline]
    fn has_stalled(&self, now_us: i64) -> bool {
        self.server.cluster.as_ref().is_some_and(|node| node.forwarding.has_stalled(now_us))
    }
}
