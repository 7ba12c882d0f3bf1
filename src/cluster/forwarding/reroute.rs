//! Splits a batch whose shard does not own its slots among the current owners. `client` sends the parts.
//!
//! Rerouting works in rounds. In each round, all unanswered commands of a slot go to one shard, in one batch and in
//! order. A shard executes a batch completely or not at all. So the commands of a slot take effect in order, and at
//! most once.
//!
//! A request with several slots does not fit this scheme. If the client's node can run cross-shard transactions, that
//! request and all later ones are *handed back*: returned unexecuted, for the node to run in that way.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::errors::STILL_MIGRATING;
use crate::cluster::node::merge::{Merge, Part, error_of_write, merge};
use crate::cluster::node::router::{CROSS_SLOT, split_by_key};
use crate::command::{CommandOutcome, Flags, Shards, keys_of};
use crate::limits::FORWARD_RETRY;
use crate::ordered::VecMap;
use crate::resp::{Protocol, ReplyBuffer};
use crate::script::Invocation;
use crate::shard::{CommandBatch, Moved, Needs, Replies, Request, Step};
use crate::types::slot::slot_of;
use crate::types::{ShardId, Slot, SlotSet};

/// How many routing attempts start without backoff, so that a request follows a migrated slot at once.
const ROUNDS_WITHOUT_PAUSE: u32 = 2;
/// Once in this many rounds, the hints are discarded and routing follows the metadata.
const ROUNDS_BY_HINTS: u32 = 8;

/// The hints that shards have given one request about where its slots went.
///
/// Unlike a claim in the metadata, a hint has no generation number, so it may be the older of the two. But it names an
/// owner that came after the shard that gave the hint. During a hand-over, hints may form a cycle.
#[derive(Default)]
pub(crate) struct Hints {
    sent_to: BTreeMap<Slot, ShardId>,
    rounds: u32,
}

impl Hints {
    pub(crate) fn learn(&mut self, moved: &Moved) {
        if moved.slots.is_empty() {
            self.sent_to.retain(|_, shard| *shard != moved.shard);
        }
        for &(slot, sent_to) in &moved.slots {
            match sent_to {
                Some(shard) => self.sent_to.insert(slot, shard),
                None => self.sent_to.remove(&slot),
            };
        }
    }

    /// The shard to try next for a slot. Ignores a hint whose shard is deleted or not in the local metadata yet.
    pub(crate) fn shard_of(&self, state: &ClusterState, slot: Slot) -> Option<ShardId> {
        let hint = self.sent_to.get(&slot).copied().filter(|shard| state.shards.contains_key(shard));
        hint.or_else(|| state.owners.of(slot))
    }

    /// Starts a round, with an exponential backoff after the first few.
    pub(crate) async fn next_round(&mut self) {
        if let Some(pauses) = self.rounds.checked_sub(ROUNDS_WITHOUT_PAUSE) {
            tokio::time::sleep(FORWARD_RETRY.min(Duration::from_millis(1 << pauses.min(8)))).await;
        }
        self.rounds += 1;
        if self.rounds.is_multiple_of(ROUNDS_BY_HINTS) {
            self.sent_to.clear();
        }
    }
}

/// A command or a transaction, with the replies received so far.
struct Routed {
    request: Request,
    /// For a command that can be split by key: the number of arguments per key, and how to merge the replies.
    division: Option<(usize, Merge)>,
    /// For each key, the index of its reply in `replies`. A request that cannot be split counts as one key.
    routes: Vec<Option<u16>>,
    replies: Vec<Vec<u8>>,
}

impl Routed {
    fn new(mut request: Request) -> Self {
        keep_scripts_in_their_slot(&mut request);
        let divided = match &request.steps[..] {
            [step] if !request.is_transaction => match step.spec.shards {
                Shards::ByKey { width, combine } if !step.spec.lacks_a_value(step.args.len()) => {
                    Some(((width, Merge::of(combine, &step.borrowed())), (step.args.len() - 1) / width))
                }
                _ => None,
            },
            _ => None,
        };
        let (division, keys) = divided.unzip();
        Self { request, division, routes: vec![None; keys.unwrap_or(1)], replies: Vec::new() }
    }

    /// Returns the indexes of the keys that have no reply yet.
    fn open_keys(&self) -> impl Iterator<Item = usize> {
        (0..self.routes.len()).filter(|&key| self.routes[key].is_none())
    }

    fn answer(&mut self, keys: &[usize], reply: &[u8]) {
        let number = u16::try_from(self.replies.len()).expect("each reply has a slot of its own");
        keys.iter().for_each(|&key| self.routes[key] = Some(number));
        self.replies.push(reply.to_vec());
    }

    fn refuse(&mut self, text: &str) {
        let keys: Vec<usize> = self.open_keys().collect();
        if !keys.is_empty() {
            self.answer(&keys, format!("-{text}\r\n").as_bytes());
        }
    }

    fn into_reply(mut self, protocol: Protocol) -> Vec<u8> {
        self.refuse(STILL_MIGRATING);
        let Some((_, how)) = self.division.filter(|_| self.replies.len() > 1) else {
            return self.replies.swap_remove(0);
        };
        let parts: Vec<Part<'_>> = (0..).zip(self.replies.iter().map(Vec::as_slice)).collect();
        if let Some(error) = error_of_write(&parts).filter(|_| self.request.steps[0].spec.is_write()) {
            return format!("-{error}\r\n").into_bytes();
        }
        let (routes, mut reply): (Vec<u16>, _) = (self.routes.iter().flatten().copied().collect(), Vec::new());
        merge(how, &routes, &parts, protocol, &mut reply);
        reply
    }
}

/// Confines the scripts of a request that declares at most one slot to that slot, as the multi-shard rules do.
/// Otherwise a script that was accepted while one shard owned all slots could use any key, and so would need all slots.
fn keep_scripts_in_their_slot(request: &mut Request) {
    let slots_of = |step: &Step| {
        let keys = keys_of(step.spec, &step.borrowed()).unwrap_or_default();
        keys.iter().map(|&(at, _)| slot_of(&step.args[at])).collect::<Vec<_>>()
    };
    let is_script = |step: &Step| step.spec.flags.has(Flags::SCRIPT);
    if !request.steps.iter().any(is_script) || request.steps.iter().flat_map(slots_of).collect::<SlotSet>().len() > 1 {
        return;
    }
    for step in request.steps.iter_mut().filter(|step| is_script(step)) {
        let args = step.borrowed();
        let kept = Invocation::split(&args).map(|(old, _)| Invocation { may_cross_slots: false, ..old }.encode());
        drop(args);
        if let (Some(kept), Some(last)) = (kept, step.args.last_mut()) {
            *last = kept;
        }
    }
}

/// Returns whether a request uses several slots, or may turn out to.
fn may_need_several_slots(request: &Request) -> bool {
    let mut needs = Needs::default();
    for step in &request.steps {
        let args = step.borrowed();
        if step.spec.flags.has(Flags::SCRIPT) || step.spec.sorts_across_slots(&args) {
            return true;
        }
        needs.add(step.spec, &args, request.is_transaction);
    }
    needs.to_set().len() > 1
}

/// The commands for one shard in one round.
#[derive(Default)]
pub(in crate::cluster) struct Share {
    pub(super) batch: CommandBatch,
    /// For each reply, the index of its request and of the keys that it covers.
    origins: Vec<(usize, Vec<usize>)>,
}

/// A batch that is being routed to the owners of its slots.
pub(super) struct Rerouting {
    requests: Vec<Routed>,
    /// The shard to which the batch was first sent.
    first: ShardId,
    is_part: bool,
}

impl Rerouting {
    pub(in crate::cluster) fn new(batch: &CommandBatch, first: ShardId) -> Self {
        Self { requests: batch.requests().into_iter().map(Routed::new).collect(), first, is_part: batch.is_part() }
    }

    /// Removes the first request that may use a second slot of the batch, and all later ones. Their order could not be
    /// kept, because the batches for different shards run concurrently. Call this before the first round.
    pub(super) fn hand_back(&mut self) {
        let mut needs = Needs::default();
        let first = self.requests.iter().position(|Routed { request, .. }| {
            request.steps.iter().for_each(|step| needs.add(step.spec, &step.borrowed(), request.is_transaction));
            may_need_several_slots(request) || (self.requests.len() > 1 && needs.to_set().len() > 1)
        });
        self.requests.truncate(first.unwrap_or(usize::MAX));
    }

    /// Groups the unanswered commands by shard. `owner` returns the shard to try for a slot.
    pub(super) fn divide(&mut self, owner: impl Fn(Slot) -> ShardId) -> VecMap<ShardId, Share> {
        let mut shares = VecMap::<ShardId, Share>::new();
        for (index, routed) in self.requests.iter_mut().enumerate() {
            if routed.open_keys().next().is_none() {
                continue;
            }
            let Request { steps, is_transaction } = &routed.request;
            if let (Some((width, _)), [step]) = (routed.division, &steps[..]) {
                let args = step.borrowed();
                let open = routed.open_keys().map(|key| &args[1 + key * width..][..width]);
                let (parts, routes) = split_by_key(args[0], open, &owner);
                let mut keys = vec![Vec::new(); parts.len()];
                routed.open_keys().zip(routes).for_each(|(key, part)| keys[usize::from(part)].push(key));
                for ((shard, args), keys) in parts.into_iter().zip(keys) {
                    let share = shares.entry(shard).or_default();
                    share.batch.push(step.spec, step.db, &args);
                    share.origins.push((index, keys));
                }
                continue;
            }
            let mut needs = Needs::default();
            steps.iter().for_each(|step| needs.add(step.spec, &step.borrowed(), *is_transaction));
            let slots = needs.to_set();
            let mut owners = slots.iter().map(&owner);
            // Any shard can execute a command without keys. Prefer slot 0's owner, as `self.first` may be deleted.
            let is_any = steps.iter().all(|step| matches!(step.spec.shards, Shards::One | Shards::ByKey { .. }));
            let shard = owners.next().unwrap_or_else(|| if is_any { owner(Slot(0)) } else { self.first });
            // Never reroute an all-keys command. A node that is unaware of migrations sends it to every shard, so the
            // other shard may already have executed it.
            let lacks_scope = !is_transaction && steps[0].spec.is_about_all_keys();
            // Refuse a request whose slots now have several owners. It was accepted while one shard owned them all.
            if owners.any(|other| other != shard) || (lacks_scope && shard != self.first) {
                routed.refuse(if lacks_scope { STILL_MIGRATING } else { CROSS_SLOT });
                continue;
            }
            let share = shares.entry(shard).or_default();
            if *is_transaction {
                share.batch.push_transaction(steps.len());
            }
            steps.iter().for_each(|step| share.batch.push(step.spec, step.db, &step.borrowed()));
            share.origins.push((index, vec![0]));
            if self.is_part {
                share.batch.be_part();
            }
        }
        shares
    }

    pub(in crate::cluster) fn answer(&mut self, share: &Share, replies: Replies) {
        let (bytes, mut start) = (replies.bytes.into_vec(), 0);
        for ((index, keys), end) in share.origins.iter().zip(replies.ends) {
            self.requests[*index].answer(keys, &bytes[std::mem::replace(&mut start, end)..end]);
        }
    }

    pub(in crate::cluster) fn is_done(&self) -> bool {
        self.requests.iter().all(|routed| routed.open_keys().next().is_none())
    }

    /// Appends the replies to `bytes` in batch order. Requests that no shard executed get an error.
    pub(in crate::cluster) fn finish(self, mut bytes: ReplyBuffer, protocol: Protocol) -> Replies {
        let (count, mut ends, mut outcome) = (self.requests.len(), Vec::new(), CommandOutcome::Done);
        for routed in self.requests {
            let reply = routed.into_reply(protocol);
            if ends.len() + 1 == count {
                outcome = Replies::outcome_of(&reply);
            }
            bytes.reply(protocol).raw(&reply);
            bytes.close_large();
            ends.push(bytes.len());
        }
        Replies { bytes, ends, outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::types::Db;

    const SOURCE: ShardId = ShardId(1);
    const TARGET: ShardId = ShardId(2);

    /// `MULTI n` begins a transaction of n commands.
    fn rerouting(commands: &[&str]) -> Rerouting {
        let mut batch = CommandBatch::default();
        for command in commands {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            match command.strip_prefix("MULTI ") {
                Some(count) => batch.push_transaction(count.parse().unwrap()),
                None => batch.push(find(args[0]).unwrap(), Db(0), &args),
            }
        }
        Rerouting::new(&batch, SOURCE)
    }

    /// Assigns the slots of `keys` to `TARGET`, and all others to `SOURCE`.
    fn owner(keys: &str) -> impl Fn(Slot) -> ShardId {
        move |slot| if keys.split(' ').any(|key| slot_of(key.as_bytes()) == slot) { TARGET } else { SOURCE }
    }

    fn commands(share: &Share) -> Vec<String> {
        let steps = share.batch.requests().into_iter().flat_map(|request| request.steps);
        steps.map(|step| String::from_utf8(step.args.join(&b' ')).unwrap()).collect()
    }

    fn replies(each: &[&str]) -> Replies {
        let mut replies = Replies::default();
        for reply in each {
            replies.bytes.push(reply.as_bytes().to_vec());
            replies.ends.push(replies.bytes.len());
        }
        replies
    }

    fn finished(rerouting: Rerouting) -> String {
        String::from_utf8(rerouting.finish(ReplyBuffer::default(), Protocol::Resp2).bytes.into_vec()).unwrap()
    }

    #[test]
    fn a_share_that_is_moved_again_is_divided_again() {
        let mut all = rerouting(&["INCR a", "MGET b a c", "MULTI 2", "INCR c", "GET c", "DEL c b"]);
        let shares = all.divide(owner("a"));
        assert_eq!(commands(&shares[&TARGET]), ["INCR a", "MGET a"]);
        assert_eq!(commands(&shares[&SOURCE]), ["MGET b c", "INCR c", "GET c", "DEL c b"]);
        all.answer(&shares[&TARGET], replies(&[":1\r\n", "*1\r\n$1\r\n1\r\n"]));
        assert!(!all.is_done());
        let shares = all.divide(owner("a c"));
        assert_eq!(commands(&shares[&TARGET]), ["MGET c", "INCR c", "GET c", "DEL c"]);
        assert_eq!(commands(&shares[&SOURCE]), ["MGET b", "DEL b"]);
        all.answer(&shares[&TARGET], replies(&["*1\r\n$-1\r\n", "*2\r\n:1\r\n$1\r\n1\r\n", ":1\r\n"]));
        all.answer(&shares[&SOURCE], replies(&["*1\r\n$1\r\nB\r\n", ":1\r\n"]));
        assert!(all.is_done());
        assert_eq!(finished(all), ":1\r\n*3\r\n$1\r\nB\r\n$1\r\n1\r\n$-1\r\n*2\r\n:1\r\n$1\r\n1\r\n:2\r\n");
    }

    #[test]
    fn what_needs_slots_of_two_shards_is_refused() {
        let mut all = rerouting(&["RENAME a b", "MULTI 1", "DBSIZE", "RENAME b c"]);
        let shares = all.divide(owner("a"));
        assert_eq!((shares.len(), commands(&shares[&SOURCE])), (1, vec!["RENAME b c".to_owned()]));
        all.answer(&shares[&SOURCE], replies(&["+OK\r\n"]));
        assert_eq!(finished(all), format!("-{CROSS_SLOT}\r\n-{CROSS_SLOT}\r\n+OK\r\n"));
    }

    #[test]
    fn requests_are_handed_back_from_the_first_with_a_second_slot() {
        for several in ["INCR b", "RENAME a b", "MSET a 1 b 2", "SORT a BY w*"] {
            let mut all = rerouting(&["INCR a", "RENAME {a}1 {a}2", several, "INCR a"]);
            all.hand_back();
            let shares = all.divide(owner("a"));
            assert_eq!(commands(&shares[&TARGET]), ["INCR a", "RENAME {a}1 {a}2"]);
            all.answer(&shares[&TARGET], replies(&[":1\r\n", "+OK\r\n"]));
            assert_eq!(finished(all), ":1\r\n+OK\r\n");
        }
    }

    #[test]
    fn a_flush_without_a_scope_is_tried_again_and_a_malformed_command_goes_anywhere() {
        let mut all = rerouting(&["FLUSHALL", "MSET a 1 b"]);
        let shares = all.divide(owner("a"));
        assert_eq!((shares.len(), commands(&shares[&SOURCE])), (1, vec!["MSET a 1 b".to_owned()]));
        all.answer(&shares[&SOURCE], replies(&["-ERR\r\n"]));
        assert_eq!(finished(all), format!("-{STILL_MIGRATING}\r\n-ERR\r\n"));
    }

    #[test]
    fn the_part_of_a_flush_goes_to_no_other_shard() {
        let mut all = rerouting(&["FLUSHALL"]);
        assert!(all.divide(|_| TARGET).is_empty());
        assert_eq!(finished(all), format!("-{STILL_MIGRATING}\r\n"));
    }

    #[test]
    fn only_what_no_shard_has_executed_is_called_so() {
        let mut all = rerouting(&["SET a 1", "MSET a 1 b 2"]);
        let shares = all.divide(owner("a"));
        all.answer(&shares[&SOURCE], replies(&["+OK\r\n"]));
        let text = finished(all);
        let (first, second) = text.split_once("\r\n").unwrap();
        assert_eq!(first, format!("-{STILL_MIGRATING}"));
        assert!(second.starts_with("-ERR executed in part: ") && !second.contains("not executed"), "{second}");
    }
}
