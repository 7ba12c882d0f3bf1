//! Starts a cluster node in two phases: first the bus and the metadata, then, once the server is ready, the services
//! and tasks.
//!
//! Most bus services and long-running tasks start here. This file may therefore import every other module of `cluster`.
//! Of those modules, only `conversion` imports it.

use std::sync::{Arc, Weak};

use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::bus::{Bus, BusOptions};
use crate::cluster::controller::{membership, recovery, surplus};
use crate::cluster::coordinator::{balancing, join};
use crate::cluster::health::observer;
use crate::cluster::metadata::state::node_number;
use crate::cluster::metadata::{METADATA_GROUP, MetadataError};
use crate::cluster::node::access::Access;
use crate::cluster::node::shard_factory::ShardFactory;
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::node::{ClusterNode, addresses, ask, reports};
use crate::cluster::relay::{evictor, invalidations, publishing, scripts, subscriptions};
use crate::cluster::shared::{catch_up, clocks};
use crate::cluster::{controller, coordinator};
use crate::datadir::{self, DataDir};
use crate::raft::rebuild;
use crate::runtime::{self, spawn_on};
use crate::types::NodeId;

pub struct ClusterNodeOptions {
    pub(crate) listener: TcpListener,
    pub(crate) port: u16,
    /// The TLS configuration and secrets that authenticate other nodes.
    pub(crate) access: Access,
    pub(crate) factory: ShardFactory,
    /// The runtime for the bus and the raft groups.
    pub(crate) raft: Handle,
}

impl ClusterNode {
    /// Starts the bus, and opens the metadata if the node is already a cluster member.
    pub async fn start(options: ClusterNodeOptions, data_dir: &DataDir) -> anyhow::Result<Arc<Self>> {
        let cluster = data_dir.cluster_id()?;
        let node = Self::with_bus(options, data_dir.node_id().to_owned(), cluster)?;
        let number = node.number;
        if cluster.is_some() {
            surplus::find_stored(&node)?;
            node.controller.note_adopted(data_dir.is_newly_adopted(!node.factory.stored()?.is_empty())?);
            let peers = data_dir.peers()?;
            node.place(peers.iter().cloned());
            node.peers.set_saved(peers.clone());
            let peers: Vec<NodeId> = peers.into_iter().map(|(peer, _)| peer).filter(|peer| *peer != number).collect();
            let is_restored = crate::cluster::restore::check_at_start(&node).await?;
            let is_known = !is_restored && (peers.is_empty() || rebuild::is_known(&node.log, METADATA_GROUP));
            match if is_known { node.open_metadata().await } else { Ok(()) } {
                Ok(()) if is_known => {}
                Err(MetadataError::Open(error)) if peers.is_empty() || !error.is_damage() => return Err(error.into()),
                Err(error @ MetadataError::Raft(_)) => return Err(error.into()),
                // Recover the metadata from the other nodes, in the background.
                Ok(()) | Err(_) => drop(runtime::spawn(recovery::open_metadata(Arc::clone(&node)))),
            }
        }
        Ok(node)
    }

    /// Creates a node with a running bus, without opening the metadata or any shard.
    pub(super) fn with_bus(
        options: ClusterNodeOptions,
        name: String,
        cluster: Option<u128>,
    ) -> anyhow::Result<Arc<Self>> {
        let ClusterNodeOptions { listener, port, access: Access { tls, secrets }, factory, raft } = options;
        let number = node_number(&name)
            .ok_or_else(|| anyhow::anyhow!("cannot derive a node number from the node name {name}"))?;
        let bus = {
            // A socket or task is bound to the runtime in which it is created.
            let listener = listener.into_std()?;
            let _in_raft = raft.enter();
            let listener = TcpListener::from_std(listener)?.into();
            let may_be_outdated = cluster.is_none() || datadir::has_marker(&factory.dir, datadir::UPGRADING);
            let cluster = cluster.unwrap_or(0);
            Bus::start(BusOptions { node: number, listener, cluster, tls, secrets, may_be_outdated })?
        };
        Ok(Arc::new(Self::new(name, number, port, bus, factory)))
    }

    /// Starts serving other nodes and following the metadata. `server` is notified of changes.
    pub fn serve(self: &Arc<Self>, server: Weak<dyn Subscriber>) {
        self.server.get_or_init(|| server.clone());
        crate::cluster::restore::serve(self);
        join::serve(self);
        super::forwarding::serve(self);
        super::participants::serve(self);
        evictor::serve(self);
        subscriptions::serve(self);
        publishing::serve(self);
        invalidations::serve(self);
        crate::cluster::relay::replication::serve(self);
        ask::serve(self);
        scripts::serve(self);
        crate::cluster::relay::awaited::serve(self);
        catch_up::serve(self, server.clone());
        crate::cluster::legacy::encodings::serve(self);
        crate::cluster::shared::fingerprints::serve(self);
        crate::cluster::relay::pauses::serve(self, server.clone());
        crate::cluster::relay::clients::serve(self, server.clone());
        addresses::serve(self);
        membership::serve(self);
        crate::cluster::migration::serve(self);
        crate::cluster::backup::serve(self);
        reports::serve(self);
        balancing::serve(self);
        crate::cluster::scrub::serve(self);
        crate::cluster::coordinator::census::serve(self);
        clocks::follow(self);
        crate::cluster::health::full_disks::start(self);
        observer::serve(self);
        crate::cluster::health::probes::start(self);
        crate::cluster::controller::removed::start(self);
        runtime::spawn(crate::cluster::controller::step_down::step_down_forever(Arc::downgrade(self)));
        runtime::spawn(crate::cluster::shared::settings::confirm(Arc::downgrade(self), server.clone()));
        spawn_on(self.bus.runtime(), observer::watch(Arc::downgrade(self)));
        runtime::spawn(addresses::announce_forever(Arc::downgrade(self)));
        runtime::spawn(coordinator::coordinate_forever(Arc::downgrade(self)));
        runtime::spawn(balancing::balance_forever(Arc::downgrade(self)));
        coordinator::forming::start(self);
        runtime::spawn(controller::follow(server, Arc::clone(self)));
    }
}
