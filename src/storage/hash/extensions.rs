//! The engine's operations on extension types.

use super::changes::Changes;
use super::database::NewValue;
use super::extension_value::{ExtensionValue, PageTable};
use super::fields::FieldExpiry;
use super::record::Payload;
use super::slot_table::{Large, SlotTable};
use super::{HashEngine, clock_of, database_mut};
use crate::storage::extension::{EditExtension, ExtensionEngine, ExtensionObject, ExtensionView, Pages, PagesMut};
use crate::storage::{Address, Expiry, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::extension::ExtensionId;

/// Returns the large-value index and the extension value that a payload refers to, or `WrongType`.
fn value_of<'a>(
    table: &'a SlotTable,
    payload: Payload<'_>,
    id: ExtensionId,
) -> StorageResult<(u32, &'a ExtensionValue)> {
    let Payload::Large(index) = payload else { return Err(StorageError::WrongType) };
    match table.large(index) {
        Large::Extension(value) if value.head.identity().id == id => Ok((index, value)),
        _ => Err(StorageError::WrongType),
    }
}

/// Pages whose changes are recorded for the savepoint.
struct JournaledPages<'a> {
    pages: &'a mut PageTable,
    changes: &'a mut Changes,
    scratch: &'a mut Vec<u8>,
}

impl Pages for JournaledPages<'_> {
    fn read(&self, number: u32, found: &mut dyn FnMut(&[u8])) -> StorageResult<()> {
        self.pages.get(number).into_iter().for_each(found);
        Ok(())
    }
}

impl PagesMut for JournaledPages<'_> {
    fn edit(&mut self, number: u32, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()> {
        self.pages.get(number).unwrap_or_default().clone_into(self.scratch);
        edit(self.scratch);
        let field = (&number.to_be_bytes()[..], &self.scratch[..]);
        self.changes.set_field(self.pages.fields_mut(), field, FieldExpiry::Clear, UnixMs(0));
        Ok(())
    }
}

impl ExtensionEngine for HashEngine {
    fn extension(
        &self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
    ) -> StorageResult<Option<Box<dyn ExtensionView + '_>>> {
        let Some((table, record)) = self.lookup_record_and_touch(at, now) else { return Ok(None) };
        Ok(Some(Box::new(value_of(table, record.payload(), id)?.1)))
    }

    fn edit_extension(
        &mut self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
        edit: &mut EditExtension<'_>,
    ) -> StorageResult<()> {
        let Some(position) = self.live_position(at, at.hash, now) else { return Ok(()) };
        self.clock = clock_of(now);
        let (database, scratch) = (database_mut(&mut self.databases, at.db), &mut self.scratch);
        let table = database.slot(at.slot).expect("the position was found");
        let (index, _) = value_of(table, table.table.record(position).payload(), id)?;
        database.change_large(at.slot, position, index, self.clock, |large, changes| {
            let Large::Extension(ExtensionValue { head, pages }) = large else { unreachable!("its type was checked") };
            changes.edit_head(head, |head, changes| _ = edit(head, &mut JournaledPages { pages, changes, scratch }));
        });
        Ok(())
    }

    fn put_extension(
        &mut self,
        at: Address<'_>,
        object: ExtensionObject,
        expiry: Expiry,
        now: UnixMs,
    ) -> StorageResult<()> {
        self.put_value(at, expiry, NewValue::Large(Large::Extension(ExtensionValue::new(object))), now);
        Ok(())
    }
}
