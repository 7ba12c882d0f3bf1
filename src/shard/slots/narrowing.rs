//! Rewrites a write with keys both inside and outside the migrating slots as a write to the keys inside.
//!
//! Such writes are otherwise captured as whole values. Job queues make such writes all the time, for example with
//! LMOVE, and a migration that copied a long queue for each job would never catch up.

use super::capture::Write;
use crate::command::{MultiKey, keys_of, move_ends};
use crate::storage::store::Store;
use crate::storage::{Address, ListEnd, StorageResult};
use crate::types::UnixMs;

pub(super) enum Narrowed {
    Nothing,
    Command(Vec<Vec<u8>>),
    /// No command describes the change, so the whole values must be captured.
    Values,
}

impl Narrowed {
    fn command<'a>(args: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self::Command(args.into_iter().map(<[u8]>::to_vec).collect())
    }
}

/// Narrows an executed write to the keys at the argument indexes `inside`, which are some but not all of its keys.
pub(super) fn narrow(write: &Write<'_>, inside: &[usize], store: &Store, now: UnixMs) -> StorageResult<Narrowed> {
    let &Write { spec, db, args, has_failed, is_dirty, only_changed, .. } = write;
    let keys = keys_of(spec, args).unwrap_or_default();
    let is_key = |index: usize| keys.first().is_some_and(|key| (key.0..key.0 + keys.len()).contains(&index));
    Ok(match spec.multi_key {
        _ if has_failed => Narrowed::Values,
        MultiKey::PopFirst => match only_changed.filter(|&key| inside.iter().any(|&index| args[index] == key)) {
            // A pop takes from the first key that exists, so naming that key in every position gives the same result.
            Some(key) => Narrowed::command((0..args.len()).map(|index| if is_key(index) { key } else { args[index] })),
            None => Narrowed::Nothing,
        },
        MultiKey::ReadStreams => {
            let (options, ids) = (0..keys[0].0, inside.iter().map(|index| index + keys.len()));
            Narrowed::command(options.chain(inside.iter().copied()).chain(ids).map(|index| args[index]))
        }
        MultiKey::MoveElement | MultiKey::MoveMember if !is_dirty => Narrowed::Nothing,
        MultiKey::MoveMember if inside == [1] => Narrowed::command([b"SREM", args[1], args[3]]),
        MultiKey::MoveMember => Narrowed::command([b"SADD", args[2], args[3]]),
        MultiKey::MoveElement => match move_ends(args) {
            Ok((ListEnd::Head, _)) if inside == [1] => Narrowed::command([b"LPOP", args[1]]),
            Ok((ListEnd::Tail, _)) if inside == [1] => Narrowed::command([b"RPOP", args[1]]),
            Ok((_, end)) => last_push(store, Address::new(db, args[2]), end, now)?,
            Err(_) => Narrowed::Values,
        },
        _ => Narrowed::Values,
    })
}

/// Returns an LPUSH or RPUSH of the element that is now at this end of a list.
fn last_push(store: &Store, at: Address<'_>, end: ListEnd, now: UnixMs) -> StorageResult<Narrowed> {
    let Some(list) = store.engine(at.db, at.key).list(at, now)? else { return Ok(Narrowed::Values) };
    let (push, index) = if end == ListEnd::Head { (b"LPUSH", 0) } else { (b"RPUSH", list.len() - 1) };
    Ok(list.get(index)?.map_or(Narrowed::Values, |element| Narrowed::command([push, at.key, &element[..]])))
}
