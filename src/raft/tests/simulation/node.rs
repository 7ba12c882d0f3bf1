//! A simulated node and its clients.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::super::super::{
    ClusterOptions, Confirmation, Group, GroupOptions, LogOptions, ProposeError, Role, SharedLog, rebuild,
};
use super::super::{CLUSTER, GROUP, Machine, propose_later};
use super::history::{Outcome, Read};
use super::world::{Live, Order, PORT, World, address, name, now, pause};
use super::{Defect, Members, chance, frozen, members};
use crate::bus::{Answer, Bus, BusOptions, Class, Incoming, SERVICE_FIRST_FREE};
use crate::codec;
use crate::types::NodeId;

const WRITERS: u64 = 2;
const READERS: u64 = 3;
const FORWARD: u8 = SERVICE_FIRST_FREE;
/// How many entries a purge keeps although a snapshot has them. Few, so that a node that was down needs the snapshot.
const TAIL_ENTRIES: u64 = 20;
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn live(world: Arc<World>, id: u64) -> turmoil::Result {
    let listener = turmoil::net::TcpListener::bind(("0.0.0.0", PORT)).await?;
    let bus = Bus::start(BusOptions {
        node: NodeId(id),
        listener: listener.into(),
        cluster: CLUSTER,
        tls: None,
        secrets: Default::default(),
        may_be_outdated: false,
    })?;
    for other in (1..=world.nodes).filter(|other| *other != id) {
        bus.set_address(NodeId(other), &address(other));
    }
    let weak = Arc::downgrade(&world);
    bus.serve(FORWARD, Arc::new(move |incoming| Box::pin(serve_forwarded(weak.clone(), id, incoming))));
    let dir = world.dir.path().join(name(id));
    let options = LogOptions {
        files: Arc::new(world.disks[&id].clone()),
        has_threads: false,
        machine_went_down: world.lost.lock().remove(&id),
        ..LogOptions::new(world.policy)
    };
    let log = SharedLog::open(&dir.join("log"), options)?;
    let dir = dir.join("group");
    loop {
        let is_newcomer = !world.replicas.lock().contains(&id);
        if is_newcomer {
            log.group_when_free(GROUP).await?.begin_anew().await?;
            if dir.try_exists()? {
                std::fs::remove_dir_all(&dir)?;
            }
            let promise = members::wait_to_come(&world, id).await;
            rebuild::adopt_promise(&log, GROUP, &dir, promise).await?;
            world.replicas.lock().insert(id);
        } else if rebuild::is_half_empty(&log, GROUP, &dir).await? {
            rebuild::finish_emptying(&log, GROUP, &dir).await?;
        }
        let cluster = ClusterOptions { log_tail_entries: TAIL_ENTRIES, ..ClusterOptions::new(Arc::clone(&bus)) };
        let options = GroupOptions {
            id: GROUP,
            node: NodeId(id),
            dir: dir.clone(),
            log: Arc::clone(&log),
            cluster: Some(cluster),
        };
        let machine = Machine::small();
        let group = Arc::new(Group::open(options, machine.clone()).await?);
        match world.defect {
            Defect::ReadsWithoutLease => group.plant_reads_without_lease(),
            Defect::ReadsWithoutConfirmation => group.plant_reads_without_confirmation(),
            Defect::TrustsNewcomers if is_newcomer => group.member().expect("it has a bus").trust()?,
            _ => {}
        }
        let is_first_start = world.known.lock().insert(id);
        if id == 1 && is_first_start {
            let members = world.wanted.lock().iter().map(|node| (NodeId(*node), address(*node))).collect();
            group.initialize(&members).await?;
        }
        serve(&world, id, group, machine).await;
        world.wipes.fetch_add(1, Ordering::Relaxed);
        if world.replicas.lock().contains(&id) {
            rebuild::empty_replica(&log, GROUP, &dir).await?;
        }
    }
}

/// Serves clients until the replica is removed or must be emptied, and then closes it.
async fn serve(world: &Arc<World>, id: u64, group: Arc<Group>, machine: Machine) {
    let (orders, told) = mpsc::unbounded_channel();
    let runtime = tokio::runtime::Handle::current().id();
    world.live.lock().insert(id, Live { group: Arc::clone(&group), machine: machine.clone(), orders, runtime });
    let mut tasks = JoinSet::new();
    for _ in 0..WRITERS {
        tasks.spawn(write(Arc::clone(world), Arc::clone(&group)));
    }
    for _ in 0..READERS {
        tasks.spawn(read(Arc::clone(world), id, Arc::clone(&group), machine.clone()));
    }
    let is_changing = world.members == Members::Changing;
    if is_changing {
        tasks.spawn(members::reconcile(Arc::clone(world), id, Arc::clone(&group)));
    }
    tokio::select! {
        biased;
        () = run_orders(world, id, &group, told) => world.cut.lock().insert(id),
        () = members::wait_to_go(world, id), if is_changing => world.replicas.lock().remove(&id),
    };
    world.forget(id);
    tasks.shutdown().await;
    group.shutdown().await;
}

/// Executes the fault injector's commands. Returns when the replica must be emptied.
async fn run_orders(world: &World, id: u64, group: &Group, mut told: mpsc::UnboundedReceiver<Order>) {
    loop {
        match told.recv().await.expect("the world keeps the sender while the node runs") {
            // These operations may fail because of injected faults.
            Order::Snapshot => drop(group.snapshot().await),
            Order::HandOver(to) => drop(group.transfer_leader(NodeId(to)).await),
            Order::Empty if world.leader() != Some(id) && world.can_lose_entries() => return,
            Order::Empty => {}
        }
    }
}

async fn write(world: Arc<World>, group: Arc<Group>) {
    loop {
        pause(1, 20).await;
        let leads = group.leadership().borrow().role == Role::Leader;
        if !world.writing.load(Ordering::Relaxed) || world.is_lull() || !(leads || chance::one_in(20)) {
            continue;
        }
        let number = world.history.lock().propose(now());
        let outcome = propose_later(&group, number).await;
        if world.defect == Defect::AcknowledgesBeforeCommit && leads {
            world.history.lock().decide(number, Outcome::Acknowledged(now()), now());
            continue;
        }
        let outcome = match tokio::time::timeout(TIMEOUT, outcome).await {
            Ok(Ok(Ok(_))) => Outcome::Acknowledged(now()),
            Ok(Ok(Err(ProposeError::NotLeader { .. } | ProposeError::Stopped | ProposeError::TooLarge))) => {
                Outcome::Refused
            }
            Ok(Ok(Err(ProposeError::Unknown)) | Err(_)) | Err(_) => Outcome::Open,
        };
        world.history.lock().decide(number, outcome, now());
    }
}

/// The length of a list, and its last number.
type Seen = (usize, Option<u64>);

async fn read(world: Arc<World>, node: u64, group: Arc<Group>, machine: Machine) {
    loop {
        pause(2, 30).await;
        let invoked = now();
        let (how, seen) = match chance::between(0, 4) {
            // A lease is known to be unsafe on a frozen clock.
            0 => ("lease", (!frozen::is_frozen() && group.read_gate()).then(|| machine.end())),
            // Between write bursts, mostly skip these quorum checks, so that only quiescence renews the leader's lease.
            1 | 2 if world.is_lull() && !chance::one_in(if frozen::is_frozen() { 2 } else { 200 }) => continue,
            1 => ("read-index", in_time(read_as_leader(&group, &machine, None)).await),
            2 => ("forwarded", in_time(forward(&world, &group)).await),
            _ => ("follower", in_time(async { group.follower_read_index().await.ok().map(|_| machine.end()) }).await),
        };
        if let Some((length, last)) = seen {
            world.history.lock().read(Read { node, how, invoked, returned: now(), length, last });
        }
    }
}

async fn in_time(read: impl Future<Output = Option<Seen>>) -> Option<Seen> {
    tokio::time::timeout(TIMEOUT, read).await.ok()?
}

async fn read_as_leader(group: &Group, machine: &Machine, confirmation: Option<Confirmation>) -> Option<Seen> {
    group.wait_applied(group.read_index(confirmation).await.ok()?).await.ok()?;
    Some(machine.end())
}

/// Sends a read to the known leader or, as a node with outdated information would, to any node.
async fn forward(world: &World, group: &Group) -> Option<Seen> {
    let known = group.leadership().borrow().leader.filter(|_| !chance::one_in(3));
    let to = known.unwrap_or_else(|| NodeId(chance::between(1, world.nodes + 1)));
    let (bus, target) = (&group.member()?.bus, to.into());
    let send = |term: Option<u64>| {
        bus.call(&target, Class::Forward, FORWARD, 0, codec::encode(&term).expect("it encodes"), TIMEOUT)
    };
    codec::decode(&group.confirming(to, send).await?.ok()?).expect("it decodes")
}

async fn serve_forwarded(world: Weak<World>, id: u64, incoming: Incoming) -> Answer {
    let replica = |world: Arc<World>| world.live.lock().get(&id).map(|it| (Arc::clone(&it.group), it.machine.clone()));
    let (group, machine) = world.upgrade().and_then(replica).ok_or("no replica")?;
    let term: Option<u64> = codec::decode(&incoming.payload).expect("it decodes");
    let seen = read_as_leader(&group, &machine, term.map(|term| Confirmation { node: incoming.node, term })).await;
    Ok(codec::encode(&seen).expect("it encodes").into())
}
