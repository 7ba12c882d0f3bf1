//! The conditions under which openraft's election timer runs. It has a single switch, which `candidacy` sets from these.

/// The state of one replica.
#[derive(Default)]
pub(super) struct ElectionTimer {
    pub(super) is_allowed: bool,
    pub(super) is_quiescent: bool,
    /// Leadership transfers that are in progress.
    pub(super) transfers: usize,
    /// The last term whose leader has begun one.
    pub(super) transferred_term: u64,
    /// The index of a membership that has this replica as its only voter and may be outdated.
    pub(super) alone_at: Option<u64>,
}

impl ElectionTimer {
    pub(super) fn runs(&self) -> bool {
        self.is_allowed && !self.is_quiescent && self.transfers == 0
    }
}
