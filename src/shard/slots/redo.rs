//! Executes on the target the writes that the source has [captured](super::capture).
//!
//! The keys are not visible to clients yet, so no events are sent and no statistics are recorded.

use super::capture::{ALL_DATABASES, CONTEXT, EXPIRED_FIELD, FLUSH, RECORD};
use crate::codec::Reader;
use crate::command::events::EventFilter;
use crate::command::{CommandError, Handler, Shared, WriteContext, find, keys_of};
use crate::resp::{Protocol, ReplyBuffer};
use crate::shard::log_entry::{Header, Record, Records};
use crate::shard::queue::Settings;
use crate::storage::store::Store;
use crate::storage::{Address, Object, StorageError, StorageResult};
use crate::types::rng::Rng;
use crate::types::slot::slot_of;
use crate::types::{Db, SlotSet, UnixMs};

const WHAT: &str = "captured writes";
/// A time at which no key has expired, so that expired keys are removed too.
const BEFORE_ALL_TIME: UnixMs = UnixMs(i64::MIN);
/// Buffer limit for a reply, which is discarded.
const REPLY_MAX_BYTES: usize = 1024;

fn corrupt(detail: &str) -> StorageError {
    StorageError::Corrupt { what: WHAT, detail: detail.to_owned() }
}

/// Executes one part on the keys of `slots`. Leaves the store with the source's encoding thresholds.
pub(super) fn redo(store: &mut Store, slots: &SlotSet, part: &[u8]) -> StorageResult<()> {
    let mut reader = Reader::new(part, WHAT);
    let (mut context, mut args) = (None, Vec::new());
    while reader.remaining() > 0 {
        match (reader.u8()?, &context) {
            (CONTEXT, _) => {
                let entry = reader.sized()?;
                let (header, Settings { databases, bulk_max_bytes, encoding, clock_step, .. }) =
                    (Header::read(entry)?.0, Settings::of(entry)?);
                store.set_encoding(&encoding);
                context = Some((
                    header,
                    Shared { databases, bulk_max_bytes, one_shard: false, events: EventFilter::OFF, clock_step },
                ));
            }
            (RECORD, Some((header, shared))) => {
                let (mut rng, has_failed) = (Rng::new(reader.u64()?), reader.u8()? != 0);
                match Records::over(reader.sized()?).next(&mut args)? {
                    Some(Record::Command { db }) => {
                        let context = WriteContext::new(store, db, header.now, header.level, shared, &mut rng);
                        execute(context, slots, &args, has_failed)?;
                    }
                    Some(Record::Put { db, key, expires_at, object }) => {
                        let at = within(slots, db, key)?;
                        store.engine_mut(db, key).put_object(at, Object::decode(object)?, expires_at)?;
                    }
                    Some(Record::Remove { db, key }) => {
                        store.engine_mut(db, key).remove(within(slots, db, key)?, BEFORE_ALL_TIME)?;
                    }
                    _ => return Err(corrupt("a record that is not a write")),
                }
            }
            (EXPIRED_FIELD, Some(_)) => {
                let (db, key, field) = (Db(reader.u16()?), reader.sized()?, reader.sized()?);
                store.engine_mut(db, key).hash_remove(within(slots, db, key)?, &[field], BEFORE_ALL_TIME)?;
            }
            (FLUSH, Some(_)) => {
                let db = Some(reader.u16()?).filter(|&db| db != ALL_DATABASES).map(Db);
                store.clear_slots(slots, db, usize::MAX)?;
            }
            _ => return Err(corrupt("an unknown item, or one without a context")),
        }
    }
    Ok(())
}

fn within<'k>(slots: &SlotSet, db: Db, key: &'k [u8]) -> StorageResult<Address<'k>> {
    Some(Address::new(db, key)).filter(|at| slots.contains(at.slot)).ok_or_else(|| corrupt("a key of another slot"))
}

/// Executes a command, which must fail if and only if it failed on the source.
fn execute(mut context: WriteContext<'_>, slots: &SlotSet, args: &[&[u8]], has_failed: bool) -> StorageResult<()> {
    let spec = args.first().and_then(|name| find(name)).filter(|spec| spec.arity.accepts(args.len()));
    let spec = spec.ok_or_else(|| corrupt("an unknown command"))?;
    let Handler::Write(handler) = spec.handler else { return Err(corrupt("a command that is not a write")) };
    let keys = keys_of(spec, args).unwrap_or_default();
    if keys.is_empty() || !keys.iter().all(|&(index, _)| slots.contains(slot_of(args[index]))) {
        return Err(corrupt("a command on keys of other slots"));
    }
    // In a replay, an engine that already contains the part appears empty. Other engines may still need the command.
    let is_replayed = keys.iter().any(|&(index, _)| context.store.is_ahead_for(context.db, args[index]));
    let mut replies = ReplyBuffer::default();
    replies.limit(REPLY_MAX_BYTES);
    match handler(&mut context, args, &mut replies.reply(Protocol::Resp2)) {
        Err(CommandError::Storage(error)) if !error.is_deterministic() => Err(*error),
        result if is_replayed || result.is_err() == has_failed => Ok(()),
        _ => Err(corrupt(&format!("{} had a different result than on the source shard", spec.name))),
    }
}
