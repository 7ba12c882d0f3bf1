//! List types that all engines share.

#[cfg(test)]
mod tests;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    /// The left end, at index 0 (LPUSH, LPOP).
    Head,
    /// The right end, at index -1 (RPUSH, RPOP).
    Tail,
}

/// Called with an element; returns whether to continue.
pub(crate) type VisitElement<'v> = dyn FnMut(&[u8]) -> bool + 'v;
