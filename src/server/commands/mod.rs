//! The commands that concern the session or the process.
//!
//! There is one file per command family, and [`execute`] selects the handler. A handler replies immediately, or returns
//! a future if it must wait for a shard, a timer or the disk. The dispatcher has already checked the arity of the
//! command and subcommand, so handlers index the required arguments directly.
//!
//! # Invariants
//! - Slow work, such as a save or a scan of a whole database, runs in `run_blocking` or `block_in_place`, so that it
//!   does not delay other connections.
//! - A store's read lock is never held across an await, and keys are changed only through the log.

mod acl;
mod all_nodes;
mod backup;
mod balance;
mod call;
mod client;
mod client_kill;
mod client_list;
mod client_tracking;
mod cluster;
mod cluster_orders;
mod cluster_topology;
mod config;
mod connection;
mod debug;
mod hot_keys;
pub(super) mod info;
mod keyspace;
mod latency;
mod memory;
mod memory_report;
mod migrate;
mod misc;
mod persistence;
mod pubsub;
pub(super) mod remote_redirect;
mod replication;
mod restoring;
pub(super) mod scripts;
mod scrub;
mod search_config;
mod sentinel;
mod slot_stats;
mod slowlog;
mod transaction;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Server;
use super::access::audit::{Entry, Outcome};
use super::connection::session::Session;
use crate::command::{ServerCommand, find, find_subcommand};
use crate::pubsub::Subscription;
use crate::resp::ReplyBuffer;
use call::Call;
pub(crate) use call::Executed;

/// Executes one command; see [`Executed`].
///
/// # Errors
/// The error to send to the client. The caller must discard anything that was appended to `out`.
pub(crate) fn execute(
    server: &Arc<Server>,
    session: &mut Session,
    command: ServerCommand,
    args: &[&[u8]],
    out: &mut ReplyBuffer,
) -> Executed {
    note_subcommand(session, args);
    let number = session.client.commands.load(Relaxed);
    match command {
        ServerCommand::Auth => session.kind.note_auth(number),
        ServerCommand::Info if args.len() == 1 => session.kind.note_info(number),
        _ => {}
    }
    let entry = Entry::of(command, session.user.name(), &session.client.peer, args);
    let mut executed = run(&mut Call { server, session, args, out }, command);
    if matches!(
        command,
        ServerCommand::Acl
            | ServerCommand::Config
            | ServerCommand::Function
            | ServerCommand::Script
            | ServerCommand::Search
    ) {
        executed = executed.map(|reply| Some(Box::pin(session.on_behalf(reply?)) as _));
    }
    match (executed, entry) {
        (executed, None) => executed,
        (Ok(Some(reply)), Some(entry)) => Ok(Some(server.audit.log_later(entry, reply))),
        (executed, Some(entry)) => {
            server.audit.log(&entry, if executed.is_ok() { Outcome::Ok } else { Outcome::Failed });
            executed
        }
    }
}

fn run(call: &mut Call<'_>, command: ServerCommand) -> Executed {
    match command {
        ServerCommand::Acl => acl::acl(call),
        ServerCommand::Asking => cluster::asking(call),
        ServerCommand::Auth => connection::auth(call),
        ServerCommand::Backup => backup::backup(call),
        ServerCommand::Bgrewriteaof => persistence::bgrewriteaof(call),
        ServerCommand::Bgsave => persistence::bgsave(call),
        ServerCommand::Client => client::client(call),
        ServerCommand::Cluster => cluster::cluster(call),
        ServerCommand::Command => misc::command(call),
        ServerCommand::Commandlog => slowlog::commandlog(call),
        ServerCommand::Config => config::config(call),
        ServerCommand::Debug => debug::debug(call),
        ServerCommand::Echo => connection::echo(call),
        ServerCommand::Failover => replication::failover(call),
        ServerCommand::Function => scripts::function(call),
        ServerCommand::Hello => connection::hello(call),
        ServerCommand::Hotkeys => hot_keys::hotkeys(call),
        ServerCommand::Info => info::info(call),
        ServerCommand::Keyspace => keyspace::keyspace(call),
        ServerCommand::Lastsave => persistence::lastsave(call),
        ServerCommand::Latency => latency::latency(call),
        ServerCommand::Lolwut => misc::lolwut(call),
        ServerCommand::Memory => memory::memory(call),
        ServerCommand::Migrate => migrate::migrate(call),
        ServerCommand::Module => misc::module(call),
        ServerCommand::Monitor => connection::monitor(call),
        ServerCommand::Pfselftest => misc::pfselftest(call),
        ServerCommand::Ping => connection::ping(call),
        ServerCommand::Psubscribe => pubsub::subscribe(call, Subscription::Pattern),
        ServerCommand::Psync | ServerCommand::Sync => replication::sync(call),
        ServerCommand::Publish => pubsub::publish(call),
        ServerCommand::Pubsub => pubsub::pubsub(call),
        ServerCommand::Punsubscribe => pubsub::unsubscribe(call, Subscription::Pattern),
        ServerCommand::Quit => connection::quit(call),
        ServerCommand::Readonly => cluster::readonly(call),
        ServerCommand::Readwrite => cluster::readwrite(call),
        ServerCommand::Replconf => replication::replconf(call),
        ServerCommand::Replicaof => replication::replicaof(call),
        ServerCommand::Reset => connection::reset(call),
        ServerCommand::Restoring => restoring::restoring(call),
        ServerCommand::Role => replication::role(call),
        ServerCommand::Save => persistence::save(call),
        ServerCommand::Script => scripts::script(call),
        ServerCommand::Scrub => scrub::scrub(call),
        ServerCommand::Search if call.args[0].eq_ignore_ascii_case(b"FT.CONFIG") => search_config::execute(call),
        ServerCommand::Search => super::search::execute(call.server, call.session, call.args).map(Some),
        ServerCommand::Select => connection::select(call),
        ServerCommand::Sentinel => sentinel::sentinel(call),
        ServerCommand::Shutdown => persistence::shutdown(call),
        ServerCommand::Slowlog => slowlog::slowlog(call),
        ServerCommand::Spublish => pubsub::spublish(call),
        ServerCommand::Ssubscribe => pubsub::subscribe(call, Subscription::ShardChannel),
        ServerCommand::Subscribe => pubsub::subscribe(call, Subscription::Channel),
        ServerCommand::Sunsubscribe => pubsub::unsubscribe(call, Subscription::ShardChannel),
        ServerCommand::Time => misc::time(call),
        ServerCommand::Unsubscribe => pubsub::unsubscribe(call, Subscription::Channel),
        ServerCommand::Wait => replication::wait(call),
        ServerCommand::Waitaof => replication::waitaof(call),
        // The dispatcher executes these itself. Only an UNWATCH queued in a transaction gets here.
        ServerCommand::Discard
        | ServerCommand::Exec
        | ServerCommand::Multi
        | ServerCommand::Unwatch
        | ServerCommand::Watch => transaction::unwatch(call),
    }
}

/// Records the subcommand for `CLIENT LIST`.
fn note_subcommand(session: &Session, args: &[&[u8]]) {
    if args.len() < 2 {
        return;
    }
    let subcommand = find(args[0]).and_then(|spec| find_subcommand(spec, args[1]));
    *session.client.last_subcommand.lock() = subcommand.map(|subcommand| subcommand.name);
}
