//! Data types that Redis implements as modules.
//!
//! A value of such a type is a *head* and any number of *pages*. The head is a Rust value that implements [`Extension`]. The hash
//! engine keeps it as it is, and the disk engines decode it for each command unless it is large. Pages are numbered byte strings that every engine
//! reads and writes one at a time, so a type keeps in them whatever must not be loaded as a whole.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;

use super::compaction::{Compaction, DONE, Step};

/// The number of a type in stored data. It is never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExtensionId(pub u8);

/// Why bytes are not a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

/// How a type is identified.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    /// In stored data.
    pub id: ExtensionId,
    /// In the reply of TYPE.
    pub type_name: &'static str,
    /// In MODULE LIST: name and version.
    pub module: (&'static str, i64),
    /// In ACL rules, with the `@`.
    pub category: &'static str,
    /// In the command reference.
    pub title: &'static str,
    /// In RDB: nine characters, and the version of the encoding that is written.
    pub rdb: (&'static str, u16),
}

impl Identity {
    /// Whether the RDB encoding is that of Redis's module, so that Redis can load it.
    pub fn is_portable(&self) -> bool {
        self.rdb.0 == self.type_name
    }
}

/// One field of a module's value in RDB.
#[derive(Clone, Debug, PartialEq)]
pub enum RdbField<'a> {
    /// An integer. A signed one is in two's complement.
    Integer(u64),
    /// A floating-point number.
    Double(f64),
    /// A byte string.
    String(Cow<'a, [u8]>),
}

/// Reverts an edit of a head, once all later edits are reverted.
pub type Undo<T = dyn AnyHead> = Box<dyn FnOnce(&mut T) + Send + Sync>;

/// The head of a value. Snapshots, forks and COPY clone it, so a large head must share its parts with its clones.
pub trait Extension: Any + Clone + Debug + Send + Sync {
    /// The type's number and names.
    const IDENTITY: Identity;

    /// Appends the stored form, which begins with a version. Digests cover it, so equal heads must give equal bytes.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads what [`encode`](Self::encode) wrote.
    ///
    /// # Errors
    /// When the bytes, which may come from a client, are not exactly one valid head.
    fn decode(bytes: &[u8]) -> Result<Self, Malformed>;

    /// Approximate bytes of memory, the same for equal heads. Every write calls it, so it must not walk the value.
    fn memory_bytes(&self) -> usize;

    /// The part of that which this copy does not use. It may differ between replicas.
    fn saved_bytes(&self) -> usize {
        0
    }

    /// Makes an edit under a savepoint. A type with large heads should note only what the edit replaces.
    fn undoably(&mut self, edit: &mut dyn FnMut(&mut Self)) -> Undo<Self> {
        let old = self.clone();
        edit(self);
        Box::new(|head| *head = old)
    }

    /// [Compacts](super::compaction) the allocations that a clone of the head would share.
    fn compact(&mut self, _compaction: &mut Compaction) -> Step {
        DONE
    }

    /// Whether the value can have this page. RESTORE asks for each.
    fn accepts_page(&self, _number: u32, _page: &[u8]) -> bool {
        false
    }

    /// Visits the numbers of the pages that a command reads for an argument named `item`, so that they can be prefetched.
    fn pages_of(&self, _item: &[u8], _visit: &mut dyn FnMut(u32)) {}

    /// The head in RDB. The number and the bytes of each page follow it.
    fn to_rdb(&self) -> Vec<RdbField<'static>> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        vec![RdbField::String(bytes.into())]
    }

    /// Takes the fields of a head in RDB, whose encoding has `version`.
    ///
    /// # Errors
    /// When they are not a valid head.
    fn from_rdb(version: u16, fields: &mut RdbFields<'_, '_>) -> Result<Self, Malformed> {
        match fields.next() {
            Some(RdbField::String(bytes)) if version == Self::IDENTITY.rdb.1 => Self::decode(&bytes),
            _ => Err(Malformed("an unknown encoding of a module value")),
        }
    }
}

/// The fields of a value in RDB.
pub type RdbFields<'i, 'a> = dyn Iterator<Item = RdbField<'a>> + 'i;

/// An entry of the registry, [`EXTENSIONS`](super::EXTENSIONS).
#[derive(Debug)]
pub struct ExtensionType {
    /// See [`Extension::IDENTITY`].
    pub identity: Identity,
    /// See [`Extension::decode`].
    pub decode: fn(&[u8]) -> Result<Head, Malformed>,
    /// See [`Extension::from_rdb`].
    pub from_rdb: fn(u16, &mut RdbFields<'_, '_>) -> Result<Head, Malformed>,
}

impl ExtensionType {
    /// The entry of a type.
    pub const fn of<T: Extension>() -> Self {
        Self {
            identity: T::IDENTITY,
            decode: |bytes| Ok(Box::new(T::decode(bytes)?)),
            from_rdb: |version, fields| Ok(Box::new(T::from_rdb(version, fields)?)),
        }
    }
}

/// A head of any type.
pub type Head = Box<dyn AnyHead>;

/// [`Extension`] as a trait object.
pub trait AnyHead: Any + Debug + Send + Sync {
    /// See [`Extension::IDENTITY`].
    fn identity(&self) -> &'static Identity;
    /// See [`Extension::encode`].
    fn encoded(&self) -> Vec<u8>;
    /// See [`Extension::memory_bytes`].
    fn bytes(&self) -> usize;
    /// The same without [`Extension::saved_bytes`].
    fn resident_bytes(&self) -> usize;
    /// See [`Extension::accepts_page`].
    fn can_have_page(&self, number: u32, page: &[u8]) -> bool;
    /// See [`Extension::pages_of`].
    fn visit_pages_of(&self, item: &[u8], visit: &mut dyn FnMut(u32));
    /// See [`Extension::to_rdb`].
    fn rdb_fields(&self) -> Vec<RdbField<'static>>;
    /// See [`Extension::undoably`].
    fn edit_undoably(&mut self, edit: &mut dyn FnMut(&mut dyn AnyHead)) -> Undo;
    /// See [`Extension::compact`].
    fn compact_parts(&mut self, compaction: &mut Compaction) -> Step;
    /// A clone.
    fn cloned(&self) -> Head;
}

impl<T: Extension> AnyHead for T {
    fn identity(&self) -> &'static Identity {
        &T::IDENTITY
    }

    fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    fn bytes(&self) -> usize {
        self.memory_bytes()
    }

    fn resident_bytes(&self) -> usize {
        self.memory_bytes() - self.saved_bytes()
    }

    fn compact_parts(&mut self, compaction: &mut Compaction) -> Step {
        self.compact(compaction)
    }

    fn can_have_page(&self, number: u32, page: &[u8]) -> bool {
        self.accepts_page(number, page)
    }

    fn visit_pages_of(&self, item: &[u8], visit: &mut dyn FnMut(u32)) {
        self.pages_of(item, visit);
    }

    fn rdb_fields(&self) -> Vec<RdbField<'static>> {
        self.to_rdb()
    }

    fn edit_undoably(&mut self, edit: &mut dyn FnMut(&mut dyn AnyHead)) -> Undo {
        let undo = self.undoably(&mut |head| edit(head));
        Box::new(|head| undo((head as &mut dyn Any).downcast_mut().expect("it is the head that was edited")))
    }

    fn cloned(&self) -> Head {
        Box::new(self.clone())
    }
}

impl Clone for Head {
    fn clone(&self) -> Self {
        (**self).cloned()
    }
}

impl PartialEq for dyn AnyHead {
    fn eq(&self, other: &Self) -> bool {
        self.identity().id == other.identity().id && self.encoded() == other.encoded()
    }
}
