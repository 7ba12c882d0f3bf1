//! Strings and member names.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::types::compaction::Compaction;

/// Maximum length of a string that is stored inline in a [`Value`](super::Value).
const INLINE_BYTES: usize = 14;

/// Allocated size of an `Arc<String>`, excluding the string's buffer.
const SHARED_OVERHEAD_BYTES: usize = 48;

/// A UTF-8 string that is cloned in constant time.
#[derive(Clone, PartialEq, Eq)]
pub struct Text(Repr);

/// A string that fits is always inline and padded with zeros, so equal strings have equal representations.
#[derive(Clone, PartialEq, Eq)]
enum Repr {
    Inline(u8, [u8; INLINE_BYTES]),
    Shared(Arc<String>),
}

impl Text {
    #[inline]
    pub fn from_utf8(bytes: &[u8]) -> Option<Self> {
        if bytes.len() <= INLINE_BYTES && bytes.is_ascii() {
            return Some(Self::inline(bytes));
        }
        str::from_utf8(bytes).ok().map(Self::from)
    }

    #[inline]
    fn inline(bytes: &[u8]) -> Self {
        let mut padded = [0; INLINE_BYTES];
        padded[..bytes.len()].copy_from_slice(bytes);
        Self(Repr::Inline(bytes.len() as u8, padded))
    }

    /// Cheaper than [`as_str`](Self::as_str), which revalidates an inline string.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Repr::Inline(len, bytes) => &bytes[..usize::from(*len)],
            Repr::Shared(text) => text.as_bytes(),
        }
    }

    pub fn as_str(&self) -> &str {
        match &self.0 {
            Repr::Inline(..) => str::from_utf8(self.as_bytes()).expect("every constructor checks for UTF-8"),
            Repr::Shared(text) => text,
        }
    }

    pub fn push_str(&mut self, suffix: &str) {
        match &mut self.0 {
            Repr::Shared(text) => Arc::make_mut(text).push_str(suffix),
            Repr::Inline(..) => *self = [self.as_str(), suffix].concat().into(),
        }
    }

    pub(super) const fn heap_bytes_for(len: usize) -> usize {
        if len <= INLINE_BYTES { 0 } else { SHARED_OVERHEAD_BYTES + len.next_multiple_of(16) }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        Self::heap_bytes_for(self.as_bytes().len())
    }

    pub(super) fn compact(&mut self, compaction: &mut Compaction) {
        if let Repr::Shared(shared) = &mut self.0
            && let Some(text) = compaction.arc(shared, String::new)
            && compaction.must_move(text.as_ptr(), text.capacity())
        {
            *text = text.as_str().to_owned();
        }
    }
}

impl From<&str> for Text {
    #[inline]
    fn from(text: &str) -> Self {
        if text.len() <= INLINE_BYTES { Self::inline(text.as_bytes()) } else { text.to_owned().into() }
    }
}

impl From<String> for Text {
    fn from(text: String) -> Self {
        if text.len() <= INLINE_BYTES { Self::inline(text.as_bytes()) } else { Self(Repr::Shared(Arc::new(text))) }
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        self.as_str()
    }
}

impl fmt::Debug for Text {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(formatter)
    }
}
