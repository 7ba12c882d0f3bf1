//! One request of a client in the driver: what it needs, and how it is answered and counted.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::sync::{OwnedMutexGuard, oneshot};

use super::division::is_divisible;
use super::failure::{REPLY_LOST, UNDECIDED, names_limit};
use super::groups::Size;
use super::overtaking::DEFERRALS_MAX;
use super::stalls::Stall;
use super::{Job, Watched};
use crate::clock;
use crate::command::{Flags, Waiting, keys_of};
use crate::level::Level;
use crate::limits::LOCK_WAIT_MAX;
use crate::pubsub::TrackerId;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::script::{Invocation, Source, as_sent};
use crate::server::Server;
use crate::server::search::Caller;
use crate::shard::locks::Client;
use crate::shard::{Mailbox, Replies, Request, Step};
use crate::stats::counters::Tally;
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Slot, SlotSet};

/// The replies of several clients together may have so many bytes, or as many as those of one.
const GROUP_REPLIES_MAX_BYTES: usize = 1024 * 1024 * 1024;
/// The share of requests from which `hash-tag-prefixes` are suggested.
const SAMPLED_ONE_IN: u64 = 8;

/// An error as a reply.
pub(super) fn error_reply(text: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    Reply::new(&mut bytes, Protocol::Resp2).error(text);
    bytes
}

/// A member's reply, and how long its trial took.
pub(super) struct Answered {
    pub(super) reply: Vec<u8>,
    pub(super) took: Duration,
}

impl From<Vec<u8>> for Answered {
    fn from(reply: Vec<u8>) -> Self {
        Self { reply, took: Duration::ZERO }
    }
}

/// A command or a MULTI block. Dropped without an answer, it tells its client that the outcome is unknown.
pub(super) struct Member {
    pub(super) request: Request,
    pub(super) watches: Vec<Watched>,
    /// Those of its declared and watched keys, in ascending order.
    pub(super) slots: Vec<Slot>,
    pub(super) bytes: usize,
    /// Whether it needs no trial.
    pub(super) is_divisible: bool,
    /// Whether its job is a plain pipeline: each request keeps to one slot, so together they need order but no atomicity.
    pub(super) is_plain: bool,
    /// What it must await before its next attempt.
    pub(super) stall: Option<Stall>,
    /// How often its pipeline has stalled.
    pub(super) stalls: u8,
    pub(super) client: Client,
    /// See [`Job::is_redirected`].
    pub(super) is_redirected: bool,
    pub(super) caller: Option<Arc<Caller>>,
    /// No attempt but the first begins later.
    pub(super) deadline: Instant,
    /// For `math.random`: a script draws the same numbers in each run, and so finds the same keys.
    pub(super) seed: u64,
    /// The slots that have [migrated](super::colocation) for it; `None` if no more may.
    pub(super) migrated: Option<Vec<Slot>>,
    /// Whether it has yet to let blocked clients go first. It is the same for all members of a job.
    pub(super) yields: bool,
    /// How often it may still be [put off](super::overtaking) to a later transaction.
    pub(super) deferrals_left: u8,
    /// Holds back the next [gathering](super::gathering) of pipelines.
    pub(super) gathering: Option<OwnedMutexGuard<()>>,
    mailbox: Arc<Mailbox>,
    is_counted: bool,
    /// Keeps the texts of its scripts known after its client has left.
    _sources: Vec<Arc<Source>>,
    answer: oneshot::Sender<Vec<u8>>,
}

impl Member {
    /// The members of a job, and where their replies arrive.
    pub(super) fn all_of(server: &Server, job: Job) -> (Vec<Self>, Vec<oneshot::Receiver<Vec<u8>>>) {
        let Job { requests, mut watches, mailbox, options, is_redirected, caller } = job;
        let replies_max_bytes = server.limits.replies_max_bytes.load(Relaxed);
        let client = Client::new(options.protocol, options.touch, mailbox.tracker(), replies_max_bytes);
        let deadline = clock::instant() + LOCK_WAIT_MAX;
        let waits = |step: &Step| step.spec.waits.is_some() && Waiting::of(step.spec, &step.borrowed()).is_some();
        let is_blocked = |request: &Request| !request.is_transaction && waits(&request.steps[0]);
        let yields = Level::ORDER.is_in_force() && !requests.iter().any(is_blocked);
        let member_of = |request: Request| {
            let watches = std::mem::take(&mut watches);
            let mut slots: Vec<Slot> = watches.iter().flat_map(|watched| watched.slots.iter().copied()).collect();
            let (mut bytes, mut sources, mut are_divisible, mut has_all_slots) = (0, Vec::new(), true, false);
            let seed = server.counters.next_read_seed();
            let mut sampled_keys = (Rng::new(seed).below(SAMPLED_ONE_IN) == 0).then(Vec::new);
            for step in &request.steps {
                let args = step.borrowed();
                let keys = keys_of(step.spec, &args).unwrap_or_default();
                slots.extend(keys.iter().map(|&(at, _)| slot_of(args[at])));
                if let Some(sampled) = &mut sampled_keys {
                    sampled.extend(keys.iter().map(|&(at, _)| args[at]));
                }
                if step.spec.is_about_all_keys() && !std::mem::replace(&mut has_all_slots, true) {
                    slots.extend(SlotSet::all().iter());
                }
                bytes += args.iter().map(|arg| arg.len()).sum::<usize>();
                are_divisible &= is_divisible(step.spec, args.len(), keys.len());
                if step.spec.flags.has(Flags::SCRIPT) {
                    sources
                        .extend(Invocation::split(&args).and_then(|(invocation, _)| Source::find(&invocation.source)));
                }
            }
            slots.sort_unstable();
            slots.dedup();
            if let Some(keys) = sampled_keys.filter(|_| slots.len() > 1 && !has_all_slots) {
                server.counters.cross_shard.prefixes.lock().note(&keys);
            }
            let (answer, answered) = oneshot::channel();
            let member = Self {
                request,
                watches,
                slots,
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
                migrated: (server.cluster.is_some() && Level::LONG_TRANSACTIONS.is_in_force()).then(Vec::new),
                yields,
                deferrals_left: if Level::ORDER.is_in_force() { DEFERRALS_MAX } else { 0 },
                gathering: None,
                mailbox: Arc::clone(&mailbox),
                is_counted: options.count,
                _sources: sources,
                answer,
            };
            (member, answered)
        };
        let (mut members, answers): (Vec<Self>, _) = requests.into_iter().map(member_of).unzip();
        if Level::FAILOVER.is_in_force() && members.iter().all(Self::keeps_to_one_slot) {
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

    /// Whether it can do without locks.
    pub(super) fn only_reads(&self) -> bool {
        self.watches.is_empty()
            && !self.request.steps.iter().any(|step| step.spec.is_write() || step.spec.is_about_all_keys())
    }

    pub(super) fn drops_write(&self) -> bool {
        self.mailbox.drops_write()
    }

    pub(super) fn has_script(&self) -> bool {
        self.request.steps.iter().any(|step| step.spec.flags.has(Flags::SCRIPT))
    }

    pub(super) fn size(&self) -> Size {
        Size { requests: 1, bytes: self.bytes }
    }

    /// The reply of a MULTI block whose watch has failed.
    pub(super) fn nil(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, self.client.protocol()).null_array();
        bytes
    }

    pub(super) fn refuse(mut self, server: &Server, text: &str) {
        if let Some(caller) = self.caller.as_ref().filter(|_| text == super::UNBUILT) {
            caller.has_met_build.store(true, Relaxed);
            self.is_counted = false;
        }
        let counters = &server.counters.cross_shard;
        counters.limit_failures.fetch_add(u64::from(names_limit(text)), Relaxed);
        self.answer(server, error_reply(text).into());
    }

    pub(super) fn answer(self, server: &Server, Answered { reply, took }: Answered) {
        let error = ReplyReader::new(&reply).error();
        if error.is_some_and(|error| [UNDECIDED, REPLY_LOST].iter().any(|text| error.starts_with(text.as_bytes()))) {
            server.counters.cross_shard.unknown_outcomes.fetch_add(1, Relaxed);
            server.counters.outcomes.unknown.fetch_add(1, Relaxed);
        }
        if self.is_counted {
            self.count(server, &reply, took);
        }
        // The client may have left.
        let _ = self.answer.send(reply);
    }

    /// Counts the commands and their errors, and keeps the logs of slow and large commands.
    fn count(&self, server: &Server, reply: &[u8], took: Duration) {
        let (counters, steps, mut reader) = (&*server.counters, &self.request.steps, ReplyReader::new(reply));
        if self.request.is_transaction {
            if let Some(error) = reader.error() {
                counters.errors.count(&String::from_utf8_lossy(error.trim_ascii_end()));
                return;
            }
            if reader.is_nil() {
                return;
            }
            reader.array();
        }
        let nanos = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX) / steps.len().max(1) as u64;
        let mut tally = Tally::default();
        for (position, step) in steps.iter().enumerate() {
            let reply = if position + 1 == steps.len() { reader.rest() } else { reader.raw() };
            let args = step.borrowed();
            let (spec, args) = as_sent(step.spec, &args);
            if counters.traffic.is_watched() {
                counters.traffic.note(spec, args, nanos, reply.len(), || self.mailbox.origin());
            }
            tally.note(counters, (spec, args), nanos, &Replies::outcome_of(reply), || self.mailbox.origin());
        }
        tally.flush(counters);
    }
}

/// The slots of some members, in ascending order.
pub(super) fn slots_of(members: &[Member]) -> Vec<Slot> {
    let mut slots: Vec<Slot> = members.iter().flat_map(|member| member.slots.iter().copied()).collect();
    slots.sort_unstable();
    slots.dedup();
    slots
}

pub(super) fn size_of_all(members: &[Member]) -> Size {
    members.iter().fold(Size::default(), |size, member| size.plus(member.size()))
}

/// How often some members have stalled; `None` unless all are of plain pipelines.
pub(super) fn stalls_of(members: &[Member]) -> Option<u8> {
    members.iter().try_fold(0, |most, member| member.is_plain.then_some(member.stalls.max(most)))
}

/// The earliest deadline of some members.
pub(super) fn deadline_of(members: &[Member]) -> Instant {
    members.iter().map(|member| member.deadline).min().unwrap_or_else(clock::instant)
}

/// Whether a client of some members has given up, given the last failure of one of their shards.
pub(super) fn has_client_left(members: &[Member], failed_us: i64) -> bool {
    let clients = members.chunk_by(|one, next| Arc::ptr_eq(&one.mailbox, &next.mailbox));
    let mut requesters = clients.filter_map(|own| own[0].mailbox.requester());
    requesters.clone().for_each(|requester| requester.note_failure(failed_us));
    requesters.any(|requester| requester.drops_write())
}

/// The length of each run of members that are of one client.
pub(super) fn counts_by_client(members: &[Member]) -> Vec<usize> {
    members.chunk_by(|one, next| Arc::ptr_eq(&one.mailbox, &next.mailbox)).map(<[Member]>::len).collect()
}

/// Each run of members that are of one client.
pub(super) fn by_client(members: Vec<Member>) -> Vec<Vec<Member>> {
    let (counts, mut members) = (counts_by_client(&members), members.into_iter());
    counts.into_iter().map(|count| members.by_ref().take(count).collect()).collect()
}

/// Divides members into sets that share neither a client nor a slot.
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

/// The client for whom shards commit the work of some members. It has a tracker only if that is the tracker of all: with NOLOOP,
/// one member would not hear of another's writes.
pub(super) fn client_of(server: &Server, members: &[Member]) -> Client {
    let Some(first) = members.first().map(|member| member.client) else { return Client::default() };
    let has_one_tracker = members.iter().all(|member| member.client.tracker() == first.tracker());
    let tracker = if has_one_tracker { first.tracker() } else { TrackerId::NONE };
    let clients = members.chunk_by(|one, next| Arc::ptr_eq(&one.mailbox, &next.mailbox)).count();
    let each_bytes = server.limits.replies_max_bytes.load(Relaxed);
    let all_bytes = each_bytes.saturating_mul(clients).min(GROUP_REPLIES_MAX_BYTES.max(each_bytes));
    Client::new(first.protocol(), members.iter().any(|member| member.client.touch()), tracker, all_bytes)
}
