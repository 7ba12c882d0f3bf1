//! The engine interface for [extension types](crate::types::extension).

use super::{Address, Expiry, StorageError, StorageResult};
use crate::codec::{Reader, push_sized, push_varint};
use crate::ordered::ColdSort;
use crate::types::extension::{AnyHead, ExtensionId, ExtensionType, Head, Malformed};
use crate::types::{EXTENSIONS, UnixMs};

/// Maximum number of head edits that a savepoint journals individually: per database in the hash engine, and per head
/// in a row engine.
pub(super) const NOTED_EDITS_MAX: usize = 32;

/// The size assumed for a page in estimates.
pub(crate) const NOMINAL_PAGE_BYTES: u64 = 512;

pub trait Pages {
    /// Passes the page to `found`, if it exists.
    fn read(&self, number: u32, found: &mut dyn FnMut(&[u8])) -> StorageResult<()>;
}

pub trait PagesMut: Pages {
    /// Edits a page. A page that does not exist yet starts empty.
    fn edit(&mut self, number: u32, edit: &mut dyn FnMut(&mut Vec<u8>)) -> StorageResult<()>;
}

pub trait ExtensionView: Pages {
    fn head(&self) -> &dyn AnyHead;
    fn page_count(&self) -> u64;
    /// Returns a size estimate that does not depend on the engine.
    fn nominal_bytes(&self) -> u64 {
        self.head().bytes() as u64 + self.page_count() * NOMINAL_PAGE_BYTES
    }
    /// Visits pages, in the same order on all replicas, until `visit` returns false.
    fn for_each_page(&self, visit: &mut dyn FnMut(u32, &[u8]) -> bool) -> StorageResult<()>;
}

/// Edits a value. Returns true if it changed the value; it must change nothing if it returns false.
pub type EditExtension<'e> = dyn FnMut(&mut dyn AnyHead, &mut dyn PagesMut) -> bool + 'e;

pub trait ExtensionEngine {
    /// Returns the value at a key, or `WrongType` if the key holds another type.
    fn extension(
        &self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
    ) -> StorageResult<Option<Box<dyn ExtensionView + '_>>>;

    /// Edits the value at a key, if it exists. Returns `WrongType` if the key holds another type.
    fn edit_extension(
        &mut self,
        at: Address<'_>,
        id: ExtensionId,
        now: UnixMs,
        edit: &mut EditExtension<'_>,
    ) -> StorageResult<()>;

    /// Sets a key to `object`, replacing a value of any kind.
    fn put_extension(
        &mut self,
        at: Address<'_>,
        object: ExtensionObject,
        expiry: Expiry,
        now: UnixMs,
    ) -> StorageResult<()>;
}

/// Looks up an extension type by its stored ID. An unknown ID gives `TooNew`.
pub(super) fn registered(id: ExtensionId) -> StorageResult<&'static ExtensionType> {
    let unknown = || StorageError::TooNew { what: "value", detail: format!("extension type {}", id.0) };
    EXTENSIONS.iter().find(|entry| entry.identity.id == id).ok_or_else(unknown)
}

pub(super) fn decode_head(id: ExtensionId, bytes: &[u8]) -> StorageResult<Head> {
    (registered(id)?.decode)(bytes).map_err(corrupt)
}

fn corrupt(Malformed(reason): Malformed) -> StorageError {
    StorageError::Corrupt { what: "value of an extension type", detail: reason.to_owned() }
}

/// Appends `type: u8 | head: run`. A `run` is a varint length followed by that many bytes.
pub(super) fn push_head(out: &mut Vec<u8>, head: &dyn AnyHead) {
    out.push(head.identity().id.0);
    push_sized(out, &head.encoded());
}

/// Decodes the output of [`push_head`].
pub(super) fn read_head(reader: &mut Reader<'_>) -> StorageResult<Head> {
    decode_head(ExtensionId(reader.u8()?), reader.sized()?)
}

/// An engine-independent copy of a whole value.
#[derive(Clone, Debug)]
pub struct ExtensionObject {
    pub head: Head,
    /// Sorted by page number.
    pub pages: Vec<(u32, Vec<u8>)>,
}

impl PartialEq for ExtensionObject {
    fn eq(&self, other: &Self) -> bool {
        *self.head == *other.head && self.pages == other.pages
    }
}

impl ExtensionObject {
    pub fn new(head: Head) -> Self {
        Self { head, pages: Vec::new() }
    }

    pub(super) fn of(view: &dyn ExtensionView) -> StorageResult<Self> {
        let mut pages = Vec::new();
        view.for_each_page(&mut |number, page| {
            pages.push((number, page.to_vec()));
            true
        })?;
        pages.cold_sort_by_key(|&(number, _)| number);
        Ok(Self { head: view.head().cloned(), pages })
    }

    /// Appends a page from untrusted input. Fails if the page is out of order or invalid for the head.
    pub(super) fn push_page(&mut self, number: u64, page: Vec<u8>) -> Result<(), Malformed> {
        let follows = |&number: &u32| self.pages.last().is_none_or(|&(last, _)| last < number);
        let number = u32::try_from(number).ok().filter(follows).filter(|&it| self.head.can_have_page(it, &page));
        self.pages.push((number.ok_or(Malformed("a page that does not belong to its value"))?, page));
        Ok(())
    }

    /// Appends `type: u8 | head: run | count: varint | count * (number: varint | page: run)`.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        push_head(out, &*self.head);
        push_varint(out, self.pages.len() as u64);
        for (number, page) in &self.pages {
            push_varint(out, u64::from(*number));
            push_sized(out, page);
        }
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> StorageResult<Self> {
        let mut object = Self::new(read_head(reader)?);
        for _ in 0..reader.varint()? {
            object.push_page(reader.varint()?, reader.sized()?.to_vec()).map_err(corrupt)?;
        }
        Ok(object)
    }
}

/// Decodes a page number. Engines store a page as a field whose name is the number, in four big-endian bytes.
pub(super) fn page_number(name: &[u8]) -> StorageResult<u32> {
    name.try_into().map(u32::from_be_bytes).map_err(|_| corrupt(Malformed("a page without a number")))
}
