//! Selects the next values to move between engines after the list of keyspaces has changed.

use super::Store;
use crate::limits::DATABASES_MAX;
use crate::storage::placement::{Position, position, slot_at};
use crate::storage::rows::POSITION_COUNT;
use crate::storage::{Address, Engine, EngineKind, StorageResult};
use crate::types::{Db, UnixMs};

/// Reading at this time includes expired keys, which must move too or they would stay in the old engine.
const BEFORE_ALL_TIME: UnixMs = UnixMs(i64::MIN);

/// An owned copy of a value to move from one engine to another.
pub(crate) struct Moving {
    pub(crate) db: Db,
    pub(crate) key: Vec<u8>,
    pub(crate) from: EngineKind,
    pub(crate) to: EngineKind,
    pub(crate) expires_at: Option<UnixMs>,
    /// The value, as encoded by `Object::encode`.
    pub(crate) object: Vec<u8>,
}

/// The values that one log entry moves.
pub(crate) struct Portion {
    /// The values of all keys with a position below `until` that are not yet in their engine under the new keyspaces.
    pub(crate) values: Vec<Moving>,
    /// The position, in the order of slot and key hash, that the change reaches once these values have moved.
    pub(crate) until: Position,
}

struct Found {
    position: Position,
    db: Db,
    key: Vec<u8>,
    from: EngineKind,
    to: EngineKind,
}

impl Store {
    /// Returns the next portion of the change in progress, if there is one. Scans `keys_max` keys per engine and
    /// database, rounded up to whole slots. Copies about `bytes_max` bytes of values; a single value may exceed that.
    pub(crate) fn next_portion(&self, keys_max: usize, bytes_max: usize) -> StorageResult<Option<Portion>> {
        let Some((_, reached)) = self.placement.change() else { return Ok(None) };
        let mut until = POSITION_COUNT;
        let mut found = Vec::new();
        for (kind, engine) in self.engines() {
            let databases = (0..DATABASES_MAX).map(Db).filter(|&db| engine.len(db) > 0);
            for db in databases.filter(|&db| self.placement.engines_of(db).nth(1).is_some()) {
                until = until.min(self.find_keys_to_move(kind, engine, db, reached, keys_max, &mut found)?);
            }
        }
        found.retain(|key| key.position < until);
        found.sort_unstable_by_key(|key| key.position);
        let (mut values, mut bytes, mut last) = (Vec::new(), 0, None);
        for Found { position, db, key, from, to } in found {
            if bytes >= bytes_max && last != Some(position) {
                until = position;
                break;
            }
            last = Some(position);
            let engine = self.engine_of_kind(from).expect("the key was found in it");
            if let Some((value, expires_at)) = engine.object(Address::new(db, &key), BEFORE_ALL_TIME)? {
                let mut object = Vec::new();
                value.encode(&mut object);
                bytes += key.len() + object.len();
                values.push(Moving { db, key, from, to, expires_at, object });
            }
        }
        Ok(Some(Portion { values, until }))
    }

    /// Scans whole slots for keys that must move. Returns the position up to which all keys were scanned.
    fn find_keys_to_move(
        &self,
        kind: EngineKind,
        engine: &dyn Engine,
        db: Db,
        reached: Position,
        keys_max: usize,
        found: &mut Vec<Found>,
    ) -> StorageResult<Position> {
        let Some((to, _)) = self.placement.change() else { return Ok(POSITION_COUNT) };
        let (mut until, mut looked_at, mut last_slot) = (POSITION_COUNT, 0, None);
        let first = slot_at(reached);
        engine.scan(db, kind.cursor_at(first), usize::MAX, BEFORE_ALL_TIME, &mut |key, _| {
            let position = position(key);
            let slot = Some(slot_at(position));
            if looked_at >= keys_max && slot != last_slot {
                until = position >> 32 << 32;
                return false;
            }
            (looked_at, last_slot) = (looked_at + 1, slot);
            let to = to.engine_for(db, key);
            if position >= reached && to != kind && self.placement.engine_for(db, key) == kind {
                found.push(Found { position, db, key: key.to_vec(), from: kind, to });
            }
            true
        })?;
        Ok(until)
    }
}
