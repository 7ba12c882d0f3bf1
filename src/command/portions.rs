//! Batches lookups across several collections.
//!
//! Commands such as SINTER iterate over one collection and look up each item in the others. On a disk engine, each open
//! collection holds a read view. To bound the views, at most two collections are open at a time, however many keys the
//! command names. Items are collected in portions, and each of the other collections is opened once per portion.

use crate::storage::StorageResult;

/// The sizes of the first and the largest portion. Starting small lets a command with a low limit finish early.
const BATCH_ITEMS: std::ops::RangeInclusive<usize> = 16..=1024;

/// Passes the items that `walk` yields to `test`, one portion at a time, until `test` returns false.
pub(super) fn in_batches<T>(
    walk: impl FnOnce(&mut dyn FnMut(T) -> bool) -> StorageResult<()>,
    mut test: impl FnMut(Vec<T>) -> StorageResult<bool>,
) -> StorageResult<()> {
    let mut portion = Vec::new();
    let mut size = *BATCH_ITEMS.start();
    let mut going = Ok(true);
    walk(&mut |item| {
        portion.push(item);
        if portion.len() < size {
            return true;
        }
        size = (size * 2).min(*BATCH_ITEMS.end());
        going = test(std::mem::take(&mut portion));
        matches!(going, Ok(true))
    })?;
    if going? && !portion.is_empty() {
        test(portion)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::StorageError;

    fn walk_to(end: u32, visit: &mut dyn FnMut(u32) -> bool) -> StorageResult<()> {
        (0..end).all(visit);
        Ok(())
    }

    #[test]
    fn everything_comes_once_and_in_order() {
        for end in [0, 1, 15, 16, 17, 48, 5000] {
            let (mut seen, mut largest) = (Vec::new(), 0);
            in_batches(
                |visit| walk_to(end, visit),
                |portion| {
                    largest = largest.max(portion.len());
                    seen.extend(portion);
                    Ok(true)
                },
            )
            .unwrap();
            assert_eq!(seen, (0..end).collect::<Vec<_>>());
            assert!(largest <= *BATCH_ITEMS.end());
        }
    }

    #[test]
    fn it_ends_when_enough_was_seen_or_something_failed() {
        let mut portions = 0;
        in_batches(
            |visit| walk_to(5000, visit),
            |_| {
                portions += 1;
                Ok(portions < 2)
            },
        )
        .unwrap();
        assert_eq!(portions, 2);
        let failed = in_batches(|visit| walk_to(17, visit), |_| Err(StorageError::WrongType));
        assert!(matches!(failed, Err(StorageError::WrongType)));
    }
}
