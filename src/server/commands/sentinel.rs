//! `SENTINEL`: the subcommands that clients use to find their master. Every node acts as a sentinel, and
//! [`crate::server::network::sentinel`] chooses the master.
//!
//! No replicas are listed, because clients verify a replica with ROLE, and nodes normally reply `master`.

use std::sync::atomic::Ordering::Relaxed;

use super::call::{Call, DONE, Executed};
use crate::command::CommandError;
use crate::resp::Reply;
use crate::server::network::sentinel::master;
use crate::server::network::topology::Topology;
use crate::server::replies::NO_CLUSTER;
use crate::settings::Setting;

const NO_MASTER: CommandError =
    CommandError::Static("CLUSTERDOWN this node knows of no leader; ask another node, or try again");

type Fields = Vec<(&'static str, String)>;

struct Instance {
    id: String,
    host: String,
    port: u16,
    is_down: bool,
}

impl Instance {
    fn fields(&self, name: String, role: &str, is_down: bool) -> Fields {
        let flags = if is_down { format!("s_down,{role},disconnected") } else { role.to_owned() };
        let (ip, port, id) = (self.host.clone(), self.port.to_string(), self.id.clone());
        vec![("name", name), ("ip", ip), ("port", port), ("runid", id), ("flags", flags)]
    }
}

/// All nodes. `own` and `master` are indexes into `all`.
struct Instances {
    all: Vec<Instance>,
    own: Option<usize>,
    master: Option<usize>,
    epoch: u64,
    down_after_ms: u64,
}

impl Instances {
    fn of(call: &Call<'_>) -> Result<Self, CommandError> {
        let (server, client) = (call.server, &call.session.client);
        let (is_tls, down_after_ms) = (server.is_tls_client(client), server.settings.unsigned(Setting::NodeTimeout));
        if server.cluster.is_none() {
            return Ok(Self {
                all: vec![standalone(call, is_tls)],
                own: Some(0),
                master: Some(0),
                epoch: 0,
                down_after_ms,
            });
        }
        let topology = Topology::of(server, is_tls).ok_or(NO_CLUSTER)?;
        let (node, state) = (&topology.node, &topology.state);
        let instance = |number: &_| {
            let address = topology.main_address(*number).unwrap_or_default();
            let host = topology.host(&address).to_owned();
            Instance { id: address.id, host, port: address.port, is_down: node.is_down(*number) }
        };
        let position = |number| state.nodes.keys().position(|other| *other == number);
        Ok(Self {
            all: state.nodes.keys().map(instance).collect(),
            own: position(node.number),
            master: master(server, node).and_then(position),
            epoch: state.epoch,
            down_after_ms,
        })
    }

    /// Returns the index of the master. While there is none, this node is shown in its place and flagged as down.
    fn shown_master(&self) -> usize {
        self.master.or(self.own).unwrap_or(0)
    }

    fn quorum(&self) -> usize {
        self.all.len() / 2 + 1
    }

    fn except(&self, position: Option<usize>) -> impl Iterator<Item = &Instance> {
        self.all.iter().enumerate().filter(move |(at, _)| Some(*at) != position).map(|(_, instance)| instance)
    }

    fn describe_master(&self, name: &str) -> Fields {
        let master = &self.all[self.shown_master()];
        let mut fields = master.fields(name.to_owned(), "master", self.master.is_none() || master.is_down);
        fields.extend([
            ("down-after-milliseconds", self.down_after_ms.to_string()),
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.epoch.to_string()),
            ("num-slaves", "0".to_owned()),
            ("num-other-sentinels", self.except(self.own).count().to_string()),
            ("quorum", self.quorum().to_string()),
        ]);
        fields
    }
}

/// Describes a standalone server by its announced address, or else by the address that the client connected to.
fn standalone(call: &Call<'_>, is_tls: bool) -> Instance {
    let (settings, local) = (&call.server.settings, call.session.client.local);
    let announced = |setting| settings.string(setting).split_whitespace().next().map(str::to_owned);
    let prefers_name = settings.word(Setting::ClusterPreferredEndpointType) == "hostname";
    let host = announced(Setting::ClusterAnnounceHostname).filter(|_| prefers_name);
    let host = host.or_else(|| announced(Setting::ClusterAnnounceIp));
    let port = settings.port(if is_tls { Setting::ClusterAnnounceTlsPort } else { Setting::ClusterAnnouncePort });
    Instance {
        id: call.server.run_id.clone(),
        host: host.unwrap_or_else(|| local.ip().to_canonical().to_string()),
        port: port.unwrap_or(local.port()),
        is_down: false,
    }
}

pub(super) fn sentinel(call: &mut Call<'_>) -> Executed {
    let subcommand = call.subcommand();
    if subcommand == "HELP" {
        return call.help("SENTINEL");
    }
    call.server.has_sentinel_clients.store(true, Relaxed);
    let (nodes, names) = (Instances::of(call)?, call.server.settings.string(Setting::SentinelMasterName));
    let name = call.args.get(2).and_then(|asked| names.split_whitespace().find(|name| name.as_bytes() == *asked));
    let own_id = call.server.cluster.as_ref().map_or(&call.server.run_id, |node| &node.name).clone();
    let reply = &mut call.reply();
    match (subcommand.as_str(), name) {
        ("MYID", _) => reply.bulk(own_id.as_bytes()),
        ("MASTERS" | "PRIMARIES", _) => write_all(reply, names.split_whitespace().map(|it| nodes.describe_master(it))),
        ("GET-MASTER-ADDR-BY-NAME" | "GET-PRIMARY-ADDR-BY-NAME", None) => reply.null_array(),
        ("GET-MASTER-ADDR-BY-NAME" | "GET-PRIMARY-ADDR-BY-NAME", Some(_)) => {
            let master = &nodes.all[nodes.master.ok_or(NO_MASTER)?];
            reply.strings(&[master.host.as_bytes(), master.port.to_string().as_bytes()]);
        }
        (_, None) => return Err(CommandError::Static("ERR No such master with that name")),
        ("MASTER" | "PRIMARY", Some(name)) => write(reply, &nodes.describe_master(name)),
        ("REPLICAS" | "SLAVES", _) => reply.array(0),
        ("SENTINELS", _) => {
            write_all(reply, nodes.except(nodes.own).map(|it| it.fields(it.id.clone(), "sentinel", it.is_down)));
        }
        ("CKQUORUM", _) => {
            let usable = nodes.all.iter().filter(|node| !node.is_down).count();
            if usable < nodes.quorum() {
                return Err(CommandError::Text(format!("NOQUORUM {usable} usable Sentinels. A majority is down")));
            }
            reply.simple(&format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached"));
        }
        _ => return Err(CommandError::Static("ERR unknown SENTINEL subcommand")),
    }
    DONE
}

fn write(reply: &mut Reply<'_>, fields: &Fields) {
    reply.map(fields.len());
    for (field, value) in fields {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
}

fn write_all(reply: &mut Reply<'_>, all: impl Iterator<Item = Fields>) {
    let all: Vec<Fields> = all.collect();
    reply.array(all.len());
    all.iter().for_each(|fields| write(reply, fields));
}
