//! Detects a damaged or diverged replica, and decides how it recovers.

pub(super) mod departure;
pub(super) mod history;
pub(super) mod integrity;
pub(super) mod panics;
pub(super) mod remedy;
pub(super) mod scrub;

use crate::types::ShardId;
use history::History;
use integrity::Integrity;
use panics::Panics;

pub(crate) struct Recovery {
    shard: ShardId,
    history: History,
    integrity: Integrity,
    panics: Panics,
}

impl Recovery {
    pub(super) fn new(shard: ShardId, history: History, integrity: Integrity, panics: Panics) -> Self {
        Self { shard, history, integrity, panics }
    }

    pub(super) fn is_foreign(&self) -> bool {
        self.history.is_foreign()
    }

    #[inline]
    pub(super) fn panics(&self) -> &Panics {
        &self.panics
    }
}
