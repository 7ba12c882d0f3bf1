//! An index of the keys that a transaction has written so far. Its searches query this index as well as the shards'.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::query::{Output, Task};
use super::records;
use crate::search::{Budget, Definition, Index, Record, Result, Source, Visit};
use crate::shard::locks::Value;
use crate::storage::store::Store;
use crate::storage::{Address, EncodingSettings, Kind, Object, StorageResult};
use crate::types::extension::Extension as _;
use crate::types::json::Document;
use crate::types::{Db, UnixMs};

pub(crate) struct Uncommitted {
    index: Index,
    records: BTreeMap<Vec<u8>, Option<Record>>,
}

impl Uncommitted {
    pub(crate) fn new(definition: &Arc<Definition>) -> Self {
        Self { index: Index::new(Arc::clone(definition)), records: BTreeMap::new() }
    }

    pub(crate) fn kind(&self) -> Kind {
        if self.index.definition.is_json { Kind::Extension(Document::IDENTITY.id) } else { Kind::Hash }
    }

    /// Returns all written keys, including those without a document.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.records.keys()
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.index.set(key, None);
        self.records.insert(key.to_vec(), None);
    }

    pub(crate) fn add<'k>(
        &mut self,
        values: impl Iterator<Item = (&'k [u8], Value)>,
        encoding: &EncodingSettings,
        now: UnixMs,
    ) -> StorageResult<()> {
        let mut store = Store::scratch(encoding);
        for (key, Value { object, expires_at }) in values {
            store.engine_mut(Db(0), key).put_object(Address::new(Db(0), key), Object::decode(&object)?, expires_at)?;
            let record = records::read(&store, &self.index.definition, key, None, now)?;
            self.index.set(key, record.as_ref());
            self.records.insert(key.to_vec(), record);
        }
        Ok(())
    }

    pub(crate) fn run(&self, task: &Task, budget: &Budget) -> Result<Output> {
        task.run((&self.index, None), self.index.definition.version(), self, budget)
    }
}

impl Source for Uncommitted {
    fn read(&self, keys: &[&[u8]], _fields: Option<&[&[u8]]>, visit: &mut Visit<'_>) -> Result<()> {
        keys.iter().enumerate().try_for_each(|(at, key)| visit(at, self.records.get(*key).cloned().flatten()))
    }
}
