//! `kvorum cluster status` and `kvorum cluster jobs`: first whether a machine may be rebooted, then what is not well and
//! what is being done about it, then the tables. `sample` and `facts` gather, `problems` and `network` judge, `text` and `json`
//! only show.

mod facts;
mod json;
mod network;
mod problems;
mod sample;
mod text;

use serde_json::json;

use crate::cluster::node::ClusterNode;
use facts::Facts;

/// The state of the cluster, gathered from all nodes that answer.
pub async fn status(node: &ClusterNode, as_json: bool) -> String {
    match Facts::gather(node).await {
        Some(facts) if as_json => format!("{}\n", json::status(&facts, node)),
        Some(facts) => text::status(&facts),
        None => outside(node, as_json),
    }
}

/// The jobs that run, and the last that have ended.
pub async fn jobs(node: &ClusterNode, as_json: bool) -> String {
    match Facts::gather(node).await {
        Some(facts) if as_json => {
            format!("{}\n", json!({ "paused": facts.state.is_paused, "jobs": json::jobs(&facts) }))
        }
        Some(facts) => text::jobs(&facts),
        None => outside(node, as_json),
    }
}

/// The answer of a node that cannot speak for a cluster.
fn outside(node: &ClusterNode, as_json: bool) -> String {
    if as_json {
        let status = json!({ "node": node.name, "cluster": null, "removed": node.is_removed(), "healthy": false });
        return format!("{status}\n");
    }
    let what = match node.bus.cluster() {
        0 => "is not in a cluster yet",
        _ if node.is_removed() => "was removed from its cluster and can be stopped; until then it forwards commands",
        _ => "has no metadata yet",
    };
    let troubles = node.troubles().into_iter().map(|trouble| format!("this node reports a problem: {trouble}\n"));
    let waiting = node.why_not_caught_up().map(|why| format!("{why}\n"));
    format!("node {} {what}\n{}", node.name, troubles.chain(waiting).collect::<String>())
}
