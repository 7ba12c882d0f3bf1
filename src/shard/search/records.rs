//! Copies documents out of the store. These reads do not count as accesses for eviction.

use std::any::Any;

use crate::search::{Content, Definition, Record};
use crate::storage::store::Store;
use crate::storage::{Address, HashRead, StorageError, StorageResult};
use crate::types::extension::Extension as _;
use crate::types::json::Document;
use crate::types::{Db, UnixMs};

/// The state machine keeps no before-image of a hash with more fields than this.
const IMAGE_FIELDS_MAX: u64 = 2048;

/// Returns a key's document, if it has the index's type and the shard owns or is receiving its slot. For a hash, reads
/// only `fields`, or all fields if `None`.
pub(super) fn read(
    store: &Store,
    index: &Definition,
    key: &[u8],
    fields: Option<&[&[u8]]>,
    now: UnixMs,
) -> StorageResult<Option<Record>> {
    let (at, engine) = (Address::new(Db(0), key), store.engine(Db(0), key));
    let Some(meta) = engine.meta(at, now)?.filter(|_| store.owns(at.slot) || store.arrivals().contains(at.slot)) else {
        return Ok(None);
    };
    let found = if index.is_json {
        engine.extension(at, Document::IDENTITY.id, now).map(|view| {
            let document = (view?.head() as &dyn Any).downcast_ref::<Document>()?.clone();
            Some(Record { content: Content::Json(document), expires_at: meta.expires_at })
        })
    } else {
        engine.hash(at, now).and_then(|hash| hash.map_or(Ok(None), |hash| of_hash(&hash, fields, meta.expires_at)))
    };
    if matches!(found, Err(StorageError::WrongType)) { Ok(None) } else { found }
}

fn all_fields(hash: &HashRead<'_>, with_values: bool) -> StorageResult<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut all = Vec::new();
    hash.for_each(&mut |field, value| {
        all.push((field.to_vec(), if with_values { value.to_vec() } else { Vec::new() }));
        true
    })?;
    Ok(all)
}

fn of_hash(
    hash: &HashRead<'_>,
    fields: Option<&[&[u8]]>,
    mut expires_at: Option<UnixMs>,
) -> StorageResult<Option<Record>> {
    if hash.is_expired()? {
        return Ok(None);
    }
    for (field, _) in if hash.has_expiries() { all_fields(hash, false)? } else { Vec::new() } {
        expires_at = expires_at.into_iter().chain(hash.field_expiry(&field)?.flatten()).min();
    }
    let mut found = if fields.is_none() { all_fields(hash, true)? } else { Vec::new() };
    for &field in fields.unwrap_or_default() {
        if found.iter().all(|other| other.0 != field) {
            found.extend(hash.get(field)?.map(|value| (field.to_vec(), value.into_owned())));
        }
    }
    Ok(Some(Record { content: Content::Hash(found), expires_at }))
}

/// A before-image: a document as it was before a write.
#[derive(Clone)]
pub(super) enum Image {
    Kept(Option<Record>),
    /// The document was too large or unreadable, or the snapshot is outdated. A query that needs it restarts.
    Lost,
}

impl Image {
    pub(super) fn of(store: &Store, index: &Definition, key: &[u8], now: UnixMs) -> Self {
        match store.engine(Db(0), key).hash(Address::new(Db(0), key), now) {
            Ok(Some(hash)) if hash.len() > IMAGE_FIELDS_MAX && !index.is_json => Self::Lost,
            _ => read(store, index, key, None, now).map_or(Self::Lost, Self::Kept),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + if let Self::Kept(Some(record)) = self { record.content.bytes() } else { 0 }
    }
}
