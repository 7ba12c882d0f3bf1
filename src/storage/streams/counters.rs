//! A consumer group's `entries-read` counter and lag.
//!
//! A stream counts all entries ever added. If no entry was deleted from the middle of the remaining ones, that count
//! gives the logical position of the first and the last ID, and a group's counter can be incremented with each
//! delivery. Otherwise the counter may be unknown. The rules are those of Redis 8, or below feature level 5 those of
//! Redis 7.0.

use super::{GroupHead, StreamHead};
use crate::level::Level;
use crate::types::StreamId;

impl StreamHead {
    /// Returns whether XDEL may have removed an entry at or after `start`.
    fn has_gap_from(&self, start: StreamId, level: Level) -> bool {
        let counts = level >= Level::REDIS_8 || self.first <= self.max_deleted;
        counts && self.len > 0 && !self.max_deleted.is_zero() && start <= self.max_deleted
    }

    /// Returns the `entries-read` of a group whose last delivered ID is `id`, or `None` if it is unknown.
    fn read_up_to(&self, id: StreamId, level: Level) -> Option<u64> {
        let is_decided = self.added == 0 || (self.len == 0 && id <= self.last);
        if level >= Level::REDIS_8 && !is_decided && !id.is_zero() && id < self.max_deleted {
            return None;
        }
        self.added_up_to(id)
    }

    /// Returns how many entries were added up to and including `id`, or `None` if that is unknown.
    pub(crate) fn added_up_to(&self, id: StreamId) -> Option<u64> {
        if self.added == 0 {
            return Some(0);
        }
        if (self.len == 0 && id <= self.last) || id == self.last {
            return Some(self.added);
        }
        if id > self.last {
            return None;
        }
        if !self.max_deleted.is_zero() && self.max_deleted >= self.first {
            return None;
        }
        // Saturate, because decoding a stream does not check that `added` is at least the length.
        let before_first = self.added.saturating_sub(self.len);
        match id.cmp(&self.first) {
            std::cmp::Ordering::Less => Some(before_first),
            std::cmp::Ordering::Equal => Some(before_first + 1),
            std::cmp::Ordering::Greater => None,
        }
    }
}

impl GroupHead {
    /// Returns the number of entries yet to be delivered, or `None` if it is unknown.
    pub(crate) fn lag(&self, stream: &StreamHead, level: Level) -> Option<i64> {
        if stream.added == 0 {
            return Some(0);
        }
        let is_all_unread = self.last < stream.first && stream.max_deleted < stream.first;
        if level >= Level::REDIS_8 && (stream.len == 0 || is_all_unread) {
            return Some(stream.len.cast_signed());
        }
        let read = match self.entries_read {
            Some(read) if !stream.has_gap_from(self.last, level) => read,
            _ => stream.read_up_to(self.last, level)?,
        };
        Some(stream.added.wrapping_sub(read).cast_signed())
    }

    /// Advances the last delivered ID and `entries_read` for a delivered entry.
    pub(crate) fn deliver(&mut self, stream: &StreamHead, id: StreamId, level: Level) {
        if id <= self.last {
            return;
        }
        let is_next = if level >= Level::REDIS_8 {
            self.last >= stream.first && !stream.has_gap_from(self.last, level)
        } else {
            !stream.has_gap_from(id, level)
        };
        match self.entries_read {
            Some(read) if is_next => self.entries_read = Some(read.wrapping_add(1)),
            _ if stream.added > 0 => self.entries_read = stream.read_up_to(id, level),
            _ => {}
        }
        self.last = id;
    }
}
