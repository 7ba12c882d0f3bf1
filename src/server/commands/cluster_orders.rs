//! The CLUSTER subcommands that `kvorum cluster` sends: cluster creation, membership changes, status and jobs.

use std::fmt::Display;
use std::sync::Arc;

use super::call::{Call, Executed, late_error, late_ok};
use crate::cluster::coordinator::join::Plan;
use crate::cluster::coordinator::orders::Order;
use crate::cluster::coordinator::status;
use crate::cluster::metadata::records::{NodeRecord, ShardCount};
use crate::cluster::node::ClusterNode;
use crate::command::CommandError;
use crate::command::error::{NOT_INTEGER, SYNTAX};
use crate::resp::Reply;
use crate::runtime;
use crate::settings::Setting;
use crate::types::number::parse_i64;

/// Maximum length of a node's name and of its host. This is the limit for a DNS name.
const HOST_MAX_BYTES: usize = 255;

fn text(arg: &[u8]) -> String {
    String::from_utf8_lossy(arg).into_owned()
}

fn number<T: TryFrom<i64>>(arg: &[u8]) -> Result<T, CommandError> {
    parse_i64(arg).and_then(|number| T::try_from(number).ok()).ok_or(NOT_INTEGER)
}

/// Parses `name host port bus-port`.
fn record([name, host, port, bus_port]: &[&[u8]; 4]) -> Result<NodeRecord, CommandError> {
    let is_word = |word: &[u8]| (1..=HOST_MAX_BYTES).contains(&word.len()) && word.iter().all(u8::is_ascii_graphic);
    if !is_word(name) || !is_word(host) {
        return Err(CommandError::Static("ERR Invalid node address specified"));
    }
    Ok(NodeRecord { name: text(name), host: text(host), port: number(port)?, bus_port: number(bus_port)? })
}

fn records(args: &[&[u8]]) -> Result<Vec<NodeRecord>, CommandError> {
    match args.as_chunks() {
        (nodes @ [_, ..], []) => nodes.iter().map(record).collect(),
        _ => Err(SYNTAX),
    }
}

/// Parses a shard count. `AUTO` gives `None`.
fn shard_count<T: TryFrom<i64>>(arg: &[u8]) -> Result<Option<T>, CommandError> {
    (!arg.eq_ignore_ascii_case(b"AUTO")).then(|| number(arg)).transpose()
}

/// `CLUSTER CREATE shards|AUTO replicas name host port bus-port …`
pub(super) fn create(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let [_, _, shards, replicas, nodes @ ..] = call.args else { return Err(SYNTAX) };
    let plan = Plan { nodes: records(nodes)?, shards: shard_count(shards)?, replicas: number(replicas)? };
    ok_after(call, async move { node.create(plan).await })
}

/// `CLUSTER CONVERT replicas name host port bus-port`
pub(super) fn convert(call: &mut Call<'_>) -> Executed {
    let [_, _, replicas, node @ ..] = call.args else { return Err(SYNTAX) };
    let (record, replicas) = (record(node.try_into().map_err(|_| SYNTAX)?)?, number(replicas)?);
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    Ok(Some(Box::pin(async move {
        let converted = Arc::clone(&server);
        // Spawn a task, so that the conversion is not cancelled if the client disconnects.
        let converting = runtime::spawn(async move { converted.convert(record, replicas).await });
        match converting.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => late_ok(),
            Err(problem) => late_error(protocol, &format!("ERR {problem:#}")),
        }
    })))
}

/// Submits an `Order`. Replies with the IDs of the resulting jobs or, with DRY-RUN, with the plan as text.
pub(super) fn order(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let subcommand = call.subcommand();
    let (mut is_dry_run, mut are_dead, mut is_forced, mut zones) = (false, false, false, Vec::new());
    let mut rest = &call.args[2..];
    while let [option, behind @ ..] = rest {
        let mut behind = behind;
        match (&option.to_ascii_uppercase()[..], subcommand.as_str()) {
            (b"DRY-RUN", _) => is_dry_run = true,
            // "dead" is also a valid hex prefix of a node's name, so it is an option only if more arguments follow.
            (b"DEAD", "REMOVE-NODE") if !behind.is_empty() => are_dead = true,
            (b"FORCE", "REMOVE-NODE") => is_forced = true,
            (b"ZONE", _) if is_dry_run => zones.push(text(behind.split_off_first().ok_or(SYNTAX)?)),
            _ => break,
        }
        rest = behind;
    }
    let order = match (subcommand.as_str(), rest) {
        ("ADD-NODE", nodes) => Order::Add(records(nodes)?),
        ("REMOVE-NODE", [_, ..]) => {
            Order::Remove { nodes: rest.iter().copied().map(text).collect(), are_dead, is_forced }
        }
        ("REPLACE-NODE", [old, new @ ..]) => Order::Replace(text(old), record(new.try_into().map_err(|_| SYNTAX)?)?),
        ("DRAIN", [name]) => Order::Drain(text(name)),
        ("RESHARD", [count]) => Order::Reshard(shard_count(count)?.map_or(ShardCount::Automatic, ShardCount::Pinned)),
        ("CANCEL", [job]) => Order::Cancel(number(job)?),
        ("PAUSE", []) => Order::Pause,
        ("RESUME", []) => Order::Resume,
        _ => return Err(SYNTAX),
    };
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let mut out = Vec::new();
        let answered = if is_dry_run {
            node.dry_run(&order, &zones)
                .await
                .map(|plan| Reply::new(&mut out, protocol).verbatim("txt", plan.as_bytes()))
        } else {
            node.order(&order).await.map(|jobs| {
                let mut reply = Reply::new(&mut out, protocol);
                reply.array(jobs.len());
                jobs.into_iter().for_each(|job| reply.integer(job.cast_signed()));
            })
        };
        match answered {
            Ok(()) => out.into(),
            Err(problem) => late_error(protocol, &format!("ERR {problem}")),
        }
    })))
}

/// `CLUSTER STATUS [JSON]` and `CLUSTER JOBS [JSON]`
pub(super) fn show(call: &mut Call<'_>) -> Executed {
    let as_json = match call.args.len() {
        2 => false,
        3 if call.is_word(2, "JSON") => true,
        _ => return Err(SYNTAX),
    };
    let (server, protocol, only_jobs) = (Arc::clone(call.server), call.session.protocol, call.is_word(1, "JOBS"));
    Ok(Some(Box::pin(async move {
        let text = match server.cluster.as_ref() {
            Some(node) if only_jobs => status::jobs(node, as_json).await,
            _ => server.status(as_json).await,
        };
        let mut out = Vec::new();
        Reply::new(&mut out, protocol).verbatim("txt", text.as_bytes());
        out.into()
    })))
}

/// `CLUSTER ADOPT cluster lost-name name host port bus-port …`
pub(super) fn adopt(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let [_, _, cluster, name, members @ ..] = call.args else { return Err(SYNTAX) };
    let cluster = u128::from_str_radix(&text(cluster), 16).ok().filter(|id| *id != 0);
    let cluster = cluster.ok_or(CommandError::Static("ERR Invalid cluster ID"))?;
    let (name, members) = (text(name), records(members)?);
    ok_after(call, async move { node.adopt(cluster, name, &members).await })
}

/// `CLUSTER UNSET setting`
pub(super) fn unset(call: &mut Call<'_>, node: Arc<ClusterNode>) -> Executed {
    let [_, _, name] = call.args else { return Err(SYNTAX) };
    let setting = Setting::named(&text(name)).filter(|setting| setting.spec().cluster_wide);
    let setting = setting.ok_or(CommandError::Static("ERR there is no cluster-wide setting with this name"))?;
    let server = Arc::clone(call.server);
    ok_after(call, async move { node.unset_cluster_wide(&*server, setting).await })
}

pub(super) fn ok_after<T, E: Display>(
    call: &Call<'_>,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> Executed {
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        work.await.map_or_else(|problem| late_error(protocol, &format!("ERR {problem}")), |_| late_ok())
    })))
}
