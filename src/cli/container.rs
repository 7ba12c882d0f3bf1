//! `kvorum health` and `kvorum prepare-stop`, which ask the server in their own container.

use clap::{Arg, ArgAction, ArgMatches, Command};

use super::{EXIT_ERROR, EXIT_OK, EXIT_UNHEALTHY};
use crate::server::process::control::Request;

const PREPARE_STOP_HELP: &str = "\
Repeat the command until it exits with 0. Nodes that prepare their stop at the same time take turns.
The node leads no shard until it has restarted. A removed node starts as an empty one next time.";

pub(super) fn commands() -> [Command; 2] {
    let leave = Arg::new("leave").long("leave").action(ArgAction::SetTrue);
    [
        Command::new("health").about("In a container: exits with 0 if its server can serve clients, as /readyz does"),
        Command::new("prepare-stop")
            .about("In a container: drains its node; exits with 3 while a shard needs the node")
            .after_help(PREPARE_STOP_HELP)
            .arg(leave.help("First remove the node from the cluster")),
    ]
}

pub(super) fn stop_request(matches: &ArgMatches) -> Request {
    if matches.get_flag("leave") { Request::Leave } else { Request::Stop }
}

/// Returns the text to print and the exit code. Docker knows only 0 and 1 as results of a health check.
pub fn ask_own_server(request: Request) -> anyhow::Result<(String, u8)> {
    Ok(match (request, request.send()?) {
        (Request::Health, None) => ("ready\n".to_owned(), EXIT_OK),
        (Request::Health, Some(reason)) => (format!("not ready: {reason}\n"), EXIT_ERROR),
        (_, None) => ("this node may stop\n".to_owned(), EXIT_OK),
        (_, Some(reason)) => (format!("this node must stay: {reason}\n"), EXIT_UNHEALTHY),
    })
}
