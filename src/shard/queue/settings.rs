//! The settings that a log entry carries, so that all replicas execute it identically.

use std::sync::Arc;

use crate::command::FullKeyspaces;
use crate::limits::{BULK_MAX_BYTES_DEFAULT, DATABASES_DEFAULT};
use crate::script::Source;
use crate::shard::fault_injection::PlantedPanic;
use crate::shard::log_entry::{
    BULK_MAX_BYTES, CLOCK_STEP, DATABASES, Encoder, FULL_KEYSPACES, LABELS, PLANTED_PANIC, ROWS_OF, SCRIPT_TEXT,
    UNDOABLE, WAITERS, settings_of,
};
use crate::storage::{EncodingSettings, StorageResult};
use crate::types::number::{parse_i64, parse_u64};
use crate::types::{ClockStep, NodeId};

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) databases: u16,
    /// The maximum length of a string that a command may build.
    pub(crate) bulk_max_bytes: i64,
    pub(crate) encoding: EncodingSettings,
    /// Added when the entry is closed, so the queue's own settings never have it.
    pub(crate) clock_step: ClockStep,
    /// The node whose state the entry declares authoritative. See `recovery/history.rs`.
    pub(crate) rows_of: Option<NodeId>,
    pub(crate) sources: Vec<Arc<Source>>,
    /// The keyspaces that are at their limit on the leader. Only entries with scripts carry them.
    pub(crate) full_keyspaces: FullKeyspaces,
    /// The blocked clients that the entry may serve, encoded.
    pub(crate) waiters: Vec<u8>,
    /// The markers of the requests that may be undone, encoded.
    pub(crate) markers: Vec<u8>,
    /// The labels of the entry's requests, encoded.
    pub(crate) labels: Vec<u8>,
    pub(crate) planted: Option<PlantedPanic>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            databases: DATABASES_DEFAULT,
            bulk_max_bytes: BULK_MAX_BYTES_DEFAULT,
            encoding: EncodingSettings::DEFAULT,
            clock_step: ClockStep::NONE,
            rows_of: None,
            sources: Vec::new(),
            full_keyspaces: FullKeyspaces::default(),
            waiters: Vec::new(),
            markers: Vec::new(),
            labels: Vec::new(),
            planted: None,
        }
    }
}

impl Settings {
    pub(crate) fn of(entry: &[u8]) -> StorageResult<Self> {
        let (mut settings, mut full_keyspaces) = (Self::default(), Ok(FullKeyspaces::default()));
        settings_of(entry, |name, value| {
            if name == LABELS {
                settings.labels = value.to_vec();
            } else if name == BULK_MAX_BYTES {
                settings.bulk_max_bytes = parse_i64(value).unwrap_or(settings.bulk_max_bytes);
            } else if name == CLOCK_STEP {
                settings.clock_step = parse_i64(value).map(ClockStep).unwrap_or_default();
            } else if name == ROWS_OF {
                settings.rows_of = parse_u64(value).map(NodeId);
            } else if name == SCRIPT_TEXT {
                settings.sources.push(Source::of(value));
            } else if name == FULL_KEYSPACES {
                full_keyspaces = FullKeyspaces::decode(value);
            } else if name == WAITERS {
                settings.waiters = value.to_vec();
            } else if name == UNDOABLE {
                settings.markers = value.to_vec();
            } else if name == PLANTED_PANIC {
                settings.planted = PlantedPanic::decode(value);
            } else if name == DATABASES {
                let databases = parse_i64(value).and_then(|databases| u16::try_from(databases).ok());
                settings.databases = databases.unwrap_or(settings.databases);
            } else {
                settings.encoding.set(name, value);
            }
        })?;
        Ok(Self { full_keyspaces: full_keyspaces?, ..settings })
    }

    pub(in crate::shard) fn write(&self, encoder: &mut Encoder<'_>) {
        if self.databases != DATABASES_DEFAULT {
            encoder.setting(DATABASES, self.databases.to_string().as_bytes());
        }
        let bytes = Some(self.bulk_max_bytes).filter(|&bytes| bytes != BULK_MAX_BYTES_DEFAULT);
        if let Some(bytes) = bytes {
            encoder.setting(BULK_MAX_BYTES, bytes.to_string().as_bytes());
        }
        if self.clock_step != ClockStep::NONE {
            encoder.setting(CLOCK_STEP, self.clock_step.0.to_string().as_bytes());
        }
        if let Some(planted) = &self.planted {
            encoder.setting(PLANTED_PANIC, &planted.encode());
        }
        if self.encoding == EncodingSettings::DEFAULT {
            return;
        }
        for (name, value) in self.encoding.changed() {
            encoder.setting(name.as_bytes(), value.to_string().as_bytes());
        }
    }
}
