//! Posting lists: the documents that contain a term or a vector.

use std::sync::Arc;

use roaring::RoaringBitmap;

/// `Few` becomes a bitmap at this length. A `Vec` is faster to append to, but takes twice the space of a bitmap.
const FEW_MAX: usize = 512;

#[derive(Clone)]
pub(in crate::search) enum Postings {
    One(u32),
    /// Sorted in ascending order.
    Few(Vec<u32>),
    /// A bitmap and its cardinality.
    Many(Arc<RoaringBitmap>, usize),
}

impl Default for Postings {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl Postings {
    fn parts(&self) -> (&[u32], Option<&RoaringBitmap>) {
        match self {
            Self::One(only) => (std::slice::from_ref(only), None),
            Self::Few(all) => (all, None),
            Self::Many(all, _) => (&[], Some(all)),
        }
    }

    pub(in crate::search) fn len(&self) -> usize {
        if let Self::Many(_, len) = self { *len } else { self.parts().0.len() }
    }

    pub(in crate::search) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(in crate::search) fn insert(&mut self, document: u32) {
        match self {
            Self::One(only) if *only == document => {}
            Self::One(only) => *self = Self::Few(vec![document.min(*only), document.max(*only)]),
            Self::Few(all) if all.is_empty() => *self = Self::One(document),
            Self::Few(all) => {
                let place = if all.last() < Some(&document) { Err(all.len()) } else { all.binary_search(&document) };
                if let Err(at) = place {
                    all.insert(at, document);
                }
                if all.len() == FEW_MAX {
                    *self = Self::Many(Arc::new(all.iter().collect()), FEW_MAX);
                }
            }
            Self::Many(all, len) => {
                let all = Arc::make_mut(all);
                *len += usize::from(all.try_push(document).is_ok() || all.insert(document));
            }
        }
    }

    pub(in crate::search) fn remove(&mut self, document: u32) {
        match self {
            Self::One(only) if *only == document => *self = Self::default(),
            Self::One(_) => {}
            Self::Few(all) => {
                if let Ok(at) = all.binary_search(&document) {
                    all.remove(at);
                }
                if all.len() <= all.capacity() / 4 {
                    all.shrink_to_fit();
                }
            }
            Self::Many(all, len) => {
                *len -= usize::from(Arc::make_mut(all).remove(document));
                if *len < FEW_MAX / 4 {
                    *self = Self::Few(all.iter().collect());
                }
            }
        }
    }

    pub(in crate::search) fn iter(&self) -> impl Iterator<Item = u32> {
        let (few, many) = self.parts();
        few.iter().copied().chain(many.into_iter().flatten())
    }

    /// Adds the postings to `documents`, restricted to `filter` if there is one.
    pub(in crate::search) fn add_to(&self, documents: &mut RoaringBitmap, filter: Option<&RoaringBitmap>) {
        match (self.parts(), filter) {
            ((_, Some(many)), Some(filter)) => *documents |= many & filter,
            ((_, Some(many)), None) => *documents |= many,
            ((few, None), _) => documents.extend(few.iter().filter(|&&it| filter.is_none_or(|all| all.contains(it)))),
        }
    }

    /// Returns whether any posting is in `filter` or, without a filter, whether there are any postings.
    pub(in crate::search) fn intersects(&self, filter: Option<&RoaringBitmap>) -> bool {
        match (self.parts(), filter) {
            (_, None) => !self.is_empty(),
            ((_, Some(many)), Some(filter)) => !many.is_disjoint(filter),
            ((few, None), Some(filter)) => few.iter().any(|&it| filter.contains(it)),
        }
    }

    pub(in crate::search) fn bytes(&self) -> usize {
        const BITMAP_BYTES: usize = 192;
        match self {
            Self::One(_) => 0,
            Self::Few(all) => size_of_val(&all[..]) * 3 / 2,
            Self::Many(_, len) => BITMAP_BYTES + 2 * len,
        }
    }
}
