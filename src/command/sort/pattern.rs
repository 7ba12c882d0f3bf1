//! The `BY` and `GET` patterns of SORT, which map an element to a key or a hash field.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::Source;
use crate::limits::LOOK_AHEAD_COMMANDS_MAX;
use crate::storage::{Address, StorageError, StorageResult};
use crate::types::slot::slot_of;

/// A key of up to this length is built without an allocation, and is cheap enough to build again for prefetching.
const SHORT_KEY_BYTES: usize = 128;

type Key = SmallVec<[u8; SHORT_KEY_BYTES]>;

fn key_of(parts: [&[u8]; 3]) -> Key {
    let mut key = Key::with_capacity(parts.iter().map(|part| part.len()).sum());
    parts.into_iter().filter(|part| !part.is_empty()).for_each(|part| key.extend_from_slice(part));
    key
}

/// A `BY` or `GET` pattern. `prefix*suffix` names the string at the key formed by substituting the element for `*`.
/// With `->field` appended, it names a field of the hash at that key. `#` is the element itself, and any other pattern
/// without `*` names nothing.
pub(super) struct Pattern<'a>(Parts<'a>);

enum Parts<'a> {
    Element,
    Nothing,
    Key { prefix: &'a [u8], suffix: &'a [u8], field: Option<&'a [u8]> },
}

pub(crate) fn field_of_pattern(text: &[u8]) -> Option<&[u8]> {
    if let Parts::Key { field, .. } = Pattern::new(text).0 { field } else { None }
}

impl<'a> Pattern<'a> {
    pub(super) fn new(text: &'a [u8]) -> Self {
        if text == b"#" {
            return Self(Parts::Element);
        }
        let Some(star) = text.iter().position(|&byte| byte == b'*') else { return Self(Parts::Nothing) };
        let (prefix, rest) = (&text[..star], &text[star + 1..]);
        // A trailing `->` is part of the key name.
        let arrow = rest.windows(2).position(|pair| pair == b"->").filter(|arrow| arrow + 2 < rest.len());
        let (suffix, field) = match arrow {
            Some(arrow) => (&rest[..arrow], Some(&rest[arrow + 2..])),
            None => (rest, None),
        };
        Self(Parts::Key { prefix, suffix, field })
    }

    /// Returns the value that the pattern names for `element`, or `None` if it is missing or of the wrong type.
    pub(super) fn look_up<'s>(&self, source: Source<'s>, element: &[u8]) -> StorageResult<Option<Cow<'s, [u8]>>> {
        let (prefix, suffix, field) = match self.0 {
            Parts::Element => return Ok(Some(Cow::Owned(element.to_vec()))),
            Parts::Nothing => return Ok(None),
            Parts::Key { prefix, suffix, field } => (prefix, suffix, field),
        };
        let key = key_of([prefix, element, suffix]);
        let at = Address::new(source.db, &key);
        let engine = source.store.engine(at.db, at.key);
        let found = match field {
            None => engine.string(at, source.now).map(|value| value.map(|value| value.into_bytes())),
            Some(field) => {
                engine.hash(at, source.now).and_then(|hash| Ok(hash.map(|hash| hash.get(field)).transpose()?.flatten()))
            }
        };
        match found {
            Err(StorageError::WrongType) => Ok(None),
            found => found,
        }
    }

    /// Prefetches the keys that the pattern names for up to [`LOOK_AHEAD_COMMANDS_MAX`] elements.
    pub(super) fn prefetch(&self, source: Source<'_>, elements: &[Vec<u8>]) {
        let Parts::Key { prefix, suffix, .. } = self.0 else { return };
        let short = elements.iter().filter(|element| prefix.len() + element.len() + suffix.len() <= SHORT_KEY_BYTES);
        let keys: SmallVec<[Key; LOOK_AHEAD_COMMANDS_MAX]> =
            short.map(|element| key_of([prefix, element, suffix])).collect();
        source.store.prefetch_all(source.db, keys.iter().map(Key::as_slice));
    }

    /// Returns whether the pattern has no `*`, or has a hash tag before the `*` that selects the slot of `key`.
    pub(super) fn stays_in_slot_of(&self, key: &[u8]) -> bool {
        let Parts::Key { prefix, .. } = self.0 else { return true };
        let open = prefix.iter().position(|&byte| byte == b'{');
        let tag = open.and_then(|open| prefix[open + 1..].iter().position(|&byte| byte == b'}'));
        tag.is_some_and(|len| len > 0) && slot_of(prefix) == slot_of(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_parts() {
        let parts = |text: &'static str| match Pattern::new(text.as_bytes()).0 {
            Parts::Element => "element".to_owned(),
            Parts::Nothing => "nothing".to_owned(),
            Parts::Key { prefix, suffix, field } => {
                format!("{:?}", [prefix, suffix, field.unwrap_or(b"none")].map(String::from_utf8_lossy))
            }
        };
        assert_eq!(parts("#"), "element");
        assert_eq!(parts("nosort"), "nothing");
        assert_eq!(parts("#*"), r##"["#", "", "none"]"##);
        assert_eq!(parts("a*b"), r#"["a", "b", "none"]"#);
        assert_eq!(parts("a*b->c"), r#"["a", "b", "c"]"#);
        assert_eq!(parts("a*->"), r#"["a", "->", "none"]"#);
        assert_eq!(parts("a->b*"), r#"["a->b", "", "none"]"#);
        assert_eq!(parts("*->*->x"), r#"["", "", "*->x"]"#);
    }

    #[test]
    fn tags_keep_a_pattern_in_a_slot() {
        let stays =
            |pattern: &'static str, key: &str| Pattern::new(pattern.as_bytes()).stays_in_slot_of(key.as_bytes());
        assert!(stays("{a}weight*", "{a}list"));
        assert!(stays("#", "list") && stays("nosort", "list"));
        assert!(!stays("{b}weight*", "{a}list"));
        assert!(!stays("weight*", "list"));
        assert!(!stays("{*}", "{a}list"));
        assert!(!stays("{}a*", "list"));
    }
}
