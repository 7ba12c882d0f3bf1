//! A client's request inside the driver: its requirements, its reply and its statistics.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedMutexGuard, oneshot};

use super::division::is_divisible;
use super::groups::Size;
use super::overtaking::DEFERRALS_MAX;
use super::refusal::Refusal;
use super::stalls::Stall;
use super::{Job, Watched};
use crate::clock;
use crate::command::{Flags, Waiting, keys_of};
use crate::limits::LOCK_WAIT_MAX;
use crate::pubsub::TrackerId;
use crate::resp::error_kind::ErrorKind;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::script::{Invocation, Source, as_sent};
use crate::server::Server;
use crate::server::search::Caller;
use crate::shard::locks::{Client, LockName};
use crate::shard::{Mailbox, Replies, Request, Requester, Step};
use crate::stats::counters::Tally;
use crate::stats::waits::{Wait, Waited};
use crate::types::rng::Rng;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

/// Limit on the combined replies of several clients, unless the limit for one client is higher.
const GROUP_REPLIES_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// The keys of one in this many requests are sampled, to suggest values for `hash-tag-prefixes`.
const SAMPLED_ONE_IN: u64 = 8;

pub(super) fn error_reply(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Protocol::Resp2).error(text);
    bytes
}

pub(super) struct Answered {
    pub(super) reply: Vec<u8>,
    /// Zero if the shards have executed the request without a trial, and so record its time themselves.
    pub(super) took: Duration,
}

impl From<Vec<u8>> for Answered {
    fn from(reply: Vec<u8>) -> Self {
        Self { reply, took: Duration::ZERO }
    }
}

/// A command or a MULTI block. If it is dropped without a reply, its client gets an "outcome unknown" error.
pub(super) struct Member {
    pub(super) request: Request,
    pub(super) watches: Vec<Watched>,
    /// The slots of the declared and watched keys, in ascending order; all slots for a command on all keys.
    pub(super) slots: Vec<Slot>,
    /// The locks that the request needs, in ascending order: on its keys if `locks_keys`, else on `slots`.
    pub(super) names: Vec<LockName>,
    /// The request uses only the keys that it declares, and has no watches.
    pub(super) locks_keys: bool,
    pub(super) bytes: usize,
    /// Each shard can execute its part of the request independently, so no dry run (trial) is needed.
    pub(super) is_divisible: bool,
    /// The job is a plain pipeline: each request uses a single slot, so together they need order but no atomicity.
    pub(super) is_plain: bool,
    /// The wait for an unresponsive shard (`stalls.rs`) that must end before the request's next attempt.
    pub(super) stall: Option<Stall>,
    /// How often the request's pipeline has had to wait for an unresponsive shard.
    pub(super) stalls: u8,
    pub(super) client: Client,
    /// See [`Job::is_redirected`].
    pub(super) is_redirected: bool,
    pub(super) caller: Option<Arc<Caller>>,
    /// Limits the wait for locks and leaders. It is postponed while transactions make progress.
    pub(super) deadline: Instant,
    /// The random seed, so that a script draws the same numbers, and thus finds the same keys, in each run.
    pub(super) seed: u64,
    /// The slots that have [migrated](super::colocation) for this request; `None` if no further migration is allowed.
    pub(super) migrated: Option<Vec<Slot>>,
    /// Clients that are blocked on the request's keys must pop first. The same for all members of a job.
    pub(super) yields: bool,
    /// How often the request may still be [deferred](super::overtaking) to a later transaction.
    pub(super) deferrals_left: u8,
    /// The request has proved slow, and [runs alone](super::turns).
    pub(super) is_slow: bool,
    /// While held, delays the next [gathering](super::gathering).
    pub(super) gathering: Option<OwnedMutexGuard<()>>,
    mailbox: Arc<Mailbox>,
    is_counted: bool,
    /// Set for the first member of a job, whose wait stands for all.
    arrived: Option<Instant>,
    /// Keeps the sources of the request's scripts available after its client has disconnected.
    _sources: Vec<Arc<Source>>,
    answer: oneshot::Sender<Vec<u8>>,
}

impl Member {
    pub(super) fn all_of(server: &Server, job: Job) -> (Vec<Self>, Vec<oneshot::Receiver<Vec<u8>>>) {
        let Job { requests, mut watches, mailbox, options, is_redirected, caller } = job;
        let replies_max_bytes = server.limits.replies_max_bytes.load(Relaxed);
        let client = Client::new(options.protocol, options.touch, mailbox.tracker(), replies_max_bytes);
        let now = clock::instant();
        let (deadline, mut arrived) = (now + LOCK_WAIT_MAX, Some(now));
        let waits = |step: &Step| step.spec.waits.is_some() && Waiting::of(step.spec, &step.borrowed()).is_some();
        let is_blocked = |request: &Request| !request.is_transaction && waits(&request.steps[0]);
        let yields = !requests.iter().any(is_blocked);
        let member_of = |request: Request| {
            let watches = std::mem::take(&mut watches);
            let mut slots: Vec<Slot> = watches.iter().flat_map(|watched| watched.slots.iter().copied()).collect();
            let (mut bytes, mut sources, mut are_divisible, mut has_all_slots) = (0, Vec::new(), true, false);
            let (mut names, mut locks_keys) = (Vec::new(), watches.is_empty());
            let seed = server.counters.next_read_seed();
            let mut sampled_keys = (Rng::new(seed).below(SAMPLED_ONE_IN) == 0).then(Vec::new);
            for step in &request.steps {
                let args = step.borrowed();
                let keys = keys_of(step.spec, &args).unwrap_or_default();
                names.extend(keys.iter().map(|&(at, _)| LockName::of_key(args[at])));
                if let Some(sampled) = &mut sampled_keys {
                    sampled.extend(keys.iter().map(|&(at, _)| args[at]));
                }
                if step.spec.is_about_all_keys() && !std::mem::replace(&mut has_all_slots, true) {
                    slots.extend(SlotSet::all().iter());
                }
                bytes += args.iter().map(|arg| arg.len()).sum::<usize>();
                are_divisible &= is_divisible(step.spec, args.len(), keys.len());
                let script = step.spec.flags.has(Flags::SCRIPT).then(|| Invocation::split(&args)).flatten();
                let script = script.and_then(|(invocation, _)| Some((Source::find(&invocation.source)?, invocation)));
                locks_keys &= script.as_ref().map_or(step.spec.keeps_to_declared_keys(), |(source, invocation)| {
                    invocation.function == 0 && invocation.renames.is_none() && source.keeps_to_declared_keys()
                });
                sources.extend(script.map(|(source, _)| source));
            }
            names.sort_unstable();
            names.dedup();
            slots.extend(names.iter().map(|name| name.slot()));
            slots.sort_unstable();
            slots.dedup();
            if !locks_keys {
                names = LockName::of_slots(slots.iter().copied());
            }
            if let Some(keys) = sampled_keys.filter(|_| slots.len() > 1 && !has_all_slots) {
                server.counters.cross_shard.prefixes.lock().note(&keys);
            }
            let (answer, answered) = oneshot::channel();
            let member = Self {
                request,
                watches,
                slots,
                names,
                locks_keys,
                bytes,
                is_divisible: are_divisible,
                is_plain: false,
                stall: None,
                stalls: 0,
                client,
                is_redirected,
                caller: caller.clone(),
                deadline,
                seed,
                migrated: server.may_migrate_slots().then(Vec::new),
                yields,
                deferrals_left: DEFERRALS_MAX,
                is_slow: false,
                gathering: None,
                mailbox: Arc::clone(&mailbox),
                is_counted: options.count,
                arrived: arrived.take(),
                _sources: sources,
                answer,
            };
            (member, answered)
        };
        let (mut members, answers): (Vec<Self>, _) = requests.into_iter().map(member_of).unzip();
        if members.iter().all(Self::keeps_to_one_slot) {
            members.iter_mut().for_each(|member| member.is_plain = true);
        }
        (members, answers)
    }

    fn keeps_to_one_slot(&self) -> bool {
        self.is_divisible
            && self.slots.len() == 1
            && self.watches.is_empty()
            && !self.request.steps.iter().any(|step| step.spec.is_message())
    }

    /// Returns whether the request can be tried without locks.
    pub(super) fn only_reads(&self) -> bool {
        self.watches.is_empty()
            && !self.request.steps.iter().any(|step| step.spec.is_write() || step.spec.is_about_all_keys())
    }

    pub(super) fn drops_write(&self) -> bool {
        self.mailbox.drops_write()
    }

    pub(super) fn requester(&self) -> Option<Arc<Requester>> {
        self.mailbox.requester().cloned()
    }

    pub(super) fn is_of_client(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.mailbox, &other.mailbox)
    }

    /// Records the cost of the request's transaction, to which its connection adapts the size of later jobs.
    pub(super) fn note_work(&self, work: Duration) {
        self.mailbox.note_work(work + Duration::from_nanos(self.mailbox.take_work_ns()));
    }

    pub(super) fn has_script(&self) -> bool {
        self.request.steps.iter().any(|step| step.spec.flags.has(Flags::SCRIPT))
    }

    pub(super) fn size(&self) -> Size {
        let size = if self.is_slow { Size::ALONE } else { Size { requests: 1, bytes: self.bytes, ..Size::default() } };
        Size { has_all_slots: self.slots.len() == usize::from(SLOT_COUNT), ..size }
    }

    /// Returns the reply to a MULTI block whose watch has failed.
    pub(super) fn nil(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, self.client.protocol()).null_array();
        bytes
    }

    pub(super) fn fail(mut self, server: &Server, why: &Refusal) {
        if let Some(caller) = self.caller.as_ref().filter(|_| *why == Refusal::IndexUnbuilt) {
            caller.hit_index_build.store(true, Relaxed);
            self.is_counted = false;
        }
        let counters = &server.counters.cross_shard;
        counters.limit_failures.fetch_add(u64::from(why.is_over_setting()), Relaxed);
        self.refuse(server, &why.to_string());
    }

    pub(super) fn refuse(self, server: &Server, text: &str) {
        self.answer(server, error_reply(text).into());
    }

    pub(super) fn answer(self, server: &Server, Answered { reply, took }: Answered) {
        if ErrorKind::of_reply(&reply) == Some(ErrorKind::OutcomeUnknown) {
            server.counters.cross_shard.unknown_outcomes.fetch_add(1, Relaxed);
            server.counters.outcomes.unknown.fetch_add(1, Relaxed);
        }
        if self.is_counted {
            self.count(server, &reply, took);
        }
        // The client may have disconnected.
        let _ = self.answer.send(reply);
    }

    /// Counts the commands, and records slow and large commands.
    fn count(&self, server: &Server, reply: &[u8], took: Duration) {
        let (counters, steps, mut reader) = (&*server.counters, &self.request.steps, ReplyReader::new(reply));
        if self.request.is_transaction {
            if reader.error().is_some() || reader.is_nil() {
                return;
            }
            reader.array();
        }
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX) / steps.len().max(1) as u64;
        let mut tally = Tally::default();
        if let Some(arrived) = self.arrived {
            let mut waited = Waited::default();
            waited[Wait::Transaction] = arrived.elapsed().saturating_sub(took);
            tally.note_waits(counters, waited);
        }
        for (position, step) in steps.iter().enumerate() {
            let reply = if position + 1 == steps.len() { reader.rest() } else { reader.raw() };
            let args = step.borrowed();
            let (spec, args) = as_sent(step.spec, &args);
            if counters.traffic.is_watched() {
                counters.traffic.note(spec, args, nanos, reply.len(), || self.mailbox.origin());
            }
            let (outcome, origin) = (Replies::outcome_of(reply), || self.mailbox.origin());
            if took.is_zero() {
                tally.note_untimed(counters, (spec, args), &outcome, origin);
            } else {
                tally.note(counters, (spec, args), nanos, &outcome, origin);
            }
        }
        tally.flush(counters);
    }
}

/// Returns the members' slots, in ascending order.
pub(super) fn slots_of(members: &[Member]) -> Vec<Slot> {
    let mut slots: Vec<Slot> = members.iter().flat_map(|member| member.slots.iter().copied()).collect();
    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Returns the names of the members' locks, in ascending order.
pub(super) fn names_of(members: &[Member]) -> Vec<LockName> {
    let mut names: Vec<LockName> = members.iter().flat_map(|member| member.names.iter().copied()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

pub(super) fn size_of_all(members: &[Member]) -> Size {
    members.iter().fold(Size::default(), |size, member| size.plus(member.size()))
}

/// Returns the highest `stalls` among the members, or `None` unless `is_plain` is set for all of them.
pub(super) fn stalls_of(members: &[Member]) -> Option<u8> {
    members.iter().try_fold(0, |most, member| member.is_plain.then_some(member.stalls.max(most)))
}

pub(super) fn deadline_of(members: &[Member]) -> Instant {
    members.iter().map(|member| member.deadline).min().unwrap_or_else(clock::instant)
}

/// Returns whether any member's client has abandoned its request. `failed_us` is when one of their shards last failed.
pub(super) fn has_client_left(members: &[Member], failed_us: i64) -> bool {
    let clients = members.chunk_by(Member::is_of_client);
    let mut requesters = clients.filter_map(|own| own[0].mailbox.requester());
    requesters.clone().for_each(|requester| requester.note_failure(failed_us));
    requesters.any(|requester| requester.drops_write())
}

/// Returns whether a client has abandoned its request, and the request is known to be delayed.
pub(super) fn is_any_abandoned(members: &[Member]) -> bool {
    members.chunk_by(Member::is_of_client).any(|own| own[0].drops_write())
}

/// Completes when a member's client has abandoned its request.
pub(super) async fn until_abandoned(requester: Option<&Requester>) {
    match requester {
        Some(requester) => requester.wait_given_up().await,
        None => std::future::pending().await,
    }
}

pub(super) fn counts_by_client(members: &[Member]) -> Vec<usize> {
    members.chunk_by(Member::is_of_client).map(<[Member]>::len).collect()
}

/// Splits members into sequences of consecutive members from the same client.
pub(super) fn by_client(members: Vec<Member>) -> Vec<Vec<Member>> {
    let (counts, mut members) = (counts_by_client(&members), members.into_iter());
    counts.into_iter().map(|count| members.by_ref().take(count).collect()).collect()
}

/// Partitions members into sets that share neither a client nor a slot.
pub(super) fn unrelated(members: Vec<Member>) -> Vec<Vec<Member>> {
    let mut sets: Vec<(SlotSet, Vec<Member>)> = Vec::new();
    for own in by_client(members) {
        let slots = slots_of(&own);
        let related = sets.extract_if(.., |set| slots.iter().any(|&slot| set.0.contains(slot)));
        let merged = related.reduce(|mut all, set| {
            all.0.extend(set.0.iter());
            all.1.extend(set.1);
            all
        });
        let mut set = merged.unwrap_or_else(|| (SlotSet::new(), Vec::new()));
        set.0.extend(slots);
        set.1.extend(own);
        sets.push(set);
    }
    sets.into_iter().map(|set| set.1).collect()
}

/// Returns the client on whose behalf the shards commit the members' work. It has a tracker only if all members have
/// the same one. Otherwise NOLOOP would hide one member's writes from another.
pub(super) fn client_of(server: &Server, members: &[Member]) -> Client {
    let Some(first) = members.first().map(|member| member.client) else { return Client::default() };
    let has_one_tracker = members.iter().all(|member| member.client.tracker() == first.tracker());
    let tracker = if has_one_tracker { first.tracker() } else { TrackerId::NONE };
    let clients = members.chunk_by(|one, next| Arc::ptr_eq(&one.mailbox, &next.mailbox)).count();
    let each_bytes = server.limits.replies_max_bytes.load(Relaxed);
    let all_bytes = each_bytes.saturating_mul(clients).min(GROUP_REPLIES_MAX_BYTES.max(each_bytes));
    Client::new(first.protocol(), members.iter().any(|member| member.client.touch()), tracker, all_bytes)
}
