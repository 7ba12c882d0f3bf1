//! The part of the process in keeping data: RDB files, backups, free disk space, and the length and repair of the log.

pub(super) mod backup_meta;
pub(super) mod backups;
pub(super) mod disk_space;
pub(super) mod log_retention;
pub mod repair;
pub(super) mod restoring;
pub mod save;
pub(super) mod snapshot_flags;
