//! `CLUSTER STATUS`, of a cluster or of a standalone server.

use serde_json::{Value, json};

use crate::cluster::coordinator::status::status;
use crate::server::Server;
use crate::types::text::one_line;

impl Server {
    pub(in crate::server) async fn status(&self, as_json: bool) -> String {
        if let Some(node) = self.cluster.as_ref() {
            return status(node, as_json).await;
        }
        let (problems, backup) = (self.local_problems(), self.backups.get().map(|backups| backups.status()));
        if as_json {
            let status = json!({ "shards": self.shards_as_json(), "backup": backup.map(|it| it.to_json()) });
            return format!("{}\n", problems.added_to(status));
        }
        let lines = problems.lines().chain(backup.iter().flat_map(|it| it.summary_lines()));
        let lines = String::from_iter(lines.map(|line| format!("- {}\n", one_line(line))));
        format!("{}: a standalone server, without replicas\n{lines}", problems.verdict())
    }

    fn shards_as_json(&self) -> Value {
        let router = self.router();
        let shards = router.targets().iter().enumerate().filter_map(|(position, target)| {
            let (shard, (_, slots)) = (target.local()?, router.extent(position));
            let keys: u64 = self.databases().map(|db| shard.replica_keys_about(db).0).sum();
            Some(json!({ "shard": shard.id().0, "slots": slots, "keys": keys, "bytes": shard.bytes_about() }))
        });
        shards.collect()
    }
}
