//! The member ports: a node's second client ports, to which CLUSTER SLOTS sends Redis Cluster clients.
//!
//! For DBSIZE or SCAN, a non-cluster client expects all keys from its node, while a cluster client adds up the replies
//! of all nodes. Their requests are the same, so only the port can tell them apart. The member ports are open only
//! while the cluster is set to use them, so upgrading a cluster opens no new port.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::listeners::listen_at;
use super::loading::LoadingGate;
use crate::cluster::legacy;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::listings::MemberPorts;
use crate::runtime;
use crate::server::Server;
use crate::server::connection::accept::accept_forever;
use crate::settings::{Setting, Settings};

/// The default distance of a member port from its client port.
const OFFSET: u16 = 20_000;
const ROUND: Duration = Duration::from_millis(200);

const COUNTS_ARE_WRONG: &str = "cluster clients use the main ports, and so count and scan each key once per node";

/// Fails if a configured member port is in use.
pub(in crate::server) fn check(settings: &Settings) -> anyhow::Result<()> {
    let mut held = Vec::new();
    for setting in [Setting::ClusterMemberPort, Setting::ClusterMemberTlsPort] {
        if let Some(port) = settings.port(setting).filter(|_| settings.bool(Setting::ClusterEnabled)) {
            held.extend(listen_at(settings, port, setting.spec().name)?);
        }
    }
    Ok(())
}

/// Opens the member port that corresponds to a client port.
fn listen(settings: &Settings, setting: Setting, client_port: u16) -> anyhow::Result<(u16, Vec<TcpListener>)> {
    let name = setting.spec().name;
    let usual = client_port.checked_add(OFFSET).unwrap_or_else(|| client_port - OFFSET);
    let listeners = match settings.port(setting) {
        Some(port) => listen_at(settings, port, name)?,
        None => listen_at(settings, usual, name).or_else(|error| {
            tracing::warn!("{error:#}; using a free port instead, which a firewall may block");
            listen_at(settings, 0, name)
        })?,
    };
    Ok((listeners[0].local_addr()?.port(), listeners))
}

/// The open member ports. Dropping this closes them.
struct Open {
    ports: MemberPorts,
    accepting: Vec<JoinHandle<()>>,
}

impl Open {
    fn new(server: &Server, node: &ClusterNode, entrance: &LoadingGate) -> anyhow::Result<Self> {
        let open = |setting, port: Option<u16>| port.map(|port| listen(&server.settings, setting, port)).transpose();
        let plain_port = Some(server.port).filter(|port| server.tls.port() != Some(*port));
        let (plain, plain_listeners) = open(Setting::ClusterMemberPort, plain_port)?.unzip();
        let (tls, tls_listeners) = open(Setting::ClusterMemberTlsPort, server.tls.port())?.unzip();
        let ports = MemberPorts { plain, tls };
        node.listings.set_bound(ports);
        let mut accepting = Vec::new();
        for (listeners, tls) in [(plain_listeners, None), (tls_listeners, Some(Arc::clone(&server.tls)))] {
            let accept = |listener| runtime::spawn(accept_forever(entrance.clone(), listener, tls.clone()));
            accepting.extend(listeners.into_iter().flatten().map(accept));
        }
        tracing::info!(port = plain, tls_port = tls, "listening for cluster clients");
        Ok(Self { ports, accepting })
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.accepting.iter().for_each(JoinHandle::abort);
    }
}

/// Opens and closes the member ports according to the cluster's settings, and announces them to the other nodes.
pub(in crate::server) async fn serve(server: Arc<Server>, entrance: LoadingGate) {
    let (mut open, mut last_problem, mut is_first) = (None::<Open>, None, true);
    loop {
        if let Some((node, state)) = server.cluster.as_ref().and_then(|node| Some((node, node.state()?))) {
            let mut problem = None;
            // The first round can precede the controller's, and must not open a port that the cluster has closed. The
            // controller reports a setting that this node rejects.
            if std::mem::take(&mut is_first) {
                drop(node.apply_cluster_settings(&*server));
            }
            if !server.settings.bool(Setting::ClusterUseMemberPorts) {
                open = None;
                if legacy::settings::kept_value(&state, &server.settings, Setting::ClusterUseMemberPorts).is_some() {
                    let remedy = "allow the member ports in the firewall, and set 'cluster-use-member-ports yes'";
                    problem = Some(remedy.to_owned());
                }
            } else if open.is_none() {
                match Open::new(&server, node, &entrance) {
                    Ok(opened) => open = Some(opened),
                    Err(error) => problem = Some(format!("{error:#}")),
                }
            }
            if let Some(setting) = node.list_itself(&state, open.as_ref().map(|open| open.ports).unwrap_or_default()) {
                problem = Some(format!("this node is behind NAT or a port mapping; set {}", setting.spec().name));
            }
            problem = problem.filter(|_| server.settings.word(Setting::ClusterRouting) == "proxy");
            if let Some(problem) = problem.as_ref().filter(|_| problem != last_problem) {
                tracing::warn!("{COUNTS_ARE_WRONG}: {problem}");
            }
            last_problem = problem;
        }
        tokio::time::sleep(ROUND).await;
    }
}
