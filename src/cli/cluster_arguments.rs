//! The command line of `kvorum cluster`.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::cluster::{Change, ClusterCommand, ClusterOptions, Mode};
use super::credentials::Credentials;
use crate::limits::SHARDS_MAX;

const AFTER: &str = "\
Examples:
  kvorum cluster create --nodes 10.0.0.1:6379,10.0.0.2:6379,10.0.0.3:6379
  kvorum cluster status --node 10.0.0.1:6379 --watch
  kvorum cluster add-node 10.0.0.4:6379 10.0.0.5:6379 --node 10.0.0.1:6379 --dry-run
  kvorum cluster remove-node 10.0.0.2:6379 --node 10.0.0.1:6379

First start each new node with --cluster-enabled yes and an empty data directory.
Jobs run in the cluster and continue if this program is interrupted. It is safe to repeat a command.";

const MEMBER: &str = "The node's client address, or a prefix of its node ID";
const NEWCOMER: &str = "Client address of the new node, which must be running with an empty data directory";
const SHARDS: &str = "Number of shards; auto uses as few as the nodes, the data and the load allow";

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn operand(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).required(true).help(help)
}

/// Parses a number of shards. `auto` gives `None`.
fn parse_shards(word: &str) -> Result<Option<u16>, String> {
    match word.parse() {
        Ok(count) if (1..=SHARDS_MAX).contains(&usize::from(count)) => Ok(Some(count)),
        _ if word.eq_ignore_ascii_case("auto") => Ok(None),
        _ => Err(format!("expected a number from 1 to {SHARDS_MAX}, or auto")),
    }
}

/// Declares a subcommand that is sent to one node.
fn node_subcommand(name: &'static str, about: &'static str) -> Command {
    let node = Arg::new("node").long("node").value_name("HOST:PORT").env("KVORUM_NODE").default_value("127.0.0.1:6379");
    Command::new(name).about(about).arg(node.help("Any node of the cluster"))
}

/// Declares a subcommand that starts jobs.
fn changing(name: &'static str, about: &'static str) -> Command {
    node_subcommand(name, about)
        .arg(flag("dry-run", "Show the planned moves and their reasons without changing anything"))
        .arg(flag("no-wait", "Return once the job is submitted, without waiting for it to finish"))
}

pub(super) fn cluster_command() -> Command {
    let nodes = Arg::new("nodes")
        .long("nodes")
        .value_name("HOST:PORT,…")
        .value_delimiter(',')
        .required(true)
        .help("Client address of each node");
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("N")
            .default_value(default)
            .value_parser(clap::value_parser!(u16).range(1..=1024))
            .help(help)
    };
    let shards = Arg::new("shards").value_name("N|auto").value_parser(parse_shards).help(SHARDS);
    let json = flag("json", "Print JSON");
    let watch = flag("watch", "Refresh every second");
    Command::new("cluster")
        .about("Creates, changes and inspects a cluster")
        .after_help(AFTER)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(Credentials::arguments())
        .subcommands([
            Command::new("create")
                .about("Creates a cluster of one or more nodes; returns when every shard has a leader")
                .arg(nodes)
                .arg(shards.clone().long("shards").default_value("auto"))
                .arg(number(
                    "replicas",
                    "3",
                    "Replicas per shard, including the leader; fewer until there are enough nodes",
                )),
            node_subcommand(
                "status",
                "Shows cluster health and whether it is safe to reboot a node; exits with 3 unless healthy",
            )
            .args([&json, &watch]),
            changing("add-node", "Adds nodes and rebalances replicas onto them")
                .arg(operand("ADDRESS", NEWCOMER).num_args(1..).value_delimiter(',')),
            changing("remove-node", "Moves all replicas off the nodes and removes the nodes from the cluster")
                .arg(operand("NODE", MEMBER).num_args(1..).value_delimiter(','))
                .arg(flag("dead", "Remove a node that is permanently down"))
                .arg(flag("force", "Allow fewer nodes than the replication factor")),
            changing("replace", "Moves all replicas of a node, dead or alive, to a new one")
                .args([operand("OLD", MEMBER), operand("NEW", NEWCOMER)]),
            changing("drain", "Moves shard leadership off a node until it has restarted").arg(operand("NODE", MEMBER)),
            changing("shards", "Changes the number of shards online").arg(shards.required(true)),
            node_subcommand(
                "balance",
                "Shows the load and rebalances it now; the cluster also does this automatically after a few minutes",
            )
            .arg(flag("dry-run", "Show the planned moves and their reasons without changing anything")),
            node_subcommand("jobs", "Lists jobs with their progress and estimated time remaining").args([json, watch]),
            node_subcommand("cancel", "Cancels a job; completed replica and slot moves are not undone").arg(
                operand("JOB", "Job number, as listed by 'kvorum cluster jobs'").value_parser(clap::value_parser!(u64)),
            ),
            node_subcommand(
                "recover",
                "Restarts a cluster that has permanently lost a majority; the last writes may be lost",
            )
            .arg(
                operand("ADDRESS", "Client addresses of running, empty nodes: one for each lost node")
                    .num_args(1..)
                    .value_delimiter(','),
            )
            .arg(flag(
                "accept-data-loss",
                "Confirm that the nodes that are down will never return; without this, only the plan is shown",
            ))
            .arg(flag("force", "Confirm that a server at a lost node's address that refuses the login is unrelated")),
            node_subcommand(
                "unset",
                "Removes the cluster-wide value of a setting, so that each node uses its own configuration",
            )
            .arg(operand("SETTING", "Name of the setting")),
            node_subcommand("pause", "Stops starting new moves, including repairs"),
            node_subcommand("resume", "Resumes moves after a pause"),
        ])
}

pub(super) fn cluster_options(matches: &ArgMatches) -> ClusterOptions {
    let credentials = Credentials::of(matches);
    let (name, matches) = matches.subcommand().expect("clap insists on a subcommand");
    let words = |name| matches.get_many::<String>(name).into_iter().flatten().cloned().collect::<Vec<_>>();
    let word = |name| matches.get_one::<String>(name).cloned().expect("it is required or has a default");
    let number = |name| matches.get_one::<u16>(name).copied().expect("it has a default");
    let shards = || matches.get_one::<Option<u16>>("shards").copied().flatten();
    let is = |name| matches.get_flag(name);
    let change = |change| match (is("dry-run"), is("no-wait")) {
        (true, _) => ClusterCommand::Change(change, Mode::DryRun),
        (false, true) => ClusterCommand::Change(change, Mode::NoWait),
        (false, false) => ClusterCommand::Change(change, Mode::Wait),
    };
    let command = match name {
        "create" => ClusterCommand::Create { nodes: words("nodes"), shards: shards(), replicas: number("replicas") },
        "status" => ClusterCommand::Status { json: is("json"), watch: is("watch") },
        "jobs" => ClusterCommand::Jobs { json: is("json"), watch: is("watch") },
        "add-node" => change(Change::Add(words("ADDRESS"))),
        "remove-node" => change(Change::Remove { nodes: words("NODE"), dead: is("dead"), force: is("force") }),
        "replace" => change(Change::Replace { old: word("OLD"), new: word("NEW") }),
        "drain" => change(Change::Drain(word("NODE"))),
        "shards" => change(Change::Shards(shards())),
        "balance" => ClusterCommand::Balance { is_dry_run: is("dry-run") },
        "cancel" => ClusterCommand::Cancel(matches.get_one("JOB").copied().expect("it is required")),
        "recover" => ClusterCommand::Recover {
            addresses: words("ADDRESS"),
            accepts_loss: is("accept-data-loss"),
            force: is("force"),
        },
        "unset" => ClusterCommand::Unset(word("SETTING")),
        "pause" => ClusterCommand::Pause,
        "resume" => ClusterCommand::Resume,
        _ => unreachable!("clap knows no other subcommand"),
    };
    ClusterOptions { command, node: word(if name == "create" { "nodes" } else { "node" }), credentials }
}
