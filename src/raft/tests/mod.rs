//! Tests of multi-node groups in one process, over loopback.
//!
//! Each node reaches each other node through a separate proxy, so that every direction can be cut.

mod anew;
mod confirmations;
mod contract;
mod direct;
mod disk;
mod elections;
mod leases;
mod membership;
mod quiescence;
mod reads;
mod restored;
pub(super) mod simulation;
mod snapshots;
mod stalls;
mod votes;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};

use self::disk::Disk;
use super::*;
use crate::bus::{Bus, BusOptions};
use crate::limits::LOG_TAIL_KEPT_ENTRIES;
use crate::types::{NodeId, ShardId};

const GROUP: ShardId = ShardId(3);
const CLUSTER: u128 = 77;
/// A timeout that is long enough for any step on a busy machine.
const LONG: Duration = Duration::from_secs(15);

/// A state machine that records the numbers it has applied.
#[derive(Clone)]
struct Machine {
    seen: Arc<Mutex<Seen>>,
    /// Extra bytes added to each snapshot.
    padding: usize,
    /// If set, writing the next snapshot blocks until the sender is dropped.
    held: Arc<Mutex<Option<std::sync::mpsc::Receiver<()>>>>,
    /// If set, the next `apply` or `restore` blocks after it has taken effect, until the sender is dropped.
    lingers: Arc<Mutex<Option<std::sync::mpsc::Receiver<()>>>>,
}

impl Default for Machine {
    /// Pads snapshots so that a transfer takes several chunks.
    fn default() -> Self {
        Self { seen: Arc::default(), padding: 1_500_000, held: Arc::default(), lingers: Arc::default() }
    }
}

#[derive(Default)]
struct Seen {
    numbers: Vec<u64>,
    last: u64,
    restored: Option<u64>,
}

impl Machine {
    fn small() -> Self {
        Self { padding: 100, ..Self::default() }
    }

    fn numbers(&self) -> Vec<u64> {
        self.seen.lock().numbers.clone()
    }

    /// Returns the count of applied numbers, and the last one.
    fn end(&self) -> (usize, Option<u64>) {
        let seen = self.seen.lock();
        (seen.numbers.len(), seen.numbers.last().copied())
    }

    fn linger(&self) {
        let lingers = self.lingers.lock().take();
        if let Some(lingers) = lingers {
            tokio::task::block_in_place(|| lingers.recv().ok());
        }
    }
}

impl StateMachine for Machine {
    fn apply(&mut self, index: LogIndex, _: u64, payload: &Bytes) -> io::Result<()> {
        let mut seen = self.seen.lock();
        assert!(index.0 > seen.last, "entries come in order, once");
        seen.last = index.0;
        let number = payload.first_chunk::<8>().expect("eight bytes");
        seen.numbers.push(u64::from_le_bytes(*number));
        drop(seen);
        self.linger();
        Ok(())
    }

    fn skip(&mut self, index: LogIndex, _: u64) -> io::Result<()> {
        self.seen.lock().last = index.0;
        Ok(())
    }

    fn begin_snapshot(&mut self) -> io::Result<Box<dyn SnapshotJob>> {
        Ok(Box::new(Numbers { numbers: self.numbers(), padding: self.padding, held: self.held.lock().take() }))
    }

    fn restore(&mut self, index: LogIndex, _: u64, body: &Path, body_offset: u64) -> io::Result<()> {
        let mut file = fs::File::open(body)?;
        file.seek(SeekFrom::Start(body_offset))?;
        let mut number = || -> io::Result<u64> {
            let mut bytes = [0; 8];
            file.read_exact(&mut bytes)?;
            Ok(u64::from_le_bytes(bytes))
        };
        let count = number()?;
        let numbers = (0..count).map(|_| number()).collect::<io::Result<_>>()?;
        *self.seen.lock() = Seen { numbers, last: index.0, restored: Some(index.0) };
        self.linger();
        Ok(())
    }
}

struct Numbers {
    numbers: Vec<u64>,
    padding: usize,
    held: Option<std::sync::mpsc::Receiver<()>>,
}

impl SnapshotJob for Numbers {
    fn write(self: Box<Self>, out: &mut dyn Write) -> io::Result<()> {
        if let Some(held) = self.held {
            held.recv().ok();
        }
        out.write_all(&(self.numbers.len() as u64).to_le_bytes())?;
        for number in &self.numbers {
            out.write_all(&number.to_le_bytes())?;
        }
        out.write_all(&vec![7; self.padding])
    }
}

/// How a proxy treats connections.
#[derive(Clone, Copy, PartialEq)]
enum Wire {
    Open,
    /// Closes existing and new connections.
    Cut,
    /// Keeps connections open but forwards nothing, like a network that drops packets.
    Silent,
}

/// The directions in which a proxy delays bytes until they are released.
#[derive(Clone, Copy, Default)]
struct Held {
    /// Bytes from the node that dialled.
    requests: bool,
    /// Bytes to the node that dialled.
    answers: bool,
}

struct Proxy {
    address: SocketAddr,
    /// The bus address of the dialled node. `None` while that node is down, because another test may get its port.
    target: Arc<Mutex<Option<SocketAddr>>>,
    wire: watch::Sender<Wire>,
    held: watch::Sender<Held>,
}

impl Proxy {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let target = Arc::new(Mutex::new(None));
        let wire = watch::Sender::new(Wire::Open);
        let held = watch::Sender::new(Held::default());
        let (to, state, keep) = (Arc::clone(&target), wire.clone(), held.clone());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let to = *to.lock();
                tokio::spawn(carry(stream, to, state.subscribe(), keep.subscribe()));
            }
        });
        Self { address, target, wire, held }
    }
}

/// Forwards bytes in one direction, pausing while that direction is held.
async fn pass(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut held: watch::Receiver<Held>,
    is_held: fn(&Held) -> bool,
) {
    let mut buffer = vec![0; 65536];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        let goes_on = held.wait_for(|now| !is_held(now)).await.is_ok();
        if !goes_on || to.write_all(&buffer[..count]).await.is_err() {
            return;
        }
    }
}

async fn carry(
    mut from: TcpStream,
    to: Option<SocketAddr>,
    mut wire: watch::Receiver<Wire>,
    held: watch::Receiver<Held>,
) {
    let now = *wire.borrow_and_update();
    if now == Wire::Open
        && let Some(to) = to
        && let Ok(mut to) = TcpStream::connect(to).await
    {
        from.set_nodelay(true).expect("sets");
        to.set_nodelay(true).expect("sets");
        let ((from_read, from_write), (to_read, to_write)) = (from.split(), to.split());
        tokio::select! {
            biased;
            _ = wire.changed() => {}
            () = pass(from_read, to_write, held.clone(), |held| held.requests) => return,
            () = pass(to_read, from_write, held, |held| held.answers) => return,
        }
        if *wire.borrow_and_update() == Wire::Silent {
            drop(wire.changed().await);
        }
    } else if now == Wire::Silent {
        drop(wire.changed().await);
    }
}

struct Node {
    bus: Arc<Bus>,
    log: Arc<SharedLog>,
    group: Arc<Group>,
    machine: Machine,
    disk: Disk,
}

#[derive(Clone, Copy)]
struct NodeOptions {
    pre_vote: bool,
    quiet_after_start: bool,
    may_have_lost: bool,
    log_tail_entries: u64,
}

const USUAL: NodeOptions = NodeOptions {
    pre_vote: true,
    quiet_after_start: true,
    may_have_lost: false,
    log_tail_entries: LOG_TAIL_KEPT_ENTRIES,
};

struct Cluster {
    dir: tempfile::TempDir,
    nodes: BTreeMap<u64, Node>,
    /// Keyed by the dialling node and the dialled node.
    proxies: BTreeMap<(u64, u64), Proxy>,
}

impl Cluster {
    /// Starts `count` nodes that are not members of the group yet.
    async fn empty(count: u64, how: NodeOptions) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let mut cluster = Self { dir, nodes: BTreeMap::new(), proxies: BTreeMap::new() };
        for node in 1..=count {
            for other in (1..=count).filter(|other| *other != node) {
                cluster.proxies.insert((node, other), Proxy::start().await);
            }
        }
        for node in 1..=count {
            cluster.open(node, how).await;
        }
        cluster
    }

    /// Starts `count` voters and waits for a leader.
    async fn of_voters(count: u64, how: NodeOptions) -> Self {
        let cluster = Self::empty(count, how).await;
        let members = (1..=count).map(|node| (NodeId(node), format!("node-{node}:1"))).collect();
        cluster.group(1).initialize(&members).await.expect("initializes");
        cluster.leader().await;
        // A leader needs only a quorum, so wait for the other nodes too.
        let knows = |node: &Node| node.group.leadership().borrow().leader.is_some();
        eventually("all know who leads", || cluster.nodes.values().all(knows)).await;
        cluster
    }

    async fn three() -> Self {
        Self::of_voters(3, USUAL).await
    }

    /// Starts a node's bus without opening its group.
    async fn start_bus(&self, node: u64) -> Arc<Bus> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let bus = Bus::start(BusOptions {
            node: NodeId(node),
            listener: listener.into(),
            cluster: CLUSTER,
            tls: None,
            secrets: Default::default(),
            may_be_outdated: false,
        })
        .expect("starts");
        for ((from, to), proxy) in &self.proxies {
            if *from == node {
                bus.override_address(NodeId(*to), Some(proxy.address.to_string()));
            } else if *to == node {
                *proxy.target.lock() = Some(bus.local_address());
            }
        }
        bus
    }

    async fn open(&mut self, node: u64, how: NodeOptions) {
        let bus = self.start_bus(node).await;
        let dir = self.dir.path().join(format!("node-{node}"));
        let disk = Disk::default();
        let log = SharedLog::open(&dir.join("log"), disk.log_options()).expect("the log opens");
        let options = ClusterOptions {
            pre_vote: how.pre_vote,
            quiet_after_start: how.quiet_after_start,
            may_have_lost: how.may_have_lost,
            log_tail_entries: how.log_tail_entries,
            ..ClusterOptions::new(Arc::clone(&bus))
        };
        let options = GroupOptions {
            id: GROUP,
            node: NodeId(node),
            dir: dir.join("group"),
            log: Arc::clone(&log),
            cluster: Some(options),
        };
        let machine = Machine::default();
        let group = Arc::new(Group::open(options, machine.clone()).await.expect("the group opens"));
        self.nodes.insert(node, Node { bus, log, group, machine, disk });
    }

    async fn stop(&mut self, node: u64) {
        for (_, proxy) in self.proxies.iter().filter(|((_, to), _)| *to == node) {
            *proxy.target.lock() = None;
        }
        let node = self.nodes.remove(&node).expect("it runs");
        // Stop the bus first, so that peers see an abrupt failure.
        node.bus.shutdown();
        node.group.shutdown().await;
        node.log.close().expect("closes");
    }

    fn group(&self, node: u64) -> &Arc<Group> {
        &self.nodes[&node].group
    }

    fn between(&self, a: u64, b: u64, wire: Wire) {
        self.proxies[&(a, b)].wire.send_replace(wire);
        self.proxies[&(b, a)].wire.send_replace(wire);
    }

    /// Sets whether requests from one node to another, and their responses, are delayed.
    fn hold(&self, from: u64, to: u64, requests: bool, answers: bool) {
        self.proxies[&(from, to)].held.send_replace(Held { requests, answers });
    }

    fn around(&self, node: u64, wire: Wire) {
        for ((from, to), proxy) in &self.proxies {
            if *from == node || *to == node {
                proxy.wire.send_replace(wire);
            }
        }
    }

    /// Waits until a node is the leader and may serve reads.
    async fn leader(&self) -> u64 {
        self.leader_other_than(0).await
    }

    async fn leader_other_than(&self, not: u64) -> u64 {
        let mut found = 0;
        eventually("somebody leads", || {
            found = self.nodes.iter().find(|(node, it)| **node != not && it.group.read_gate()).map_or(0, |(id, _)| *id);
            found != 0
        })
        .await;
        found
    }

    fn followers(&self, leader: u64) -> Vec<u64> {
        self.nodes.keys().copied().filter(|node| *node != leader).collect()
    }

    /// Waits until all nodes have applied exactly `numbers`.
    async fn agree_on(&self, numbers: &[u64]) {
        let begun = Instant::now();
        while !self.nodes.values().all(|node| node.machine.numbers() == numbers) {
            assert!(begun.elapsed() < LONG, "not all have applied {} numbers: {self:?}", numbers.len());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seen = self.nodes.iter().map(|(node, it)| (node, (it.machine.end(), it.group.status())));
        formatter.debug_map().entries(seen).finish()
    }
}

async fn eventually(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < LONG, "it did not come about that {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

async fn propose(group: &Group, number: u64) -> Result<LogIndex, ProposeError> {
    propose_later(group, number).await.await.expect("an outcome")
}

async fn propose_later(group: &Group, number: u64) -> oneshot::Receiver<Result<LogIndex, ProposeError>> {
    let (sender, receiver) = oneshot::channel();
    let done = move |result: Result<LogIndex, ProposeError>| {
        sender.send(result).ok();
    };
    // The result can be ignored, because the callback receives the same error.
    group.propose(Bytes::copy_from_slice(&number.to_le_bytes()), done).await.ok();
    receiver
}
