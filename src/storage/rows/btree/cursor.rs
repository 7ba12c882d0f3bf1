//! A cursor over the tree's pages. Its checks detect corruption that would hide a row.

use smallvec::SmallVec;

use super::header::Root;
use super::page::{Fault, Node, Page, Pages};

#[derive(Clone, Copy)]
struct Frame<'p> {
    page: Page<'p>,
    at: usize,
    is_checked: bool,
}

/// The path from the root to a node in a leaf, or to the end of a leaf.
#[derive(Clone)]
pub(super) struct Cursor<'p> {
    pages: &'p Pages,
    depth: usize,
    path: SmallVec<[Frame<'p>; 6]>,
}

impl<'p> Cursor<'p> {
    /// Creates an unpositioned cursor; call [`seek`](Self::seek) next. Returns `None` for an empty tree.
    #[inline]
    pub(super) fn new(pages: &'p Pages, root: Root) -> Result<Option<Self>, Fault> {
        if root.depth == 0 {
            return Ok(None);
        }
        let mut cursor = Self { pages, depth: root.depth, path: SmallVec::new() };
        cursor.enter(root.page)?;
        Ok(Some(cursor))
    }

    #[inline]
    fn enter(&mut self, number: u64) -> Result<(), Fault> {
        let page = self.pages.page(number, self.path.len() + 1 == self.depth)?;
        self.path.push(Frame { page, at: 0, is_checked: false });
        Ok(())
    }

    #[inline]
    fn last(&mut self) -> &mut Frame<'p> {
        self.path.last_mut().expect("the root is never removed")
    }

    #[inline]
    pub(super) fn position(&self) -> (Page<'p>, usize) {
        let frame = &self.path[self.depth - 1];
        (frame.page, frame.at)
    }

    /// Returns the current leaf's parent and the leaf's index within it.
    pub(super) fn parent(&self) -> Option<(Page<'p>, usize)> {
        self.path.get(self.depth.checked_sub(2)?).map(|frame| (frame.page, frame.at))
    }

    /// Moves to where `key` is or would be, and returns its node if any. Successive calls must pass ascending keys.
    #[inline]
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<Option<Node<'p>>, Fault> {
        // Keep the part of the path that also leads to this key.
        for level in 0..self.path.len() - 1 {
            let Frame { page, at, .. } = self.path[level];
            if at + 1 < page.len && page.node(at + 1)?.key <= key {
                self.path.truncate(level + 1);
                break;
            }
        }
        loop {
            let frame = self.last();
            if frame.page.is_leaf {
                frame.page.prefetch_nodes();
            }
            let (at, is_equal) = frame.page.search(key)?;
            frame.at = at;
            if frame.page.is_leaf {
                return is_equal.then(|| frame.page.node(at)).transpose();
            }
            let child = frame.page.node(at)?.child();
            self.enter(child)?;
        }
    }

    /// Checks the current leaf, and that its keys lie within the bounds set by its ancestors.
    pub(super) fn check_leaf(&mut self) -> Result<(), Fault> {
        let Frame { page: leaf, is_checked, .. } = *self.last();
        if is_checked {
            return Ok(());
        }
        leaf.check(true)?;
        let (first, last) = (leaf.node(0)?.key, leaf.node(leaf.len - 1)?.key);
        for &Frame { page, at, .. } in &self.path[..self.depth - 1] {
            if (at > 0 && first < page.node(at)?.key) || (at + 1 < page.len && last >= page.node(at + 1)?.key) {
                return Err(leaf.fault("has keys outside the range that its parent gives it"));
            }
        }
        self.last().is_checked = true;
        Ok(())
    }

    /// Checks every page from the root to the leaf.
    pub(super) fn check_path(&mut self) -> Result<(), Fault> {
        for frame in self.path[..self.depth - 1].iter_mut().filter(|frame| !frame.is_checked) {
            frame.page.check(true)?;
            frame.is_checked = true;
        }
        self.check_leaf()
    }

    /// Moves to the nearest node of the next or previous leaf. Returns false without moving if there is none.
    pub(super) fn cross(&mut self, forward: bool) -> Result<bool, Fault> {
        self.check_path()?;
        let has_sibling = |frame: &Frame<'_>| if forward { frame.at + 1 < frame.page.len } else { frame.at > 0 };
        let Some(level) = self.path[..self.depth - 1].iter().rposition(has_sibling) else { return Ok(false) };
        self.path.truncate(level + 1);
        let frame = self.last();
        frame.at = if forward { frame.at + 1 } else { frame.at - 1 };
        while self.path.len() < self.depth {
            let Frame { page, at, .. } = *self.last();
            self.enter(page.node(at)?.child())?;
            let frame = self.last();
            frame.at = if forward { 0 } else { frame.page.len - 1 };
        }
        self.check_path()?;
        Ok(true)
    }

    /// Moves to the next or the previous node. Returns `None` at the end of the tree.
    #[inline]
    pub(super) fn step(&mut self, forward: bool) -> Result<Option<Node<'p>>, Fault> {
        let frame = self.last();
        if forward && frame.at + 1 < frame.page.len {
            frame.at += 1;
        } else if !forward && frame.at > 0 {
            frame.at -= 1;
        } else if !self.cross(forward)? {
            return Ok(None);
        }
        let (leaf, at) = self.position();
        leaf.node(at).map(Some)
    }

    /// Verifies that `key`, which [`seek`](Self::seek) did not find, is really absent.
    ///
    /// A binary search that is misled by one corrupt node ends next to that node. So it suffices to check that the
    /// nodes on both sides have intact keys (`verify`), enclose `key`, and are really adjacent.
    pub(super) fn check_gap(
        &mut self,
        key: &[u8],
        verify: impl Fn(&Page<'p>, &Node<'p>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let (leaf, at) = self.position();
        if at < 2 || at + 2 > leaf.len {
            self.check_leaf()?;
        } else if leaf.node(at - 2)?.key >= leaf.node(at - 1)?.key || leaf.node(at)?.key >= leaf.node(at + 1)?.key {
            return Err(leaf.fault("has keys out of order"));
        }
        for (forward, inside) in [(false, at.checked_sub(1)), (true, (at < leaf.len).then_some(at))] {
            let (page, index) = match inside {
                Some(index) => (leaf, index),
                None => {
                    self.check_path()?;
                    let mut neighbour = self.clone();
                    if !neighbour.cross(forward)? {
                        continue;
                    }
                    neighbour.position()
                }
            };
            let node = page.node(index)?;
            verify(&page, &node)?;
            if if forward { node.key <= key } else { node.key >= key } {
                return Err(page.fault("has keys outside the range that its parent gives it"));
            }
        }
        Ok(())
    }
}
