//! Decides which commands are rejected by a keyspace that has reached its `maxmemory`.
//!
//! A log entry carries the list of full keyspaces for its scripts, encoded as:
//!
//! ```text
//! list = (db u16 | is_full u8 | length varint | prefix)*
//! ```

use super::key_positions::keys_of;
use super::spec::{Access, CommandSpec, Databases, Flags, find_subcommand};
use crate::codec::{DecodeError, Reader, push_sized};
use crate::types::Db;
use crate::types::prefixes::PrefixIndex;

impl CommandSpec {
    /// Returns the command whose flags decide whether this request is rejected for lack of space. A subcommand that
    /// needs memory, such as XGROUP CREATE, is treated as SET, because its container command lacks the `DENYOOM` flag.
    #[inline]
    pub(crate) fn judged_as(&self, args: &[&[u8]]) -> &Self {
        match args.get(1).and_then(|name| find_subcommand(self, name)) {
            Some(subcommand) if subcommand.flags.has(Flags::DENYOOM) => super::find(b"SET").expect("the table has SET"),
            _ => self,
        }
    }
}

/// Returns whether a command may add data to a full keyspace. `full_keyspace_of` returns an ID for a key's keyspace if
/// that keyspace is full.
///
/// For a command that moves a value, only the destination counts, so such a command can drain a full keyspace. RENAME,
/// MOVE and SMOVE do not increase the node's memory usage, but they do increase that of the destination keyspace.
pub(crate) fn adds_to_full_keyspace(
    (spec, db, args): (&CommandSpec, Db, &[&[u8]]),
    full_keyspace_of: impl Fn(Db, &[u8]) -> Option<usize>,
) -> bool {
    let needs_memory = spec.judged_as(args).flags.has(Flags::DENYOOM);
    let other_db = if let Databases::Destination(of) = spec.databases { of(db, u16::MAX, args).ok() } else { None };
    let of_destination = |at: usize| full_keyspace_of(other_db.unwrap_or(db), args[at]);
    let keys = keys_of(spec, args).unwrap_or_default();
    let (from, to) = match keys[..] {
        [(from, Access::Take), (to, Access::Insert | Access::Overwrite | Access::Create)] => (from, to),
        [(only, _)] if other_db.is_some() => (only, only),
        _ => {
            let mut written = keys.iter().filter(|(_, access)| !matches!(access, Access::Read | Access::ReadMeta));
            return needs_memory && written.any(|&(at, _)| of_destination(at).is_some());
        }
    };
    of_destination(to).is_some_and(|keyspace| needs_memory || full_keyspace_of(db, args[from]) != Some(keyspace))
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Keyspace {
    db: Db,
    is_full: bool,
    prefix: Vec<u8>,
}

/// The keyspaces that were full at some instant, plus the non-full keyspaces nested under their prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FullKeyspaces(Vec<Keyspace>);

impl FullKeyspaces {
    pub(crate) const NONE: &'static Self = &Self(Vec::new());

    /// Builds the list from `(db, prefix, is_full)` of every keyspace. `all` must have the longest prefixes first.
    pub(crate) fn of<'k>(all: impl Iterator<Item = (Db, &'k [u8], bool)> + Clone) -> Self {
        let full = PrefixIndex::new(all.clone().filter_map(|(db, prefix, is_full)| is_full.then_some((db, prefix))));
        let relevant = all.filter(|&(db, prefix, _)| full.longest(db, prefix).is_some());
        Self(relevant.map(|(db, prefix, is_full)| Keyspace { db, is_full, prefix: prefix.to_vec() }).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a command may add data to one of the full keyspaces.
    pub(crate) fn refuses(&self, command: (&CommandSpec, Db, &[&[u8]])) -> bool {
        adds_to_full_keyspace(command, |db, key| {
            let position = self.0.iter().position(|keyspace| keyspace.db == db && key.starts_with(&keyspace.prefix));
            position.filter(|&position| self.0[position].is_full)
        })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for Keyspace { db, is_full, prefix } in &self.0 {
            out.extend(db.0.to_le_bytes());
            out.push(u8::from(*is_full));
            push_sized(&mut out, prefix);
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut reader, mut all) = (Reader::new(bytes, "list of full keyspaces"), Vec::new());
        while reader.remaining() > 0 {
            all.push(Keyspace { db: Db(reader.u16()?), is_full: reader.u8()? != 0, prefix: reader.sized()?.to_vec() });
        }
        Ok(Self(all))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;

    fn example() -> FullKeyspaces {
        let all = [("job:log:", false), ("page:", false), ("job:", true), ("q:", true)];
        FullKeyspaces::of(all.into_iter().map(|(prefix, is_full)| (Db(0), prefix.as_bytes(), is_full)))
    }

    #[test]
    fn a_command_is_judged_by_the_keyspace_that_it_adds_to() {
        let refuses = |db, line: &str| {
            let args: Vec<_> = line.split(' ').map(str::as_bytes).collect();
            example().refuses((find(args[0]).unwrap(), Db(db), &args))
        };
        let refused = "SET job:1 v,MSET a v job:1 v,RENAME a job:1,RENAMENX q:1 job:1,RENAME job:log:1 job:1,SMOVE a job:1 m,\
                       LMOVE a job:1 LEFT LEFT,RPOPLPUSH job:1 job:2,COPY a job:1,SUNIONSTORE job:1 a,SORT a STORE job:1,\
                       BITOP NOT job:1 a,ZRANGESTORE job:1 a 0 1,GEORADIUS a 0 0 1 m STORE job:1";
        refused.split(',').for_each(|line| assert!(refuses(0, line), "{line}"));
        let accepted = "SET a v,SET job:log:1 v,DEL job:1,RENAME job:1 job:2,RENAME job:1 a,SMOVE job:1 job:2 m,MOVE job:1 1,\
                        LMOVE job:1 a LEFT LEFT,BLPOP a job:1 0,COPY job:1 a,COPY a job:1 DB 1,SUNIONSTORE a job:1,SORT job:1";
        accepted.split(',').for_each(|line| assert!(!refuses(0, line), "{line}"));
        assert!(refuses(1, "MOVE job:1 0") && refuses(1, "COPY a job:1 DB 0") && !refuses(1, "SET job:1 v"));
    }

    #[test]
    fn the_bytes_of_level_5_are_read() {
        let bytes = b"\0\0\0\x08job:log:\0\0\x01\x04job:\0\0\x01\x02q:";
        assert_eq!(example().encode(), bytes);
        assert_eq!(FullKeyspaces::decode(bytes).unwrap(), example());
        assert!(FullKeyspaces::decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
