//! What a script needs of its shard.

use crate::acl::Denial;
use crate::command::{CommandOutcome, CommandSpec, Shared};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageError;
use crate::types::{Db, UnixMs};

/// Why a script was ended. The script cannot catch it. What it has written stays.
#[derive(Debug)]
pub enum Abort {
    /// It has used up its steps.
    Steps,
    /// It has used up its memory.
    Memory,
    /// The host has ended it, with this error for the client.
    Ended(&'static str),
    /// An error that other replicas would not have.
    Storage(StorageError),
}

/// Answers true when a client's text has taken too long to load. A text that was accepted once must never be late.
pub type IsLate<'l> = &'l dyn Fn() -> bool;

/// The circumstances of a call.
#[derive(Clone, Copy)]
pub struct Environment {
    /// The selected database.
    pub db: Db,
    /// The time, which stands still.
    pub now: UnixMs,
    /// The seed of `math.random`.
    pub seed: u64,
    /// Commands of a later feature level are unknown.
    pub level: Level,
    /// Settings.
    pub shared: Shared,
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

    /// Takes note of an event.
    fn note(&mut self, event: Event<'_>);

    /// Is called again and again while a script runs long.
    ///
    /// # Errors
    /// When the script must end.
    fn poll(&mut self) -> Result<(), Abort>;
}
