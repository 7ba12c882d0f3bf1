//! Finds the prefixes of a key in an ordered set of strings, without scanning the whole set.

use super::ids::Db;
use crate::ordered::ColdSort;

/// Iterates over the members of an ordered set that are prefixes of `key`, longest first.
///
/// `floor` returns the greatest member that is less than or equal to its argument, with its value.
pub(crate) fn prefixes_of<'p, T>(
    key: &[u8],
    floor: impl Fn(&[u8]) -> Option<(&'p [u8], T)>,
) -> impl Iterator<Item = (&'p [u8], T)> {
    let mut rest = Some(key);
    std::iter::from_fn(move || {
        loop {
            let bound = rest?;
            let (member, value) = floor(bound)?;
            if bound.starts_with(member) {
                rest = member.len().checked_sub(1).map(|shorter| &bound[..shorter]);
                return Some((member, value));
            }
            // No member can be a longer prefix than the common one, since it would sort between `member` and `bound`.
            rest = Some(&bound[..member.iter().zip(bound).take_while(|(one, other)| one == other).count()]);
        }
    })
}

/// A longest-prefix index over a list of keyspaces, each given by its database and prefix.
#[derive(Clone, Debug, Default)]
pub(crate) struct PrefixIndex(Vec<(Db, Vec<u8>, usize)>);

impl PrefixIndex {
    /// Indexes a list. For duplicates, the first occurrence wins.
    pub(crate) fn new<'p>(list: impl Iterator<Item = (Db, &'p [u8])>) -> Self {
        let mut entries: Vec<_> = list.enumerate().map(|(at, (db, prefix))| (db, prefix.to_vec(), at)).collect();
        entries.cold_sort();
        entries.dedup_by(|later, first| later.0 == first.0 && later.1 == first.1);
        Self(entries)
    }

    /// Returns the list position of the longest prefix that matches `key`.
    pub(crate) fn longest(&self, db: Db, key: &[u8]) -> Option<usize> {
        let mut matching = prefixes_of(key, |bound| {
            let above = self.0.partition_point(|entry| (entry.0, entry.1.as_slice()) <= (db, bound));
            self.0[..above].last().filter(|entry| entry.0 == db).map(|entry| (entry.1.as_slice(), entry.2))
        });
        matching.next().map(|(_, position)| position)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::cmp::Reverse;

    use super::*;
    use crate::types::rng::Rng;

    fn word(rng: &mut Rng) -> Vec<u8> {
        (0..rng.below(5)).map(|_| rng.below(3) as u8).collect()
    }

    #[test]
    fn the_index_agrees_with_a_linear_search() {
        let mut rng = Rng::new(1);
        for count in 0..200 {
            let mut list: Vec<_> = (0..count).map(|_| (Db(rng.below(3) as u16), word(&mut rng))).collect();
            list.sort_by_key(|(_, prefix)| Reverse(prefix.len()));
            let index = PrefixIndex::new(list.iter().map(|(db, prefix)| (*db, prefix.as_slice())));
            for _ in 0..50 {
                let (db, key) = (Db(rng.below(3) as u16), word(&mut rng));
                let expected = list.iter().position(|item| item.0 == db && key.starts_with(&item.1));
                assert_eq!(index.longest(db, &key), expected, "{key:?} in {list:?}");
            }
        }
    }

    #[test]
    fn all_prefixes_are_found_in_a_few_lookups() {
        let mut set: Vec<Vec<u8>> = (0..10_000).map(|number| format!("job:{number}:").into_bytes()).collect();
        set.extend([Vec::new(), b"job".to_vec(), b"job:".to_vec()]);
        set.sort_unstable();
        let lookups = Cell::new(0);
        let found = prefixes_of(b"job:5000:data", |bound| {
            lookups.set(lookups.get() + 1);
            set[..set.partition_point(|member| member.as_slice() <= bound)].last().map(|it| (it.as_slice(), ()))
        });
        let found: Vec<&[u8]> = found.map(|(prefix, ())| prefix).collect();
        assert_eq!(found, ["job:5000:", "job:", "job", ""].map(str::as_bytes));
        assert!(lookups.get() <= b"job:5000:data".len(), "{} lookups", lookups.get());
    }
}
