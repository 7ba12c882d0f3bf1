//! `CLUSTER` and the other commands of Redis Cluster clients. [`cluster_topology`] describes the nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::call::{Call, DONE, Executed, late_error, late_ok};
use super::slot_stats::{slot_at, slot_stats};
use super::{cluster_orders, cluster_topology};
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::errors::STILL_MIGRATING;
use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, SYNTAX};
use crate::runtime::block_in_place;
use crate::server::Server;
use crate::server::connection::session::Session;
use crate::server::network::ports;
use crate::server::replies::lossy;
use crate::server::version::KVORUM_VERSION;
use crate::settings::Setting;
use crate::storage::ScanCursor;
use crate::types::number::parse_i64;
use crate::types::slot::slot_of;
use crate::types::{NodeId, ReadPolicy, ShardId, Slot};

const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of CLUSTER FAILOVER TAKEOVER, which may first have to open replicas and elect leaders.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
const DISABLED: CommandError = CommandError::Static("ERR This instance has cluster support disabled");
const PLACED_AUTOMATICALLY: CommandError = CommandError::Static(
    "ERR slots and replicas are placed and balanced automatically; use 'kvorum cluster add-node' to add a node and \
     'kvorum cluster remove-node' to remove one",
);
const NOT_CREATED: CommandError =
    CommandError::Static("ERR this node is not in a cluster yet; use 'kvorum cluster create' to create one");
const MANAGED_BY_METADATA: CommandError = CommandError::Static(
    "ERR nodes and epochs are managed by the metadata group; see 'kvorum cluster --help' for the available operations",
);

fn node<'c>(call: &Call<'c>) -> Result<&'c Arc<ClusterNode>, CommandError> {
    call.server.cluster.as_ref().ok_or(DISABLED)
}

/// `ASKING` is a no-op, because a slot is never partly migrated.
pub(super) fn asking(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.ok()
}

pub(super) fn readonly(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.session.read_policy = Some(ReadPolicy::Follower);
    call.server.update_event_scope(call.session);
    call.ok()
}

pub(super) fn readwrite(call: &mut Call<'_>) -> Executed {
    node(call)?;
    call.session.read_policy = None;
    call.server.update_event_scope(call.session);
    call.ok()
}

/// `CLIENT READ-POLICY [policy]`: sets the connection's read policy, or returns it if none is given.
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
    call.server.update_event_scope(call.session);
    call.ok()
}

pub(super) fn cluster(call: &mut Call<'_>) -> Executed {
    let subcommand = call.subcommand();
    if subcommand == "HELP" {
        return call.help("CLUSTER");
    }
    match subcommand.as_str() {
        "CONVERT" => return cluster_orders::convert(call),
        "DESCRIBE" => return describe(call),
        "STATUS" => return cluster_orders::show(call),
        // Clients use these subcommands to detect cluster mode, so they fail if the node poses as a standalone server.
        "INFO" | "KEYSLOT" | "MYID" | "NODES" | "SHARDS" | "SLOTS"
            if !call.server.presents_as_cluster(call.session) =>
        {
            return Err(DISABLED);
        }
        _ => {}
    }
    let node = Arc::clone(node(call)?);
    match subcommand.as_str() {
        "ADDSLOTS" | "ADDSLOTSRANGE" | "MEET" | "REPLICATE" | "SET-CONFIG-EPOCH" if node.state().is_none() => {
            Err(NOT_CREATED)
        }
        "ADDSLOTS" | "ADDSLOTSRANGE" | "DELSLOTS" | "DELSLOTSRANGE" | "FLUSHSLOTS" | "SETSLOT" | "REPLICATE" => {
            Err(PLACED_AUTOMATICALLY)
        }
        "BUMPEPOCH" | "SET-CONFIG-EPOCH" => Err(MANAGED_BY_METADATA),
        "MEET" => Err(CommandError::Static("ERR use 'kvorum cluster add-node NEW --node MEMBER' to add a node")),
        "FORGET" => Err(CommandError::Static("ERR use 'kvorum cluster remove-node NODE' to remove a node")),
        "RESET" => Err(CommandError::Static(
            "ERR CLUSTER RESET is not supported; to reset a node, restart it with an empty data directory",
        )),
        "COUNT-FAILURE-REPORTS" => known(call, &node).and_then(|_| call.integer(0)),
        "COUNTKEYSINSLOT" => {
            let slot = slot_at(call, 2)?;
            let count = block_in_place(|| keys_in_slot(call.server, call.session, slot, usize::MAX, &mut |_| {}))?;
            call.integer(i64::try_from(count).unwrap_or(i64::MAX))
        }
        "GETKEYSINSLOT" => keys_of_slot(call),
        "BALANCE" => super::balance::balance(call, node),
        "ACCEPT-LOSS" => cluster_orders::ok_after(call, async move {
            // A node without metadata ignores the error: the acceptance takes effect anyway, and the metadata group may
            // open only after other nodes have accepted the loss too.
            let has_metadata = node.state().is_some();
            node.accept_losses(clock::instant()).await.or_else(|error| if has_metadata { Err(error) } else { Ok(()) })
        }),
        "ADOPT" => cluster_orders::adopt(call, node),
        "UNSET" => cluster_orders::unset(call, node),
        "CREATE" => cluster_orders::create(call, node),
        "ADD-NODE" | "REMOVE-NODE" | "REPLACE-NODE" | "DRAIN" | "RESHARD" | "CANCEL" | "PAUSE" | "RESUME" => {
            cluster_orders::order(call, node)
        }
        "FAILOVER" => failover(call, node),
        "INFO" => cluster_topology::info(call, &node),
        "KEYSLOT" => {
            let slot = slot_of(call.args[2]);
            call.integer(i64::from(slot.0))
        }
        "LINKS" => links(call, &node),
        "MYID" => {
            call.reply().bulk(node.name.as_bytes());
            DONE
        }
        "MYSHARDID" => cluster_topology::my_shard(call, &node),
        "NODES" => cluster_topology::nodes(call, &node),
        "REPLICAS" | "SLAVES" => known(call, &node).and_then(|primary| cluster_topology::replicas(call, primary)),
        "SAVECONFIG" => call.ok(),
        "SHARDS" => cluster_topology::shards(call),
        "SLOT-STATS" => slot_stats(call),
        "SLOTS" => cluster_topology::slots(call),
        "JOBS" => cluster_orders::show(call),
        _ => Err(call.wrong_subcommand()),
    }
}

/// Looks up the node that the third argument names.
fn known(call: &Call<'_>, node: &ClusterNode) -> Result<NodeId, CommandError> {
    let name = lossy(call.args[2]);
    let state = node.state();
    let found = state.as_ref().and_then(|state| state.node_by_name(&name)).map(|(number, _)| number);
    found.ok_or_else(|| CommandError::Text(format!("ERR Unknown node {name}")))
}

/// Visits up to `most` keys of a slot in the local replica, and returns their number. A client that follows redirects
/// and does not read from replicas sees no keys unless this node leads the shard or has it in `Server::own_shards`.
fn keys_in_slot(
    server: &Server,
    session: &Session,
    slot: Slot,
    most: usize,
    visit: &mut dyn FnMut(&[u8]),
) -> Result<usize, CommandError> {
    const STEP_KEYS: usize = 1000;
    let router = server.router();
    let target = (!router.is_empty()).then(|| router.target(router.position_of(slot)));
    // Ask the local replicas which of them owns the slot, because the routing table may disagree with them.
    let owner = router.shards().filter(|shard| shard.slots.owns(slot)).map(|shard| (shard, shard.replica())).next();
    let Some((shard, store)) = owner.filter(|(_, store)| store.owns(slot)) else {
        let is_expected = target.is_some_and(|target| target.local().is_some() && !target.heard().is_in_transit());
        return if is_expected { Err(CommandError::Static(STILL_MIGRATING)) } else { Ok(0) };
    };
    let may_follow = !server.redirects(session) || session.read_policy.is_some_and(ReadPolicy::any_replica);
    if !may_follow && !shard.is_leader() && !server.own_shards().contains(&shard.id()) {
        return Ok(0);
    }
    let db = session.db;
    let now = shard.time.of_read(clock::now());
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
    block_in_place(|| keys_in_slot(call.server, call.session, slot, most, &mut |key| keys.push(key.to_vec())))?;
    let mut reply = call.reply();
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
    DONE
}

/// `CLUSTER DESCRIBE`. A standalone server describes the node that it would become.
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

/// `CLUSTER FAILOVER [FORCE | TAKEOVER]`: makes this node the leader of every shard of which it has a replica.
///
/// TAKEOVER also accepts the loss of acknowledged writes: elections and vote recovery proceed without unreachable
/// nodes, and log damage is tolerated in shards that have no other replica.
fn failover(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let takeover = match call.args.get(2) {
        None => false,
        Some(_) if call.args.len() > 3 => return Err(SYNTAX),
        Some(_) if call.is_word(2, "FORCE") => false,
        Some(_) if call.is_word(2, "TAKEOVER") => true,
        Some(_) => return Err(SYNTAX),
    };
    let protocol = call.session.protocol;
    let mut shards: Vec<ShardId> = node.shards.all().iter().map(|shard| shard.id()).collect();
    Ok(Some(Box::pin(async move {
        let deadline = clock::instant() + if takeover { TAKEOVER_TIMEOUT } else { FAILOVER_TIMEOUT };
        if takeover {
            if let Err(error) = node.accept_losses(deadline).await {
                return late_error(protocol, &format!("ERR {error}"));
            }
            // Include the replicas that are not open yet.
            let state = node.state();
            let all = state.iter().flat_map(|state| &state.shards);
            shards = all.filter(|(_, shard)| shard.replicas.contains(&node.number)).map(|(id, _)| *id).collect();
        }
        for shard in shards {
            if !lead(&node, shard, deadline).await {
                let why = "ERR timed out before this node became the leader of all its shards; run 'kvorum cluster status' \
                     against each node for the cause";
                return late_error(protocol, why);
            }
        }
        late_ok()
    })))
}

/// Requests a leadership transfer to this node. Returns whether this node became the leader before the deadline.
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
