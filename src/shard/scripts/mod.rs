//! Scripts in a shard: their execution, limits and sources.

pub(super) mod run;
pub(super) mod script_growth;
pub(super) mod script_texts;
pub(super) mod slow_scripts;

use parking_lot::Mutex;

use super::CommandBatch;
use crate::level::Level;
use script_texts::ScriptTexts;
use slow_scripts::SlowScripts;

pub(crate) struct Scripts {
    /// Script sources received from other nodes.
    received_texts: Mutex<ScriptTexts>,
    slow: SlowScripts,
}

impl Scripts {
    pub(super) fn new(slow: SlowScripts) -> Self {
        Self { received_texts: Mutex::default(), slow }
    }

    /// Caches the script sources of a forwarded batch, so that the sender need not send them again.
    pub(crate) fn keep_sources(&self, batch: &CommandBatch) {
        self.received_texts.lock().add(&batch.sources.values().cloned().collect::<Vec<_>>(), Level::newest());
    }
}
