//! Chooses the value files to clean next.

use std::ops::Range;

/// Cleaning starts when this share of the log is dead. With random overwrites, the files then take 1.22 times their
/// live records, and the cleaner copies two records for each new one.
const DEAD_MAX_PERCENT: u64 = 18;
/// A file that is dead but for its size divided by this is cleaned in any case, because that costs almost nothing.
const ALMOST_DEAD_DIVISOR: u64 = 16;
/// When space is scarce, a file is cleaned if that frees its size divided by this. A step of a migration from a
/// full disk frees little more, spread over all files.
const SCARCE_DIVISOR: u64 = 128;
/// A neighbour is merged into the copy if its live records take at most a full file's size divided by this.
const SMALL_DIVISOR: u64 = 4;

#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) ids: Range<u64>,
    pub(super) bytes: u64,
    pub(super) dead_bytes: u64,
    pub(super) is_sealed: bool,
    pub(super) is_excluded: bool,
    /// The disk was full while the file existed, and still has little room.
    pub(super) is_scarce: bool,
}

impl Candidate {
    fn live_bytes(&self) -> u64 {
        self.bytes - self.dead_bytes
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Less garbage than this is not worth the syncs and the flush.
    pub(super) dead_min_bytes: u64,
    /// The size of a full file.
    pub(super) file_bytes: u64,
    /// The size that a copy may have.
    pub(super) room_bytes: u64,
}

/// Returns the consecutive files to replace with one copy. An unsealed file is never a mere neighbour.
pub(super) fn choose(files: &[Candidate], limits: Limits) -> Option<Range<usize>> {
    let eligible = || files.iter().enumerate().filter(|(_, file)| !file.is_excluded);
    let (bytes, dead_bytes) =
        eligible().fold((0, 0), |sums, (_, file)| (sums.0 + file.bytes, sums.1 + file.dead_bytes));
    let is_over_limit = dead_bytes * 100 > bytes * DEAD_MAX_PERCENT;
    let is_worth_it = |file: &Candidate| {
        // Without this, a few hot keys would keep the cleaner busy with ever new and tiny last files.
        (file.is_sealed || file.dead_bytes >= limits.dead_min_bytes)
            && ((is_over_limit && file.dead_bytes * 100 > file.bytes * DEAD_MAX_PERCENT)
                || file.live_bytes() <= file.bytes / ALMOST_DEAD_DIVISOR
                || (file.is_scarce && file.dead_bytes > file.bytes / SCARCE_DIVISOR))
    };
    let (best, victim) = eligible()
        .filter(|(_, file)| dead_bytes >= limits.dead_min_bytes && is_worth_it(file))
        .filter(|(_, file)| file.live_bytes() <= limits.room_bytes)
        .min_by_key(|(_, file)| (file.live_bytes() << 16) / file.bytes)?;
    let (mut chosen, mut live_bytes) = (best..best + 1, victim.live_bytes());
    let mut joins = |file: &Candidate, ids: Range<u64>| {
        let fits = live_bytes + file.live_bytes() <= limits.file_bytes.min(limits.room_bytes);
        let joins = fits
            && file.live_bytes() <= limits.file_bytes / SMALL_DIVISOR
            && ids.end - ids.start <= u32::MAX.into()
            && file.is_sealed
            && !file.is_excluded;
        live_bytes += if joins { file.live_bytes() } else { 0 };
        joins
    };
    // An unsealed file grows until the cleaner seals it, so leave room for its IDs.
    let end_id = victim.ids.end + if victim.is_sealed { 0 } else { 1 << 30 };
    while chosen.start > 0 && joins(&files[chosen.start - 1], files[chosen.start - 1].ids.start..end_id) {
        chosen.start -= 1;
    }
    while files.get(chosen.end).is_some_and(|next| joins(next, files[chosen.start].ids.start..next.ids.end)) {
        chosen.end += 1;
    }
    Some(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROOMY: Limits = Limits { dead_min_bytes: 10, file_bytes: 100, room_bytes: 1000 };

    /// Makes files from their sizes and dead bytes.
    fn files(sizes: &[(u64, u64)]) -> Vec<Candidate> {
        let file = |(place, &(bytes, dead_bytes))| Candidate {
            ids: place..place + 1,
            bytes,
            dead_bytes,
            is_sealed: true,
            is_excluded: false,
            is_scarce: false,
        };
        (0..).zip(sizes).map(file).collect()
    }

    #[test]
    fn the_deadest_file_is_cleaned_once_that_pays() {
        type Sizes = &'static [(u64, u64)];
        let cases: [(Sizes, Limits, Option<Range<usize>>); 8] = [
            (&[], ROOMY, None),
            (&[(100, 30), (100, 5)], ROOMY, None),
            (&[(100, 20), (100, 30), (100, 10)], ROOMY, Some(1..2)),
            (&[(9, 9)], ROOMY, None),
            (&[(100, 95), (900, 0)], ROOMY, Some(0..1)),
            (&[(100, 50), (50, 20)], Limits { room_bytes: 40, ..ROOMY }, Some(1..2)),
            (&[(100, 0), (20, 0), (100, 80), (25, 0), (20, 0), (20, 0)], ROOMY, Some(1..5)),
            (&[(20, 0), (100, 50), (20, 0)], Limits { room_bytes: 70, ..ROOMY }, Some(0..2)),
        ];
        for (sizes, limits, expected) in cases {
            assert_eq!(choose(&files(sizes), limits), expected, "{sizes:?}");
        }
        let mut files = files(&[(1000, 7), (1000, 10), (1000, 50)]);
        assert_eq!(choose(&files, ROOMY), None);
        (files[0].is_scarce, files[1].is_scarce) = (true, true);
        assert_eq!(choose(&files, ROOMY), Some(1..2));
    }

    #[test]
    fn excluded_unsealed_and_distant_files_are_left_alone() {
        let with = |change: fn(&mut [Candidate])| {
            let mut files = files(&[(10, 0), (100, 50), (9, 9)]);
            change(&mut files);
            choose(&files, ROOMY)
        };
        assert_eq!(with(|_| {}), Some(2..3));
        assert_eq!(with(|files| files[2].is_sealed = false), Some(0..2));
        assert_eq!(with(|files| files[2].is_excluded = true), Some(0..2));
        assert_eq!(with(|files| files[1..].iter_mut().for_each(|file| file.is_excluded = true)), None);
        assert_eq!(with(|files| (files[2].dead_bytes, files[2].ids) = (0, 1 << 32..(1 << 32) + 1)), Some(0..2));
    }
}
