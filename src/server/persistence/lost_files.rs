//! Refuses writes while files of the data directory are missing, as after `rm -r` under a running server.
//!
//! The server keeps running and serving reads, because its memory and its open files may hold the only copy of the keys.

use std::sync::Arc;

use crate::cluster::metadata::Metadata;
use crate::raft::StallReason;
use crate::server::Server;
use crate::shard::{Shard, check_only_copy_is_lost};

impl Server {
    /// Looks for missing files, and stalls or resumes the log. Blocking.
    pub(in crate::server) fn check_files(&self) {
        let are_missing = self.has_lost_files();
        if are_missing && !self.refuses_for_lost_files() {
            tracing::error!("refusing writes: files in the data directory were deleted or replaced");
        }
        self.log.set_files_missing(are_missing);
    }

    /// Returns the result of the last [`Self::check_files`].
    pub(in crate::server) fn refuses_for_lost_files(&self) -> bool {
        self.log.is_stalled() == Some(StallReason::FilesMissing)
    }

    fn has_lost_files(&self) -> bool {
        let lacks_folder = |shard| self.data_dir.lacks_folder_of(shard);
        let lacks_metadata = |metadata: &Arc<Metadata>| lacks_folder(None) || metadata.group().lacks_snapshot();
        let lacks_data = |shard: &Shard| lacks_folder(Some(shard.id())) || check_only_copy_is_lost(shard);
        // A removed replica is closed before its folder is deleted, so a missing folder is a loss only for an open one.
        let is_open = |shard: &Arc<Shard>| self.replicas().iter().any(|it| Arc::ptr_eq(it, shard));
        self.settings.is_durable()
            && (self.data_dir.has_lost_files()
                || self.log.lacks_segments()
                || (self.router().shards().next().is_some() && self.metadata().is_some_and(lacks_metadata))
                || self.replicas().iter().any(|shard| lacks_data(shard) && is_open(shard)))
    }
}
