//! Marks on keys whose encoding in Redis may differ from ours.

use std::collections::HashSet;

use super::grammar::Command;

/// Keys whose values commands have met that change encodings in Redis where they change nothing else, and what became of
/// them: `known.txt` sees the marks. Those that SORT has met are `sorted` if they are sorted sets, those that SETBIT and
/// BITFIELD have met `bits` if they are strings.
#[derive(Default)]
pub(crate) struct Marks {
    sorted: HashSet<Vec<u8>>,
    bits: HashSet<Vec<u8>>,
}

impl Marks {
    pub(crate) fn follow(&mut self, command: &Command) {
        let (name, args) = (command.args[0].to_ascii_uppercase(), &command.args[1..]);
        for (marks, names) in
            [(&mut self.sorted, [&b"SORT"[..], b"SORT_RO"]), (&mut self.bits, [&b"SETBIT"[..], b"BITFIELD"])]
        {
            match (&name[..], args) {
                (name, [key, ..]) if names.contains(&name) => {
                    marks.insert(key.clone());
                }
                (b"RENAME" | b"RENAMENX" | b"COPY", [from, to, ..]) if marks.contains(from) => {
                    marks.insert(to.clone());
                }
                (b"DEL" | b"UNLINK", keys) if !command.queued => keys.iter().for_each(|key| {
                    marks.remove(key);
                }),
                _ => {}
            }
        }
    }

    /// What stands behind a command: the type that was asked for, and the key's mark.
    pub(crate) fn of(&self, command: &Command, kind: Option<&[u8]>) -> String {
        let Some(kind) = kind else {
            let sorted = command.args.get(1).is_some_and(|key| self.sorted.contains(key));
            return if sorted { " (sorted)".to_owned() } else { String::new() };
        };
        let (marks, mark) = match kind {
            b"zset" => (&self.sorted, "sorted"),
            _ => (&self.bits, "bits"),
        };
        let marked = matches!(kind, b"zset" | b"string") && command.args.last().is_some_and(|key| marks.contains(key));
        let kind = String::from_utf8_lossy(kind);
        if marked { format!(" ({kind}, {mark})") } else { format!(" ({kind})") }
    }
}
