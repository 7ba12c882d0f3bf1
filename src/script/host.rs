//! What a script needs of its shard.

use std::io;

use crate::acl::Denial;
use crate::command::{CommandError, CommandOutcome, CommandSpec, FullKeyspaces, Shared};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageError;
use crate::types::{Db, UnixMs};

/// Why a script was ended. The script cannot catch it. What it has written stays, unless it has left its slots.
#[derive(Debug)]
pub enum Abort {
    /// It has used up its steps.
    Steps,
    /// It has used up its memory.
    Memory,
    /// The host has ended it, with this error for the client.
    Ended(&'static str),
    /// It needs a slot that it has not declared, and [is to be undone](super::Invocation::is_undoable).
    Left,
    /// An error that other replicas would not have.
    Storage(StorageError),
}

/// Why this process cannot finish a script that other replicas may finish. Its stored data is intact.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The system refused a memory mapping.
    #[error(
        "cannot map memory for a Lua interpreter: {0}; raise the server's address space limit (ulimit -v) or free memory"
    )]
    NoAddressSpace(io::Error),
    /// A logged script has exceeded its CPU time on a replica among others.
    #[error("a script took far more CPU time than script-max-steps should allow; the replica restarts without it")]
    CutOff,
}

impl Fault {
    /// The fault that an error carries, if any.
    pub fn of(error: &StorageError) -> Option<&Self> {
        if let StorageError::Io(error) = error { error.get_ref()?.downcast_ref() } else { None }
    }

    /// Words an error for a client whose script is not in the log, so that no replica has to stop.
    pub fn to_reply(error: CommandError) -> CommandError {
        let fault = if let CommandError::Storage(error) = &error { Self::of(error) } else { None };
        fault.map(|fault| CommandError::Text(format!("ERR {fault}"))).unwrap_or(error)
    }
}

/// In the log, a fault stops the replica like an I/O error that is not damage.
impl From<Fault> for StorageError {
    fn from(fault: Fault) -> Self {
        Self::Io(io::Error::other(fault))
    }
}

/// Returns true when a client's text has taken too long to load. A text that was accepted once must never be late.
pub type IsLate<'l> = &'l dyn Fn() -> bool;

/// The circumstances of a call.
#[derive(Clone, Copy)]
pub struct Environment<'e> {
    /// The selected database.
    pub db: Db,
    /// The time, which does not advance.
    pub now: UnixMs,
    /// What TIME adds to it, so that scripts of one millisecond differ.
    pub micros: u64,
    /// The seed of `math.random`.
    pub seed: u64,
    /// Decides prices and the interpreter's behaviour. Commands of a later feature level are unknown.
    pub level: Level,
    /// Settings.
    pub shared: Shared,
    /// The keyspaces that were at their `maxmemory` on the leader.
    pub full_keyspaces: &'e FullKeyspaces,
}

/// Something for statistics, MONITOR or ACL LOG.
pub enum Event<'e> {
    /// A command was executed in a database; the flag says that it failed.
    Executed(&'static CommandSpec, Db, &'e [&'e [u8]], bool),
    /// A command was refused.
    Rejected(&'static CommandSpec),
    /// The user with this name lacks a permission.
    Denied(&'e [u8], &'e Denial),
    /// The error of a command that did not become the script's own.
    Error(&'e str),
}

/// Executes the commands of a script.
pub trait Host {
    /// Executes a read, a write, PUBLISH or SPUBLISH. The arguments and the permissions are checked.
    ///
    /// # Errors
    /// When the script must end.
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> Result<CommandOutcome, Abort>;

    /// Whether the shard's writes wait for this script, rather than one client.
    fn is_urgent(&self) -> bool;

    /// Whether its commands wait for shards, and so for the scripts that run there.
    fn waits_for_shards(&self) -> bool {
        false
    }

    /// Tracks a key that is about to be read, for the [client's cache](super::Invocation::tracker).
    fn track(&mut self, _tracker: u64, _key: &[u8]) {}

    /// Takes note of an event.
    fn note(&mut self, event: Event<'_>);

    /// Is called again and again while a script runs long.
    ///
    /// # Errors
    /// When the script must end.
    fn poll(&mut self) -> Result<(), Abort>;
}
