//! Edits of one value in a document. Each edit enforces the limits and keeps the document's size up to date.

use std::cmp::Reverse;
use std::ops::Range;

use super::journal::{Change, Journal};
use super::limits::{LimitError, Work, check_depth, check_size};
use super::value::{Size, VALUE_BYTES, release_spare};
use super::{Array, Object, Text, Value};

/// A value that is being edited. An edit that does not apply to the value's type is a no-op.
#[derive(Debug)]
pub struct Node<'a> {
    value: &'a mut Value,
    /// Number of ancestors.
    depth: usize,
    document_size: &'a mut Size,
    work: &'a mut Work,
    journal: &'a mut Journal,
}

/// The result of an edit. After an error the document is unchanged.
type Edited = Result<(), LimitError>;

impl<'a> Node<'a> {
    pub(super) fn new(
        value: &'a mut Value,
        depth: usize,
        document_size: &'a mut Size,
        work: &'a mut Work,
        journal: &'a mut Journal,
    ) -> Self {
        Self { value, depth, document_size, work, journal }
    }

    pub(crate) fn value(&self) -> &Value {
        self.value
    }

    pub(crate) fn replace(&mut self, new: &Value) -> Edited {
        check_depth(self.depth + new.depth())?;
        let new_size = new.heap_size();
        self.work.charge(new_size.bytes)?;
        resize(self.document_size, self.value.heap_size(), new_size)?;
        let old = std::mem::replace(self.value, new.clone());
        self.journal.note(|| Change::Replaced(old));
        Ok(())
    }

    pub(crate) fn append_text(&mut self, suffix: &str) -> Edited {
        let Value::String(text) = self.value else { return Ok(()) };
        resize(self.document_size, text.heap_bytes().into(), Text::heap_bytes_for(text.len() + suffix.len()).into())?;
        self.journal.note(|| Change::Appended(text.len()));
        text.push_str(suffix);
        Ok(())
    }

    /// Replaces a range of array elements. The range must be in bounds.
    pub(crate) fn splice(&mut self, range: Range<usize>, new: &[Value]) -> Edited {
        let Value::Array(array) = self.value else { return Ok(()) };
        check_depth(self.depth + 1 + new.iter().map(Value::depth).max().unwrap_or(0))?;
        self.work.charge((array.len() - range.end) * VALUE_BYTES)?;
        let elements = unpack(array, self.document_size, self.journal);
        resize(self.document_size, total_size(&elements[range.clone()]), total_size(new))?;
        self.journal.note(|| Change::Spliced(range.start..range.start + new.len(), elements[range.clone()].to_vec()));
        elements.splice(range, new.iter().cloned());
        release_spare(elements);
        Ok(())
    }

    /// Removes the array elements outside `kept`. The range must be in bounds.
    pub(crate) fn trim(&mut self, kept: Range<usize>) -> Edited {
        let Value::Array(array) = self.value else { return Ok(()) };
        self.work.charge(kept.len() * VALUE_BYTES)?;
        let elements = unpack(array, self.document_size, self.journal);
        *self.document_size =
            *self.document_size - total_size(&elements[..kept.start]) - total_size(&elements[kept.end..]);
        self.journal.note(|| Change::Spliced(kept.end..kept.end, elements[kept.end..].to_vec()));
        self.journal.note(|| Change::Spliced(0..0, elements[..kept.start].to_vec()));
        elements.truncate(kept.end);
        elements.drain(..kept.start);
        release_spare(elements);
        Ok(())
    }

    /// Adds a member to an object. Returns `false` if the member exists or the value is not an object.
    pub(crate) fn add_member(&mut self, name: &str, value: &Value) -> Result<bool, LimitError> {
        let Value::Object(object) = self.value else { return Ok(false) };
        if object.position(name).is_some() {
            return Ok(false);
        }
        check_depth(self.depth + 1 + value.depth())?;
        let name = Text::from(name);
        resize(self.document_size, Size::default(), member_size(object, &name, value))?;
        self.journal.note(|| Change::AddedMember(name.clone()));
        object.push(name, value.clone());
        Ok(true)
    }

    /// Applies a merge patch (RFC 7396).
    pub(crate) fn merge(&mut self, patch: &Value) -> Edited {
        check_depth(self.depth + patch.depth())?;
        self.work.charge(patch.heap_size().bytes)?;
        let (mut merged_size, mut journal) = (*self.document_size, Journal::open());
        merge(self.value, patch, &mut merged_size, &mut journal);
        if let Err(error) = check_size(merged_size.bytes) {
            journal.undo(self.value);
            return Err(error);
        }
        self.journal.append(journal);
        *self.document_size = merged_size;
        Ok(())
    }

    /// Removes the children at `positions`, which must be ascending.
    pub(super) fn remove_children(&mut self, positions: impl Iterator<Item = usize> + Clone) {
        match self.value {
            Value::Array(array) => {
                let mut positions = positions.peekable();
                let Some(&first) = positions.peek() else { return };
                let elements = unpack(array, self.document_size, self.journal);
                self.journal
                    .note(|| Change::RemovedElements(positions.clone().map(|at| (at, elements[at].clone())).collect()));
                let mut visited = first..;
                let is_removed = |_: &mut Value| visited.next().and_then(|at| positions.next_if_eq(&at)).is_some();
                for removed in elements.extract_if(first.., is_removed) {
                    *self.document_size = *self.document_size - removed.size();
                }
                release_spare(elements);
            }
            Value::Object(object) => {
                // The order of removal determines the order of the remaining members. Redis removes them in name order,
                // except that numeric names come last, in descending order.
                let mut names: Vec<_> = positions.filter_map(|at| Some(object.get_index(at)?.0.clone())).collect();
                let number = |name: &Text| name.parse::<u64>().ok().map(Reverse);
                names.sort_unstable_by(|one, other| {
                    (number(one), one.as_bytes()).cmp(&(number(other), other.as_bytes()))
                });
                names.iter().for_each(|name| remove_member(object, name, self.document_size, self.journal));
            }
            _ => {}
        }
    }
}

/// Unpacks an array for editing. The journal saves the packed array, so that an undo restores both the packing and the
/// document's earlier `saved_bytes`.
pub(super) fn unpack<'a>(array: &'a mut Array, document_size: &mut Size, journal: &mut Journal) -> &'a mut Vec<Value> {
    if array.saved_bytes() > 0 {
        document_size.saved_bytes -= array.saved_bytes();
        journal.note(|| Change::Replaced(Value::Array(array.clone())));
    }
    array.elements_mut()
}

fn resize(document_size: &mut Size, removed: Size, added: Size) -> Edited {
    let new = *document_size - removed + added;
    check_size(new.bytes)?;
    *document_size = new;
    Ok(())
}

fn total_size(elements: &[Value]) -> Size {
    elements.iter().fold(Size::default(), |sum, element| sum + element.size())
}

/// Returns the size that a new member adds to `object`.
fn member_size(object: &Object, name: &Text, value: &Value) -> Size {
    let slot_bytes = Object::heap_bytes_for(object.len() + 1) - Object::heap_bytes_for(object.len());
    value.heap_size() + (slot_bytes + name.heap_bytes()).into()
}

fn remove_member(object: &mut Object, name: &Text, document_size: &mut Size, journal: &mut Journal) {
    if let Some((position, value)) = object.remove(name) {
        *document_size = *document_size - member_size(object, name, &value);
        journal.note(|| Change::RemovedMember(position, name.clone(), value));
    }
}

fn merge(target: &mut Value, patch: &Value, document_size: &mut Size, journal: &mut Journal) {
    let replacement = match (&*target, patch) {
        (Value::Object(_), Value::Object(_)) => None,
        (_, Value::Object(_)) => Some(Value::Object(Object::default())),
        _ => Some(patch.clone()),
    };
    if let Some(new) = replacement {
        *document_size = *document_size - target.heap_size() + new.heap_size();
        let old = std::mem::replace(target, new);
        journal.note(|| Change::Replaced(old));
    }
    let (Value::Object(object), Value::Object(patch)) = (target, patch) else { return };
    for (name, value) in patch.iter() {
        if matches!(value, Value::Null) {
            remove_member(object, name, document_size, journal);
            continue;
        }
        let position = object.position(name).unwrap_or_else(|| {
            *document_size = *document_size + member_size(object, name, &Value::Null);
            object.push(name.clone(), Value::Null);
            journal.note(|| Change::AddedMember(name.clone()));
            object.len() - 1
        });
        if let Some(member) = object.value_mut(position) {
            journal.within(&[position], |journal| merge(member, value, document_size, journal));
        }
    }
}
