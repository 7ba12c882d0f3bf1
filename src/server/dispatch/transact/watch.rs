//! WATCH: each shard's leader watches its share of the keys.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::clock;
use crate::cluster::node::ask;
use crate::cluster::node::router::{Args, CROSS_SLOT, NO_SHARDS, Router};
use crate::command::CommandError;
use crate::ordered::VecMap;
use crate::resp::Protocol;
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome, Timed};
use crate::server::dispatch::request::Request;
use crate::server::dispatch::transaction::Watches;
use crate::server::replies::{CANNOT_SERVE_TEXT, LateReply};
use crate::shard::{WatchId, Watched};
use crate::types::slot::slot_of;
use crate::types::{Db, ReadPolicy, ShardId};

const TOO_MANY_WATCHED: &str = "ERR this client watches too many keys; release them with EXEC or UNWATCH";

fn by_shard<'k>(router: &Router, keys: &[&'k [u8]]) -> VecMap<usize, Args<'k>> {
    let mut shares = VecMap::<usize, Args<'k>>::new();
    for &key in keys {
        shares.entry(router.position_of_key(key)).or_default().push(key);
    }
    shares
}

fn owned(keys: &[&[u8]]) -> Vec<Vec<u8>> {
    keys.iter().map(|key| key.to_vec()).collect()
}

impl Dispatcher<'_> {
    pub(super) fn watch(&mut self, request: &mut Request<'_>) -> Outcome {
        let Request { spec, args, .. } = *request;
        let slot = slot_of(args[1]);
        let needs_one_slot = !self.router.is_undivided() && !self.mode(request.session).crosses_shards();
        let error = if self.router.is_empty() {
            request.session.watches.lock().lost = true;
            Some(CommandError::Static(NO_SHARDS))
        } else if needs_one_slot && args[2..].iter().any(|key| slot_of(key) != slot) {
            Some(CommandError::Static(CROSS_SLOT))
        } else if self.server.redirects(request.session) {
            // Only the leader tracks changes to watched keys.
            self.redirection(request.session, ReadPolicy::Lease, spec, args)
        } else {
            None
        };
        if let Some(error) = error {
            return self.refuse_in_turn(request, &error);
        }
        self.begin_unlocked(request);
        let session = &*request.session;
        let timed = Timed { spec, started: clock::instant(), server: self.server, client: &session.client };
        let (db, mut elsewhere) = (session.db, Vec::new());
        for (position, keys) in by_shard(self.router, &args[1..]) {
            let target = self.router.target(position);
            let known = session.watches.lock().at(target.id());
            match target.serving().and_then(|shard| shard.watch_now(db, &keys, known, None)) {
                Some(Watched::TooMany) => {
                    session.watches.lock().lost = true;
                    timed.over(args, true);
                    self.server.counters.errors.count(TOO_MANY_WATCHED);
                    request.out.reply(session.protocol).error(TOO_MANY_WATCHED);
                    return Outcome::Done;
                }
                Some(Watched::Yes(watch)) => session.watches.lock().note(target.id(), Some(watch), &keys[..]),
                Some(Watched::Gone) => session.watches.lock().note(target.id(), None, &keys[..]),
                Some(Watched::NotLeader(_) | Watched::Moved(_)) | None => elsewhere.push(owned(&keys)),
            }
        }
        session.client.watched_keys.store(session.watches.lock().keys, Ordering::Relaxed);
        if elsewhere.is_empty() {
            timed.over(args, false);
            request.out.reply(session.protocol).ok();
            return Outcome::Done;
        }
        let server = Arc::clone(self.server);
        let (watches, client) = (Arc::clone(&session.watches), Arc::clone(&session.client));
        let asked = Box::pin(async move {
            if !server.watch_shares(db, &elsewhere, &watches).await {
                return LateReply::error(CANNOT_SERVE_TEXT, Protocol::Resp2);
            }
            client.watched_keys.store(watches.lock().keys, Ordering::Relaxed);
            b"+OK\r\n".to_vec().into()
        });
        timed.record_on_completion(args, asked)
    }
}

impl Server {
    /// Watches keys on any shards, and adds them to `watches`. Returns false if a leader was unreachable or refused.
    pub(in crate::server) async fn watch_keys(&self, db: Db, keys: &[&[u8]], watches: &Watches) -> bool {
        let shares: Vec<_> = by_shard(&self.router(), keys).values().map(|keys| owned(keys)).collect();
        self.watch_shares(db, &shares, watches).await
    }

    /// Like `watch_keys`, for keys that are already grouped by shard.
    async fn watch_shares(&self, db: Db, shares: &[Vec<Vec<u8>>], watches: &Watches) -> bool {
        let mut asking = Vec::with_capacity(shares.len());
        for keys in shares {
            asking.push(self.watch_share(db, keys, watches));
        }
        !join_all(asking).await.contains(&false)
    }

    async fn watch_share(&self, db: Db, keys: &[Vec<u8>], watches: &Watches) -> bool {
        let question = |shard: ShardId| {
            let to = watches.lock().at(shard).map(|watch| (watch.origin, watch.number));
            ask::Question::Watch { shard: shard.0, db: db.0, keys: keys.to_vec(), to }
        };
        let (owner, watch) = match self.ask_owner(slot_of(&keys[0]), ReadPolicy::Lease, question).await {
            Ok((owner, ask::Reply::Watch(origin, number))) => (owner, Some(WatchId { origin, number })),
            Ok((owner, ask::Reply::WatchIsGone)) => (owner, None),
            Ok(_) | Err(_) => {
                watches.lock().lost = true;
                return false;
            }
        };
        watches.lock().note(owner.id(), watch, keys);
        true
    }
}
