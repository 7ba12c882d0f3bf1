//! `kvorum cluster status` and `kvorum cluster jobs`.
//!
//! The status first says whether a machine may be rebooted, then lists the problems and what is being done about them,
//! then shows the tables. `sample` and `facts` collect the data, `problems` and `network` diagnose, and `text` and
//! `json` only format. `stopping` decides from the same data whether this node may stop.

mod facts;
mod json;
mod network;
mod problems;
mod sample;
mod stopping;
mod text;

use serde_json::json;

use crate::cluster::node::ClusterNode;
use crate::stats::problems::{Code, Problems};
use crate::types::text::one_line;
use facts::Facts;
pub(crate) use problems::restoring;
pub(crate) use stopping::prepare_stop;

pub(crate) async fn status(node: &ClusterNode, as_json: bool) -> String {
    match Facts::gather(node).await {
        Some(facts) if as_json => format!("{}\n", json::status(&facts, node)),
        Some(facts) => text::status(&facts),
        None => outside(node, as_json),
    }
}

pub(crate) async fn jobs(node: &ClusterNode, as_json: bool) -> String {
    match Facts::gather(node).await {
        Some(facts) if as_json => {
            format!("{}\n", json!({ "paused": facts.state.is_paused, "jobs": json::jobs(&facts) }))
        }
        Some(facts) => text::jobs(&facts),
        None => outside(node, as_json),
    }
}

pub(crate) async fn problems(node: &ClusterNode) -> Problems {
    Facts::gather(node).await.map_or_else(|| problems_outside(node), |facts| problems::of(&facts))
}

fn outside(node: &ClusterNode, as_json: bool) -> String {
    let problems = problems_outside(node);
    if as_json {
        let status = json!({ "node": node.name, "cluster": null, "removed": node.is_removed() });
        return format!("{}\n", problems.added_to(status));
    }
    problems.lines().map(|line| format!("{}\n", one_line(line))).collect()
}

fn problems_outside(node: &ClusterNode) -> Problems {
    let what = match node.bus.cluster() {
        0 => "is not in a cluster yet; use 'kvorum cluster create' or 'kvorum cluster add-node'",
        _ if node.is_removed() => "was removed from its cluster and can be stopped; until then it forwards commands",
        _ => "has no metadata yet; start the other nodes, or see its log",
    };
    let waiting = [format!("node {} {what}", node.name)].into_iter().chain(node.why_not_caught_up());
    let own = node
        .own_problems()
        .into_iter()
        .map(|it| it.code.with(format_args!("this node reports a problem: {}", it.text)));
    waiting.map(|text| Code::NotReady.with(text)).chain(own).collect()
}
