//! The server's side of persistence: RDB files, backups, disk space, key directories, value logs, and log retention and repair.

pub(super) mod backup_meta;
pub(super) mod backups;
pub(super) mod disk_space;
pub(super) mod key_directories;
pub(super) mod log_retention;
mod lost_files;
pub mod repair;
pub(super) mod restoring;
pub(crate) mod save;
pub(super) mod snapshot_flags;
pub(super) mod value_logs;
