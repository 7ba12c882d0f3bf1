//! The interface between a script and the shard or transaction driver that runs it.

use std::io;

use crate::acl::Denial;
use crate::command::{CommandError, CommandOutcome, CommandSpec, FullKeyspaces, Shared};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageError;
use crate::types::{Db, UnixMs};

/// Precedes the error of a discarded script if its host can only discard the whole transaction.
pub(crate) const TRANSACTION_DISCARDED: &str = "EXECABORT Transaction discarded because of: ";

/// Why a script is aborted. The script cannot catch an abort.
#[derive(Debug)]
pub enum Abort {
    Steps,
    Memory,
    /// The host aborted the script, with this error for the client.
    Ended(&'static str),
    /// The script needs an undeclared slot or another engine, and [must be undone](super::Invocation::is_undoable).
    Left,
    /// A local failure that other replicas would not have.
    Storage(StorageError),
}

/// A local failure to finish a script that other replicas may finish. The stored data is intact.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    /// The operating system refused a memory mapping.
    #[error(
        "cannot map memory for a Lua interpreter: {0}; raise the server's address space limit (ulimit -v) or free memory"
    )]
    NoAddressSpace(io::Error),
    /// A logged script exceeded its CPU time limit on a replica that has peers.
    #[error("a script took far more CPU time than script-max-steps should allow; the replica restarts without it")]
    CutOff,
}

impl Fault {
    pub(crate) fn of(error: &StorageError) -> Option<&Self> {
        if let StorageError::Io(error) = error { error.get_ref()?.downcast_ref() } else { None }
    }

    /// Converts a fault to an ordinary error reply, for scripts outside the log, where no replica has to stop.
    pub(crate) fn to_reply(error: CommandError) -> CommandError {
        let fault = if let CommandError::Storage(error) = &error { Self::of(error) } else { None };
        fault.map(|fault| CommandError::Text(format!("ERR {fault}"))).unwrap_or(error)
    }
}

/// In a logged script, a fault stops the replica like an I/O error that does not indicate corruption.
impl From<Fault> for StorageError {
    fn from(fault: Fault) -> Self {
        Self::Io(io::Error::other(fault))
    }
}

/// Returns true once compiling a client's script or library has taken too long. For a source that was accepted earlier
/// it must always return false, because every node has to load that source.
pub(crate) type IsLate<'l> = &'l dyn Fn() -> bool;

/// The inputs of a call besides its request.
#[derive(Clone, Copy)]
pub struct Environment<'e> {
    pub(crate) db: Db,
    /// The current time, which is frozen for the duration of the call.
    pub(crate) now: UnixMs,
    /// Microseconds that TIME adds to `now`, so that scripts in the same millisecond see different times.
    pub(crate) micros: u64,
    /// The seed of `math.random`.
    pub(crate) seed: u64,
    /// Determines step costs and the interpreter's behavior. Commands of a later feature level are treated as unknown.
    pub(crate) level: Level,
    pub(crate) shared: Shared,
    /// The keyspaces that are at their `maxmemory`. A logged script gets the leader's, as recorded in the entry.
    pub(crate) full_keyspaces: &'e FullKeyspaces,
}

/// An event to report to the statistics, MONITOR or ACL LOG.
pub enum Event<'e> {
    /// A command was executed in a database. The flag is true if it failed.
    Executed(&'static CommandSpec, Db, &'e [&'e [u8]], bool),
    /// A command was rejected before execution.
    Rejected(&'static CommandSpec),
    /// The user with this name lacks a permission.
    Denied(&'e [u8], &'e Denial),
    /// A command returned an error that did not become the script's own error.
    Error(&'e str),
}

/// Executes the commands of a script.
pub trait Host {
    /// Executes a read, a write, PUBLISH or SPUBLISH. The caller has already checked the arity and the permissions.
    /// Returns an error if the script must be aborted.
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> Result<CommandOutcome, Abort>;

    /// Returns whether the script runs on a shard's write path: in a log entry or a dry run.
    fn is_urgent(&self) -> bool;

    /// Returns true for the transaction driver, whose commands wait for shards and thus for the shards' own scripts.
    fn waits_for_shards(&self) -> bool {
        false
    }

    /// Tracks a key that is about to be read, for the [client's cache](super::Invocation::tracker).
    fn track(&mut self, _tracker: u64, _key: &[u8]) {}

    /// Returns whether an error from [`execute`](Self::execute) is a refusal that Redis would not make.
    fn is_own_refusal(&self, _error: &CommandError) -> bool {
        false
    }

    /// Called at the end of a script that has failed where Redis would have gone on. None of the script's writes and
    /// messages may take effect.
    fn discard(&mut self) {}

    fn note(&mut self, event: Event<'_>);

    /// Called periodically while a long script runs. Returns an error if the script must be aborted.
    fn poll(&mut self) -> Result<(), Abort>;
}
