//! The server's side of [conversion](crate::cluster::conversion) to a cluster. Client connections stay open.

use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, bail, ensure};
use tokio::runtime::{Handle, Runtime};

use crate::acl::Users;
use crate::cluster::conversion::Standalone;
use crate::cluster::metadata::records::NodeRecord;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::access::Access;
use crate::cluster::node::shard_factory::ShardFactory;
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::shared::users::note_included;
use crate::cluster::start::ClusterNodeOptions;
use crate::server::access::users::default_channels;
use crate::server::network::ports::listen_to_peers;
use crate::server::state::Server;
use crate::settings::{Setting, Settings};

const NEEDS_RESTART: &str = "the server was converted to a cluster node; restart it to complete the conversion";

/// Returns the process-wide runtime for raft and the bus. The first call starts it: a standalone server has none.
fn raft_threads(settings: &Settings) -> std::io::Result<Handle> {
    static THREADS: OnceLock<Runtime> = OnceLock::new();
    if let Some(threads) = THREADS.get() {
        return Ok(threads.handle().clone());
    }
    let threads = crate::raft::start_runtime(settings.raft_threads())?;
    Ok(THREADS.get_or_init(|| threads).handle().clone())
}

impl Server {
    /// Makes this server the only node of a new cluster, unless it already is the node in `record`. Not cancel-safe.
    pub(super) async fn convert(self: &Arc<Self>, record: NodeRecord, replicas: usize) -> anyhow::Result<()> {
        // The lock serializes conversions, and blocks ACL changes while the users are copied to the cluster's metadata.
        let _users_turn = self.acl.changing.lock().await;
        if let Some(node) = self.cluster.as_ref() {
            ensure!(node.name == record.name && node.state().is_some(), "this node is not a standalone server");
            // Sharing the users is the last fallible step, so it shows whether the earlier conversion completed.
            ensure!(self.acl.shared.get().is_some(), NEEDS_RESTART);
            return Ok(());
        }
        let settings = &self.settings;
        ensure!(
            settings.bool(Setting::Appendonly),
            "a cluster node must persist its Raft log and votes, but this server has 'appendonly no'; move its data \
             with 'kvorum export' and 'kvorum import'"
        );
        let imports_turn = self.import.running.try_lock();
        if imports_turn.is_err() || self.counters.import.is_held() {
            bail!("a live import is in progress or was interrupted; end it with REPLICAOF NO ONE");
        }
        ensure!(!self.log.is_disk_full(), "the disk is full");
        let (users, unset) = (self.acl.users(), Users::parse(b"", default_channels(settings), "")?);
        let users = Some(&*users).filter(|users| users.text() != unset.text());
        let options = ClusterNodeOptions {
            access: Access::load_for_conversion(settings, self.tls.of_nodes(), users.is_some())?,
            listener: listen_to_peers(settings, self.port)?,
            port: self.port,
            factory: self.factory(),
            raft: raft_threads(settings)?,
        };
        let metadata = Arc::clone(self.metadata().context("the metadata group is not open")?);
        let shards = self.router().shards().cloned().collect();
        let standalone = Standalone { data_dir: &self.data_dir, metadata, shards, users };
        let node = ClusterNode::convert(options, standalone, record, replicas).await?;
        self.serve_as(node).await.context(NEEDS_RESTART)
    }

    async fn serve_as(self: &Arc<Self>, node: Arc<ClusterNode>) -> anyhow::Result<()> {
        self.cluster.set(Arc::clone(&node));
        self.backups.get().inspect(|backups| backups.attach(&node));
        self.settings.enable_cluster();
        self.apply_settings();
        node.adopt_settings().await?;
        node.adopt_shards().await?;
        let declared = self.acl.stored.lock().declared.clone();
        note_included(&node, &declared)?;
        self.share_users()?;
        let subscriber: Arc<dyn Subscriber> = Arc::clone(self) as _;
        node.serve(Arc::downgrade(&subscriber));
        Ok(())
    }

    fn factory(&self) -> ShardFactory {
        ShardFactory {
            settings: Arc::clone(&self.settings),
            dir: self.data_dir.path().to_owned(),
            log: Arc::clone(&self.log),
            rules: Arc::clone(&self.rules),
            counters: Arc::clone(&self.counters),
            pubsub: Arc::clone(&self.pubsub),
        }
    }
}
