//! Hash field expiry in the hash engine.
//!
//! A hash with expiring fields always uses the large form, where each field is a record that can have an expiry. The
//! hash indexes its fields by expiry time, and the database indexes such hashes by their earliest field expiry.

use super::database::{Database, NewValue};
use super::dense::hash_of;
use super::fields::{FieldExpiry, LargeHash};
use super::record::Payload;
use super::slot_table::Large;
use super::{HashEngine, clock_of, database_mut, hashes};
use crate::storage::field_expiry::{ExpiringField, FieldExpiryEngine, FieldRemoved};
use crate::storage::{Address, EncodingSettings, StorageError, StorageResult};
use crate::types::{Db, UnixMs};

fn is_small(settings: &EncodingSettings, fields: &[ExpiringField]) -> bool {
    let longest = fields.iter().map(|field| field.field.len().max(field.value.len())).max().unwrap_or(0);
    fields.len() <= settings.hash_max_listpack_entries && longest <= settings.hash_max_listpack_value
}

impl HashEngine {
    #[inline]
    pub(in crate::storage) fn has_due_fields(&self, db: Db, now: UnixMs) -> bool {
        self.database(db).is_some_and(|database| database.first_field_due(now).is_some())
    }
}

impl FieldExpiryEngine for HashEngine {
    fn hash_update(&mut self, at: Address<'_>, pairs: &[(&[u8], &[u8])], now: UnixMs) -> StorageResult<usize> {
        hashes::set(self, at, at.hash, pairs, FieldExpiry::Keep, now)
    }

    fn set_field_expiry(
        &mut self,
        at: Address<'_>,
        field: &[u8],
        expires_at: Option<UnixMs>,
        now: UnixMs,
    ) -> StorageResult<bool> {
        let hash = at.hash;
        let Some(position) = self.live_position(at, hash, now) else { return Ok(false) };
        let clock = clock_of(now);
        self.clock = clock;
        let database = database_mut(&mut self.databases, at.db);
        let record = database.record(at.slot, position);
        match record.payload() {
            Payload::Compact(bytes) => {
                let mut large = LargeHash::from_compact(bytes);
                let found = large.set_expiry(field, expires_at, now);
                if found && expires_at.is_some() {
                    large.make_small();
                    let key_expires_at = record.expires_at();
                    let value = NewValue::Large(Large::Hash(Box::new(large)));
                    database.put(at, hash, Some(position), key_expires_at, value, clock);
                }
                Ok(found)
            }
            Payload::Large(index) if hashes::is_hash(database, at, index) => {
                Ok(database.change_large(at.slot, position, index, clock, |large, changes| match large {
                    Large::Hash(hash) => changes.set_field_expiry(hash, field, expires_at, now),
                    _ => unreachable!("it was a hash"),
                }))
            }
            _ => Err(StorageError::WrongType),
        }
    }

    fn put_expiring_hash(
        &mut self,
        at: Address<'_>,
        fields: &[ExpiringField],
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let hash = at.hash;
        let clock = self.clock;
        let mut large = LargeHash::with_capacity(fields.len());
        for ExpiringField { field, value, expires_at } in fields {
            large.load_field(field, value, *expires_at);
        }
        if is_small(&self.encoding, fields) {
            large.make_small();
        }
        let database = database_mut(&mut self.databases, at.db);
        let position = database.find(at.slot, hash, at.key);
        if large.len() > 0 {
            let value = NewValue::Large(Large::Hash(Box::new(large)));
            database.put(at, hash, position, expires_at, value, clock);
        } else if let Some(position) = position {
            database.remove(at.slot, hash, position);
        }
        Ok(())
    }

    fn next_field_expiry(&self) -> Option<UnixMs> {
        let first = self.databases.iter().flatten().filter_map(|database| database.first_field_due(UnixMs(i64::MAX)));
        first.map(|due| due.at).min()
    }

    fn expire_fields_due(&mut self, now: UnixMs, limit: usize, removed: &mut FieldRemoved<'_>) -> StorageResult<usize> {
        let mut count = 0;
        while count < limit {
            let first = self.databases.iter_mut().enumerate().filter_map(|(number, database)| {
                let database = database.as_mut()?;
                Some((database.first_field_due(now)?, Db(number as u16), database))
            });
            let Some((due, db, database)) = first.min_by_key(|(due, db, _)| (due.at, *db)) else { break };
            if due.at >= now {
                break;
            }
            let position = database.find_field_due(due).expect("a hash has every expiry of the index");
            count += expire_in(database, (due.slot, position), now, limit - count, &mut |key, field| {
                removed(db, key, field);
            });
        }
        Ok(count)
    }
}

/// Removes up to `limit` expired fields of one hash, and the key if none is left. Returns the number removed.
fn expire_in(
    database: &mut Database,
    (slot, position): (crate::types::Slot, usize),
    now: UnixMs,
    limit: usize,
    removed: &mut dyn FnMut(&[u8], &[u8]),
) -> usize {
    let record = database.record(slot, position);
    let key = record.key().to_vec();
    let Payload::Large(index) = record.payload() else { unreachable!("a hash with expiries is large") };
    let (count, left) = database.change_large_untouched(slot, position, index, |large, changes| {
        let Large::Hash(hash) = large else { unreachable!("only hashes have fields that expire") };
        let mut count = 0;
        while count < limit
            && let Some(field) = hash.first_due(now)
        {
            changes.remove_field(hash, &field, now);
            removed(&key, &field);
            count += 1;
        }
        (count, hash.len())
    });
    if left == 0 {
        database.remove(slot, hash_of(&key), position);
    }
    count
}
