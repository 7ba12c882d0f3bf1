//! Replaces the crate `base2histogram` for openraft, through `[patch.crates-io]`.
//!
//! Every Raft group records its batch sizes in histograms, and no setting turns that off. The first histogram of the original
//! crate builds 25.5 MiB of lookup tables. Only openraft's feature `runtime-stats` can read the histograms, and kvorum does not
//! enable it, so these discard their samples.
//!
//! This is only the interface that openraft compiles against without that feature. With the feature the build fails, so nobody
//! is shown empty statistics. Delete this crate when openraft's dependency becomes optional or builds its tables on demand.

use std::fmt;
use std::marker::PhantomData;

/// A histogram that keeps no samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    #[inline]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    #[inline]
    pub fn record(&mut self, _value: u64) {}

    #[inline]
    pub fn record_n(&mut self, _value: u64, _count: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// The percentiles of no samples.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("not recorded")
    }
}

/// A chart that cannot be drawn.
#[derive(Default)]
pub struct AsciiChart;

impl AsciiChart {
    pub fn new() -> Self {
        Self
    }

    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
