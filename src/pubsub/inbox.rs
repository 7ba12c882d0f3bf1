//! A client's subscriptions and its queue of pushes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::codec::{Decode, Encode};
use crate::limits::INBOX_MAX_BYTES;
use crate::resp::{Protocol, Reply};

/// The capacity that an empty inbox reserves at its first push, so that the next few need no allocation.
const FIRST_ROOM_BYTES: usize = 1024;

/// The kinds of subscription. Each has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Subscription {
    Channel,
    Pattern,
    ShardChannel,
}

impl Subscription {
    pub(crate) const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];
}

/// An inbox has exceeded its limit and lost pushes, or [has a gap](Inbox::has_gap). Its connection must be closed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Overflow;

/// The subscriptions of a client, and the pushes that its connection has not taken yet.
pub(crate) struct Inbox {
    pub(super) id: u64,
    /// The client gets only this node's keyspace notifications, `BCAST` invalidations and MONITOR lines, because it
    /// subscribes on each node separately.
    pub(crate) is_local: AtomicBool,
    state: Mutex<State>,
    /// Changed only while `state` is locked.
    has_pushes: AtomicBool,
    is_subscribed: AtomicBool,
    is_closed: AtomicBool,
    /// Indexed by `Subscription`.
    names: Mutex<[BTreeSet<Vec<u8>>; 3]>,
    names_bytes: AtomicUsize,
    wake: Box<dyn Fn() + Send + Sync>,
}

#[derive(Default)]
struct State {
    bytes: Vec<u8>,
    protocol: Protocol,
    loss: Option<Loss>,
    /// The start of the client's latest uninterrupted period of having a subscription.
    subscribed_at: Option<Instant>,
}

#[derive(PartialEq, Eq)]
enum Loss {
    Overflow,
    Gap,
}

impl Inbox {
    /// Creates an empty inbox. `wake` is called when the inbox becomes non-empty or gets a gap.
    pub(crate) fn new(id: u64, wake: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            id,
            is_local: AtomicBool::new(false),
            state: Mutex::default(),
            has_pushes: AtomicBool::new(false),
            is_subscribed: AtomicBool::new(false),
            is_closed: AtomicBool::new(false),
            names: Mutex::default(),
            names_bytes: AtomicUsize::new(0),
            wake: Box::new(wake),
        })
    }

    pub(crate) fn set_protocol(&self, protocol: Protocol) {
        self.state.lock().protocol = protocol;
    }

    /// Marks the connection as closed, so that clients that redirect invalidations to it can notice.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Returns whether [`take`](Self::take) would return pushes or an error.
    #[inline]
    pub(crate) fn has_pushes(&self) -> bool {
        self.has_pushes.load(Relaxed)
    }

    /// Takes all pushes. Fails if any were lost.
    pub(crate) fn take(&self) -> Result<Vec<u8>, Overflow> {
        let mut state = self.state.lock();
        self.has_pushes.store(false, Relaxed);
        if state.loss.is_some() { Err(Overflow) } else { Ok(std::mem::take(&mut state.bytes)) }
    }

    /// Returns whether a message was lost before it reached this inbox.
    pub(crate) fn has_gap(&self) -> bool {
        self.state.lock().loss == Some(Loss::Gap)
    }

    /// Discards all pushes and makes the connection close. Returns false if it is already closing because of a loss.
    pub(super) fn note_gap(&self) -> bool {
        let mut state = self.state.lock();
        if state.loss.is_some() {
            return false;
        }
        (state.bytes, state.loss) = (Vec::new(), Some(Loss::Gap));
        self.has_pushes.store(true, Relaxed);
        drop(state);
        (self.wake)();
        true
    }

    pub(super) fn was_subscribed_at(&self, time: Instant) -> bool {
        self.state.lock().subscribed_at.is_some_and(|since| since <= time)
    }

    /// Appends a push that is encoded for this client alone.
    pub(crate) fn push(&self, write: impl FnOnce(&mut Reply<'_>)) {
        self.append(INBOX_MAX_BYTES, |bytes, protocol| write(&mut Reply::new(bytes, protocol)));
    }

    /// Appends a push that is encoded as a RESP2 array of strings. The RESP3 form differs only in its first byte.
    pub(super) fn push_encoded(&self, array: &[u8], max_bytes: usize) {
        self.append(max_bytes, |bytes, protocol| {
            let start = bytes.len();
            bytes.extend_from_slice(array);
            if protocol == Protocol::Resp3 {
                bytes[start] = b'>';
            }
        });
    }

    #[inline]
    fn append(&self, max_bytes: usize, write: impl FnOnce(&mut Vec<u8>, Protocol)) {
        let mut state = self.state.lock();
        if state.loss.is_some() {
            return;
        }
        let (is_first, protocol) = (!self.has_pushes(), state.protocol);
        if is_first {
            state.bytes.reserve(FIRST_ROOM_BYTES);
            self.has_pushes.store(true, Relaxed);
        }
        write(&mut state.bytes, protocol);
        if state.bytes.len() > max_bytes {
            (state.bytes, state.loss) = (Vec::new(), Some(Loss::Overflow));
        }
        drop(state);
        if is_first {
            (self.wake)();
        }
    }

    #[inline]
    pub(crate) fn is_subscribed(&self) -> bool {
        self.is_subscribed.load(Relaxed)
    }

    pub(crate) fn subscriptions(&self, kind: Subscription) -> Vec<Vec<u8>> {
        self.names.lock()[kind as usize].iter().cloned().collect()
    }

    pub(crate) fn count(&self, kind: Subscription) -> usize {
        self.names.lock()[kind as usize].len()
    }

    /// Returns the size of the subscribed names and of the queued pushes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.names_bytes.load(Relaxed) + self.state.lock().bytes.len()
    }

    pub(super) fn add(&self, kind: Subscription, name: &[u8]) {
        if self.names.lock()[kind as usize].insert(name.to_vec()) {
            self.names_bytes.fetch_add(name.len(), Relaxed);
            if !self.is_subscribed.swap(true, Relaxed) {
                self.state.lock().subscribed_at = Some(Instant::now());
            }
        }
    }

    pub(super) fn remove(&self, kind: Subscription, name: &[u8]) {
        let mut names = self.names.lock();
        if names[kind as usize].remove(name) {
            self.names_bytes.fetch_sub(name.len(), Relaxed);
            self.is_subscribed.store(names.iter().any(|names| !names.is_empty()), Relaxed);
        }
    }
}
