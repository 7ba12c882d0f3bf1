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

Each node is started with --cluster-enabled yes first; an empty data directory is all it needs.
The cluster does the work: a job goes on when this program is interrupted. To repeat a command does no harm.";

const MEMBER: &str = "Its address for clients, or the beginning of its name";
const NEWCOMER: &str = "Where clients reach it; it runs with an empty data directory";
const SHARDS: &str = "The number of shards; with auto it follows the nodes and their cores";

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn operand(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).required(true).help(help)
}

/// A number of shards, or `None` for `auto`.
fn parse_shards(word: &str) -> Result<Option<u16>, String> {
    match word.parse() {
        Ok(count) if (1..=SHARDS_MAX).contains(&usize::from(count)) => Ok(Some(count)),
        _ if word.eq_ignore_ascii_case("auto") => Ok(None),
        _ => Err(format!("say a number from 1 to {SHARDS_MAX}, or auto")),
    }
}

/// A subcommand that is sent to one node.
fn asking(name: &'static str, about: &'static str) -> Command {
    let node = Arg::new("node").long("node").value_name("HOST:PORT").env("KVORUM_NODE").default_value("127.0.0.1:6379");
    Command::new(name).about(about).arg(node.help("Any node of the cluster"))
}

/// A subcommand that begins jobs.
fn changing(name: &'static str, about: &'static str) -> Command {
    asking(name, about)
        .arg(flag("dry-run", "Say what would move and why, and change nothing"))
        .arg(flag("no-wait", "Return as soon as the cluster has the job"))
}

pub(super) fn cluster_command() -> Command {
    let nodes = Arg::new("nodes")
        .long("nodes")
        .value_name("HOST:PORT,…")
        .value_delimiter(',')
        .required(true)
        .help("Where clients reach each node");
    let number = |name: &'static str, default: &'static str, help: &'static str| {
        Arg::new(name)
            .long(name)
            .value_name("N")
            .default_value(default)
            .value_parser(clap::value_parser!(u16).range(1..=1024))
            .help(help)
    };
    let shards = Arg::new("shards").value_name("N|auto").value_parser(parse_shards).help(SHARDS);
    let json = flag("json", "For programs");
    let watch = flag("watch", "Show it anew every second");
    Command::new("cluster")
        .about("Makes a cluster of nodes, changes it, and shows how it is")
        .after_help(AFTER)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(Credentials::arguments())
        .subcommands([
            Command::new("create")
                .about("Makes a cluster of one node or more; returns when every shard has a leader")
                .arg(nodes)
                .arg(shards.clone().long("shards").default_value("auto"))
                .arg(number("replicas", "3", "Replicas of each shard, as soon as there are as many nodes")),
            asking("status", "Says whether a machine may be rebooted and what is not well; exit code 3 unless healthy")
                .args([&json, &watch]),
            changing("add-node", "Adds nodes, and moves their share of the replicas to them")
                .arg(operand("ADDRESS", NEWCOMER).num_args(1..).value_delimiter(',')),
            changing("remove-node", "Moves all replicas away from nodes, and takes them out of the cluster")
                .arg(operand("NODE", MEMBER).num_args(1..).value_delimiter(','))
                .arg(flag("dead", "The node does not answer and will not come back"))
                .arg(flag("force", "Accept fewer nodes than a shard should have replicas")),
            changing("replace", "Moves all replicas of a node, dead or alive, to a new one")
                .args([operand("OLD", MEMBER), operand("NEW", NEWCOMER)]),
            changing("drain", "Moves the leaders away from a node until it has restarted").arg(operand("NODE", MEMBER)),
            changing("shards", "Changes the number of shards while clients work").arg(shards.required(true)),
            asking(
                "balance",
                "Shows the load, and evens it out now; the cluster does that by itself after some minutes",
            )
            .arg(flag("dry-run", "Say what would move and why, and change nothing")),
            asking("jobs", "Shows the jobs with their progress and the time left").args([json, watch]),
            asking("cancel", "Gives a job up; replicas and slots that have moved stay where they are")
                .arg(operand("JOB", "Its number").value_parser(clap::value_parser!(u64))),
            asking("pause", "Lets no further moves begin, not even repairs"),
            asking("resume", "Lets moves begin again"),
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
        "pause" => ClusterCommand::Pause,
        "resume" => ClusterCommand::Resume,
        _ => unreachable!("clap knows no other subcommand"),
    };
    ClusterOptions { command, node: word(if name == "create" { "nodes" } else { "node" }), credentials }
}
