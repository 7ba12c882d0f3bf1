//! `kvorum backup …` and `kvorum restore`.
//!
//! `list`, `verify` and `restore` read the archive directly, so they work even if the cluster is gone.

mod arguments;
mod differences;
mod inspect;
mod orders;
mod restore;
mod storage;
mod target;
mod time;

use std::path::PathBuf;

pub(super) use self::arguments::{backup_command, backup_options, restore_command, restore_options};
use self::restore::Restore;
use self::storage::Storage;
use super::{EXIT_OK, Node};

/// The parsed arguments of `kvorum backup` or `kvorum restore`.
#[derive(Debug)]
pub struct BackupOptions(BackupCommand);

#[derive(Debug)]
enum BackupCommand {
    Now { node: Node, waits: bool },
    Mark { node: Node, name: String, is_kept: bool },
    Release { node: Node, name: String },
    TakeOver { node: Node, fences: bool },
    Unfence { node: Node },
    Status { node: Node },
    List { storage: Storage, json: bool },
    Verify { storage: Storage, replays: bool, work_dir: PathBuf },
    Restore(Box<Restore>),
    Abort { node: Node },
}

impl BackupOptions {
    /// Runs the subcommand. Returns the text to print, and the exit code.
    ///
    /// # Errors
    /// If a node or the storage fails or rejects a request, or the archive is corrupt.
    pub fn execute(&self) -> anyhow::Result<(String, u8)> {
        let done = match &self.0 {
            BackupCommand::Now { node, waits } => orders::now(node, *waits),
            BackupCommand::Mark { node, name, is_kept } => orders::mark(node, name, *is_kept),
            BackupCommand::Release { node, name } => orders::release(node, name),
            BackupCommand::TakeOver { node, fences } => orders::take_over(node, *fences),
            BackupCommand::Unfence { node } => orders::unfence(node),
            BackupCommand::Status { node } => return orders::status(node),
            BackupCommand::List { storage, json } => inspect::list(storage, *json),
            BackupCommand::Verify { storage, replays, work_dir } => {
                inspect::verify(storage, replays.then_some(work_dir))
            }
            BackupCommand::Restore(restore) => restore.execute(),
            BackupCommand::Abort { node } => target::abort(node),
        };
        Ok((done?, EXIT_OK))
    }
}
