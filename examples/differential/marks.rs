//! Marks on keys whose encoding in Redis may differ from ours.

use std::collections::HashSet;

use super::grammar::Command;

/// The keys that have one mark.
#[derive(Default)]
struct Marked {
    here: HashSet<Vec<u8>>,
    /// In any other database, from where SWAPDB may bring them back.
    elsewhere: HashSet<Vec<u8>>,
}

impl Marked {
    /// Marks the first key of the commands in `names`, and follows the values.
    fn follow(&mut self, command: &Command, names: &[&str]) {
        let (name, args) = (command.args[0].to_ascii_uppercase(), &command.args[1..]);
        match (&name[..], args) {
            (name, [key, ..]) if names.iter().any(|it| it.as_bytes() == name) => {
                self.here.insert(key.clone());
            }
            (b"RENAME" | b"RENAMENX" | b"COPY", [from, to, options @ ..]) if self.here.contains(from) => {
                self.here.insert(to.clone());
                if options.iter().any(|option| option.eq_ignore_ascii_case(b"DB")) {
                    self.elsewhere.insert(to.clone());
                }
            }
            (b"MOVE", [key, ..]) if self.here.contains(key) => {
                self.elsewhere.insert(key.clone());
            }
            (b"SWAPDB", _) => {
                self.elsewhere.extend(self.here.drain());
                self.here.clone_from(&self.elsewhere);
            }
            (b"DEL" | b"UNLINK", keys) if !command.queued => self.here.retain(|key| !keys.contains(key)),
            _ => {}
        }
    }
}

/// Keys whose values have met commands after which the encoding in Redis may differ: `known.txt` sees the marks. Those that SORT
/// has met are `sorted` if they are sorted sets, those that SETBIT and BITFIELD have met `bits` if they are strings. Results of
/// SUNIONSTORE and SDIFFSTORE are `merged` while an intset holds fewer members than a listpack. A hash is `trailed` after an
/// HSETEX with options behind its fields, and otherwise `timed` after one with an expiry.
#[derive(Default)]
pub(crate) struct Marks {
    sorted: Marked,
    bits: Marked,
    merged: Marked,
    trailed: Marked,
    timed: Marked,
    intset_entries: u64,
    listpack_entries: u64,
}

impl Marks {
    pub(crate) fn follow(&mut self, command: &Command) {
        if let (true, [_, _, name, value]) = (command.fixed, &command.args[..]) {
            let number = String::from_utf8_lossy(value).parse().unwrap_or(0);
            match &name[..] {
                b"set-max-intset-entries" => self.intset_entries = number,
                b"set-max-listpack-entries" => self.listpack_entries = number,
                _ => {}
            }
        }
        self.sorted.follow(command, &["SORT", "SORT_RO"]);
        self.bits.follow(command, &["SETBIT", "BITFIELD"]);
        self.trailed.follow(command, if has_options_behind_fields(&command.args) { &["HSETEX"] } else { &[] });
        let is_expiry = |arg: &Vec<u8>| matches!(&arg.to_ascii_uppercase()[..], b"EX" | b"PX" | b"EXAT" | b"PXAT");
        self.timed.follow(command, if command.args.iter().any(is_expiry) { &["HSETEX"] } else { &[] });
        if self.intset_entries < self.listpack_entries {
            self.merged.follow(command, &["SUNIONSTORE", "SDIFFSTORE"]);
        }
    }

    /// What stands behind a command: the type that was asked for, and the key's mark; or `queued`, for OBJECT in a transaction.
    pub(crate) fn of(&self, command: &Command, kind: Option<&[u8]>) -> String {
        let Some(kind) = kind else {
            if command.queued && command.args[0].eq_ignore_ascii_case(b"OBJECT") {
                return " (queued)".to_owned();
            }
            let sorted = command.args.get(1).is_some_and(|key| self.sorted.here.contains(key));
            return if sorted { " (sorted)".to_owned() } else { String::new() };
        };
        let has = |marked: &Marked| command.args.last().is_some_and(|key| marked.here.contains(key));
        let mark = match kind {
            b"zset" if has(&self.sorted) => ", sorted",
            b"string" if has(&self.bits) => ", bits",
            b"set" if has(&self.merged) => ", merged",
            b"hash" if has(&self.trailed) => ", trailed",
            b"hash" if has(&self.timed) => ", timed",
            _ => "",
        };
        format!(" ({}{mark})", String::from_utf8_lossy(kind))
    }
}

fn has_options_behind_fields(args: &[Vec<u8>]) -> bool {
    let Some(at) = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"FIELDS")) else { return false };
    let pairs = args.get(at + 1).and_then(|count| String::from_utf8_lossy(count).parse::<u16>().ok());
    pairs.is_some_and(|pairs| args.len() > at + 2 + 2 * usize::from(pairs))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::How;

    fn mark_after(lines: &[&str], kind: &str) -> String {
        let command = |line: &str| Command {
            args: line.split(' ').map(|word| word.as_bytes().to_vec()).collect(),
            how: How::Exact,
            fixed: line.starts_with("CONFIG"),
            queued: false,
        };
        let mut marks = Marks::default();
        lines.iter().for_each(|line| marks.follow(&command(line)));
        marks.of(&command("OBJECT ENCODING k"), Some(kind.as_bytes()))
    }

    #[test]
    fn a_mark_returns_from_another_database() {
        assert_eq!(mark_after(&["SORT k", "DEL k", "SWAPDB 0 1"], "zset"), " (zset)");
        assert_eq!(mark_after(&["SORT k", "SWAPDB 0 1", "DEL k", "SWAPDB 0 1"], "zset"), " (zset, sorted)");
    }

    #[test]
    fn only_options_behind_the_fields_mark_a_hash() {
        assert_eq!(mark_after(&["HSETEX k EX 1 FIELDS 1 f v"], "hash"), " (hash, timed)");
        assert_eq!(mark_after(&["HSETEX k FNX FIELDS 1 f v"], "hash"), " (hash)");
        assert_eq!(mark_after(&["HSETEX k FIELDS 1 f v EX 1"], "hash"), " (hash, trailed)");
    }

    #[test]
    fn a_union_is_marked_only_where_order_decides() {
        let (intset, listpack) = ("CONFIG SET set-max-intset-entries 512", "CONFIG SET set-max-listpack-entries 128");
        assert_eq!(mark_after(&[intset, listpack, "SUNIONSTORE k a"], "set"), " (set)");
        assert_eq!(mark_after(&[listpack, "SUNIONSTORE k a"], "set"), " (set, merged)");
    }
}
