//! Limits the work and memory that the paths of one command may use.
//!
//! Charges depend only on the paths, the documents and the feature level, so every replica rejects the same commands.
//! Changing a charge therefore changes the outcome of existing log entries.

use super::pattern::Patterns;
use super::{MEMORY_MAX_BYTES, PathError, STEPS_MAX};
use crate::level::Level;

/// Number of bytes that one step compares, hashes or copies.
const BYTES_PER_STEP: usize = 16;

/// The remaining steps and memory of a command. All its paths and keys share one budget.
#[derive(Debug)]
pub struct Budget {
    steps: usize,
    memory_bytes: usize,
    pub(super) patterns: Patterns,
    pub(super) level: Level,
}

/// The limit that evaluation exceeded. Unlike [`PathError`], it is small enough to be returned in a register.
#[derive(Clone, Copy, Debug)]
pub(super) enum Exceeded {
    Steps,
    Memory,
    Depth,
    Pattern,
}

pub(super) type Limited<T> = Result<T, Exceeded>;

impl From<Exceeded> for PathError {
    fn from(limit: Exceeded) -> Self {
        match limit {
            Exceeded::Steps => Self::TooManySteps,
            Exceeded::Memory => Self::TooManyMatches,
            Exceeded::Depth => Self::TooDeep,
            Exceeded::Pattern => Self::PatternTooLarge,
        }
    }
}

impl Default for Budget {
    fn default() -> Self {
        Self::new()
    }
}

impl Budget {
    /// Creates a full budget, without allocating.
    pub fn new() -> Self {
        Self::with_steps(STEPS_MAX)
    }

    /// Creates a full budget with the charges of a feature level. Command handlers must use this constructor.
    pub fn at(level: Level) -> Self {
        Self { level, ..Self::new() }
    }

    /// Creates a budget with a custom step limit, for tests and fuzzing.
    pub fn with_steps(steps: usize) -> Self {
        Self { steps, memory_bytes: MEMORY_MAX_BYTES, patterns: Patterns::default(), level: Level::OF_BUILD }
    }

    pub(super) fn charge(&mut self, steps: usize) -> Limited<()> {
        self.steps = self.steps.checked_sub(steps).ok_or(Exceeded::Steps)?;
        Ok(())
    }

    pub(super) fn charge_text(&mut self, text: &[u8]) -> Limited<()> {
        self.charge(1 + text.len() / BYTES_PER_STEP)
    }

    /// Charges for allocating and filling memory. Callers must not use `size_of`, which varies between platforms.
    pub(super) fn allocate(&mut self, bytes: usize) -> Limited<()> {
        self.memory_bytes = self.memory_bytes.checked_sub(bytes).ok_or(Exceeded::Memory)?;
        self.charge(bytes / BYTES_PER_STEP)
    }

    /// Runs `test` and then refunds the memory that it was charged. `test` must free that memory before it returns.
    pub(super) fn with_temporary_memory(&mut self, test: impl FnOnce(&mut Self) -> Limited<bool>) -> Limited<bool> {
        let memory_bytes = self.memory_bytes;
        let result = test(self);
        self.memory_bytes = memory_bytes;
        result
    }
}
