//! Executes commands and scripts for one run of a transaction, and collects the run's writes.
//!
//! | commands | file | method |
//! |---|---|---|
//! | one key, divisible by key, all keys on one shard, XREAD | `plan.rs` | parts that the shards execute |
//! | moves of an element, pops over several keys, XREADGROUP, JSON.MSET | `recipes.rs` | probes if needed, then parts |
//! | intersections, differences, stored ranges, SORT | `narrowing.rs`, `sets.rs` | `whole.rs`, on fewer elements |
//! | unions and differences that replace their large source | `in_place.rs` | the same; writes only the changes |
//! | all others with keys | `whole.rs` | the handler runs here, on copies of the values |
//! | about all keys | `databases.rs` | the shards' stores, corrected by `overlay.rs` |
//! | searches | `search.rs` | the shards' indexes, and a local index of the written keys |
//! | scripts and functions | `script.rs` | each of their commands as above |

mod calls;
mod databases;
mod in_place;
mod narrowing;
mod overlay;
mod parts;
mod plan;
mod read_ahead;
mod recipes;
mod script;
mod search;
mod sets;
mod whole;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use super::access::{Access, Stop};
use super::failure::Failure;
use super::member::Member;
use super::overtaking::Overtaking;
use crate::clock;
use crate::command::{CommandSpec, Flags, Shared};
use crate::resp::{Protocol, Reply};
use crate::server::Server;
use crate::server::cross_shard::refusal::Refusal;
use crate::server::search::Caller;
use crate::shard::locks::{Action, Client, Event, Operation};
use crate::shard::search::Uncommitted;
use crate::shard::{Requester, Step};
use crate::types::rng::Rng;
use crate::types::{Db, Slot};
use calls::Calls;
use overlay::Overlay;
use plan::{Direct, Plan};
use read_ahead::ReadAhead;

type Key = (Db, Vec<u8>);
type Command<'c> = (&'static CommandSpec, Db, &'c [&'c [u8]]);

/// The effects of a run, which the commit applies.
#[derive(Default)]
pub(super) struct Results {
    /// The operations to prepare, in order.
    pub(crate) writes: Vec<(Slot, Operation)>,
    /// The keyspace events, in order.
    pub(crate) events: Vec<(Slot, Event)>,
    /// The PUBLISH and SPUBLISH commands.
    pub(crate) messages: Vec<Step>,
    /// Redis would reject one of the writes above `maxmemory`.
    pub(crate) needs_memory: bool,
    /// A script of the last request has flushed the database of the search indexes.
    pub(crate) drops_indexes: bool,
    /// The commit waits until this instant, when the values that TIME has returned are in the past. The next script on
    /// these keys thus gets a later time.
    pub(crate) not_before: Option<Instant>,
    pub(crate) calls: Calls,
    /// The requests that use a key after another request's push.
    pub(crate) overtaking: Overtaking,
}

/// Executes one run of a transaction without changing any store. After an error, the whole run must be discarded.
pub(super) struct TrialExecutor {
    server: Arc<Server>,
    access: Access,
    shared: Shared,
    /// The client that gets the replies of the current command.
    client: Client,
    /// The sender of the current request, if the request may search.
    caller: Option<Arc<Caller>>,
    requester: Option<Arc<Requester>>,
    /// The position of the current request and the end of its [turn](super::turns), if it may delay others.
    pub(super) turn: Option<(usize, Instant)>,
    seeds: Rng,
    begun: Instant,
    scripts_begun: u64,
    results: Results,
    /// The watched keys that have not changed.
    unchanged: BTreeSet<Key>,
    /// For a client that follows redirects, the declared slots. The request may also use the slots led by this node.
    declared: Option<Vec<Slot>>,
    /// Whether a slot may migrate for the current request, to rename a large key.
    may_migrate: bool,
    /// The slots that the current request watches.
    watched: Vec<Slot>,
    /// Whether the run has flushed or swapped a database as a whole.
    pub(super) has_replaced_databases: bool,
    /// Replacements and removals not yet sent to the shards. Each is sent before the next action on its key.
    noted: BTreeMap<Key, Action>,
    /// The new size of each replaced key. Fetches of these keys are not predicted: each new value would cost a rerun.
    replaced: BTreeMap<Key, usize>,
    overlay: Overlay,
    read_ahead: Option<ReadAhead>,
    /// By index ID and version: how many of the run's writes are indexed, and the local index of their documents.
    uncommitted: BTreeMap<(u64, usize), (usize, Uncommitted)>,
    fetched_bytes: u64,
    written_bytes: u64,
}

impl TrialExecutor {
    pub(super) fn new(server: Arc<Server>, access: Access, watched: BTreeSet<Key>) -> Self {
        Self {
            shared: server.shared(),
            seeds: Rng::new(server.counters.next_read_seed()),
            server,
            access,
            client: Client::default(),
            caller: None,
            requester: None,
            turn: None,
            begun: clock::instant(),
            scripts_begun: 0,
            results: Results::default(),
            unchanged: watched,
            declared: None,
            may_migrate: false,
            watched: Vec::new(),
            has_replaced_databases: false,
            noted: BTreeMap::new(),
            overlay: Overlay::default(),
            replaced: BTreeMap::new(),
            read_ahead: None,
            uncommitted: BTreeMap::new(),
            fetched_bytes: 0,
            written_bytes: 0,
        }
    }

    /// Returns a request's reply. Later requests see its writes. `position` is set if the run has several requests.
    pub(super) async fn run(&mut self, member: &Member, position: Option<usize>) -> Result<Vec<u8>, Stop> {
        let (request, client) = (&member.request, member.client);
        (self.seeds, self.declared) = (Rng::new(member.seed), member.is_redirected.then(|| member.slots.clone()));
        self.may_migrate = member.migrated.is_some();
        self.watched = member.watches.iter().flat_map(|watch| watch.slots.iter().copied()).collect();
        self.caller.clone_from(&member.caller);
        self.requester = member.requester();
        self.access.begin_request();
        // Another client may see different shards.
        self.read_ahead = None;
        self.set_client(client);
        let mut out = Vec::new();
        if request.is_transaction {
            Reply::new(&mut out, client.protocol()).array(request.steps.len());
        }
        let (writes_before, mut may_add_data) = (self.results.writes.len(), false);
        // Consecutive `Plan::Direct` commands can share one round trip, because a shard executes its actions in order.
        let mut waiting: Vec<Direct> = Vec::new();
        for (number, step) in request.steps.iter().enumerate() {
            if number > 0 {
                self.check_turn(clock::instant())?;
            }
            let args = step.borrowed();
            let command = (step.spec, step.db, args.as_slice());
            if step.spec.flags.has(Flags::SCRIPT) {
                self.run_direct(std::mem::take(&mut waiting), &mut out).await?;
                out.extend(self.script(step.db, &args, request.is_transaction).await?);
            } else {
                may_add_data |= step.spec.judged_as(&args).flags.has(Flags::DENYOOM);
                match self.plan(command) {
                    Plan::Direct(direct) => waiting.push(direct),
                    plan => {
                        self.run_direct(std::mem::take(&mut waiting), &mut out).await?;
                        out.extend(self.follow(plan, command).await?);
                    }
                }
            }
            self.check_reply(&out)?;
            self.check_deadline()?;
        }
        self.run_direct(waiting, &mut out).await?;
        self.check_reply(&out)?;
        self.results.needs_memory |= may_add_data && self.results.writes.len() > writes_before;
        if let Some(position) = position.filter(|_| member.deferrals_left > 0) {
            self.results.overtaking.end_request(position, &self.results.writes[writes_before..]);
        }
        Ok(out)
    }

    /// Returns whether no request of this run has changed the watched key.
    pub(super) fn is_unchanged(&self, key: &Key) -> bool {
        self.unchanged.contains(key)
    }

    /// Returns how much of the last request's time does not count towards its turn.
    pub(super) fn excused(&self) -> Duration {
        self.access.excused
    }

    pub(super) fn finish(self) -> (Access, Results) {
        (self.access, self.results)
    }

    /// Executes a command other than a script, and returns its reply.
    async fn follow(&mut self, plan: Plan, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        match plan {
            Plan::Direct(direct) => self.run_one(direct).await,
            Plan::Message => self.publish_later(command),
            Plan::Malformed => self.reply_without_keys(command),
            // These futures are boxed to keep the future of `follow` small, because a script creates one for each call.
            Plan::MoveElement => Box::pin(self.move_element(command)).await,
            Plan::MoveMember => Box::pin(self.move_member(command)).await,
            Plan::PopFirst => Box::pin(self.pop_first(command)).await,
            Plan::ReadGroup => Box::pin(self.read_group(command)).await,
            Plan::SetDocuments => Box::pin(self.set_documents(command)).await,
            Plan::Whole => Box::pin(self.on_narrowed_values(command)).await,
            Plan::AllKeys if command.0.is_driven_search() => self.search(command).await,
            Plan::AllKeys => {
                self.results.overtaking.note_use_of_all_keys();
                Box::pin(self.run_on_all_keys(command)).await
            }
        }
    }

    /// Defers a PUBLISH or SPUBLISH until the commit. The number of receivers replaces the reply later.
    fn publish_later(&mut self, (spec, db, args): Command<'_>) -> Result<Vec<u8>, Stop> {
        self.written_bytes += args.iter().map(|arg| arg.len() as u64).sum::<u64>();
        self.results.messages.push(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() });
        self.check_bytes(self.written_bytes).map(|()| b":0\r\n".to_vec())
    }

    fn set_client(&mut self, client: Client) {
        self.client = client;
        self.access.set_client(client);
    }

    fn check_deadline(&self) -> Result<(), Stop> {
        if clock::instant() > self.access.deadline() { Err(self.access.overdue()) } else { Ok(()) }
    }

    fn check_turn(&mut self, now: Instant) -> Result<(), Stop> {
        match self.turn {
            Some((position, end)) if now >= end + self.access.excused => {
                Err(self.access.stop_for(Failure::Slow(position)))
            }
            _ => Ok(()),
        }
    }

    fn check_bytes(&self, bytes: u64) -> Result<(), Stop> {
        let max_bytes = self.access.max_bytes();
        if bytes > max_bytes { Err(Stop::Failed(Refusal::TooLarge(max_bytes))) } else { Ok(()) }
    }

    /// Returns the size limit of a reply; 0 for no limit.
    fn reply_max_bytes(&self) -> usize {
        self.server.limits.replies_max_bytes.load(Relaxed)
    }

    fn check_reply(&self, reply: &[u8]) -> Result<(), Stop> {
        let max_bytes = self.reply_max_bytes();
        if max_bytes > 0 && reply.len() > max_bytes { Err(Stop::Failed(Refusal::ReplyTooLong)) } else { Ok(()) }
    }
}

fn encoded(protocol: Protocol, write: impl FnOnce(&mut Reply<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut Reply::new(&mut out, protocol));
    out
}

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// Fails the whole request, for an error that is not an ordinary error reply of its command.
fn failed(error: impl std::fmt::Display) -> Stop {
    Stop::Failed(Refusal::Other(format!("ERR {error}; nothing was written")))
}
