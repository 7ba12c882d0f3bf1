//! Lets a script continue without waiting for the replies of other nodes.
//!
//! A call gets a predicted reply: its own reply from the last run, or else a *guess*, which is the reply of a similar
//! call. The calls are sent later, in one batch for each shard. **A run counts only if every prediction equals the true
//! outcome.** Otherwise it is void, and is repeated with the outcomes that are now known. A loop over many keys thus
//! needs a few runs, with a few round trips in each.
//!
//! If each call depends on the previous reply, a run gains only one call. A key with many wrong predictions therefore
//! gets a [mirror](super::mirrors). Where that does not help, as in a chain of keys, the script falls back to waiting
//! for each reply.

use std::hash::{Hash, Hasher};

use hashbrown::{HashMap, HashSet};

use crate::ordered::VecMap;
use crate::shard::locks::{Action, Outcome};
use crate::types::ShardId;

/// No reply is guessed until this many are known, because a short script runs faster by waiting than by reruns.
const AWAITED_MIN: usize = 16;
/// A run's initial limit on the guesses in a batch. Each batch that exceeds the limit multiplies it by [`GROWTH`].
/// Also the number of calls in the first pause of a [`Link`].
const FIRST_BATCH: usize = 64;
const GROWTH: usize = 8;
const BATCH_MAX_CALLS: usize = 1 << 16;
const BATCH_MAX_BYTES: usize = 8 << 20;
/// A wrong guess can make a loop endless, so a run with one may make only this many calls per correct prediction.
const VOID_CALLS_PER_RIGHT_CALL: usize = 32;
/// A run is suspected of looping after this many consecutive calls that it has made before.
const LOOP_SUSPECT_CALLS: usize = 32;
/// Prediction stops after this many discarded runs that have not doubled the number of correct predictions.
const STALLED_RUNS_MAX: u32 = 8;
/// After this many wrong predictions for a key, its replies are predicted from a local copy (`mirrors.rs`).
const MIRRORED_WRONG_CALLS_MIN: u64 = 8;
const SIMILAR_MAX_CALLS: usize = 256;
/// A larger reply is not kept for predictions, because it is worth a round trip.
const REPLY_MAX_BYTES: usize = 32 << 10;
const KNOWN_MAX_BYTES: usize = 256 << 20;

/// Identifies a call across runs. A hash collision only causes a wrong prediction.
#[derive(Clone, Copy)]
pub(super) struct Tag {
    /// The hash of the arguments, and the number of equal calls earlier in the run.
    exact: (u64, u32),
    /// The keys for guesses: the hash of the command name with the argument after the key, and that of the name alone.
    similar: [u64; 2],
    key: u64,
    is_mirrored: bool,
    /// The call's position in the run.
    number: usize,
}

#[derive(Default)]
struct Run {
    counts: HashMap<u64, u32>,
    calls: usize,
    /// The calls that are not sent yet. `unchecked` has the predicted outcomes that the script was given for them.
    unsent: VecMap<ShardId, Vec<Action>>,
    unchecked: VecMap<ShardId, Vec<(Tag, Option<Outcome>)>>,
    batch: Batch,
    guesses_max: usize,
    /// Number of calls since the last one with new arguments.
    repeated_calls: usize,
    first_wrong: Option<usize>,
}

#[derive(Default)]
struct Batch {
    calls: usize,
    bytes: usize,
    guesses: usize,
}

/// A pause in guessing one kind of call, while a script follows a chain of keys. If the chain outlasts the pause, the
/// next pause is [`GROWTH`] times as long.
#[derive(Default)]
struct Link {
    calls: usize,
    calls_left: usize,
}

/// The replies of other nodes that earlier runs of a transaction have observed.
#[derive(Default)]
pub(super) struct Predictions {
    run: Run,
    /// `None` for an outcome that is too large to keep.
    known: HashMap<(u64, u32), Option<Outcome>>,
    known_bytes: usize,
    similar: HashMap<u64, Outcome>,
    /// The kinds of call whose wrong guesses have led to a loop, as happens when following a chain of keys.
    links: HashMap<u64, Link>,
    /// Wrong predictions by key hash. `None` once the key's local copy has mispredicted, as with random members.
    wrong_calls: HashMap<u64, Option<u64>>,
    /// The best count of correct calls before a run's first wrong one. Updated only when a run more than doubles it.
    right_calls: usize,
    stalled_runs: u32,
}

fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

fn bytes_of(outcome: &Outcome) -> usize {
    let bytes = if let Outcome::Fetched(Some(value)) = outcome { &value.object } else { reply_of(outcome) };
    size_of::<Outcome>() + bytes.len()
}

fn key_of(action: &Action) -> u64 {
    if let Action::Command { db, args } = action { hash_of((db.0, args.get(1))) } else { 0 }
}

fn reply_of(outcome: &Outcome) -> &[u8] {
    if let Outcome::Replied { reply, .. } = outcome { reply } else { &[] }
}

impl Predictions {
    pub(super) fn begin_run(&mut self) {
        match std::mem::replace(&mut self.run, Run { guesses_max: FIRST_BATCH, ..Run::default() }).first_wrong {
            Some(right) if right > 2 * self.right_calls && self.is_on() => {
                (self.right_calls, self.stalled_runs) = (right, 0)
            }
            Some(_) => self.stalled_runs += 1,
            None => {}
        }
        if self.known_bytes > KNOWN_MAX_BYTES {
            self.stalled_runs = STALLED_RUNS_MAX;
        }
    }

    /// Returns whether prediction is enabled. This does not change during a run that is still valid.
    pub(super) fn is_on(&self) -> bool {
        self.stalled_runs < STALLED_RUNS_MAX
    }

    /// Marks the run as one to discard, and disables prediction.
    pub(super) fn give_up(&mut self) {
        (self.run, self.stalled_runs) = (Run { first_wrong: Some(0), ..Run::default() }, STALLED_RUNS_MAX);
    }

    /// Returns whether a prediction was wrong. The run will be discarded, but may continue to learn more outcomes.
    pub(super) fn is_wrong(&self) -> bool {
        self.run.first_wrong.is_some()
    }

    /// Returns whether a run with a wrong prediction has used up its calls, and should stop.
    pub(super) fn is_futile(&self) -> bool {
        let calls_max = |right: usize| VOID_CALLS_PER_RIGHT_CALL * (right.max(self.right_calls) + AWAITED_MIN);
        self.run.first_wrong.is_some_and(|right| self.run.calls > calls_max(right))
    }

    pub(super) fn calls(&self) -> usize {
        self.run.calls
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.run.unsent.is_empty()
    }

    pub(super) fn has_unsent_for(&self, shard: ShardId) -> bool {
        self.run.unsent.contains_key(&shard)
    }

    /// Returns the number of wrong predictions for an action's key, if they justify a mirror.
    pub(super) fn wants_mirror(&self, action: &Action) -> Option<u64> {
        self.wrong_calls.get(&key_of(action))?.filter(|&calls| calls >= MIRRORED_WRONG_CALLS_MIN)
    }

    pub(super) fn tag(&mut self, action: &Action) -> Tag {
        let (hash, similar) = match action {
            Action::Command { db, args } => {
                (hash_of((db.0, args)), [hash_of((&args[0], args.get(2))), hash_of(&args[0])])
            }
            Action::Fetch { db, key } => (hash_of((db.0, key)), [1; 2]),
            Action::Put { .. } => (0, [0; 2]),
        };
        let count = self.run.counts.entry(hash).or_default();
        self.run.repeated_calls = if *count > 0 { self.run.repeated_calls + 1 } else { 0 };
        let tag =
            Tag { exact: (hash, *count), similar, key: key_of(action), is_mirrored: false, number: self.run.calls };
        self.run.calls += 1;
        *count += 1;
        tag
    }

    /// Returns a predicted outcome, or `None` if the call has to wait for the real one.
    pub(super) fn predict(&mut self, tag: &mut Tag, mirrored: Option<Outcome>) -> Option<Outcome> {
        let Run { batch, guesses_max, .. } = &mut self.run;
        if batch.calls >= BATCH_MAX_CALLS || batch.bytes >= BATCH_MAX_BYTES {
            return None;
        }
        let known = self.known.get(&tag.exact);
        if let Some(mirrored) = mirrored {
            tag.is_mirrored = true;
            // Prefer the shard's earlier outcome: only the shard knows if a write without an event must be prepared.
            let confirmed = known.and_then(Option::as_ref).filter(|known| reply_of(known) == reply_of(&mirrored));
            return Some(confirmed.cloned().unwrap_or(mirrored));
        }
        if let Some(outcome) = known {
            return outcome.clone();
        }
        if tag.exact.1 == 0
            && let Some(link) = self.links.get_mut(&tag.similar[0]).filter(|it| it.calls_left > 0)
        {
            link.calls_left -= 1;
            return None;
        }
        batch.guesses += 1;
        if batch.guesses > *guesses_max {
            *guesses_max *= GROWTH;
            return None;
        }
        tag.similar.iter().find_map(|hash| self.similar.get(hash)).filter(|_| self.known.len() >= AWAITED_MIN).cloned()
    }

    /// Adds a call to the next batch, with the outcome that the script gets for it now.
    pub(super) fn defer(&mut self, shard: ShardId, action: Action, tag: Tag, predicted: Option<Outcome>) {
        let Run { unsent, unchecked, batch, .. } = &mut self.run;
        batch.calls += 1;
        batch.bytes += predicted.as_ref().map_or(0, bytes_of);
        batch.bytes += match &action {
            Action::Command { args, .. } => args.iter().map(Vec::len).sum(),
            Action::Fetch { key, .. } => key.len(),
            Action::Put { key, object, .. } => key.len() + object.len(),
        };
        unsent.entry(shard).or_default().push(action);
        unchecked.entry(shard).or_default().push((tag, predicted));
    }

    /// Takes the batch. Its outcomes must be [checked](Self::check).
    pub(super) fn take_unsent(&mut self) -> VecMap<ShardId, Vec<Action>> {
        self.run.batch = Batch::default();
        std::mem::take(&mut self.run.unsent)
    }

    /// Compares a batch's outcomes with the predictions. Only unpredicted outcomes remain in `outcomes`.
    pub(super) fn check(&mut self, outcomes: &mut VecMap<ShardId, Vec<Outcome>>) {
        let mut wrong = Vec::new();
        for (shard, calls) in std::mem::take(&mut self.run.unchecked) {
            let left = outcomes.entry(shard).or_default();
            assert_eq!(left.len(), calls.len(), "a shard answers each action");
            for (outcome, (tag, predicted)) in std::mem::take(left).into_iter().zip(calls) {
                self.learn(tag, &outcome);
                match predicted {
                    None => left.push(outcome),
                    Some(predicted) if predicted == outcome => {}
                    Some(predicted) => {
                        self.run.first_wrong = Some(self.run.first_wrong.unwrap_or(usize::MAX).min(tag.number));
                        wrong.push(tag);
                        let has_diverged = tag.is_mirrored && reply_of(&predicted) != reply_of(&outcome);
                        let calls = self.wrong_calls.entry(tag.key).or_insert(Some(0));
                        *calls = calls.filter(|_| !has_diverged).map(|calls| calls + 1);
                    }
                }
            }
        }
        if self.run.repeated_calls >= LOOP_SUSPECT_CALLS {
            self.note_loop(&wrong);
        }
    }

    /// Pauses guessing for the kind of the batch's first wrong call. Does nothing if a wrong call repeats one that is
    /// not among the wrong calls, as a queue's pop does: a local copy of the key (`mirrors.rs`) handles such a loop.
    fn note_loop(&mut self, wrong: &[Tag]) {
        let new: HashSet<u64> = wrong.iter().filter(|tag| tag.exact.1 == 0).map(|tag| tag.exact.0).collect();
        if wrong.iter().all(|tag| new.contains(&tag.exact.0))
            && let Some(first) = wrong.iter().min_by_key(|tag| tag.number)
        {
            let link = self.links.entry(first.similar[0]).or_default();
            link.calls = link.calls.saturating_mul(GROWTH).max(FIRST_BATCH);
            link.calls_left = link.calls;
        }
    }

    fn learn(&mut self, tag: Tag, outcome: &Outcome) {
        let kept = Some(outcome).filter(|it| bytes_of(it) <= REPLY_MAX_BYTES);
        if self.known_bytes > KNOWN_MAX_BYTES || self.known.get(&tag.exact).is_some_and(|it| it.as_ref() == kept) {
            return;
        }
        self.known_bytes += kept.map_or(0, bytes_of);
        self.known_bytes -= self.known.insert(tag.exact, kept.cloned()).flatten().as_ref().map_or(0, bytes_of);
        let Some(outcome) = kept else { return };
        let [narrow, wide] = tag.similar;
        if self.similar.len() < SIMILAR_MAX_CALLS || self.similar.contains_key(&narrow) {
            self.similar.insert(narrow, outcome.clone());
        }
        self.similar.insert(wide, outcome.clone());
    }
}
