//! `kvorum cluster recover`: empty nodes take over the identities of lost ones, so that every group has a majority
//! again. All nodes then accept the loss of the writes that only the lost nodes had. Each step is safe to repeat.

use std::fmt::Write;
use std::io::ErrorKind;
use std::time::Duration;

use serde_json::Value;

use super::{ANSWER_TIMEOUT, ClusterOptions, Described, REDRAW, describe_all};
use crate::cli::connection::AdminError;
use crate::cli::terminal::print_error;
use crate::cli::{EXIT_ERROR, EXIT_OK, EXIT_UNHEALTHY};
use crate::clock;
use crate::ordered::IntoTree;

/// Timeout for each of two steps: the new nodes restarting, and the shards electing leaders.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for probing a node that is presumed lost.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn word(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn has_all_leaders(status: &Value) -> bool {
    items(&status["nodes"]).any(|node| node["metadata_leader"] == true)
        && items(&status["shards"]).all(|shard| !shard["leader"].is_null())
}

/// Pairs each new node with the member that it replaces, or returns the reason why the cluster cannot be recovered this
/// way.
fn plan<'p>(status: &'p Value, newcomers: &'p [Described<'p>]) -> Result<Vec<(&'p Described<'p>, &'p Value)>, String> {
    if status["cluster"].is_null() {
        return Err("it has no metadata; pass another surviving node with --node, or see \"A lost majority\" in docs/operate/recovery.md".to_owned());
    }
    let is_named = |node: &Value| newcomers.iter().any(|new| node["id"] == new.record[0]);
    let (mut lost, survivors): (Vec<_>, Vec<_>) =
        items(&status["nodes"]).partition(|node| node["up"] != true || is_named(node));
    let survives =
        |replica: &Value| replica["closed"] != true && survivors.iter().any(|node| node["id"] == replica["node"]);
    if let Some(shard) = items(&status["shards"]).find(|shard| !items(&shard["replicas"]).any(survives)) {
        return Err(format!(
            "no surviving node has an open replica of shard {}; restore a backup into a new cluster",
            shard["shard"]
        ));
    }
    if !survivors.iter().any(|node| node["metadata_voter"] == true) {
        return Err("no voter of the metadata has survived; restore a backup into a new cluster".to_owned());
    }
    if lost.len() != newcomers.len() {
        let addresses: Vec<String> = lost.iter().map(|node| word(&node["address"])).collect();
        return Err(format!("pass one empty node for each lost node: {}", addresses.join(", ")));
    }
    for new in newcomers {
        if new.cluster.as_ref().map_or(new.began_standalone(), |cluster| status["cluster"] != *cluster) {
            return Err(format!("start {} with 'cluster-enabled yes' and an empty data directory", new.address));
        }
        if newcomers.iter().filter(|other| other.record[0] == new.record[0]).count() > 1 {
            return Err(format!("the node at {} is listed twice", new.address));
        }
    }
    let preferences: [fn(&Described<'_>, &Value) -> bool; 4] = [
        |new, old| old["id"] == new.record[0],
        |new, old| old["address"] == new.address,
        |new, old| old["zone"] == new.zone,
        |_, _| true,
    ];
    let (mut unpaired, mut pairs) = (Vec::from_iter(newcomers), Vec::new());
    for fits in preferences {
        unpaired.retain(|&new| {
            let position = lost.iter().position(|old| fits(new, old));
            pairs.extend(position.map(|position| (new, lost.remove(position))));
            position.is_none()
        });
    }
    Ok(pairs)
}

impl ClusterOptions {
    pub(super) fn recover(
        &self,
        addresses: &[String],
        accepts_loss: bool,
        force: bool,
    ) -> Result<(String, u8), AdminError> {
        let refused = |message: String| AdminError::Refused { address: self.node.clone(), message };
        let (status, newcomers) = (self.status()?, describe_all(addresses, &self.credentials)?);
        if has_all_leaders(&status) {
            if newcomers.iter().all(|new| status["cluster"].as_str() == new.cluster.as_deref()) {
                return Ok((self.show("STATUS", false)?, EXIT_OK));
            }
            return Err(refused("no majority is lost; replace a dead node with 'kvorum cluster replace'".to_owned()));
        }
        if let Some(why) = items(&status["nodes"]).find_map(|node| self.sign_of_life(node, &newcomers, force)) {
            let advice =
                if force { "" } else { ". If it is an unrelated server that has taken the address, add --force" };
            return Err(refused(format!(
                "{why}. A recovery would make two clusters that both accept writes. Restore the connection between the \
                 nodes, or stop that process for good{advice}"
            )));
        }
        let (pairs, mut text) = (plan(&status, &newcomers).map_err(refused)?, String::new());
        for (new, old) in &pairs {
            writeln!(text, "{} takes the place of {}", new.address, word(&old["address"])).expect("it is a string");
        }
        if !accepts_loss {
            text += "Nothing was changed. Writes that only the lost nodes had would be lost. If those nodes will never \
                     run again, repeat this with --accept-data-loss.\n";
            return Ok((text, EXIT_ERROR));
        }
        print_error(&text);
        let record = |node: &Value| match pairs.iter().find(|(_, old)| *old == node) {
            Some((Described { record: [_, host, port, bus_port], .. }, _)) => {
                [word(&node["id"]), host.clone(), port.clone(), bus_port.clone()]
            }
            None => ["id", "host", "port", "bus_port"].map(|field| word(&node[field])),
        };
        let members: Vec<String> = items(&status["nodes"]).flat_map(record).collect();
        for (new, old) in pairs.iter().filter(|(new, _)| new.cluster.is_none()) {
            let head = ["ADOPT".to_owned(), word(&status["cluster"]), word(&old["id"])];
            self.at(new.address)
                .call(&Vec::from_iter(head.iter().chain(&members).map(String::as_str)), ANSWER_TIMEOUT)?;
        }
        let field = if self.credentials.uses_tls { "tls_address" } else { "plain_address" };
        let survivors = items(&status["nodes"])
            .filter(|node| pairs.iter().all(|(_, old)| old != node) && node["id"] != status["node"]);
        let others = survivors.filter_map(|node| node[field].as_str().or(node["address"].as_str()));
        let all: Vec<Self> =
            others.chain(addresses.iter().chain([&self.node]).map(String::as_str)).map(|it| self.at(it)).collect();
        print_error(
            "waiting for the new nodes; they need the cluster's secret, and cluster-announce-ip if the lost ones were \
             known by host name\n",
        );
        // Wait for all nodes first: until they are connected, an election could miss the replica with the longest log.
        let has_recovered = self.wait_for(|status| items(&status["nodes"]).all(|node| node["up"] == true), || ())?
            && self.wait_for(has_all_leaders, || {
                all.iter().for_each(|node| drop(node.call(&["ACCEPT-LOSS"], ANSWER_TIMEOUT)))
            })?;
        if !has_recovered {
            print_error("the recovery has not finished; it is safe to repeat this command\n");
        }
        Ok((self.show("STATUS", false)?, if has_recovered { EXIT_OK } else { EXIT_UNHEALTHY }))
    }

    /// Returns evidence that a member presumed lost is still running, and only unreachable from the contacted node.
    /// With `force`, a process at its address that does not identify itself is assumed to be an unrelated server.
    fn sign_of_life(&self, node: &Value, newcomers: &[Described<'_>], force: bool) -> Option<String> {
        let addresses = ["plain_address", "tls_address", "address"].iter().filter_map(|field| node[field].as_str());
        let is_newcomer =
            |address: &str| newcomers.iter().any(|new| new.address == address || node["id"] == new.record[0]);
        if node["up"] == true || addresses.clone().any(is_newcomer) {
            return None;
        }
        let ask = |address| self.at(address).call(&["DESCRIBE"], PROBE_TIMEOUT);
        let answers = Vec::from_iter(addresses.into_set().into_iter().map(ask));
        // A refusal means that a server is running there, with a different password or certificate.
        let is_refusal = |answer: &Result<_, AdminError>| match answer {
            Err(AdminError::Io { source, .. }) => source.kind() == ErrorKind::InvalidData,
            other => matches!(other, Err(AdminError::Refused { .. })),
        };
        let (address, handshake_error) = (word(&node["address"]), node["handshake_error"].as_str());
        let is_running = match answers.iter().flatten().next() {
            Some(_) => answers.iter().flatten().any(|reply| reply.text().contains(&word(&node["id"]))),
            None => !force && (handshake_error.is_some() || answers.iter().any(is_refusal)),
        };
        is_running.then(|| match handshake_error {
            Some(why) => format!("node {address} is running, but its handshake fails ({why})"),
            None => format!("node {address} is running and answers"),
        })
    }

    fn at(&self, address: &str) -> Self {
        Self { node: address.to_owned(), ..self.clone() }
    }

    fn status(&self) -> Result<Value, AdminError> {
        self.parse(&self.show("STATUS", true)?)
    }

    /// Repeats `step` until the status meets the condition. Returns `false` on a timeout.
    fn wait_for(&self, condition: impl Fn(&Value) -> bool, step: impl Fn()) -> Result<bool, AdminError> {
        let deadline = clock::instant() + STEP_TIMEOUT;
        while clock::instant() < deadline {
            step();
            std::thread::sleep(REDRAW);
            if condition(&self.status()?) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
