//! A client that caches keys, and the pushes that invalidate them.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;

use super::inbox::Inbox;
use crate::resp::Protocol;

/// Identifies a tracker across the cluster. A client's writes carry it, to distinguish them from other clients'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TrackerId(pub u64);

impl TrackerId {
    /// Stands for the server, and for any client that does not track.
    pub(crate) const NONE: Self = Self(0);
}

/// The keys for which a client gets invalidations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TrackingMode {
    /// All keys that it has read.
    #[default]
    Reads,
    /// The keys that it has read after `CLIENT CACHING YES`.
    OptIn,
    /// All keys that it has read, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys with one of its prefixes.
    Broadcast,
}

#[derive(Clone, Default)]
pub(crate) struct TrackingOptions {
    pub(crate) mode: TrackingMode,
    /// The client that gets the invalidations in place of this one (`CLIENT TRACKING ON REDIRECT`).
    pub(crate) redirect: Option<Arc<Inbox>>,
    /// An invalidation has found the redirect target disconnected.
    pub(crate) is_redirect_broken: bool,
    /// The client gets no invalidations for its own writes.
    pub(crate) no_loop: bool,
    /// The prefixes of [`TrackingMode::Broadcast`].
    pub(crate) prefixes: Vec<Vec<u8>>,
}

pub(crate) struct Tracker {
    pub(crate) id: TrackerId,
    pub(super) inbox: Arc<Inbox>,
    pub(super) options: Mutex<TrackingOptions>,
    /// The number of writes and scripts that the client has started.
    pub(super) writes: AtomicU64,
    /// Tracking has been confirmed to the client, so it may have a cache.
    pub(crate) has_begun: AtomicBool,
    /// The client's current command has changed keys on this node. If it is blocked, its pushes wait for the reply.
    pub(crate) holds_pushes: AtomicBool,
    /// Keys that the current command reads but the table cannot track; `None` stands for any key.
    untracked: Mutex<Vec<Option<Vec<u8>>>>,
}

impl Tracker {
    pub(super) fn new(id: TrackerId, inbox: Arc<Inbox>) -> Self {
        Self {
            id,
            inbox,
            options: Mutex::default(),
            writes: AtomicU64::new(0),
            has_begun: AtomicBool::new(false),
            holds_pushes: AtomicBool::new(false),
            untracked: Mutex::default(),
        }
    }

    pub(crate) fn options(&self) -> TrackingOptions {
        self.options.lock().clone()
    }

    /// Returns the number of prefixes and their total length.
    pub(crate) fn prefix_sizes(&self) -> (usize, usize) {
        let prefixes = &self.options.lock().prefixes;
        (prefixes.len(), prefixes.iter().map(Vec::len).sum())
    }

    pub(crate) fn mode(&self) -> TrackingMode {
        self.options.lock().mode
    }

    /// Returns the ID of the client to which invalidations are redirected, or 0.
    pub(crate) fn redirect(&self) -> i64 {
        self.options.lock().redirect.as_ref().map_or(0, |inbox| inbox.id as i64)
    }

    pub(crate) fn note_write(&self) {
        self.writes.fetch_add(1, Relaxed);
    }

    /// Records keys that the client must not cache from the next reply.
    pub(crate) fn note_untracked<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.untracked.lock().extend(keys.map(|key| Some(key.to_vec())));
    }

    /// Like `note_untracked`, when the keys are not known.
    pub(crate) fn note_unknown_reads(&self) {
        self.untracked.lock().push(None);
    }

    /// Invalidates the keys recorded as untracked. Must be called after the reply has been written.
    pub(crate) fn invalidate_untracked(&self) {
        let keys = std::mem::take(&mut *self.untracked.lock());
        keys.iter().for_each(|key| self.invalidate(key.as_deref().as_ref().map(std::slice::from_ref)));
    }

    /// Tells the client to drop some keys, or all keys with `None`.
    pub(crate) fn invalidate(&self, keys: Option<&[&[u8]]>) {
        let options = &mut *self.options.lock();
        let receiver = options.redirect.as_ref().unwrap_or(&self.inbox);
        if options.redirect.is_some() && receiver.is_closed() {
            options.is_redirect_broken = true;
            return self.inbox.push(|reply| {
                if reply.protocol() == Protocol::Resp3 {
                    reply.push(2);
                    reply.bulk(b"tracking-redir-broken");
                    reply.integer(receiver.id as i64);
                }
            });
        }
        push_invalidation(receiver, options.redirect.is_some(), keys);
    }
}

/// Appends an invalidation of some keys, or of all with `None`. In RESP2, only a subscribed redirect target gets one.
pub(crate) fn push_invalidation(receiver: &Inbox, is_redirected: bool, keys: Option<&[&[u8]]>) {
    receiver.push(|reply| {
        let head: &[&[u8]] = match reply.protocol() {
            Protocol::Resp3 => &[b"invalidate"],
            Protocol::Resp2 if is_redirected && receiver.is_subscribed() => &[b"message", b"__redis__:invalidate"],
            // The client would mistake a push for a reply.
            Protocol::Resp2 => return,
        };
        reply.push(head.len() + 1);
        head.iter().for_each(|word| reply.bulk(word));
        let Some(keys) = keys else { return reply.null() };
        reply.array(keys.len());
        keys.iter().for_each(|key| reply.bulk(key));
    });
}
