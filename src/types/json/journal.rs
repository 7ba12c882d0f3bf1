//! The undo log of a document's edits, which avoids copying whole containers.

use std::ops::Range;

use super::path::Location;
use super::value::release_spare;
use super::{Text, Value};

/// One change to a value, with the previous state needed to undo it.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Change {
    Replaced(Value),
    /// A string's length before an append.
    Appended(usize),
    /// The range of inserted elements, and the elements that they replaced.
    Spliced(Range<usize>, Vec<Value>),
    /// Removed elements with their former positions, in ascending order.
    RemovedElements(Vec<(usize, Value)>),
    AddedMember(Text),
    RemovedMember(usize, Text, Value),
    /// Changes to the descendant at a location.
    Within(Location, Vec<Self>),
}

/// Changes in the order in which they were made, or `None` if nothing is being recorded.
#[derive(Clone, Debug, Default, PartialEq)]
#[expect(clippy::box_collection, reason = "every document has this field, and few use it")]
pub(super) struct Journal(Option<Box<Vec<Change>>>);

impl Journal {
    pub(super) fn open() -> Self {
        Self(Some(Box::default()))
    }

    pub(super) fn note(&mut self, change: impl FnOnce() -> Change) {
        if let Some(changes) = &mut self.0 {
            changes.push(change());
        }
    }

    /// Runs `edit`, and attributes the changes that it records to the descendant at `location`.
    pub(super) fn within<T>(&mut self, location: &[usize], edit: impl FnOnce(&mut Self) -> T) -> T {
        let first = self.0.as_ref().map_or(0, |changes| changes.len());
        let result = edit(self);
        if let Some(changes) = self.0.as_mut().filter(|changes| changes.len() > first) {
            let inner = changes.drain(first..).collect();
            changes.push(Change::Within(location.into(), inner));
        }
        result
    }

    pub(super) fn append(&mut self, later: Self) {
        self.note(|| Change::Within(Location::new(), *later.0.unwrap_or_default()));
    }

    pub(super) fn undo(self, root: &mut Value) {
        Change::Within(Location::new(), *self.0.unwrap_or_default()).undo(root);
    }
}

impl Change {
    fn undo(self, value: &mut Value) {
        match (self, value) {
            (Self::Replaced(old), value) => *value = old,
            (Self::Appended(len), Value::String(text)) => *text = Text::from(&text[..len]),
            (Self::Spliced(inserted, removed), Value::Array(array)) => {
                array.elements_mut().splice(inserted, removed);
                release_spare(array.elements_mut());
            }
            (Self::RemovedElements(removed), Value::Array(array)) => {
                let elements = array.elements_mut();
                let mut kept = elements.split_off(removed[0].0).into_iter();
                for (position, element) in removed {
                    elements.extend(kept.by_ref().take(position - elements.len()));
                    elements.push(element);
                }
                elements.extend(kept);
            }
            (Self::AddedMember(name), Value::Object(object)) => drop(object.remove(&name)),
            (Self::RemovedMember(position, name, old), Value::Object(object)) => object.restore(position, name, old),
            (Self::Within(location, changes), value) => {
                let value = value.descendant_mut(&location).expect("all later changes are undone");
                changes.into_iter().rev().for_each(|change| change.undo(value));
            }
            _ => unreachable!("a change is undone on the value that it was made to"),
        }
    }
}
