//! Prometheus's text format, version 0.0.4.

use std::fmt::{Display, Write as _};

use crate::stats::counters::{BUCKETS, CommandStats, bucket_bound};
use crate::stats::problems::Problems;
use crate::types::text;

/// The first exported histogram bucket, about 1 µs. Only every second bucket is exported, to limit the time series.
const FIRST_BUCKET: usize = 3;

/// A page of metrics. All names get the prefix `kvorum_`.
#[derive(Default)]
pub(crate) struct Exposition {
    text: String,
}

impl Exposition {
    /// Writes a metric without labels. It is a counter if its name ends with `_total`, and otherwise a gauge.
    pub(crate) fn single(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, help, kind_of(name));
        self.line(format_args!("kvorum_{name} {value}"));
    }

    /// Like `single`, with one sample for each value of `label`.
    pub(crate) fn labelled<L: Display, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        samples: impl IntoIterator<Item = (L, V)>,
    ) {
        self.head(name, help, kind_of(name));
        for (of, value) in samples {
            self.line(format_args!("kvorum_{name}{{{}}} {value}", pair(label, of)));
        }
    }

    /// Writes the overall health, and the count of problems for each code.
    pub(super) fn problems(&mut self, problems: &Problems) {
        self.single("healthy", "1 if the status is healthy, 0 if it is DEGRADED.", u8::from(problems.is_healthy()));
        self.head("problems", "Problems in the status.", "gauge");
        for (code, count) in problems.counts() {
            let (code, severity) = (pair("code", code.name()), pair("severity", problems.severity_of(code).name()));
            self.line(format_args!("kvorum_problems{{{code},{severity}}} {count}"));
        }
    }

    /// Writes a histogram of durations for each value of `label`.
    pub(super) fn histograms<'s, L: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        all: impl IntoIterator<Item = (L, &'s CommandStats)>,
    ) {
        self.head(name, help, "histogram");
        for (of, stats) in all {
            let (label, counts) = (pair(label, of), stats.histogram());
            // The last bucket has no upper bound, and is covered by `+Inf`.
            for bucket in (FIRST_BUCKET..BUCKETS - 1).step_by(2) {
                let (bound, count) = (bucket_bound(bucket) as f64 / 1e9, counts[..=bucket].iter().sum::<u64>());
                self.line(format_args!("kvorum_{name}_bucket{{{label},le=\"{bound}\"}} {count}"));
            }
            let count: u64 = counts.iter().sum();
            self.line(format_args!("kvorum_{name}_bucket{{{label},le=\"+Inf\"}} {count}"));
            self.line(format_args!("kvorum_{name}_sum{{{label}}} {}", stats.nanos() as f64 / 1e9));
            self.line(format_args!("kvorum_{name}_count{{{label}}} {count}"));
        }
    }

    pub(super) fn into_text(self) -> String {
        self.text
    }

    fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.line(format_args!("# HELP kvorum_{name} {help}\n# TYPE kvorum_{name} {kind}"));
    }

    fn line(&mut self, line: impl Display) {
        writeln!(self.text, "{line}").expect("writing to a string does not fail");
    }
}

fn kind_of(name: &str) -> &'static str {
    if name.ends_with("_total") { "counter" } else { "gauge" }
}

fn pair(label: &str, value: impl Display) -> String {
    format!(
        "{label}=\"{}\"",
        text::lines(value).to_string().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_have_no_control_characters() {
        assert_eq!(pair("zone", "a\r\x1b"), r#"zone="a\\r\\x1b""#);
    }

    #[test]
    fn buckets_are_cumulative_and_labels_escaped() {
        let stats = CommandStats::default();
        for nanos in [1024, 1025, 60_000_000_000] {
            stats.record(nanos, false, true);
        }
        let mut page = Exposition::default();
        page.histograms("x", "Help.", "of", [("a\"\\\n", &stats)]);
        let text = page.into_text();
        for (bound, count) in [("0.000001024", 1), ("0.000004096", 2), ("4.294967296", 2), ("+Inf", 3)] {
            let line = format!(r#"kvorum_x_bucket{{of="a\"\\\n",le="{bound}"}} {count}"#);
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
    }
}
