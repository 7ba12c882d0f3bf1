//! The one list of a server's or cluster's problems, which the status, INFO, the metrics and the console all show.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::codec::{Decode, Encode};
use crate::level::Level;
use crate::ordered::ColdSort;

/// With this text, `index-building` is only a warning, because the build blocks no search that worked before. It has no
/// code of its own, because operators' scripts wait for `index-building`.
pub(crate) const FIRST_INDEX_BUILD: &str =
    "a new search index or field is being built, and its searches wait; FT.INFO shows the progress";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// Requests fail, or would after one more failure or restart. The verdict is DEGRADED.
    Critical,
    /// Needs attention, but does not change the verdict.
    Warning,
}

impl Severity {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Critical => "critical",
            Self::Warning => "warning",
        }
    }
}

macro_rules! codes {
    ($($code:ident: $name:literal, $severity:ident;)*) => {
        /// The kind of a problem. `docs/operate/problems.md` has a row for each.
        ///
        /// Codes are sent over the bus, so a new one goes at the end and needs a feature level.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
        pub(crate) enum Code {
            $(#[doc = concat!("`", $name, "`")] $code,)*
        }

        impl Code {
            pub(crate) const ALL: &[Self] = &[$(Self::$code),*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$code => $name,)* }
            }

            /// Returns the highest severity that such a problem can have.
            pub(crate) fn severity(self) -> Severity {
                match self { $(Self::$code => Severity::$severity,)* }
            }
        }
    };
}

codes! {
    NoLeader: "no-leader", Critical;
    SlotsUnavailable: "slots-unavailable", Critical;
    NodeDown: "node-down", Critical;
    HandshakeFailed: "handshake-failed", Critical;
    LinkCut: "link-cut", Critical;
    IdentityConflict: "identity-conflict", Critical;
    ReplicasMissing: "replicas-missing", Critical;
    ReplicaFailed: "replica-failed", Critical;
    MigrationFailing: "migration-failing", Critical;
    NotReady: "not-ready", Critical;
    DiskFull: "disk-full", Critical;
    OutOfMemory: "out-of-memory", Critical;
    ClientsPaused: "clients-paused", Critical;
    Restoring: "restoring", Critical;
    ImportStopped: "import-stopped", Critical;
    WritesRefused: "writes-refused", Critical;
    IndexBuilding: "index-building", Critical;
    CertificateUnusable: "certificate-unusable", Critical;
    Unclassified: "unclassified", Critical;
    ImportRunning: "import-running", Warning;
    DiskLow: "disk-low", Warning;
    MemoryLow: "memory-low", Warning;
    CertificateExpiring: "certificate-expiring", Warning;
    BackupFailing: "backup-failing", Warning;
    RetentionFailing: "retention-failing", Warning;
    TaskFailing: "task-failing", Warning;
    DiskStalled: "disk-stalled", Critical;
    SlowLink: "slow-link", Warning;
    Overloaded: "overloaded", Warning;
    CompactionBehind: "compaction-behind", Warning;
    FilesMissing: "files-missing", Critical;
    NodesDiffer: "nodes-differ", Critical;
    CertificateName: "certificate-name", Warning;
    ClusterReplaced: "cluster-replaced", Critical;
    ClientsRefused: "clients-refused", Critical;
}

impl Code {
    /// Creates a problem of this kind. `text` is the cause, a semicolon, and the next step.
    pub(crate) fn with(self, text: impl Display) -> Problem {
        Problem { code: self, text: text.to_string() }
    }

    /// Returns the feature level from which other nodes can decode this code.
    pub(crate) fn level(self) -> Level {
        if self as u8 >= Self::ClientsRefused as u8 { Level::REFUSED_CLIENTS } else { Level::LAST_RELEASE }
    }

    /// Returns whether restarting a node with such a problem would do harm.
    pub(crate) fn forbids_restart(self) -> bool {
        matches!(self, Self::CertificateUnusable | Self::ImportRunning | Self::FilesMissing)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Problem {
    pub(crate) code: Code,
    pub(crate) text: String,
}

impl Problem {
    fn severity(&self) -> Severity {
        if self.code == Code::IndexBuilding && self.text.contains(FIRST_INDEX_BUILD) {
            Severity::Warning
        } else {
            self.code.severity()
        }
    }

    pub(crate) fn is_critical(&self) -> bool {
        self.severity() == Severity::Critical
    }

    fn to_json(&self) -> Value {
        let (cause, next_step) = self.text.split_once("; ").unwrap_or((&self.text, "see the server log"));
        let (code, severity) = (self.code.name(), self.severity().name());
        json!({ "code": code, "severity": severity, "cause": cause, "next_step": next_step })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Problems(Vec<Problem>);

impl FromIterator<Problem> for Problems {
    fn from_iter<I: IntoIterator<Item = Problem>>(problems: I) -> Self {
        let mut all = Vec::from_iter(problems);
        // If there is any other critical problem, refused writes are only its symptom.
        if all.iter().any(|it| it.is_critical() && it.code != Code::WritesRefused) {
            all.retain(|it| it.code != Code::WritesRefused);
        }
        all.cold_sort_by_key(|it| it.severity());
        Self(all)
    }
}

impl Problems {
    pub(crate) fn is_healthy(&self) -> bool {
        !self.0.iter().any(Problem::is_critical)
    }

    pub(crate) fn verdict(&self) -> &'static str {
        if self.is_healthy() { "healthy" } else { "DEGRADED" }
    }

    pub(crate) fn counts(&self) -> impl Iterator<Item = (Code, usize)> {
        Code::ALL.iter().map(|&code| (code, self.0.iter().filter(|it| it.code == code).count()))
    }

    /// Returns the severity of a code's most urgent problem, or the code's own if it has none.
    pub(crate) fn severity_of(&self, code: Code) -> Severity {
        self.0.iter().find(|it| it.code == code).map_or(code.severity(), Problem::severity)
    }

    pub(crate) fn lines(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|it| format!("{} [{}: {}]", it.text, it.severity().name(), it.code.name()))
    }

    /// Adds the verdict and the list to a JSON object. Its field `problems` is empty exactly if the verdict is healthy.
    pub(crate) fn added_to(&self, mut status: Value) -> Value {
        status["healthy"] = self.is_healthy().into();
        status["problems"] = self.0.iter().filter(|it| it.is_critical()).map(|it| it.text.as_str()).collect();
        status["problem_list"] = self.0.iter().map(Problem::to_json).collect();
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_critical_problems_change_the_verdict_and_explain_a_refusal() {
        use Code::{DiskFull, DiskLow, WritesRefused};
        for (found, listed, is_healthy) in [
            (vec![DiskLow], vec![DiskLow], true),
            (vec![DiskLow, WritesRefused], vec![WritesRefused, DiskLow], false),
            (vec![WritesRefused, DiskFull], vec![DiskFull], false),
        ] {
            let problems = Problems::from_iter(found.iter().map(|code| code.with("cause; step")));
            assert_eq!(Vec::from_iter(problems.0.iter().map(|it| it.code)), listed);
            assert_eq!(problems.is_healthy(), is_healthy);
        }
    }
}
