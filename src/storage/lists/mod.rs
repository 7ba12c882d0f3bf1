//! The terms and rules of lists that all engines share.

#[cfg(test)]
mod tests;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListEnd {
    /// Where index 0 is: what LPUSH and LPOP are for.
    Head,
    /// Where index -1 is: what RPUSH and RPOP are for.
    Tail,
}

/// Called with an element; returns whether to continue.
pub type VisitElement<'v> = dyn FnMut(&[u8]) -> bool + 'v;
