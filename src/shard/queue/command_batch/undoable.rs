//! Finds a batch's requests that are undone and returned unexecuted if a script leaves the slots of its declared keys.

use std::ops::Range;

use super::{CommandBatch, Op};
use crate::shard::log_entry::Marker;

impl CommandBatch {
    /// Returns whether the batch may get fewer replies than it has requests.
    #[inline]
    pub(crate) fn may_be_handed_back(&self) -> bool {
        !self.undoable.is_empty()
    }

    /// Records that another node ran the scripts of the first `answered` requests within their declared keys' slots.
    #[inline]
    pub(crate) fn note_stayed(&self, answered: usize) {
        if self.may_be_handed_back() {
            let end = self.request_ranges().take(answered).last().map_or(0, |range| range.end);
            self.undoable.iter().take_while(|(at, _)| *at < end).for_each(|(_, key)| key.note(false));
        }
    }

    /// Returns each request's range of indexes in `ops`.
    fn request_ranges(&self) -> impl Iterator<Item = Range<usize>> {
        let mut end = 0;
        std::iter::from_fn(move || {
            let start = end;
            end += match self.ops.get(start)? {
                Op::Transaction { commands } => 1 + *commands as usize,
                Op::Write { .. } | Op::Read { .. } => 1,
            };
            Some(start..end.min(self.ops.len()))
        })
    }

    /// Returns the index and marker of each undoable request, up to the first refused one. The markers count from the
    /// start of the batch.
    #[inline(never)]
    pub(in crate::shard) fn markers(&self) -> Vec<(usize, Marker)> {
        let writes_in = |ops: &[Op]| ops.iter().filter(|op| matches!(op, Op::Write { .. })).count() as u64;
        let (all, mut before, mut markers) = (writes_in(&self.ops), 0, Vec::with_capacity(self.undoable.len()));
        let mut scripts = self.undoable.iter().map(|&(at, _)| at).peekable();
        for (request, range) in self.request_ranges().enumerate() {
            let (mut has_script, mut has_local_script) = (false, false);
            while let Some(at) = scripts.next_if(|at| range.contains(at)) {
                has_script = true;
                has_local_script |= matches!(self.ops[at], Op::Read { .. });
            }
            let writes = writes_in(&self.ops[range]);
            let is_refused = has_local_script && before < all;
            if has_script {
                markers.push((request, Marker { before, writes, rest: all - before - writes, is_refused }));
            }
            if is_refused {
                break;
            }
            before += writes;
        }
        markers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::script::Invocation;
    use crate::types::Db;

    /// `MULTI n` starts a transaction of n commands.
    fn markers(commands: &[&str]) -> Vec<(usize, [u64; 3], bool)> {
        let invocation = Invocation { is_undoable: true, ..Invocation::default() }.encode();
        let mut batch = CommandBatch::default();
        for command in commands {
            let name = command.as_bytes();
            match command.strip_prefix("MULTI ") {
                Some(count) => batch.push_transaction(count.parse().unwrap()),
                None => batch.push(find(name).unwrap(), Db(0), &[name, b"x", b"1", b"key", &invocation]),
            }
        }
        batch.markers().iter().map(|(at, it)| (*at, [it.before, it.writes, it.rest], it.is_refused)).collect()
    }

    #[test]
    fn a_marker_counts_the_commands_that_are_in_the_log() {
        let found = markers(&["DEL", "MGET", "EVAL", "MULTI 3", "DEL", "MGET", "EVAL", "DEL", "EVAL_RO"]);
        assert_eq!(found, [(2, [1, 1, 3], false), (3, [2, 2, 1], false), (5, [5, 0, 0], false)]);
    }

    #[test]
    fn a_script_outside_the_log_never_decides_about_a_write() {
        assert_eq!(markers(&["DEL", "EVAL_RO", "EVAL"]), [(1, [1, 0, 1], true)]);
        assert_eq!(markers(&["MULTI 2", "DEL", "EVAL_RO"]), [(0, [0, 1, 0], true)]);
    }
}
