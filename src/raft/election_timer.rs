//! The conditions under which openraft's election timer runs. `candidacy` combines them into one on/off switch.

#[derive(Default)]
pub(super) struct ElectionTimer {
    pub(super) is_allowed: bool,
    pub(super) is_quiescent: bool,
    /// The number of leadership transfers in progress.
    pub(super) transfers: usize,
    /// The last term whose leader has started a leadership transfer.
    pub(super) transferred_term: u64,
    /// The index of a membership that has this replica as its only voter and may be outdated.
    pub(super) alone_at: Option<u64>,
}

impl ElectionTimer {
    pub(super) fn runs(&self) -> bool {
        self.is_allowed && !self.is_quiescent && self.transfers == 0
    }
}
