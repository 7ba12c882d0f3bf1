//! The part of the process in keeping data: RDB files, backups, free disk space and the repair of a log.

pub(super) mod backup_meta;
pub(super) mod backups;
pub(super) mod disk_space;
pub mod repair;
pub(super) mod restoring;
pub mod save;
pub(super) mod snapshot_flags;
