//! The task that runs a group of client requests (*members*) as one transaction. If that fails, it retries them, splits
//! the group or returns errors.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::OptionFuture;
use tokio::runtime::Handle;

use super::colocation::colocate;
use super::failure::{ENDING, Failure, NeedsMigration};
use super::gathering::Gathering;
use super::groups::{Group, Size};
use super::member::{
    Member, by_client, counts_by_client, deadline_of, is_any_abandoned, names_of, size_of_all, slots_of, stalls_of,
    unrelated,
};
use super::places::{Claim, OVERLOAD_PATIENCE, patience};
use super::refusal::Refusal;
use super::routes::Routes;
use super::turns::{self, TURN, has_had_turn, take_job};
use super::ways::drive;
use crate::clock;
use crate::cluster::node::errors::NO_LEADER;
use crate::cluster::relay::pauses::is_cluster_paused;
use crate::limits::LOCK_WAIT_MAX;
use crate::ordered::IntoTree;
use crate::runtime::{self, join_all, spawn_on};
use crate::server::Server;
use crate::server::dispatch::blocking::polling::probe_owner;
use crate::shard::locks::{LockName, LockNames};
use crate::shard::{self, CLIENT_LEFT, Probe};

/// When a transaction times out, members with less time left than this fail too, instead of being retried.
const TIME_LEFT_MIN: Duration = Duration::from_millis(100);
const PAUSE_RETRY: Duration = Duration::from_millis(100);

/// Submits the members of one job, to be executed in order.
pub(super) fn submit(server: &Arc<Server>, members: Vec<Member>) {
    let driver = &server.driver;
    let is_crowded = || driver.short_jobs.is_worthwhile(driver.groups.lock().in_flight());
    if !Routes::new(server).doubtful(&slots_of(&members)).is_empty() {
        runtime::spawn(enter_with_leaders(Arc::clone(server), members));
    } else if members.len() > 1 && members.iter().all(|member| member.is_divisible) {
        if driver.gathering.join(members) {
            runtime::spawn_queued(Box::pin(enter_pipelines(Arc::clone(server))));
        }
    } else if !members.iter().all(|member| member.locks_keys) || !is_crowded() || members.is_empty() {
        // Jobs that lock whole slots are not merged: a large group of them would often conflict with other nodes.
        enter(server, members);
    } else if driver.short_jobs.join(members) {
        runtime::spawn_queued(Box::pin(enter_short_jobs(Arc::clone(server))));
    }
}

async fn enter_pipelines(server: Arc<Server>) {
    let members = collect(&server.driver.gathering).await.into_iter().flatten().collect();
    enter(&server, members);
}

/// Each job enters the groups separately, so that it waits only for its own keys. Only jobs on the same shards enter
/// together, because a lost shard keeps all locks of a prepared transaction.
async fn enter_short_jobs(server: Arc<Server>) {
    let jobs = collect(&server.driver.short_jobs).await;
    let (count, routes, mut by_shards) = (jobs.len(), Routes::new(&server), BTreeMap::<_, Vec<_>>::new());
    for members in jobs {
        let shards = members.iter().flat_map(|member| &member.slots).map(|&slot| routes.shard_of(slot)).into_set();
        by_shards.entry(shards).or_default().push(describe(members));
    }
    let groups = Vec::from_iter(by_shards.into_values().flat_map(|jobs| server.driver.groups.lock().enter_all(jobs)));
    if groups.iter().map(|group| group.items.len()).sum::<usize>() < count {
        hasten_commits(&server);
    }
    groups.into_iter().for_each(|group| start(&server, group, &[]));
}

/// Ends the delay of the local shards' `Commit` steps, because a request now waits for locks that they may release.
fn hasten_commits(server: &Server) {
    server.router().shards().for_each(|shard| shard.locks.hasten_commits());
}

/// Returns the jobs of a gathering. Their last member keeps the guard that delays the next gathering.
async fn collect(gathering: &Gathering<Vec<Member>>) -> Vec<Vec<Member>> {
    let (mut jobs, guard) = gathering.collect().await;
    if let Some(last) = jobs.iter_mut().flatten().last() {
        last.gathering = guard;
    }
    jobs
}

fn describe(members: Vec<Member>) -> (Vec<LockName>, Size, Vec<Member>) {
    (names_of(&members), size_of_all(&members), members)
}

fn enter(server: &Arc<Server>, members: Vec<Member>) {
    if members.is_empty() {
        return;
    }
    let (names, size, members) = describe(members);
    let group = server.driver.groups.lock().enter(members, names, size);
    match group {
        Some(group) => start(server, group, &[]),
        None => hasten_commits(server),
    }
}

/// Waits for an election before entering `Groups`, where the members would block requests for healthy shards.
async fn enter_with_leaders(server: Arc<Server>, members: Vec<Member>) {
    let (slots, deadline) = (slots_of(&members), deadline_of(&members));
    let (routes, leaderless) = loop {
        let routes = Routes::new(&server);
        let leaderless = routes.leaderless(routes.doubtful(&slots), deadline).await;
        if leaderless.is_empty() || clock::instant() >= deadline {
            break (routes, leaderless);
        }
    };
    let mut able = Vec::new();
    for mut member in members {
        if member.is_plain {
            member.deadline = clock::instant() + LOCK_WAIT_MAX;
        }
        if member.slots.iter().any(|&slot| leaderless.contains(&routes.shard_of(slot))) {
            member.refuse(&server, NO_LEADER);
        } else {
            able.push(member);
        }
    }
    enter(&server, able);
}

/// Waits for the unresponsive shards of one client's pipeline, then resubmits it. Only a lost shard's commands fail.
async fn enter_after_stall(server: Arc<Server>, mut members: Vec<Member>) {
    members.iter_mut().for_each(|member| member.gathering = None);
    let mut able = VecDeque::new();
    for mut member in members {
        match OptionFuture::from(member.stall.take()).await {
            Some(Err(_)) if member.only_reads() => member.refuse(&server, NO_LEADER),
            Some(Err(text)) => member.refuse(&server, text),
            Some(Ok(())) | None => able.push_back(member),
        }
    }
    renew_deadlines(&mut able);
    submit(&server, able.into());
}

/// Migrates the slot that the first of one client's members needs for a rename, then resubmits the members.
async fn enter_after_migration(server: Arc<Server>, mut members: VecDeque<Member>, apart: NeedsMigration) {
    // Migrate each slot only once, because a request's renames can disagree about where the slot should be.
    if let Some(mut migrated) = members[0].migrated.take().filter(|it| !it.contains(&apart.moving))
        && colocate(&server, apart).await
    {
        migrated.push(apart.moving);
        members[0].migrated = Some(migrated);
    }
    renew_deadlines(&mut members);
    submit(&server, members.into());
}

/// Lets blocked clients pop, then resubmits the members. These hold no lock names meanwhile, because the pops may need
/// the same locks. Each member yields only once.
async fn enter_after_pops(server: Arc<Server>, mut members: VecDeque<Member>, probes: Vec<Probe>) {
    let turn = Some(shard::QueuePosition::behind_all());
    members.iter_mut().for_each(|member| (member.yields, member.gathering) = (false, None));
    let waits =
        Vec::from_iter(probes.iter().filter_map(|probe| Some(probe_owner(&server, probe.slot()?, probe, turn))));
    // Ignore errors: a shard that does not respond will fail the transaction too.
    drop(join_all(waits).await);
    renew_deadlines(&mut members);
    by_client(members.into()).into_iter().for_each(|own| submit(&server, own));
}

/// Resubmits a job that leaves its group, behind the requests that already wait.
fn leave_group(server: &Arc<Server>, mut members: VecDeque<Member>) {
    members.iter_mut().for_each(|member| member.gathering = None);
    renew_deadlines(&mut members);
    submit(server, members.into());
}

/// Holds the lock names of a group in flight. However the group's task ends, the names pass to the next groups.
struct GroupGuard {
    server: Arc<Server>,
    names: Vec<LockName>,
    claim: Claim,
    /// The group's last transaction has timed out, typically on a lock or a leader, or its outcome is unknown.
    is_stuck: bool,
}

impl GroupGuard {
    /// Moves some names to a separate group.
    fn split_off(&mut self, is_moved: impl Fn(LockName) -> bool) -> Self {
        let names = self.names.extract_if(.., |name| is_moved(*name)).collect();
        let claim = self.server.driver.groups.lock().note_split();
        Self { server: Arc::clone(&self.server), names, claim, is_stuck: false }
    }
}

impl Drop for GroupGuard {
    fn drop(&mut self) {
        let next = self.server.driver.groups.lock().finish(self.claim, &self.names);
        for group in next {
            start(&self.server, group, if self.is_stuck { &self.names } else { &[] });
        }
    }
}

/// Starts a group's task. Members get a new deadline unless they have waited for `stuck` names, because waiting behind
/// a group that makes progress does not count.
fn start(server: &Arc<Server>, group: Group<Vec<Member>>, stuck: &[LockName]) {
    // The runtime is gone only when the process ends.
    let Ok(runtime) = Handle::try_current() else { return };
    let (server, Group { items, names, width, claim }) = (Arc::clone(server), group);
    let mut members: VecDeque<Member> = items.into_iter().flatten().collect();
    // Put pipelines of single-slot requests first. `take_batch` never mixes them with other members, so they get their
    // own transaction.
    members.make_contiguous().sort_by_key(|member| !member.is_plain);
    let (deadline, stuck) = (clock::instant() + LOCK_WAIT_MAX, (!stuck.is_empty()).then(|| LockNames::of(stuck)));
    for member in &mut members {
        if stuck.as_ref().is_none_or(|stuck| !stuck.conflicts_with_any(&member.names)) {
            member.deadline = deadline;
        }
    }
    spawn_on(&runtime, async move {
        let mut guard = GroupGuard { server, names, claim, is_stuck: false };
        let is_shared = counts_by_client(members.make_contiguous()).len() > 1;
        // A group with all slots keeps its names for one turn. After that it may be waiting for a long script.
        let all_names = size_of_all(members.make_contiguous()).has_all_slots.then(|| guard.split_off(|_| true));
        let expiry = async move {
            if let Some(_all_names) = all_names {
                tokio::time::sleep(TURN).await;
            }
            std::future::pending().await
        };
        let held_up = tokio::select! {
            biased;
            held_up = run(&mut guard, members, is_shared.then_some(width)) => held_up,
            never = expiry => never,
        };
        for members in unrelated(held_up.into()) {
            let wanted = LockNames::of(&names_of(&members));
            let mut own = guard.split_off(|name| wanted.conflicts_with(name));
            runtime::spawn(async move { drop(run(&mut own, members.into(), None).await) });
        }
    });
}

/// Returns whether the limit on groups in flight is reached although transactions commit and none is stuck. The groups
/// are then merely slow, and admitting more would slow them further.
pub(super) fn is_overloaded(server: &Server) -> bool {
    if !server.driver.groups.lock().are_all_places_taken() {
        return false;
    }
    let replicas = server.replicas();
    replicas.iter().any(|it| it.locks.has_recent_commit()) && !replicas.iter().any(|it| it.locks.has_stuck_lock())
}

/// Drops the waiters whose clients have left, frees the places of stuck groups (`places.rs`), splits merged waiters by
/// client, and starts those that can now run.
pub(super) fn unblock_waiters(server: &Arc<Server>) {
    let are_abandoned = |members: &Vec<Member>| members.chunk_by(Member::is_of_client).all(is_any_abandoned);
    let abandoned = server.driver.groups.lock().remove_waiters(are_abandoned);
    abandoned.into_iter().flatten().for_each(|member| member.refuse(server, CLIENT_LEFT));
    let is_overloaded = is_overloaded(server);
    server.driver.groups.lock().reclaim_places(is_overloaded);
    let released = server.driver.groups.lock().release_waiters_for_all_slots(TURN);
    let groups =
        server.driver.groups.lock().split_waiters(|members| by_client(members).into_iter().map(describe).collect());
    released.into_iter().chain(groups).for_each(|group| start(server, group, &[]));
}

/// Takes the leading members that form one transaction, at most `count_max`.
pub(super) fn take_batch(pending: &mut VecDeque<Member>, count_max: usize) -> Vec<Member> {
    let mut size = Size::default();
    for member in pending.iter().take(count_max) {
        if !size.has_room_for(member.size()) || member.is_plain != pending[0].is_plain {
            break;
        }
        size = size.plus(member.size());
    }
    pending.drain(..size.requests).collect()
}

pub(super) fn put_back(pending: &mut VecDeque<Member>, batch: Vec<Member>) {
    for member in batch.into_iter().rev() {
        pending.push_front(member);
    }
}

/// Resets the members' deadlines, because executing earlier members does not count as waiting for a lock.
pub(super) fn renew_deadlines(pending: &mut VecDeque<Member>) {
    let deadline = clock::instant() + LOCK_WAIT_MAX;
    for member in pending {
        member.deadline = deadline;
    }
}

/// Waits out a cluster-wide pause. Nodes learn of it at different times, so a leader may be paused but not this node.
async fn wait_for_pause_end(server: &Server, members: &[Member]) {
    tokio::time::sleep(PAUSE_RETRY).await;
    let is_wanted = || !server.driver.is_ending.load(Relaxed) && !is_any_abandoned(members);
    while server.cluster.as_deref().is_some_and(is_cluster_paused) && is_wanted() {
        tokio::time::sleep(PAUSE_RETRY).await;
    }
}

/// Runs a group's members. `width` is set if they are from several clients. Such a group stops if it times out on a
/// lock or a leader, or if its trials take as long, and returns the remaining members for the caller to split.
async fn run(guard: &mut GroupGuard, mut pending: VecDeque<Member>, width: Option<usize>) -> VecDeque<Member> {
    let (server, is_shared, mut tried_for) = (&Arc::clone(&guard.server), width.is_some(), Duration::ZERO);
    // A stack of size limits for the next batches, after a failure that batching may have caused.
    let mut counts_max: Vec<usize> = Vec::new();
    let mut is_first = true;
    // Once a batch has timed out and been split, deadlines are no longer renewed. Otherwise each part that needs a
    // stuck lock would delay the rest again.
    let mut is_late = false;
    let stays_whole = |tried_for: Duration| {
        width.is_none_or(|width| tried_for < patience(width))
            || (tried_for < OVERLOAD_PATIENCE && is_overloaded(server))
    };
    while !pending.is_empty() && stays_whole(tried_for) {
        if server.driver.is_ending.load(Relaxed) {
            pending.drain(..).for_each(|member| member.refuse(server, ENDING));
            break;
        }
        let mut batch = take_batch(&mut pending, counts_max.pop().unwrap_or(usize::MAX));
        let may_grow = std::mem::take(&mut is_first) && pending.is_empty();
        let is_slow = batch[0].is_slow;
        if is_slow {
            let own = LockNames::of(&batch[0].names);
            drop(guard.split_off(|name| !own.conflicts_with(name)));
        }
        let driven = drive(server, &mut batch, (pending.make_contiguous(), &guard.names), may_grow, width).await;
        // The position of a member whose job leaves the group.
        let mut leaving = None;
        let has_advanced = driven.as_ref().err().is_none_or(|it| !it.is_transient() && *it != Failure::Unknown);
        guard.is_stuck = !has_advanced;
        match driven {
            Ok((answers, attempt)) => {
                // Delay the next gathering until the attempt has finished. That gathering would mostly wait for these
                // locks anyway, and meanwhile these clients can join it.
                let answered = &mut batch[..if is_shared { answers.len() } else { 0 }];
                let gatherings = Vec::from_iter(answered.iter_mut().filter_map(|member| member.gathering.take()));
                let (answered, later) = batch.split_at(answers.len());
                let next = later.first().or(pending.front());
                leaving = next.is_some_and(|next| has_had_turn(answered, &answers, next)).then_some(0);
                tried_for += answers.iter().map(|answer| answer.took).sum::<Duration>();
                turns::note_work(answered, attempt.work);
                for (member, answered) in batch.drain(..answers.len()).zip(answers) {
                    member.answer(server, answered);
                }
                let is_wanted = !gatherings.is_empty() || server.driver.groups.lock().is_awaited(&guard.names);
                attempt.finish(is_wanted || !batch.is_empty() || !pending.is_empty()).await;
            }
            Err(Failure::Stopped(position, why)) if position > 0 && why.is_shared_limit() => counts_max.push(position),
            // On its own the member needs no trial, so a trial's limits do not apply to it.
            Err(Failure::Stopped(0, why)) if batch.len() > 1 && batch[0].is_divisible && why.is_shared_limit() => {
                counts_max.push(1)
            }
            Err(Failure::Stopped(position, why)) => batch.remove(position).fail(server, &why),
            Err(Failure::NeedsMigration(0, apart)) => {
                put_back(&mut pending, std::mem::take(&mut batch));
                let count = counts_by_client(pending.make_contiguous())[0];
                runtime::spawn(enter_after_migration(Arc::clone(server), pending.drain(..count).collect(), apart));
            }
            Err(Failure::NeedsMigration(position, _)) => counts_max.push(position),
            Err(Failure::Claimed(probes)) => {
                let (yielding, others) = batch.drain(..).chain(pending).partition(|member| member.yields);
                pending = others;
                runtime::spawn(enter_after_pops(Arc::clone(server), yielding, probes));
            }
            Err(Failure::Slow(position)) => {
                server.counters.cross_shard.reruns.fetch_add(batch[position].has_script().into(), Relaxed);
                (batch[position].is_slow, leaving) = (true, Some(position));
                tried_for += TURN;
            }
            Err(Failure::ClientLeft) => {
                for own in by_client(batch.drain(..).chain(pending.drain(..)).collect()) {
                    if is_any_abandoned(&own) {
                        own.into_iter().for_each(|member| member.refuse(server, CLIENT_LEFT));
                    } else {
                        pending.extend(own);
                    }
                }
            }
            Err(Failure::Stalled) => {
                for own in by_client(batch.drain(..).chain(pending.drain(..)).collect()) {
                    runtime::spawn(enter_after_stall(Arc::clone(server), own));
                }
            }
            Err(Failure::Refused(Refusal::Paused)) => {
                is_late = false;
                wait_for_pause_end(server, &batch).await;
            }
            Err(Failure::Refused(_)) if batch.len() > 1 => counts_max = vec![1; batch.len()],
            Err(Failure::Conflict | Failure::NoLeader(_)) if is_shared => {
                put_back(&mut pending, batch);
                break;
            }
            // The lock may affect only some of the clients, so each gets its own attempt.
            Err(Failure::Conflict) if counts_by_client(&batch).len() > 1 => {
                counts_max = counts_by_client(&batch);
                counts_max.reverse();
                is_late = true;
            }
            // A pipeline is halved repeatedly, keeping its order, until only the commands that need stuck locks fail.
            Err(Failure::Conflict | Failure::Void) if batch.len() > 1 && stalls_of(&batch).is_some() => {
                counts_max.extend([batch.len().div_ceil(2), batch.len() / 2]);
                is_late = true;
            }
            Err(failure) => {
                let soon = clock::instant() + TIME_LEFT_MIN;
                for member in std::mem::take(&mut batch) {
                    if failure.is_transient() && member.deadline > soon {
                        batch.push(member);
                    } else if let Failure::Refused(why) = &failure {
                        member.fail(server, why);
                    } else {
                        member.refuse(server, &failure.text());
                    }
                }
            }
        }
        put_back(&mut pending, batch);
        if is_slow {
            // The group has released the names of the remaining members.
            by_client(pending.drain(..).collect()).into_iter().for_each(|own| leave_group(server, own.into()));
        } else if let Some(position) = leaving {
            leave_group(server, take_job(&mut pending, position));
        }
        if has_advanced && !is_late {
            renew_deadlines(&mut pending);
        }
    }
    pending
}
