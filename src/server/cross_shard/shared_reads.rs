//! Lets the concurrent reads of several clients share one validated read.
//!
//! A shared read is tried once. After any failure each request is read on its own, so one client's lock, lost shard or
//! large reply fails no other client.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::gathering::Gathering;
use super::member::{Member, slots_of};
use super::routes::Routes;
use super::validated;
use crate::clock;
use crate::command::MultiKey;
use crate::pubsub::TrackerId;
use crate::runtime;
use crate::server::Server;
use crate::types::ReadPolicy;

/// A request with more keys is read on its own, because sharing would save it little.
const KEYS_MAX: usize = 64;
const REQUESTS_MAX: usize = 256;
/// A slower shared read is probably blocked by a lock or a shard that only some of its requests need.
const TIMEOUT: Duration = Duration::from_millis(250);
/// How long reads are not shared after a timeout.
const PAUSE_AFTER_TIMEOUT: Duration = Duration::from_secs(5);

/// A request, the channel that returns it if the shared read fails, and its read policy.
type Waiter = (Member, (oneshot::Sender<Member>, ReadPolicy));

#[derive(Default)]
pub(super) struct SharedReads {
    gathering: Gathering<Waiter>,
    in_flight: AtomicUsize,
    paused_until: Mutex<Option<Instant>>,
}

struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

/// Executes read-only members without locks. Returns the members that need locks after all, and all that follow them.
pub(super) async fn read(server: &Arc<Server>, mut members: Vec<Member>, policy: ReadPolicy) -> Vec<Member> {
    let shared = &server.driver.shared_reads;
    let (others, _in_flight) = (shared.in_flight.fetch_add(1, Relaxed), InFlight(&shared.in_flight));
    let is_wanted = server.cluster.is_some() && shared.gathering.is_worthwhile(others);
    let is_paused = || shared.paused_until.lock().is_some_and(|until| clock::instant() < until);
    if is_wanted && matches!(&members[..], [only] if may_share(only)) && !is_paused() {
        let (sender, returned) = oneshot::channel();
        if shared.gathering.join((members.remove(0), (sender, policy))) {
            runtime::spawn_queued(Box::pin(read_gathered(Arc::clone(server))));
        }
        members.extend(returned.await);
    }
    validated::read(server, members, policy).await
}

fn may_share(member: &Member) -> bool {
    let mut commands = member.request.steps.iter().map(|step| step.spec);
    member.is_divisible
        && member.names.len() <= KEYS_MAX
        && member.client.tracker() == TrackerId::NONE
        && commands.all(|spec| !spec.is_message() && (spec.is_short() || spec.multi_key == MultiKey::Strings))
}

async fn read_gathered(server: Arc<Server>) {
    let (mut waiters, _guard) = server.driver.shared_reads.gathering.collect().await;
    let mut reads = Vec::new();
    // A shard builds the replies to a call for one kind of client.
    while let Some(client) = waiters.first().map(|(member, _)| member.client) {
        let alike = waiters.extract_if(.., |(member, _)| member.client == client).take(REQUESTS_MAX);
        reads.push(read_together(&server, alike.collect()));
    }
    runtime::join_all(reads).await;
}

async fn read_together(server: &Arc<Server>, waiters: Vec<Waiter>) {
    let (members, senders): (Vec<Member>, Vec<_>) = waiters.into_iter().unzip();
    let policy = senders.iter().fold(ReadPolicy::Lease, |all, (_, policy)| all.stricter(*policy));
    let (routes, begun) = (Routes::new(server).with_policy(policy), clock::instant());
    if members.len() > 1 && routes.doubtful(&slots_of(&members)).is_empty() {
        let pause = match tokio::time::timeout(TIMEOUT, validated::read_divided(routes, &members)).await {
            Ok(Ok(answers)) => {
                server.counters.cross_shard.validated.fetch_add(answers.len() as u64, Relaxed);
                return members.into_iter().zip(answers).for_each(|(member, answered)| member.answer(server, answered));
            }
            // With this pause, failed shared reads waste at most a fifth of the time.
            Ok(Err(_)) => 4 * begun.elapsed(),
            Err(_) => PAUSE_AFTER_TIMEOUT,
        };
        *server.driver.shared_reads.paused_until.lock() = Some(clock::instant() + pause);
    }
    // A request whose client has gone is dropped, which is harmless for a read.
    senders.into_iter().zip(members).for_each(|((sender, _), member)| drop(sender.send(member)));
}
