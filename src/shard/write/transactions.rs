//! Conditional transactions, which are executed only if no watched key has changed.

use std::collections::HashSet;
use std::time::Duration;

use super::deciding::Header;
use super::proposer::Proposer;
use crate::clock;
use crate::command::{CommandOutcome, Flags, find};
use crate::shard::events::key_events::{ChangedKeys, changed_keys, is_there};
use crate::shard::locks::{LockName, Mode};
use crate::shard::log_entry::{Record, Records};
use crate::shard::queue::{Conditional, Verdict};
use crate::shard::{SentTo, Shard, WatchId};
use crate::storage::store::Store;
use crate::types::slot::slot_of;
use crate::types::{Db, NodeId, UnixMs};

/// How long a WATCH waits for a locked key, extended unless the shard has a stuck lock. After that the watch starts
/// anyway, and its EXEC may get nil.
const WATCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// The limit of that extension. A WATCH does not notice that its client has left, and another node waits five seconds.
const EXTENDED_WATCH_WAIT_MAX: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Watched {
    Yes(WatchId),
    /// The watch no longer exists, or a key after the first is in another shard. Its transaction will not be executed.
    Gone,
    /// The keys would exceed the watch's size limit. The watch is unchanged.
    TooMany,
    /// This replica is not the leader. Contains the leader, if known.
    NotLeader(Option<NodeId>),
    /// The shard does not own the slot of the first key.
    Moved(SentTo),
}

/// The keys that the transactions of one entry may change, according to their arguments.
enum Changes {
    Keys(HashSet<(Db, Vec<u8>)>),
    Anything,
}

impl Shard {
    /// Like `watch`, but returns `None` instead of waiting for a read barrier or a lock.
    pub fn watch_now(&self, db: Db, keys: &[&[u8]], to: Option<WatchId>, lasts: Option<Duration>) -> Option<Watched> {
        let term = self.leadership().borrow().term;
        let store = self.read().filter(|store| !has_locked_key(self, store, keys))?;
        Some(self.watch_keys(&store, term, db, keys, to, lasts))
    }

    /// Watches `keys`, or adds them to the watch `to`. `lasts` limits the watch's lifetime.
    pub async fn watch(&self, db: Db, keys: &[&[u8]], to: Option<WatchId>, lasts: Option<Duration>) -> Watched {
        // Wait for locks first: the holder's commit would count as a change, although the client may already have seen
        // that transaction on another shard.
        let is_locked =
            self.locks.has_locks() && self.wait_for_read().await.is_some_and(|it| has_locked_key(self, &it, keys));
        let _ticket = if is_locked {
            let names = keys.iter().map(|key| LockName::of_key(key)).collect();
            let turn = self.wait_in_line(names, Mode::Shared, clock::instant() + WATCH_WAIT_MAX);
            tokio::time::timeout(EXTENDED_WATCH_WAIT_MAX, turn).await.ok().flatten()
        } else {
            None
        };
        let term = self.leadership().borrow().term;
        if !self.read_barrier().await {
            return Watched::NotLeader(self.leader());
        }
        let Some(store) = self.wait_for_read().await else { return Watched::NotLeader(self.leader()) };
        // If another leader has changed keys meanwhile, the term has changed too, which invalidates the watch.
        self.watch_keys(&store, term, db, keys, to, lasts)
    }

    fn watch_keys(
        &self,
        store: &Store,
        term: u64,
        db: Db,
        keys: &[&[u8]],
        to: Option<WatchId>,
        lasts: Option<Duration>,
    ) -> Watched {
        let now = self.time.of_read(clock::now());
        if !store.owns_all()
            && let Some(at) = keys.iter().position(|key| !store.owns(slot_of(key)))
        {
            // The keys can be in different shards if the WATCH was routed while one shard still owned all slots.
            return if at == 0 { Watched::Moved(SentTo(self.slots.sent_to(slot_of(keys[0])))) } else { Watched::Gone };
        }
        if !self.events.watches().has_room(to, keys) {
            return Watched::TooMany;
        }
        let keys = keys.iter().map(|&key| (db, key, is_there(store, now, db, key)));
        self.events.watches().watch(to, term, lasts, keys).map_or(Watched::Gone, Watched::Yes)
    }

    pub(in crate::shard) fn watch_holds(&self, watch: WatchId, store: &Store, now: UnixMs, term: u64) -> bool {
        let now = self.time.of_read(now);
        self.events.watches().holds(watch, term, |db, key| is_there(store, now, db, key))
    }
}

impl Proposer {
    /// Decides the waiting conditional transactions. Returns the payload of an entry with those that pass, if any.
    pub(super) fn decide_conditional(&self, header: Header, term: Option<u64>) -> Option<Vec<u8>> {
        let shard = &*self.shard;
        let mut failed = Vec::new();
        let payload = {
            let now = header.1;
            let store = shard.store.read();
            let databases = shard.shared().databases;
            let mut changes = Changes::Keys(HashSet::new());
            let mut decide = |transaction: &Conditional| {
                // If the watch is removed after its keys are read here, `watch_holds` returns false below.
                let keys = shard.events.watches().keys(transaction.watch);
                if !term.is_some_and(|term| shard.watch_holds(transaction.watch, &store, now, term)) {
                    return Verdict::Fails;
                }
                if changes.concern(&keys) {
                    return Verdict::Later;
                }
                changes.add(&transaction.log, databases);
                Verdict::Holds
            };
            shard.queue.take_conditional(header, term.unwrap_or(0), &mut decide, &mut failed)
        };
        for batch in failed {
            let mut replies = batch.mailbox.take_buffer();
            replies.reply(batch.protocol).null_array();
            if batch.wants_ends {
                batch.put_ends(vec![replies.len()]);
            }
            if let Some(waker) = batch.deliver(replies, CommandOutcome::Nothing) {
                waker.wake();
            }
        }
        payload
    }
}

fn has_locked_key(shard: &Shard, store: &Store, keys: &[&[u8]]) -> bool {
    store.has_locks() && keys.iter().any(|key| store.owns(slot_of(key)) && !shard.locks.serves_key(store, key))
}

impl Changes {
    fn concern(&self, keys: &[(Db, Vec<u8>)]) -> bool {
        match self {
            Self::Anything => true,
            Self::Keys(changed) => keys.iter().any(|key| changed.contains(key)),
        }
    }

    fn add(&mut self, log: &[u8], databases: u16) {
        let mut records = Records::over(log);
        let mut args = Vec::new();
        while let Ok(Some(Record::Command { db })) = records.next(&mut args) {
            let Some(spec) = args.first().and_then(|name| find(name)) else { continue };
            match (&mut *self, changed_keys(spec, db, databases, &args)) {
                // A script may change undeclared keys.
                (Self::Keys(changed), ChangedKeys::Keys(keys)) if !spec.flags.has(Flags::SCRIPT) => {
                    changed.extend(keys.into_iter().map(|(db, key)| (db, key.to_vec())));
                }
                _ => *self = Self::Anything,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_changes_and_many_watched_keys_are_compared_at_once() {
        let keys =
            |prefix: &str| (0..100_000).map(|n| (Db(0), format!("{prefix}{n}").into_bytes())).collect::<Vec<_>>();
        let (changed, watched) = (keys("changed"), keys("watched"));
        let changes = Changes::Keys(changed.iter().cloned().collect());
        assert!(!changes.concern(&watched));
        assert!(changes.concern(&changed[7..8]));
        assert!(Changes::Anything.concern(&watched));
    }
}
