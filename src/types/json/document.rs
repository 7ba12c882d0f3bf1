//! A JSON document: the value of a key.

use smallvec::{SmallVec, smallvec};

use super::journal::{Change, Journal};
use super::limits::{LimitError, Work, check_depth, check_size};
use super::node::unpack;
use super::path::Location;
use super::value::Size;
use super::{Node, Style, Value, cbor, codec, parse};
use crate::ordered::ColdSort;
use crate::types::compaction::{Compaction, Step};
use crate::types::extension::{Extension, ExtensionId, Identity, Malformed, RdbField, RdbFields, Undo};

/// The RDB encoding version for a single string of JSON text. Redis and Valkey both load it.
const RDB_TEXT: u16 = 3;
/// The RDB encoding version of Redis 8.8: a single string of CBOR.
const RDB_CBOR: u16 = 4;
/// Above this many locations, copying the edited containers takes less memory than a journal.
const JOURNALED_EDITS_MAX: usize = 1024;

/// A JSON value that is within the limits, with its cached size.
#[derive(Clone, Debug)]
pub struct Document {
    root: Value,
    /// Always equal to `root.size()`.
    size: Size,
    /// Open only during an edit that may be undone.
    journal: Journal,
}

impl PartialEq for Document {
    fn eq(&self, other: &Self) -> bool {
        (&self.root, self.size.bytes) == (&other.root, other.size.bytes)
    }
}

impl Document {
    /// Fails if the value is too deep or too large.
    pub fn new(root: Value) -> Result<Self, LimitError> {
        check_depth(root.depth())?;
        let size = root.size();
        check_size(size.bytes)?;
        Ok(Self { root, size, journal: Journal::default() })
    }

    pub fn root(&self) -> &Value {
        &self.root
    }

    fn edit_node<T>(
        &mut self,
        location: &[usize],
        work: &mut Work,
        edit: impl FnOnce(&mut Node<'_>) -> T,
    ) -> Option<T> {
        if let [parent @ .., _] = location
            && self.size.saved_bytes > 0
            && let Value::Array(array) = self.root.descendant_mut(parent)?
        {
            self.journal.within(parent, |journal| _ = unpack(array, &mut self.size, journal));
        }
        let (value, bytes) = (self.root.descendant_mut(location)?, &mut self.size);
        Some(self.journal.within(location, |journal| edit(&mut Node::new(value, location.len(), bytes, work, journal))))
    }

    /// Runs an edit with a fresh journal, and returns that journal.
    fn journaled<T>(&mut self, edit: impl FnOnce(&mut Self) -> T) -> (T, Journal) {
        let outer = std::mem::replace(&mut self.journal, Journal::open());
        (edit(self), std::mem::replace(&mut self.journal, outer))
    }

    fn undo(&mut self, journal: Journal, size: Size) {
        journal.undo(&mut self.root);
        self.size = size;
    }

    /// Calls `edit` for each location, and returns the results in the order of `locations`. Descendants are edited
    /// before their ancestors, so no edit invalidates another's location.
    ///
    /// # Errors
    /// The first error of `edit`, which must have left its own node unchanged. All earlier edits are undone.
    pub fn edit<T: Clone, E>(
        &mut self,
        locations: &[Location],
        work: &mut Work,
        mut edit: impl FnMut(&mut Node<'_>) -> Result<Option<T>, E>,
    ) -> Result<SmallVec<[Option<T>; 1]>, E> {
        let mut edit_at = |document: &mut Self, location: &Location| {
            document.edit_node(location, work, &mut edit).unwrap_or(Ok(None))
        };
        if let [location] = locations {
            return Ok(smallvec![edit_at(self, location)?]);
        }
        let mut order: Vec<_> = locations.iter().enumerate().collect();
        order.cold_sort_by_key(|(_, location)| std::cmp::Reverse(location.len()));
        let mut results = smallvec![None; locations.len()];
        let edit_all = |document: &mut Self| {
            order.into_iter().try_for_each(|(at, location)| edit_at(document, location).map(|it| results[at] = it))
        };
        let size = self.size;
        if locations.len() > JOURNALED_EDITS_MAX {
            let mut edited = Self { root: self.root.clone(), size, journal: Journal::default() };
            edit_all(&mut edited)?;
            let old = std::mem::replace(&mut self.root, edited.root);
            self.journal.note(|| Change::Replaced(old));
            self.size = edited.size;
            return Ok(results);
        }
        let (edited, journal) = self.journaled(edit_all);
        match edited {
            Ok(()) => self.journal.append(journal),
            Err(_) => self.undo(journal, size),
        }
        edited.map(|()| results)
    }

    /// Removes the values at `locations`, or nothing if the root is among them. Returns the number removed, not
    /// counting duplicates or values inside another removed value.
    pub fn remove(&mut self, mut locations: Vec<Location>) -> usize {
        locations.cold_sort();
        locations.dedup_by(|later, earlier| later.starts_with(earlier));
        let mut children: Vec<_> = locations.iter().filter_map(|location| location.split_last()).collect();
        // The sort is stable, so siblings stay together and in order.
        children.cold_sort_by_key(|(_, parent)| std::cmp::Reverse(parent.len()));
        for siblings in children.chunk_by(|(_, one), (_, other)| one == other) {
            let positions = siblings.iter().map(|&(&position, _)| position);
            self.edit_node(siblings[0].1, &mut Work::default(), |parent| parent.remove_children(positions));
        }
        children.len()
    }
}

impl Extension for Document {
    const IDENTITY: Identity = Identity {
        id: ExtensionId(1),
        type_name: "ReJSON-RL",
        module: ("ReJSON", 80800),
        category: "@json",
        title: "JSON",
        rdb: ("ReJSON-RL", RDB_TEXT),
    };

    fn encode(&self, out: &mut Vec<u8>) {
        out.reserve(self.size.bytes / 2);
        codec::encode(&self.root, out);
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        codec::decode(bytes).map(|(root, size)| Self { root, size, journal: Journal::default() })
    }

    fn memory_bytes(&self) -> usize {
        self.size.bytes
    }

    fn saved_bytes(&self) -> usize {
        self.size.saved_bytes
    }

    fn compact(&mut self, compaction: &mut Compaction) -> Step {
        self.root.compact(compaction)
    }

    fn undoably(&mut self, edit: &mut dyn FnMut(&mut Self)) -> Undo<Self> {
        let (size, ((), journal)) = (self.size, self.journaled(edit));
        Box::new(move |document| document.undo(journal, size))
    }

    fn to_rdb(&self) -> Vec<RdbField<'static>> {
        let text = Style { is_exact: true, ..Style::default() }.print(&self.root, usize::MAX);
        vec![RdbField::String(text.expect("the length has no limit").into())]
    }

    fn from_rdb(version: u16, fields: &mut RdbFields<'_, '_>) -> Result<Self, Malformed> {
        let root = match (version, fields.next()) {
            (RDB_TEXT, Some(RdbField::String(text))) => parse(&text).ok(),
            (RDB_CBOR, Some(RdbField::String(bytes))) => cbor::decode(&bytes),
            _ => return Err(Malformed("an unknown encoding of a JSON document")),
        };
        root.and_then(|root| Self::new(root).ok())
            .ok_or(Malformed("a JSON document that is malformed or exceeds a limit"))
    }
}
