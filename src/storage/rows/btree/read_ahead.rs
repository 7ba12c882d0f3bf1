//! Asks the kernel for the pages that a scan will need next, so that the disk reads several at once.
//!
//! The kernel's own read-ahead is disabled, and would not help: leaves that are adjacent in the tree can be anywhere in
//! the file.

use std::ops::Range;

use super::cursor::Cursor;
use super::page::{Node, Page, Pages};

/// Checking the page cache is a system call, so a scan that finds its pages cached checks once per this many nodes.
const WARM_NODES: usize = 8;
const WINDOW_MIN_NODES: usize = 4;
const WINDOW_MAX_NODES: usize = 64;
/// Maximum pages of one value to read ahead. The rest is requested when the value is read.
const VALUE_MAX_PAGES: u64 = 32;

#[derive(Default)]
pub(super) struct ReadAhead {
    leaf: Option<u64>,
    leaves: Window,
    values: Window,
}

impl ReadAhead {
    /// Must be called for each row of the scan except the first, so that the many one-row scans read nothing ahead.
    #[inline]
    pub(super) fn advance(&mut self, pages: &Pages, cursor: &Cursor<'_>, node: &Node<'_>, forward: bool) {
        let (leaf, at) = cursor.position();
        if self.leaf.replace(leaf.number).is_some_and(|last| last != leaf.number)
            && let Some(parent) = cursor.parent()
        {
            self.leaves.advance(pages, parent, forward, |node| Some(node.child()..node.child() + 1));
        }
        if node.overflow().is_some() {
            self.values.advance(pages, (leaf, at), forward, |node| {
                let first = node.overflow()?;
                Some(first..first.saturating_add(pages.pages_for(node).min(VALUE_MAX_PAGES)))
            });
        }
    }
}

/// Reads ahead along the nodes of one level.
#[derive(Default)]
pub(super) struct Window {
    page: u64,
    /// How many of the upcoming nodes have already been requested, or are assumed to be cached.
    covered: usize,
    /// Nodes requested at a time. Doubles while pages are missing, and halves down to 0 while they are cached.
    size: usize,
}

impl Window {
    /// Records that the scan has reached a node, and reads ahead if needed. `target` returns a node's pages.
    pub(super) fn advance(
        &mut self,
        pages: &Pages,
        (page, at): (Page<'_>, usize),
        forward: bool,
        target: impl Fn(&Node<'_>) -> Option<Range<u64>>,
    ) {
        let is_same_page = std::mem::replace(&mut self.page, page.number) == page.number;
        self.covered = if is_same_page { self.covered.saturating_sub(1) } else { 0 };
        if self.covered > self.size / 2 {
            return;
        }
        let index = |distance| if forward { Some(at + distance) } else { at.checked_sub(distance) };
        let ahead =
            (self.covered + 1..).map_while(|distance| page.node(index(distance).filter(|&it| it < page.len)?).ok());
        let Some(first) = ahead.clone().find_map(|node| target(&node)) else { return };
        let grown = (self.size * 2).clamp(WINDOW_MIN_NODES, WINDOW_MAX_NODES);
        self.size = if pages.is_in_memory(first.start) { self.size / 2 } else { grown };
        self.covered += if self.size == 0 { WARM_NODES } else { self.size };
        let mut run = 0..0;
        for next in ahead.take(self.size).filter_map(|node| target(&node)) {
            if next.start != run.end {
                pages.will_need(std::mem::replace(&mut run, next.clone()));
            }
            run.end = next.end;
        }
        pages.will_need(run);
    }
}
