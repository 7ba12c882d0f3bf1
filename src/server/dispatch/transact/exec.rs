//! Plans the block of an EXEC, admits it, and passes it to the pending batches or to the connection.

use std::sync::atomic::Ordering::Relaxed;

use crate::clock;
use crate::command::CommandError;
use crate::command::error::OUT_OF_MEMORY;
use crate::server::connection::session::Session;
use crate::server::dispatch::dispatcher::{Dispatcher, Outcome, Timed, full};
use crate::server::dispatch::plan::{self, BlockPlan, Place, abort_because};
use crate::server::dispatch::request::Request;
use crate::server::dispatch::transaction::{Block, Exec, Queued, Transaction};
use crate::shard::CommandBatch;
use crate::types::ReadPolicy;

const ABORTED: CommandError = CommandError::Static("EXECABORT Transaction discarded because of previous errors.");

impl Dispatcher<'_> {
    pub(super) fn exec(&mut self, request: &mut Request<'_>) -> Outcome {
        let mode = self.mode(request.session);
        if let Some(transaction) = &mut request.session.transaction {
            transaction.include_memory_usage(mode.crosses_shards() || mode.router.is_undivided());
            if mode.is_cluster {
                transaction.log_read_only_scripts();
            }
            if request.session.client.watched_keys.load(Relaxed) == 0 {
                transaction.exclude_lone_search();
            }
        }
        let plan = match self.admit_block(request) {
            Ok(plan) => plan,
            Err(outcome) => return outcome,
        };
        let started = clock::instant();
        let Some(mut transaction) = request.session.take_transaction() else { return Outcome::Done };
        self.release();
        let has_lost_watch = request.session.watches.lock().is_lost_for(plan.place);
        let scripts = self.server.prepare_scripts(self.router, request.session, &mut transaction);
        let plan = scripts.iter().fold(plan, |plan, script| plan.with_script(script.reach));
        let outcome = if has_lost_watch {
            request.session.unwatch(self.server);
            request.out.reply(request.session.protocol).null_array();
            Outcome::Done
        } else if plan.is_pipelined {
            self.add_block(request, &transaction.commands, plan)
        } else {
            Outcome::Exec(Box::new(self.exec_alone(request.session, transaction.commands, plan)))
        };
        self.begin(request);
        let (spec, client) = (request.spec, &request.session.client);
        Timed { spec, started, server: self.server, client }.over(request.args, false);
        outcome
    }

    /// Returns the block's plan if the block may be executed now.
    fn admit_block(&self, request: &mut Request<'_>) -> Result<BlockPlan, Outcome> {
        if self.may_overtake_waiter(request) {
            return Err(Outcome::FlushFirst);
        }
        let (session, is_first) = (&*request.session, request.batches.is_empty());
        let transaction = session.transaction.as_ref().ok_or(Outcome::Done)?;
        let mut paused = transaction.commands.iter().filter(|it| self.server.pause_concerns(it.spec));
        if paused.any(|it| self.server.pause_concerns_request(it.spec, &it.borrowed())) {
            return Err(if is_first { Outcome::Paused } else { Outcome::FlushFirst });
        }
        let may_publish = |it: &Queued| self.server.may_publish(it.spec, &it.borrowed());
        let may_join = |plan: BlockPlan| {
            let may_overtake = request.batches.has_unsent_messages() && transaction.commands.iter().any(may_publish);
            plan.may_join(&*request.batches, session.batch_heavy_max)
                && !session.watches.lock().lost
                && !may_overtake
                && !transaction.scripts().any(|it| self.server.may_search(it.spec, &it.borrowed()))
        };
        match self.plan_block(session, transaction) {
            Ok(plan) if is_first || may_join(plan) => self.await_flush_mark(request).map_or(Ok(plan), Err),
            Err(error) if is_first => {
                self.begin(request);
                request.session.take_transaction();
                request.session.unwatch(self.server);
                Err(self.refuse_in_turn(request, &error))
            }
            _ => Err(Outcome::FlushFirst),
        }
    }

    fn plan_block(&self, session: &Session, transaction: &Transaction) -> Result<BlockPlan, CommandError> {
        if transaction.aborted {
            return Err(ABORTED);
        }
        let (mode, arguments) = (self.mode(session), Vec::from_iter(transaction.commands.iter().map(Queued::borrowed)));
        let queued = transaction.commands.iter().zip(&arguments).map(|(it, args)| (it, (it.spec, it.db, &args[..])));
        let footprints = Vec::from_iter(queued.clone().map(|(_, command)| self.footprint(session, command)));
        let watched = Vec::from_iter(session.watches.lock().shards.iter().map(|it| (it.shard, it.slot)));
        let plan = plan::block(&mode, &footprints, &watched)?;
        let commands = queued.filter_map(|(queued, command)| queued.is_in_block().then_some(command));
        let mut writes = commands.clone().filter(|(spec, ..)| spec.is_write());
        if let Some(error) = writes.find_map(|write| self.write_refusal(write, plan.place)) {
            return Err(abort_because(&error));
        }
        if self.server.counters.budget.is_full()
            && footprints.iter().any(|it| self.server.lacks_memory_in_transaction(it.spec, it.args))
        {
            return Err(abort_because(&CommandError::Static(OUT_OF_MEMORY)));
        }
        let mut keyed = commands.filter(|(spec, ..)| mode.is_redirected && !spec.keys.is_empty());
        let moved =
            keyed.find_map(|it @ (spec, _, args)| self.redirection(session, self.policy(session, it), spec, args));
        moved.map_or(Ok(plan), Err)
    }

    fn add_block(&self, request: &mut Request<'_>, queued: &[Queued], plan: BlockPlan) -> Outcome {
        let commands = Vec::from_iter(queued.iter().map(|it| (it.spec.in_block(), it.db, it.borrowed())));
        let part = request.batches.push_block(plan.place, &commands);
        for (Queued { spec, .. }, (_, db, args)) in queued.iter().zip(&commands) {
            self.begin_command(request.session, spec, args);
            if spec.is_message() {
                part.be_part();
            } else {
                part.demand(self.policy(request.session, (spec, *db, args)));
            }
        }
        for (position, (spec, _, args)) in commands.iter().enumerate().filter(|(_, (spec, ..))| spec.is_message()) {
            request.batches.note_message_in_block(spec, args[1], position);
        }
        if plan.may_leave_shard {
            request.batches.barrier.stop_requests_except(plan.place);
        }
        let ends_batch = commands.iter().any(|(spec, _, args)| self.may_use_up_memory(request.batches, spec, args));
        if ends_batch { Outcome::Submit } else { full(request.batches) }
    }

    fn exec_alone(&self, session: &Session, commands: Vec<Queued>, plan: BlockPlan) -> Exec {
        let BlockPlan { place, has_messages, .. } = plan;
        let watch = session.watches.lock().shards.last().map(|it| (it.shard, it.watch));
        let decides = watch.is_some();
        if !decides && !commands.iter().any(Queued::is_in_block) {
            return Exec { commands, block: None, decides, has_messages };
        }
        let included = commands.iter().filter(|it| it.is_in_block() || (has_messages && it.spec.is_message()));
        // Only the leader knows whether a watched key has changed.
        let mut policy = if decides {
            self.server.policy_for(session, session.db, []).stricter(ReadPolicy::Lease)
        } else {
            ReadPolicy::Stale
        };
        let mut batch = CommandBatch::default();
        batch.push_transaction(included.clone().count());
        if !commands.iter().all(Queued::is_in_block) {
            batch.be_part();
        }
        for queued @ &Queued { spec, db, .. } in included {
            let args = queued.borrowed();
            if queued.is_in_block() {
                policy = policy.stricter(self.policy(session, (spec, db, &args)));
                batch.push(spec, db, &args);
            } else {
                batch.push_read(spec.in_block(), session.db, &args);
            }
            self.begin_command(session, spec, &args);
        }
        let shard = match (place, watch) {
            (Place::Driver, _) => None,
            (Place::Shard(position), None) => Some(self.router.target(position).id()),
            // The routing table may be older or newer than the watch.
            (Place::Shard(_), Some((shard, watch))) => {
                batch.require(watch);
                Some(shard)
            }
        };
        let may_be_driven = shard.is_none() || batch.may_be_handed_back();
        let watches = if may_be_driven { session.watches.lock().for_driver() } else { Vec::new() };
        Exec { commands, block: Some(Block { shard, batch, watches, policy }), decides, has_messages }
    }
}
