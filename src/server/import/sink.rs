//! Executes the writes of an import on the shards, wherever their leaders are.
//!
//! A chunk normally becomes one command batch per shard, and a command such as MSET is split by key among the batches.
//! So a transaction of the source is atomic on each shard, unless one of its commands has no keys, spans engines, or
//! may span slots and cannot be split. A command of the last kind runs by itself, as a cross-shard transaction.

use std::sync::Arc;
use std::time::Duration;

use super::ImportError;
use super::arguments::refusal;
use super::fence::FencingToken;
use super::source::{Chunk, Fault};
use super::status::Phase;
use crate::cluster::node::errors::NO_LEADER;
use crate::cluster::node::router::{Args, Route, Router, Target};
use crate::command::{CommandSpec, Handler, find};
use crate::level::Level;
use crate::resp::error_kind::ErrorKind;
use crate::resp::{Protocol, ReplyReader};
use crate::runtime::join_all;
use crate::server::Server;
use crate::server::commands::scripts::LibraryChange;
use crate::server::cross_shard::Job;
use crate::server::dispatch::driven::execute_batch;
use crate::server::replies::lossy;
use crate::shard::{Admission, CommandBatch, ExecuteOptions, Mailbox, Moved};
use crate::storage::rdb;
use crate::types::{Db, ReadPolicy, SlotSet};

/// Maximum attempts to deliver a write, or to revoke one whose outcome is unknown.
const ATTEMPTS_MAX: usize = 20;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);

const NOT_REVOKED: &str = "a write is still in flight to a shard whose leader is not responding";
const OPTIONS: ExecuteOptions =
    ExecuteOptions { protocol: Protocol::Resp2, touch: false, policy: ReadPolicy::Lease, count: true };

type Write<'c> = (&'static CommandSpec, Db, Args<'c>);
/// The writes of a chunk that go to one shard.
type Part<'c> = Vec<Write<'c>>;

/// A shard and, for a write that affects all keys, the slots to apply it to.
type Destination<'t> = (&'t Target, Option<SlotSet>);

pub(super) struct Sink<'s> {
    server: &'s Arc<Server>,
}

/// Classifies a write's error: a transient error restarts the full sync, and any other stops the import.
pub(super) fn refused(args: &[&[u8]], why: &str) -> Fault {
    const SHOWN_BYTES: usize = 64;
    if matches!(ErrorKind::of(why), ErrorKind::OutcomeUnknown | ErrorKind::NoLeader | ErrorKind::Unavailable) {
        return Fault::FullResync(why.to_owned());
    }
    let shown = args.iter().take(2).map(|arg| arg[..arg.len().min(SHOWN_BYTES)].escape_ascii().to_string());
    Fault::Stop(format!("the source's {} cannot be executed here: {why}", shown.collect::<Vec<_>>().join(" ")))
}

/// Returns whether a write must run as a cross-shard transaction: it may span slots, and cannot be split by key.
fn needs_driver(router: &Router, spec: &'static CommandSpec, args: &[&[u8]]) -> bool {
    !router.is_undivided() && (spec.is_swap() || spec.is_sort() || matches!(router.route(spec, args), Route::CrossSlot))
}

/// Routes a write, and appends it to the `Part` of each shard that it touches.
fn place<'c>(router: &Router, parts: &mut [Part<'c>], (spec, db, args): Write<'c>) -> Result<(), Fault> {
    match router.route(spec, &args) {
        Route::One(position) => parts[position].push((spec, db, args)),
        Route::Split(split) => split.parts.into_iter().for_each(|(at, args)| parts[at].push((spec, db, args))),
        _ => {
            return Err(Fault::FullResync("the shards have changed".to_owned()));
        }
    }
    Ok(())
}

impl<'s> Sink<'s> {
    pub(super) fn new(server: &'s Arc<Server>) -> Self {
        Self { server }
    }

    pub(super) async fn check_empty(&self) -> Result<(), ImportError> {
        if self.server.count_all_keys().await? == 0 { Ok(()) } else { Err(ImportError::HasKeys) }
    }

    pub(super) async fn clear(&self) -> Result<(), Fault> {
        self.apply(&Chunk { master: 0, writes: vec![(Db(0), vec!["FLUSHALL".into()])], reaches: None }).await
    }

    pub(super) async fn apply(&self, chunk: &Chunk) -> Result<(), Fault> {
        let (server, router, is_copy) = (self.server, self.server.router(), chunk.reaches.is_none());
        let databases = server.shared().databases;
        let budget = &server.counters.budget;
        let mut parts = vec![Part::new(); router.len()];
        for (db, args) in &chunk.writes {
            let args: Args<'_> = args.iter().map(Vec::as_slice).collect();
            if args[0] == b"FUNCTION" {
                self.change_libraries(&args).await.or_else(|fault| server.lose_write(fault))?;
                continue;
            }
            if super::indexes::is_definition(args[0]) {
                super::indexes::import(server, &args).await?;
                continue;
            }
            let known = find(args[0]).filter(|spec| spec.arity.accepts(args.len()));
            let Some(spec) = known.filter(|spec| matches!(spec.handler, Handler::Write(_))) else {
                server.lose_write(refused(&args, "kvorum does not support this write command"))?;
                continue;
            };
            if let Some(why) = refusal(spec, &args) {
                server.lose_write(refused(&args, &why))?;
                continue;
            }
            if db.0 >= databases {
                return Err(refused(
                    &args,
                    &format!("database {} is out of range; raise the 'databases' setting", db.0),
                ));
            }
            if let Some(refusal) = (Admission { budget: Some(budget), shard: None }).refusal((spec, *db, &args)) {
                return Err(refused(&args, refusal));
            }
            if !is_copy && server.drops_indexes((spec, *db, &args)) {
                server.drop_all_indexes().await.map_err(|error| refused(&args, &error.to_string()))?;
            }
            if needs_driver(&router, spec, &args) {
                self.submit(&router, &mut parts, is_copy).await?;
                self.transact((spec, *db, args)).await?;
                continue;
            }
            // A keyless write goes in its own batch in a cluster: keyed writes may be rerouted and retried, and must
            // not be reordered with it.
            let goes_alone =
                server.spans_engines(spec, *db, &args) || (spec.keys.is_empty() && server.cluster.is_some());
            if goes_alone {
                self.submit(&router, &mut parts, is_copy).await?;
            }
            if spec.is_about_all_keys() && server.may_migrate_slots() {
                self.submit_to_all_slots((spec, *db, args), is_copy).await?;
                continue;
            }
            place(&router, &mut parts, (spec, *db, args))?;
            if goes_alone {
                self.submit(&router, &mut parts, is_copy).await?;
            }
        }
        self.submit(&router, &mut parts, is_copy).await?;
        if is_copy {
            let keys = chunk.writes.iter().filter(|(_, args)| args[0] == b"RESTORE").count();
            server.import.status.lock().copied_keys += keys as u64;
        }
        Ok(())
    }

    /// Executes a write as a cross-shard transaction.
    async fn transact(&self, (spec, db, args): Write<'_>) -> Result<(), Fault> {
        let mut batch = CommandBatch::default();
        batch.push_write(spec, db, &args);
        for _ in 0..ATTEMPTS_MAX {
            self.check_not_cancelled()?;
            let (requests, mailbox) = (batch.requests(), Mailbox::new());
            let job =
                Job { requests, mailbox, watches: Vec::new(), options: OPTIONS, is_redirected: false, caller: None };
            let reply = self.server.transact(job).await.bytes.into_vec();
            match ReplyReader::new(&reply).error().map(lossy) {
                None => return Ok(()),
                // Nothing was written, so it is safe to retry.
                Some(error) if ErrorKind::of(&error).is_unavailable() => {}
                Some(error) => return self.fail(&args, &error),
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
        Err(Fault::FullResync(NO_LEADER.to_owned()))
    }

    /// Handles a write's error reply. Only an error about the value is a loss that can be accepted: any other, such as
    /// OOM, would affect the following writes too.
    fn fail(&self, args: &[&[u8]], error: &str) -> Result<(), Fault> {
        // RESTORE's error does not say what is wrong with the payload, so decode it here to find out.
        let cause = args
            .get(3)
            .filter(|_| args[0] == b"RESTORE")
            .and_then(|payload| rdb::restore_at(Level::in_force(), payload).err());
        let fault = refused(args, &format!("{error}{}", cause.map(|cause| format!(" ({cause})")).unwrap_or_default()));
        match ErrorKind::of(error) {
            ErrorKind::Generic | ErrorKind::WrongType => self.server.lose_write(fault),
            _ => Err(fault),
        }
    }

    fn check_not_cancelled(&self) -> Result<(), Fault> {
        match self.server.import_status() {
            Some(status) if status.phase != Phase::Elsewhere => Ok(()),
            _ => Err(Fault::Stop("the import was cancelled by an operator on another node".to_owned())),
        }
    }

    /// Executes FUNCTION. Every master of a cluster sends the same change, so a repeat is not an error.
    async fn change_libraries(&self, args: &[&[u8]]) -> Result<(), Fault> {
        let mut change = LibraryChange::parse(self.server, args).map_err(|error| refused(args, &error.to_string()))?;
        if let LibraryChange::Load { replaces, .. } | LibraryChange::Restore { replaces, .. } = &mut change {
            *replaces = true;
        }
        let changing = self.server.change_libraries(
            |all| change.select(all),
            |libraries| match &change {
                LibraryChange::Delete(name) if libraries.get(name).is_none() => Ok(()),
                _ => change.apply(libraries),
            },
        );
        changing.await.map_err(|error| refused(args, &error.to_string()))
    }

    /// Executes all shards' writes concurrently, and empties `parts`. Retries are routed again, as slots may migrate.
    async fn submit(&self, router: &Arc<Router>, parts: &mut [Part<'_>], is_copy: bool) -> Result<(), Fault> {
        let (mut router, mut parts) = (Arc::clone(router), parts.iter_mut().map(std::mem::take).collect::<Vec<_>>());
        for _ in 0..ATTEMPTS_MAX {
            let open: Vec<_> = router.targets().iter().zip(parts).filter(|(_, part)| !part.is_empty()).collect();
            let done =
                join_all(open.iter().map(|(target, part)| self.execute_part((target, None), part, is_copy))).await;
            let done = done.into_iter().collect::<Result<Vec<bool>, Fault>>()?;
            if done.iter().all(|&is_done| is_done) {
                return Ok(());
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
            let newest = self.server.router();
            parts = vec![Part::new(); newest.len()];
            for ((target, part), _) in open.into_iter().zip(done).filter(|&(_, is_done)| !is_done) {
                for write in part {
                    if !write.0.keys.is_empty() {
                        place(&newest, &mut parts, write)?;
                    } else if let Some(at) = newest.targets().iter().position(|other| other.id() == target.id()) {
                        parts[at].push(write);
                    } else {
                        return Err(Fault::FullResync(NO_LEADER.to_owned()));
                    }
                }
            }
            router = newest;
        }
        Err(Fault::FullResync(NO_LEADER.to_owned()))
    }

    /// Executes a write that affects all keys, exactly once for each slot.
    async fn submit_to_all_slots(&self, write: Write<'_>, is_copy: bool) -> Result<(), Fault> {
        let part = &vec![write];
        let execute = |target: Target, scope: SlotSet| async move {
            if part[0].0.is_swap() && !scope.is_all() {
                return Ok(Err(Fault::FullResync("the source ran SWAPDB".to_owned())));
            }
            match self.execute_part((&target, Some(scope)), part, is_copy).await {
                Ok(false) => Err(Moved { shard: target.id(), slots: Vec::new() }),
                done => Ok(done.map(drop)),
            }
        };
        let mut done = self.server.each_slot_once(SlotSet::all(), execute).await.into_iter();
        done.try_for_each(|(_, done)| done.unwrap_or_else(|| Err(Fault::FullResync(NO_LEADER.to_owned()))))
    }

    /// Executes one shard's writes. Returns `false` if they must be retried.
    async fn execute_part(&self, to: Destination<'_>, part: &Part<'_>, is_copy: bool) -> Result<bool, Fault> {
        self.check_not_cancelled()?;
        let Some(replies) = self.attempt(to, part).await? else { return Ok(false) };
        let is_each_answered = ReplyReader::new(&replies).count() == part.len();
        for (reply, (_, _, args)) in ReplyReader::new(&replies).zip(part) {
            let Some(error) = ReplyReader::new(reply).error().map(lossy) else { continue };
            // Retry an unknown outcome only in a full sync, whose commands are idempotent, unlike those of the stream.
            let kind = ErrorKind::of(&error);
            if kind == ErrorKind::NoLeader || (is_copy && kind == ErrorKind::OutcomeUnknown) {
                return Ok(false);
            }
            if !is_each_answered {
                return Err(refused(args, &error));
            }
            self.fail(args, &error)?;
        }
        Ok(true)
    }

    /// Submits one shard's writes once. Returns their replies or a single error reply for all of them, or `None` if
    /// they were not executed. After an `Ok` result, this attempt cannot be executed later.
    async fn attempt(&self, (target, scope): Destination<'_>, part: &Part<'_>) -> Result<Option<Vec<u8>>, Fault> {
        let mut batch = CommandBatch::default();
        let fill =
            |batch: &mut CommandBatch| part.iter().for_each(|(spec, db, args)| batch.push_write(spec, *db, args));
        if self.server.cluster.is_none() {
            fill(&mut batch);
            return Ok(Some(self.execute(target, batch).await));
        }
        let Some(token) = FencingToken::acquire(self.server, target).await else { return Ok(None) };
        batch.push_transaction(part.len());
        batch.require(token.watch);
        batch.scope = scope;
        fill(&mut batch);
        let replies = self.execute(target, batch).await;
        let mut reader = ReplyReader::new(&replies);
        if ErrorKind::of_reply(&replies) == Some(ErrorKind::OutcomeUnknown) {
            for _ in 0..ATTEMPTS_MAX {
                if token.revoke().await {
                    return Ok(Some(replies));
                }
                tokio::time::sleep(ATTEMPT_PAUSE).await;
            }
            return Err(Fault::Stop(NOT_REVOKED.to_owned()));
        }
        token.release().await;
        if reader.is_nil() {
            return Ok(None);
        }
        if reader.error().is_none() {
            reader.array();
        }
        Ok(Some(reader.rest().to_vec()))
    }

    async fn execute(&self, target: &Target, mut batch: CommandBatch) -> Vec<u8> {
        execute_batch(self.server, target, &mut batch, &Mailbox::new(), OPTIONS).await.bytes.into_vec()
    }
}
