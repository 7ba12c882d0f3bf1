//! Vector instructions that are chosen at run time.

/// Compiles an expression once for each instruction set of the target, and evaluates the best version that the
/// processor supports. The compiler vectorizes the loops, so all versions have one source and the same result.
///
/// Only code that is inlined into the expression gains, so write plain loops.
macro_rules! vectorized {
    ($work:expr) => {
        fearless_simd::dispatch!(fearless_simd::Level::new(), _simd => $work)
    };
}

pub(super) use vectorized;
