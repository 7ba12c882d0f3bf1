//! Extension types: data types that Redis implements as modules.
//!
//! A value consists of a *head* and any number of *pages*. The head is a Rust value that implements [`Extension`]. The
//! hash engine keeps it decoded, while the disk engines decode it for each command unless it is large. Pages are
//! numbered byte strings that every engine reads and writes individually, so a type uses them for data that must not be
//! loaded as a whole.

use std::any::Any;
use std::borrow::Cow;
use std::fmt::Debug;

use super::compaction::{Compaction, DONE, Step};

/// A type's number in stored data. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ExtensionId(pub u8);

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(pub &'static str);

#[derive(Clone, Copy, Debug)]
pub struct Identity {
    pub id: ExtensionId,
    /// The name that TYPE returns.
    pub(crate) type_name: &'static str,
    /// The name and version in MODULE LIST.
    pub(crate) module: (&'static str, i64),
    /// The ACL category, including the `@`.
    pub(crate) category: &'static str,
    /// The title in the command reference.
    pub(crate) title: &'static str,
    /// The nine-character module type name in RDB, and the encoding version that is written.
    pub rdb: (&'static str, u16),
}

impl Identity {
    /// Returns whether the RDB encoding is that of the original module, so that Redis can load it.
    pub(crate) fn is_portable(&self) -> bool {
        self.rdb.0 == self.type_name
    }
}

/// One field of a module value in RDB.
#[derive(Clone, Debug, PartialEq)]
pub enum RdbField<'a> {
    /// Signed integers are stored in two's complement.
    Integer(u64),
    Double(f64),
    String(Cow<'a, [u8]>),
}

/// Reverts an edit of a head. All later edits must have been reverted first.
pub type Undo<T = dyn AnyHead> = Box<dyn FnOnce(&mut T) + Send + Sync>;

/// The head of an extension value: everything except its pages. Snapshots, forks and COPY clone it, so a large head
/// must share its parts with its clones.
pub trait Extension: Any + Clone + Debug + Send + Sync {
    const IDENTITY: Identity;

    /// Appends the stored encoding, which begins with a version. Digests cover it, so equal heads must encode equally.
    fn encode(&self, out: &mut Vec<u8>);

    /// Fails unless the bytes, which may come from a client, are exactly one valid [encoded](Self::encode) head.
    fn decode(bytes: &[u8]) -> Result<Self, Malformed>;

    /// Approximate memory use, the same for equal heads. Called on every write, so it must not traverse the value.
    fn memory_bytes(&self) -> usize;

    /// Returns the bytes of `memory_bytes` that this copy saves, such as by packing arrays. Replicas may differ here.
    fn saved_bytes(&self) -> usize {
        0
    }

    /// Applies an edit under a savepoint and returns how to undo it. The default clones the head; a type with large
    /// heads should save only the parts that the edit replaces.
    fn undoably(&mut self, edit: &mut dyn FnMut(&mut Self)) -> Undo<Self> {
        let old = self.clone();
        edit(self);
        Box::new(|head| *head = old)
    }

    /// [Compacts](super::compaction) the head's parts. The engine moves the head itself by cloning it.
    fn compact(&mut self, _compaction: &mut Compaction) -> Step {
        DONE
    }

    /// Returns whether a page is valid for this head. RESTORE checks every page.
    fn accepts_page(&self, _number: u32, _page: &[u8]) -> bool {
        false
    }

    /// Visits the numbers of the pages that a command will read for the argument `item`, for prefetching.
    fn pages_of(&self, _item: &[u8], _visit: &mut dyn FnMut(u32)) {}

    /// Returns the head's RDB fields. In the file, each page's number and bytes follow them.
    fn to_rdb(&self) -> Vec<RdbField<'static>> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        vec![RdbField::String(bytes.into())]
    }

    /// Reads a head from RDB fields of the encoding `version`.
    fn from_rdb(version: u16, fields: &mut RdbFields<'_, '_>) -> Result<Self, Malformed> {
        match fields.next() {
            Some(RdbField::String(bytes)) if version == Self::IDENTITY.rdb.1 => Self::decode(&bytes),
            _ => Err(Malformed("an unknown encoding of a module value")),
        }
    }
}

pub type RdbFields<'i, 'a> = dyn Iterator<Item = RdbField<'a>> + 'i;

/// An entry of the registry, [`EXTENSIONS`](super::EXTENSIONS).
#[derive(Debug)]
pub struct ExtensionType {
    pub identity: Identity,
    pub(crate) decode: fn(&[u8]) -> Result<Head, Malformed>,
    pub(crate) from_rdb: fn(u16, &mut RdbFields<'_, '_>) -> Result<Head, Malformed>,
}

impl ExtensionType {
    pub(crate) const fn of<T: Extension>() -> Self {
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
    /// Returns `memory_bytes` minus [`Extension::saved_bytes`].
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
