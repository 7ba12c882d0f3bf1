//! `CLUSTER` and the commands of clients that know Redis Cluster.
//!
//! A node of ours leads some shards and follows others, so it is neither a master nor a replica. To clients it
//! is a master that has the slots of the shards it leads; the other nodes with replicas of a shard are listed as
//! the replicas of its slots, where a reply has room for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::call::{Call, DONE, Executed, late_error, late_ok};
use super::cluster_orders;
use super::slot_stats::{slot_at, slot_stats};
use crate::clock;
use crate::cluster::metadata::records::NodeRecord;
use crate::cluster::metadata::state::ClusterState;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::errors::STILL_MIGRATING;
use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, SYNTAX};
use crate::resp::Reply;
use crate::runtime::block_in_place;
use crate::server::replies::lossy;
use crate::server::version::KVORUM_VERSION;
use crate::server::{Server, ports};
use crate::settings::Setting;
use crate::storage::ScanCursor;
use crate::types::number::parse_i64;
use crate::types::slot::slot_of;
use crate::types::{Db, NodeId, ReadPolicy, SLOT_COUNT, ShardId, Slot};

/// How long a change of leaders by hand may take.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The same where replicas have to be opened first, and leaders to be elected.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
const DISABLED: CommandError = CommandError::Static("ERR This instance has cluster support disabled");
const PLACED: CommandError = CommandError::Static(
    "ERR slots and replicas are placed and balanced automatically; use 'kvorum cluster add-node' to add a node and \
     'kvorum cluster remove-node' to remove one",
);
const AGREED: CommandError = CommandError::Static(
    "ERR nodes and epochs are managed by the metadata group; see 'kvorum cluster --help' for the available operations",
);

fn node<'c>(call: &Call<'c>) -> Result<&'c Arc<ClusterNode>, CommandError> {
    call.server.cluster.as_ref().ok_or(DISABLED)
}

/// `ASKING` changes nothing: no slot is half migrated.
pub(super) fn asking(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.ok()
}

/// `READONLY`
pub(super) fn readonly(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.session.read_policy = Some(ReadPolicy::Follower);
    call.ok()
}

/// `READWRITE`
pub(super) fn readwrite(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.session.read_policy = None;
    call.ok()
}

/// `CLIENT READ-POLICY [policy]`: what this connection's reads need, from now on or now.
pub(super) fn read_policy(call: &mut Call<'_>) -> Executed {
    node(call)?;
    if call.args.len() > 3 {
        return Err(SYNTAX);
    }
    let Some(name) = call.args.get(2) else {
        let name = call.session.read_policy.map_or("default", ReadPolicy::name);
        call.reply().bulk(name.as_bytes());
        return DONE;
    };
    let chosen =
        if call.is_word(2, "DEFAULT") { None } else { Some(ReadPolicy::from_name(&lossy(name)).ok_or(SYNTAX)?) };
    call.session.read_policy = chosen;
    call.ok()
}

/// `CLUSTER subcommand …`
pub(super) fn cluster(call: &mut Call<'_>) -> Executed {
    let subcommand = call.subcommand();
    if subcommand == "HELP" {
        return call.help("CLUSTER");
    }
    match subcommand.as_str() {
        "CONVERT" => return cluster_orders::convert(call),
        "DESCRIBE" => return describe(call),
        _ => {}
    }
    let node = Arc::clone(node(call)?);
    match subcommand.as_str() {
        "ADDSLOTS" | "ADDSLOTSRANGE" | "DELSLOTS" | "DELSLOTSRANGE" | "FLUSHSLOTS" | "SETSLOT" | "REPLICATE" => {
            Err(PLACED)
        }
        "BUMPEPOCH" | "SET-CONFIG-EPOCH" => Err(AGREED),
        "MEET" => Err(CommandError::Static("ERR use 'kvorum cluster add-node NEW --node MEMBER' to add a node")),
        "FORGET" => Err(CommandError::Static("ERR use 'kvorum cluster remove-node NODE' to remove a node")),
        "RESET" => Err(CommandError::Static(
            "ERR CLUSTER RESET is not supported; to reset a node, restart it with an empty data directory",
        )),
        "COUNT-FAILURE-REPORTS" => known(call, &node).and_then(|_| call.integer(0)),
        "COUNTKEYSINSLOT" => {
            let slot = slot_at(call, 2)?;
            let count = block_in_place(|| keys_in_slot(call.server, call.session.db, slot, usize::MAX, &mut |_| {}))?;
            call.integer(i64::try_from(count).unwrap_or(i64::MAX))
        }
        "GETKEYSINSLOT" => keys_of_slot(call),
        "BALANCE" => super::balance::balance(call, node),
        "CREATE" => cluster_orders::create(call, node),
        "ADD-NODE" | "REMOVE-NODE" | "REPLACE-NODE" | "DRAIN" | "RESHARD" | "CANCEL" | "PAUSE" | "RESUME" => {
            cluster_orders::order(call, node)
        }
        "FAILOVER" => failover(call, node),
        "INFO" => info(call, &node),
        "KEYSLOT" => {
            let slot = slot_of(call.args[2]);
            call.integer(i64::from(slot.0))
        }
        "LINKS" => links(call, &node),
        "MYID" => {
            call.reply().bulk(node.name.as_bytes());
            DONE
        }
        "MYSHARDID" => my_shard(call, &node),
        "NODES" => nodes(call, &node),
        "REPLICAS" | "SLAVES" => known(call, &node).map(|_| {
            call.reply().array(0);
            None
        }),
        "SAVECONFIG" => call.ok(),
        "SHARDS" => shards(call, &node),
        "SLOT-STATS" => slot_stats(call),
        "SLOTS" => slots(call, &node),
        "STATUS" | "JOBS" => cluster_orders::show(call, node),
        _ => Err(call.wrong_subcommand()),
    }
}

/// The node that the third argument names, if there is one.
fn known(call: &Call<'_>, node: &ClusterNode) -> Result<NodeId, CommandError> {
    let name = lossy(call.args[2]);
    let state = node.state();
    let found = state.as_ref().and_then(|state| state.node_by_name(&name)).map(|(number, _)| number);
    found.ok_or_else(|| CommandError::Text(format!("ERR Unknown node {name}")))
}

/// Visits keys of a slot, as this node's replica has them, and answers how many.
fn keys_in_slot(
    server: &Server,
    db: Db,
    slot: Slot,
    most: usize,
    visit: &mut dyn FnMut(&[u8]),
) -> Result<usize, CommandError> {
    const STEP_KEYS: usize = 1000;
    let router = server.router();
    let target = (!router.is_empty()).then(|| router.target(router.position_of(slot)));
    // The table may be behind the replicas, or ahead of them.
    let owner = router.shards().filter(|shard| shard.owns(slot)).map(|shard| (shard, shard.replica())).next();
    let Some((shard, store)) = owner.filter(|(_, store)| store.owns(slot)) else {
        let is_expected = target.is_some_and(|target| target.local().is_some() && !target.heard().is_in_transit());
        return if is_expected { Err(CommandError::Static(STILL_MIGRATING)) } else { Ok(0) };
    };
    let now = shard.read_time(clock::now());
    let mut count = 0;
    for (kind, engine) in store.engines_of(db) {
        let mut cursor = kind.cursor_at(slot);
        loop {
            let mut over = false;
            let next = engine.scan(db, cursor, STEP_KEYS, now, &mut |key, _kind| {
                if slot_of(key) != slot {
                    over |= slot_of(key) > slot;
                } else if count < most {
                    count += 1;
                    visit(key);
                }
                !over && count < most
            })?;
            if over || count >= most || next == ScanCursor::START || kind.slot_of_cursor(next) != slot {
                break;
            }
            cursor = next;
        }
    }
    Ok(count)
}

fn keys_of_slot(call: &mut Call<'_>) -> Executed {
    let slot = slot_at(call, 2)?;
    let most = parse_i64(call.args[3]).ok_or(NOT_INTEGER)?;
    let most = usize::try_from(most).map_err(|_| CommandError::Static("ERR Invalid number of keys"))?;
    let mut keys: Vec<Vec<u8>> = Vec::new();
    block_in_place(|| keys_in_slot(call.server, call.session.db, slot, most, &mut |key| keys.push(key.to_vec())))?;
    let mut reply = call.reply();
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
    DONE
}

/// A standalone server describes the node that it would become.
fn describe(call: &mut Call<'_>) -> Executed {
    let server = call.server;
    let (name, cluster, bus_port) = match server.cluster.as_ref() {
        Some(node) => (node.name.clone(), node.bus.cluster(), node.bus_port),
        None => {
            let port = ports::bus_port(&server.settings, server.port);
            (server.data_dir.first_node_id(), 0, port.map_err(|error| CommandError::Text(format!("ERR {error}")))?)
        }
    };
    let cluster = format!("{cluster:032x}");
    let zone = call.server.settings.string(Setting::Zone);
    let announced = Some(call.server.settings.int(Setting::ClusterAnnounceBusPort)).filter(|port| *port != 0);
    let mut reply = call.reply();
    reply.map(5);
    for (field, value) in [("id", &name), ("cluster", &cluster), ("version", &KVORUM_VERSION.to_owned())] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"bus-port");
    reply.integer(announced.unwrap_or(bus_port.into()));
    reply.bulk(b"zone");
    reply.bulk(zone.as_bytes());
    DONE
}

/// What this node knows: the metadata, and who leads.
struct View {
    state: Arc<ClusterState>,
    /// The nodes, with the ports that suit the client's connection.
    nodes: BTreeMap<NodeId, NodeRecord>,
    leaders: BTreeMap<ShardId, NodeId>,
}

impl View {
    fn of(call: &Call<'_>, node: &ClusterNode) -> Option<Self> {
        let state = node.state()?;
        let is_tls = call.server.tls.serves(call.session.client.local);
        let nodes = state.nodes.keys().filter_map(|&node| Some((node, state.record_for(node, is_tls)?))).collect();
        let router = call.server.router();
        let leaders =
            router.targets().iter().filter_map(|target| Some((target.id(), target.known_leader()?))).collect();
        Some(Self { state, nodes, leaders })
    }

    /// Ranges of slots in order, each with what `owner` says of its shard. Neighbours of one owner are one range.
    fn ranges<T: PartialEq>(&self, owner: impl Fn(ShardId) -> T) -> Vec<(u16, u16, T)> {
        let mut ranges: Vec<(u16, u16, T)> = Vec::new();
        for range in self.state.owners.ranges() {
            let owner = owner(range.shard);
            match ranges.last_mut() {
                Some((_, last, before)) if *before == owner => *last = range.end.0,
                _ => ranges.push((range.start.0, range.end.0, owner)),
            }
        }
        ranges
    }

    /// Ranges of slots with their nodes, in a form that clients can take.
    ///
    /// Some clients (redis-py) keep for a node the role in which they meet it first, and ask only primaries for
    /// their keys. Here a node is both, so the first range of each leader comes before all others. It names its leader
    /// in the place of a leader that is still to come: rows have one length, because the same clients go round a
    /// leader's rows with one counter.
    fn ranges_leaders_first(&self) -> Vec<(u16, u16, Vec<&NodeRecord>)> {
        let mut to_come = BTreeSet::new();
        let (firsts, others): (Vec<_>, Vec<_>) = self
            .ranges(|shard| self.replicas(shard))
            .into_iter()
            .partition(|(.., replicas)| replicas.first().is_some_and(|(leader, _)| to_come.insert(*leader)));
        let firsts = firsts.into_iter().map(|(first, last, replicas)| {
            let (number, leader) = replicas[0];
            to_come.remove(&number);
            let named = replicas.iter().map(|(other, record)| if to_come.contains(other) { leader } else { *record });
            (first, last, named.collect())
        });
        let others = others
            .into_iter()
            .map(|(first, last, replicas)| (first, last, replicas.into_iter().map(|(_, record)| record).collect()));
        firsts.chain(others).collect()
    }

    /// The nodes with a replica of a shard: the leader first, if it is known.
    fn replicas(&self, shard: ShardId) -> Vec<(NodeId, &NodeRecord)> {
        let Some(record) = self.state.shards.get(&shard) else { return Vec::new() };
        let leader = self.leaders.get(&shard).or(record.replicas.first());
        let numbers = match self.state.moves.get(&shard) {
            Some(under_way) if under_way.planned.to.as_ref() == leader => {
                under_way.planned.applied_to(&record.replicas)
            }
            _ => record.replicas.clone(),
        };
        let mut nodes: Vec<_> = numbers.iter().filter_map(|number| Some((*number, self.nodes.get(number)?))).collect();
        nodes.sort_by_key(|(number, _)| (Some(number) != leader, *number));
        nodes
    }
}

fn info(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let view = View::of(call, node);
    let (assigned, led, known, size, epoch) = view.as_ref().map_or((0, 0, 1, 0, 0), |view| {
        let ranges = view.ranges(|shard| shard);
        let slots = |(first, last, _): &(u16, u16, ShardId)| u32::from(last - first) + 1;
        let assigned: u32 = ranges.iter().map(slots).sum();
        let led: u32 = ranges.iter().filter(|(_, _, shard)| view.leaders.contains_key(shard)).map(slots).sum();
        let owning: BTreeSet<ShardId> = ranges.iter().map(|(.., shard)| *shard).collect();
        (assigned, led, view.state.nodes.len(), owning.len(), view.state.epoch)
    });
    let state = if assigned == u32::from(SLOT_COUNT) && led == assigned { "ok" } else { "fail" };
    let peers = node.bus.peers();
    let sent: u64 = peers.iter().map(|peer| peer.frames_out).sum();
    let received: u64 = peers.iter().map(|peer| peer.frames_in).sum();
    let fields: [(&str, String); 14] = [
        ("cluster_state", state.to_owned()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", led.to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", (assigned - led).to_string()),
        ("cluster_known_nodes", known.to_string()),
        ("cluster_size", size.to_string()),
        ("cluster_current_epoch", epoch.to_string()),
        ("cluster_my_epoch", epoch.to_string()),
        ("cluster_stats_messages_sent", sent.to_string()),
        ("cluster_stats_messages_received", received.to_string()),
        ("total_cluster_links_buffer_limit_exceeded", "0".to_owned()),
        ("cluster_bus_bytes_sent", peers.iter().map(|peer| peer.bytes_out).sum::<u64>().to_string()),
        ("cluster_bus_bytes_received", peers.iter().map(|peer| peer.bytes_in).sum::<u64>().to_string()),
    ];
    let text: String = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
    call.text(&text)
}

fn my_shard(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let view = View::of(call, node);
    let name = view.as_ref().and_then(|view| {
        let led = view.state.shards.keys().find(|shard| view.leaders.get(shard) == Some(&node.number));
        let kept = || view.state.shards.iter().find(|(_, record)| record.replicas.contains(&node.number));
        led.and_then(|shard| view.state.shards.get(shard)).or_else(|| kept().map(|(_, record)| record))
    });
    let name = name.map_or_else(|| "0".repeat(40), |record| record.name.clone());
    call.reply().bulk(name.as_bytes());
    DONE
}

fn nodes(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let Some(view) = View::of(call, node) else {
        let port = call.session.client.local.port();
        let text = format!("{} :{port}@{} myself,master - 0 0 0 connected\n", node.name, node.bus_port);
        return call.text(&text);
    };
    let ranges = view.ranges(|shard| view.leaders.get(&shard));
    let now = clock::now().0;
    let mut text = String::new();
    for (number, record) in &view.nodes {
        let flags = if *number == node.number { "myself,master" } else { "master" };
        let link = if node.is_connected(*number) { "connected" } else { "disconnected" };
        text += &format!(
            "{} {}:{}@{} {flags} - 0 {now} {} {link}",
            record.name, record.host, record.port, record.bus_port, view.state.epoch
        );
        for (first, last, leader) in &ranges {
            if *leader == Some(number) {
                text += &if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
            }
        }
        text.push('\n');
    }
    call.text(&text)
}

fn slots(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let Some(view) = View::of(call, node) else {
        call.reply().array(0);
        return DONE;
    };
    let ranges = view.ranges_leaders_first();
    let mut reply = call.reply();
    reply.array(ranges.len());
    for (first, last, replicas) in ranges {
        reply.array(2 + replicas.len());
        reply.integer(i64::from(first));
        reply.integer(i64::from(last));
        for record in replicas {
            reply.array(4);
            reply.bulk(record.host.as_bytes());
            reply.integer(i64::from(record.port));
            reply.bulk(record.name.as_bytes());
            reply.array(0);
        }
    }
    DONE
}

fn shards(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let Some(view) = View::of(call, node) else {
        call.reply().array(0);
        return DONE;
    };
    let ranges = view.ranges(|shard| shard);
    let mut reply = call.reply();
    // The leader of a shard without slots is not in the table of routes, and no client has anything to ask of it.
    let owning: BTreeSet<ShardId> = ranges.iter().map(|(.., shard)| *shard).collect();
    reply.array(owning.len());
    for shard in &owning {
        let mine: Vec<_> = ranges.iter().filter(|(_, _, owner)| owner == shard).collect();
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(mine.len() * 2);
        for (first, last, _) in mine {
            reply.integer(i64::from(*first));
            reply.integer(i64::from(*last));
        }
        reply.bulk(b"nodes");
        let replicas = view.replicas(*shard);
        reply.array(replicas.len());
        for (number, record) in replicas {
            describe_replica(&mut reply, node, &view, *shard, number, record);
        }
    }
    DONE
}

fn describe_replica(
    reply: &mut Reply<'_>,
    node: &ClusterNode,
    view: &View,
    shard: ShardId,
    number: NodeId,
    record: &NodeRecord,
) {
    let role = if view.leaders.get(&shard) == Some(&number) { "master" } else { "replica" };
    let health = if node.is_connected(number) { "online" } else { "fail" };
    let offset = node.shard(shard).map_or(0, |shard| shard.applied_index().0);
    let tls_port = view.state.client_port(number, true);
    let port = view.state.client_port(number, false).or(tls_port.is_none().then_some(record.port));
    reply.map(6 + port.iter().chain(&tls_port).count());
    reply.bulk(b"id");
    reply.bulk(record.name.as_bytes());
    for (field, port) in [("port", port), ("tls-port", tls_port)] {
        if let Some(port) = port {
            reply.bulk(field.as_bytes());
            reply.integer(port.into());
        }
    }
    for (field, value) in [("ip", record.host.as_str()), ("endpoint", record.host.as_str()), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"replication-offset");
    reply.integer(i64::try_from(offset).unwrap_or(i64::MAX));
    reply.bulk(b"health");
    reply.bulk(health.as_bytes());
}

fn links(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let state = node.state();
    let name_of = |number: NodeId| state.as_ref().and_then(|state| Some(state.nodes.get(&number)?.name.clone()));
    let now = clock::now().0;
    let links: Vec<_> = node
        .bus
        .peers()
        .into_iter()
        .filter_map(|peer| Some((peer.connected_for?, name_of(peer.node?)?, peer)))
        .collect();
    let mut reply = call.reply();
    reply.array(links.len());
    for (connected_for, name, peer) in links {
        let age = i64::try_from(connected_for.as_millis()).unwrap_or(i64::MAX);
        reply.map(7);
        for (field, value) in [
            ("direction", if peer.is_inbound { "from" } else { "to" }),
            ("node", name.as_str()),
            ("class", peer.class.name()),
            ("events", "rw"),
        ] {
            reply.bulk(field.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"create-time");
        reply.integer(now - age);
        reply.bulk(b"send-buffer-allocated");
        reply.integer(i64::try_from(peer.queued_bytes).unwrap_or(i64::MAX));
        reply.bulk(b"send-buffer-used");
        reply.integer(i64::try_from(peer.queued_bytes).unwrap_or(i64::MAX));
    }
    DONE
}

/// `CLUSTER FAILOVER [FORCE | TAKEOVER]`: this node takes the leadership of all shards it has a replica of. With
/// TAKEOVER leaders are also elected where entries may be lost with a node that does not come back, forgotten votes are done without that
/// only such a node knows, and damage to the log is put up with where no other node has a replica.
fn failover(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let takeover = match call.args.get(2) {
        None => false,
        Some(_) if call.args.len() > 3 => return Err(SYNTAX),
        Some(_) if call.is_word(2, "FORCE") => false,
        Some(_) if call.is_word(2, "TAKEOVER") => true,
        Some(_) => return Err(SYNTAX),
    };
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let mut shards: Vec<ShardId> = node.shards.all().iter().map(|shard| shard.id()).collect();
    Ok(Some(Box::pin(async move {
        let deadline = clock::instant() + if takeover { TAKEOVER_TIMEOUT } else { FAILOVER_TIMEOUT };
        if takeover {
            if let Err(error) = node.accept_losses(deadline).await {
                return late_error(&server, protocol, &format!("ERR {error}"));
            }
            // Those that are closed, too.
            let state = node.state();
            let all = state.iter().flat_map(|state| &state.shards);
            shards = all.filter(|(_, shard)| shard.replicas.contains(&node.number)).map(|(id, _)| *id).collect();
        }
        for shard in shards {
            if !lead(&node, shard, deadline).await {
                let why = "ERR timed out before this node became the leader of all its shards; run 'kvorum cluster status' \
                     against each node for the cause";
                return late_error(&server, protocol, why);
            }
        }
        late_ok()
    })))
}

/// Has a shard's leader hand over to this node. Answers whether this node leads in time.
async fn lead(node: &ClusterNode, id: ShardId, deadline: Instant) -> bool {
    loop {
        let shard = node.shard(id);
        if shard.as_ref().is_some_and(|shard| shard.is_leader()) {
            return true;
        }
        if clock::instant() >= deadline {
            return false;
        }
        if let Some(leader) = shard.and_then(|shard| shard.leader()) {
            let question = crate::cluster::node::ask::Question::Transfer { shard: id.0, to: node.number.0 };
            if let Err(error) = node.ask(leader, &question).await {
                tracing::debug!(%error, shard = id.0, "leadership transfer request failed");
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
