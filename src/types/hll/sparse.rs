//! The sparse encoding: run-length encoded registers.
//!
//! ```text
//! 00nnnnnn            n + 1 registers are zero
//! 01nnnnnn nnnnnnnn   n + 1 registers are zero
//! 1vvvvvnn            n + 1 registers are v + 1
//! ```
//! Raising a register splits its run, and then merges adjacent runs with the same non-zero value. Merging follows Redis
//! exactly, so that the same elements produce the same bytes.

use super::estimate::Histogram;
use super::{Corrupt, HEADER_BYTES, REGISTERS};

/// One run in which all registers are zero.
pub(super) const EMPTY: [u8; 2] = [LONG_ZERO | 0x3f, 0xff];

const LONG_ZERO: u8 = 0x40;
const VALUE: u8 = 0x80;
/// Maximum length of a run of non-zero registers.
const VALUE_LEN_MAX: usize = 4;
/// Maximum length of a one-byte run of zeros.
const SHORT_ZERO_LEN_MAX: usize = 64;
/// Maximum register value in this encoding.
const VALUE_MAX: u8 = 32;
/// Number of runs that are checked for merging after a split.
const JOINED_RUNS: usize = 5;

/// Consecutive registers with the same value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) value: u8,
    pub(super) len: usize,
    /// Whether the run is encoded in two bytes.
    long: bool,
}

impl Run {
    fn read(bytes: &[u8], at: usize) -> Result<Self, Corrupt> {
        let first = bytes[at];
        if first & VALUE != 0 {
            return Ok(Self { value: (first >> 2 & 0x1f) + 1, len: usize::from(first & 3) + 1, long: false });
        }
        let low = usize::from(first & 0x3f);
        if first & LONG_ZERO == 0 {
            return Ok(Self { value: 0, len: low + 1, long: false });
        }
        let second = bytes.get(at + 1).ok_or(Corrupt)?;
        Ok(Self { value: 0, len: (low << 8 | usize::from(*second)) + 1, long: true })
    }

    fn byte_len(self) -> usize {
        1 + usize::from(self.long)
    }
}

/// Encodes a run of non-zero registers.
fn value_run(value: u8, len: usize) -> u8 {
    debug_assert!((1..=VALUE_MAX).contains(&value) && (1..=VALUE_LEN_MAX).contains(&len));
    VALUE | (value - 1) << 2 | (len - 1) as u8
}

/// Iterates over the runs. Ends with an error if they do not cover exactly all registers.
pub(super) fn runs(bytes: &[u8]) -> impl Iterator<Item = Result<Run, Corrupt>> {
    let (mut at, mut index, mut over) = (0, 0, false);
    std::iter::from_fn(move || {
        if over {
            return None;
        }
        if at == bytes.len() {
            over = true;
            return (index != REGISTERS).then_some(Err(Corrupt));
        }
        let run = Run::read(bytes, at).and_then(|run| if index + run.len > REGISTERS { Err(Corrupt) } else { Ok(run) });
        match run {
            Ok(run) => {
                at += run.byte_len();
                index += run.len;
            }
            Err(Corrupt) => over = true,
        }
        Some(run)
    })
}

pub(super) fn histogram(bytes: &[u8]) -> Result<Histogram, Corrupt> {
    let mut histogram: Histogram = [0; 64];
    for run in runs(bytes) {
        let run = run?;
        histogram[usize::from(run.value)] += run.len as u32;
    }
    Ok(histogram)
}

/// Formats the runs for `PFDEBUG DECODE`.
pub(super) fn describe(bytes: &[u8]) -> Result<String, Corrupt> {
    let mut words = Vec::new();
    for run in runs(bytes) {
        let run = run?;
        words.push(match run {
            Run { value: 0, len, long: false } => format!("z:{len}"),
            Run { value: 0, len, long: true } => format!("Z:{len}"),
            Run { value, len, .. } => format!("v:{value},{len}"),
        });
    }
    Ok(words.join(" "))
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Raised {
    /// The register already had at least this value.
    No,
    Yes,
    /// The change needs the dense encoding. Nothing was changed.
    NeedsDense,
}

/// The run at which the search for a register starts. The default is the first run.
#[derive(Clone, Copy)]
pub(super) struct Cursor {
    /// The offset of the previous run, or of the first run if there is none before.
    before: usize,
    at: usize,
    /// The index of the run's first register.
    first: usize,
}

impl Default for Cursor {
    fn default() -> Self {
        Self { before: HEADER_BYTES, at: HEADER_BYTES, first: 0 }
    }
}

/// Raises a register to at least `value`. `bytes` includes the header. The search starts at `cursor`, which afterwards
/// is valid for any higher register.
pub(super) fn raise(
    bytes: &mut Vec<u8>,
    cursor: &mut Cursor,
    (index, value): (usize, u8),
    max_bytes: usize,
) -> Result<Raised, Corrupt> {
    if value > VALUE_MAX {
        return Ok(Raised::NeedsDense);
    }
    // `join` may merge the found run into the previous one, so `cursor` stays one run behind, or returns to the start.
    let mut found = std::mem::take(cursor);
    let run = loop {
        if found.at >= bytes.len() {
            return Err(Corrupt);
        }
        let run = Run::read(bytes, found.at)?;
        if index < found.first + run.len {
            break run;
        }
        *cursor = found;
        found = Cursor { before: found.at, at: found.at + run.byte_len(), first: found.first + run.len };
    };
    let Cursor { before, at, first } = found;
    if run.value >= value {
        return Ok(Raised::No);
    }
    let mut pieces = Pieces::default();
    pieces.push(run.value, index - first);
    pieces.push(value, 1);
    pieces.push(run.value, first + run.len - index - 1);
    let growth = pieces.len.saturating_sub(run.byte_len());
    // A change that does not grow the string is allowed even above `max_bytes`.
    if growth > 0 && bytes.len() + growth > max_bytes {
        return Ok(Raised::NeedsDense);
    }
    bytes.splice(at..at + run.byte_len(), pieces.bytes[..pieces.len].iter().copied());
    join(bytes, before);
    Ok(Raised::Yes)
}

/// The encoded runs that replace a run when one of its registers is raised.
#[derive(Default)]
struct Pieces {
    bytes: [u8; 5],
    len: usize,
}

impl Pieces {
    fn push_byte(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    /// Appends a run, unless `len` is 0.
    fn push(&mut self, value: u8, len: usize) {
        match (value, len) {
            (_, 0) => {}
            (0, 1..=SHORT_ZERO_LEN_MAX) => self.push_byte((len - 1) as u8),
            (0, _) => {
                self.push_byte(LONG_ZERO | ((len - 1) >> 8) as u8);
                self.push_byte((len - 1) as u8);
            }
            _ => self.push_byte(value_run(value, len)),
        }
    }
}

/// Merges adjacent runs of the same non-zero value if the result fits one run. Takes `JOINED_RUNS` steps from `at`.
fn join(bytes: &mut Vec<u8>, mut at: usize) {
    for _ in 0..JOINED_RUNS {
        let Some(Ok(run)) = bytes.get(at).map(|_| Run::read(bytes, at)) else { return };
        if run.value > 0 && bytes.get(at + 1).is_some_and(|next| next & VALUE != 0) {
            let Ok(next) = Run::read(bytes, at + 1) else { return };
            let len = run.len + next.len;
            if run.value == next.value && len <= VALUE_LEN_MAX {
                bytes[at + 1] = value_run(run.value, len);
                bytes.remove(at);
                // The merged run may merge with the next one too.
                continue;
            }
        }
        at += run.byte_len();
    }
}
