//! Scripts in a shard: their execution, their limits and their texts.

pub(super) mod run;
pub(super) mod script_growth;
pub(super) mod script_texts;
pub(super) mod slow_scripts;

use parking_lot::Mutex;

use super::CommandBatch;
use crate::level::Level;
use script_texts::ScriptTexts;
use slow_scripts::SlowScripts;

/// What a replica knows about scripts outside its replicated state.
pub struct Scripts {
    /// Texts of scripts from other nodes.
    received_texts: Mutex<ScriptTexts>,
    slow: SlowScripts,
}

impl Scripts {
    pub(super) fn new(slow: SlowScripts) -> Self {
        Self { received_texts: Mutex::default(), slow }
    }

    /// Keeps texts of scripts that another node has sent, so that it need not send them again.
    pub fn keep_sources(&self, batch: &CommandBatch) {
        self.received_texts.lock().add(&batch.sources.values().cloned().collect::<Vec<_>>(), Level::newest());
    }
}
