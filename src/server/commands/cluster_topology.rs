//! `CLUSTER SLOTS`, `SHARDS`, `NODES`, `REPLICAS`, `INFO` and `MYSHARDID`: the cluster as Redis Cluster clients see it.
//!
//! [`Roles`] determines which nodes are primaries and replicas, and [`Topology`] has their addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::call::{Call, DONE, Executed};
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::roles::Roles;
use crate::command::error::SYNTAX;
use crate::ordered::{ColdSort, IntoTree, VecMap};
use crate::resp::Reply;
use crate::server::Server;
use crate::server::network::topology::{Address, EndpointType, Topology};
use crate::types::{NodeId, SLOT_COUNT, ShardId};

/// How often a delayed reply checks whether the member ports of the other nodes have become known.
const LISTINGS_POLL: Duration = Duration::from_millis(10);

/// The first and the last slot of a range.
type Range = (u16, u16);

/// This node's view of the cluster at one moment.
struct View {
    topology: Topology,
    /// All slots in order, with their shards.
    owners: Vec<(Range, ShardId)>,
    roles: Roles,
}

/// An entry of CLUSTER SHARDS.
struct Group {
    ranges: Vec<Range>,
    master: Option<NodeId>,
    nodes: Vec<(NodeId, Address)>,
    /// The number of log entries that this node has applied, summed over the group's shards.
    offset: u64,
}

impl View {
    fn of(server: &Server, is_tls: bool) -> Option<Self> {
        let topology = Topology::of(server, is_tls)?;
        let ranges = topology.state.owners.ranges();
        let owners: Vec<_> = ranges.iter().map(|range| ((range.start.0, range.end.0), range.shard)).collect();
        let owning: BTreeSet<ShardId> = ranges.iter().map(|range| range.shard).into_set();
        let roles = topology.node.roles(&topology.state, owning.into_iter());
        Some(Self { topology, owners, roles })
    }

    /// Returns the slot ranges in order, with their primaries. Adjacent ranges of one primary are merged.
    fn ranges(&self) -> Vec<(Range, NodeId)> {
        let mut ranges: Vec<(Range, NodeId)> = Vec::new();
        for &((first, last), shard) in &self.owners {
            let Some(primary) = self.roles.primary(shard) else { continue };
            match ranges.last_mut() {
                Some(((_, end), before)) if *before == primary && *end + 1 == first => *end = last,
                _ => ranges.push(((first, last), primary)),
            }
        }
        ranges
    }

    /// Returns the primary under which `node` is listed as a replica.
    fn followed(&self, node: NodeId) -> Option<NodeId> {
        self.roles.follows.get(&node).copied().filter(|_| self.topology.is_partitioned)
    }

    /// Returns the live nodes that CLUSTER SLOTS lists as replicas of `primary`. `listed` is true for the primaries
    /// that are already in the reply.
    ///
    /// If every port serves all keys, any node with copies of the shards qualifies. But some clients keep the role in
    /// which they first see a node, so a primary is never listed as a replica before its own first range.
    fn readers(&self, primary: NodeId, listed: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = if self.topology.is_partitioned {
            self.roles.replicas(primary).collect()
        } else {
            let copies = self.roles.copies.get(&primary).into_iter().flatten().copied();
            copies.filter(|node| listed(*node) || !self.roles.copies.contains_key(node)).collect()
        };
        nodes.retain(|node| !self.topology.node.is_down(*node));
        nodes
    }

    fn write_slots(&self, reply: &mut Reply<'_>) {
        let ranges = self.ranges();
        // List the same nodes for all ranges of a primary: clients keep one replica list, or one counter, per primary.
        let mut rows: VecMap<NodeId, Vec<Address>> = VecMap::new();
        reply.array(ranges.len());
        for ((first, last), primary) in ranges {
            if !rows.contains_key(&primary) {
                let nodes = std::iter::once(primary).chain(self.readers(primary, |node| rows.contains_key(&node)));
                rows.insert(primary, nodes.filter_map(|node| self.topology.address(node)).collect());
            }
            reply.array(2 + rows[&primary].len());
            reply.integer(first.into());
            reply.integer(last.into());
            rows[&primary].iter().for_each(|address| self.write_slots_node(reply, address));
        }
    }

    fn write_slots_node(&self, reply: &mut Reply<'_>, address: &Address) {
        reply.array(4);
        match self.topology.endpoint(address) {
            Some(host) => reply.bulk(host.as_bytes()),
            None => reply.null(),
        }
        reply.integer(address.port.into());
        reply.bulk(address.id.as_bytes());
        let others = [(EndpointType::Ip, "ip", &address.ip), (EndpointType::Hostname, "hostname", &address.hostname)];
        let others = others.iter().filter(|(kind, _, host)| *kind != self.topology.endpoint_type && !host.is_empty());
        reply.map(others.clone().count());
        for (_, field, host) in others {
            reply.bulk(field.as_bytes());
            reply.bulk(host.as_bytes());
        }
    }

    fn applied(&self, shard: ShardId) -> u64 {
        self.topology.node.shard(shard).map_or(0, |shard| shard.applied_index().0)
    }

    /// Returns a group for each shard that owns slots. Its nodes are listed with their main ports.
    fn raft_groups(&self) -> Vec<Group> {
        let mut ranges: VecMap<ShardId, Vec<Range>> = VecMap::new();
        self.owners.iter().for_each(|(range, shard)| ranges.entry(*shard).or_default().push(*range));
        let address = |node: &NodeId| Some((*node, self.topology.main_address(*node)?));
        let groups = self.roles.shards.iter().map(|(shard, placement)| Group {
            ranges: ranges.remove(shard).unwrap_or_default(),
            master: placement.leader,
            nodes: placement.replicas.iter().filter_map(address).collect(),
            offset: self.applied(*shard),
        });
        groups.collect()
    }

    /// Returns each master with its replicas. A node is in exactly one group, because clients index groups by master.
    fn groups(&self) -> Vec<Group> {
        let ranges = self.ranges();
        let address = |node: NodeId| Some((node, self.topology.address(node)?));
        let masters = self.topology.state.nodes.keys().copied().filter(|node| self.followed(*node).is_none());
        let group = |master: NodeId| {
            let shards = self.roles.shards.keys().filter(|shard| self.roles.primary(**shard) == Some(master));
            Group {
                ranges: ranges.iter().filter(|(_, primary)| *primary == master).map(|(range, _)| *range).collect(),
                master: Some(master),
                nodes: std::iter::once(master).chain(self.roles.replicas(master)).filter_map(address).collect(),
                offset: shards.map(|shard| self.applied(*shard)).sum(),
            }
        };
        let mut groups: Vec<Group> = masters.map(group).collect();
        groups.cold_sort_by_key(|group| group.ranges.first().map_or(SLOT_COUNT, |range| range.0));
        groups
    }

    fn write_group(&self, reply: &mut Reply<'_>, group: &Group) {
        reply.map(2);
        reply.bulk(b"slots");
        reply.array(2 * group.ranges.len());
        group.ranges.iter().flat_map(|&(first, last)| [first, last]).for_each(|slot| reply.integer(slot.into()));
        reply.bulk(b"nodes");
        reply.array(group.nodes.len());
        for (node, address) in &group.nodes {
            let ports = [("port", address.plain_port), ("tls-port", address.tls_port)];
            let ports: Vec<_> = ports.into_iter().filter_map(|(field, port)| Some((field, port?))).collect();
            let mut texts =
                vec![("ip", address.ip.as_str()), ("endpoint", self.topology.endpoint(address).unwrap_or(""))];
            texts.extend((!address.hostname.is_empty()).then_some(("hostname", address.hostname.as_str())));
            texts.push(("role", if group.master == Some(*node) { "master" } else { "replica" }));
            reply.map(3 + ports.len() + texts.len());
            reply.bulk(b"id");
            reply.bulk(address.id.as_bytes());
            for (field, port) in ports {
                reply.bulk(field.as_bytes());
                reply.integer(port.into());
            }
            texts.iter().flat_map(|&(field, text)| [field, text]).for_each(|text| reply.bulk(text.as_bytes()));
            reply.bulk(b"replication-offset");
            reply.integer(i64::try_from(group.offset).unwrap_or(i64::MAX));
            reply.bulk(b"health");
            reply.bulk(if self.topology.node.is_down(*node) { "fail" } else { "online" }.as_bytes());
        }
    }

    /// Returns a node's CLUSTER NODES line, without the newline.
    fn line(&self, number: NodeId, ranges: &[(Range, NodeId)]) -> Option<String> {
        let Topology { node, state, .. } = &self.topology;
        let Address { id, ip, hostname, port, bus_port, .. } = self.topology.address(number)?;
        let hostname = if hostname.is_empty() { hostname } else { format!(",{hostname}") };
        let primary = self.followed(number).and_then(|primary| state.nodes.get(&primary));
        let (role, primary) = primary.map_or(("master", "-"), |record| ("slave", record.name.as_str()));
        let (myself, is_down) = (if number == node.number { "myself," } else { "" }, node.is_down(number));
        let fail = if is_down { ",fail" } else { "" };
        let link = if node.is_connected(number) && !is_down { "connected" } else { "disconnected" };
        let pong = if is_down { node.last_heard_ms(number).unwrap_or(0) } else { clock::now().0 };
        let epoch = state.epoch;
        let mut line =
            format!("{id} {ip}:{port}@{bus_port}{hostname} {myself}{role}{fail} {primary} 0 {pong} {epoch} {link}");
        for ((first, last), _) in ranges.iter().filter(|(_, primary)| *primary == number) {
            line += &if first == last { format!(" {first}") } else { format!(" {first}-{last}") };
        }
        Some(line)
    }
}

/// Calls `write` once no live node's member port is still awaited. The view is `None` until this node is in a cluster.
fn answer(call: &mut Call<'_>, write: impl FnOnce(Option<View>, &mut Reply<'_>) + Send + 'static) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let is_tls = server.is_tls_client(&call.session.client);
    let is_incomplete = move |server: &Server| Topology::of(server, is_tls).is_some_and(|it| it.is_incomplete());
    if !is_incomplete(&server) {
        write(View::of(&server, is_tls), &mut call.reply());
        return DONE;
    }
    Ok(Some(Box::pin(async move {
        while is_incomplete(&server) {
            tokio::time::sleep(LISTINGS_POLL).await;
        }
        let mut bytes = Vec::new();
        write(View::of(&server, is_tls), &mut Reply::new(&mut bytes, protocol));
        bytes.into()
    })))
}

fn view(call: &Call<'_>) -> Option<View> {
    View::of(call.server, call.server.is_tls_client(&call.session.client))
}

pub(super) fn slots(call: &mut Call<'_>) -> Executed {
    answer(call, |view, reply| match view {
        Some(view) => view.write_slots(reply),
        None => reply.array(0),
    })
}

/// `CLUSTER SHARDS [RAFT]`
pub(super) fn shards(call: &mut Call<'_>) -> Executed {
    let wants_raft = call.is_word(2, "RAFT");
    if call.args.len() > 2 + usize::from(wants_raft) {
        return Err(SYNTAX);
    }
    let write = move |view: Option<View>, reply: &mut Reply<'_>| {
        let Some(view) = view else { return reply.array(0) };
        let groups = if wants_raft || !view.topology.is_partitioned { view.raft_groups() } else { view.groups() };
        reply.array(groups.len());
        groups.iter().for_each(|group| view.write_group(reply, group));
    };
    if !wants_raft {
        return answer(call, write);
    }
    write(view(call), &mut call.reply());
    DONE
}

pub(super) fn nodes(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let client = &call.session.client;
    let (port, number) = (client.local.port(), client.commands.load(Relaxed));
    let topology = Topology::of(call.server, call.server.is_tls_client(client));
    if topology.is_some_and(|topology| topology.uses_member_ports) {
        call.session.kind.note_nodes(number);
    }
    let alone = format!("{} :{port}@{} myself,master - 0 0 0 connected\n", node.name, node.bus_port);
    answer(call, |view, reply| {
        let text = view.map_or(alone, |view| {
            let ranges = view.ranges();
            view.topology.state.nodes.keys().filter_map(|node| view.line(*node, &ranges)).map(|it| it + "\n").collect()
        });
        reply.verbatim("txt", text.as_bytes());
    })
}

/// `CLUSTER REPLICAS node-id`
pub(super) fn replicas(call: &mut Call<'_>, primary: NodeId) -> Executed {
    answer(call, move |view, reply| {
        let Some(view) = view else { return reply.array(0) };
        let nodes = view.roles.replicas(primary).filter(|node| view.followed(*node).is_some());
        let lines: Vec<String> = nodes.filter_map(|node| view.line(node, &[])).collect();
        reply.array(lines.len());
        lines.iter().for_each(|line| reply.bulk(line.as_bytes()));
    })
}

pub(super) fn info(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let view = view(call);
    let (assigned, led, known, size, epoch) = view.as_ref().map_or((0, 0, 1, 0, 0), |view| {
        let slots = |((first, last), _): &(Range, ShardId)| u32::from(last - first) + 1;
        let is_led = |shard: &ShardId| view.roles.shards.get(shard).is_some_and(|it| it.leader.is_some());
        let assigned: u32 = view.owners.iter().map(slots).sum();
        let led: u32 = view.owners.iter().filter(|(_, shard)| is_led(shard)).map(slots).sum();
        (assigned, led, view.topology.state.nodes.len(), view.roles.shards.len(), view.topology.state.epoch)
    });
    let state = if assigned == u32::from(SLOT_COUNT) && led == assigned { "ok" } else { "fail" };
    // `cluster_my_epoch` must change when the node gains a shard, so that a client restarts its scan of the node.
    let terms: u64 = node.shards.all().iter().map(|shard| shard.leadership().borrow().term).sum();
    let uses_member_ports = view.is_some_and(|view| view.topology.uses_member_ports);
    let peers = node.bus.peers();
    let sent: u64 = peers.iter().map(|peer| peer.frames_out).sum();
    let received: u64 = peers.iter().map(|peer| peer.frames_in).sum();
    let fields: [(&str, String); 15] = [
        ("cluster_state", state.to_owned()),
        ("cluster_slots_assigned", assigned.to_string()),
        ("cluster_slots_ok", led.to_string()),
        ("cluster_slots_pfail", "0".to_owned()),
        ("cluster_slots_fail", (assigned - led).to_string()),
        ("cluster_known_nodes", known.to_string()),
        ("cluster_size", size.to_string()),
        ("cluster_current_epoch", epoch.to_string()),
        ("cluster_my_epoch", (epoch + terms).to_string()),
        ("cluster_stats_messages_sent", sent.to_string()),
        ("cluster_stats_messages_received", received.to_string()),
        ("total_cluster_links_buffer_limit_exceeded", "0".to_owned()),
        ("cluster_bus_bytes_sent", peers.iter().map(|peer| peer.bytes_out).sum::<u64>().to_string()),
        ("cluster_bus_bytes_received", peers.iter().map(|peer| peer.bytes_in).sum::<u64>().to_string()),
        ("cluster_member_ports", u8::from(uses_member_ports).to_string()),
    ];
    let text: String = fields.iter().map(|(name, value)| format!("{name}:{value}\r\n")).collect();
    call.text(&text)
}

pub(super) fn my_shard(call: &mut Call<'_>, node: &ClusterNode) -> Executed {
    let name = view(call).and_then(|View { topology, roles, .. }| {
        let primary = roles.follows.get(&node.number).copied().unwrap_or(node.number);
        let led = roles.shards.keys().find(|shard| roles.primary(**shard) == Some(primary));
        let kept = || topology.state.shards.values().find(|record| record.replicas.contains(&node.number));
        led.and_then(|shard| topology.state.shards.get(shard)).or_else(kept).map(|record| record.name.clone())
    });
    call.reply().bulk(name.unwrap_or_else(|| "0".repeat(40)).as_bytes());
    DONE
}
