//! The slots of a script call's declared keys.

use smallvec::SmallVec;

use crate::command::{CommandError, CommandSpec, keys_of};
use crate::types::Slot;
use crate::types::slot::{hash_tag, slot_of};

/// The slots in ascending order. They apply to every database.
#[derive(Default)]
pub(super) struct DeclaredSlots(SmallVec<[Slot; 8]>);

impl DeclaredSlots {
    pub(super) fn of(keys: &[&[u8]]) -> Self {
        let mut slots: SmallVec<[Slot; 8]> = keys.iter().map(|key| slot_of(key)).collect();
        slots.sort_unstable_by_key(|slot| slot.0);
        Self(slots)
    }

    /// Returns whether a command accesses only these slots. A command without keys counts as accessing all slots.
    pub(super) fn cover(&self, spec: &CommandSpec, args: &[&[u8]]) -> Result<bool, CommandError> {
        let keys = keys_of(spec, args)?;
        let has = |key: &[u8]| self.0.binary_search_by_key(&slot_of(key).0, |slot| slot.0).is_ok();
        Ok(!keys.is_empty() && keys.iter().all(|&(at, _)| has(args[at])) && !(spec.is_sort() && has_wide_pattern(args)))
    }
}

/// Returns whether a SORT pattern may name a key outside the slot of the sorted key.
///
/// This must not use SORT's own parser, which finds fewer patterns in malformed requests. A replay of an existing log
/// would then undo different scripts than the original run did.
fn has_wide_pattern(args: &[&[u8]]) -> bool {
    let is_wide = |prefix: &[u8]| hash_tag(prefix).len() == prefix.len() || slot_of(prefix) != slot_of(args[1]);
    args[2..].windows(2).any(|pair| {
        (pair[0].eq_ignore_ascii_case(b"by") || pair[0].eq_ignore_ascii_case(b"get"))
            && memchr::memchr(b'*', pair[1]).is_some_and(|star| is_wide(&pair[1][..star]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;

    #[test]
    fn a_command_stays_if_all_that_it_may_name_is_declared() {
        let stays = |command: &str| {
            let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            DeclaredSlots::of(&[b"a", b"b"]).cover(find(args[0]).unwrap(), &args).unwrap()
        };
        for command in ["GET {a}x", "RENAME b a", "MOVE a 1", "COPY a b DB 2", "SORT a BY {a}* GET #"] {
            assert!(stays(command), "{command}");
        }
        for command in ["GET c", "COPY a c DB 2", "FLUSHDB", "KEYS *", "SORT a BY w*", "SORT_RO a GET {b}*"] {
            assert!(!stays(command), "{command}");
        }
    }
}
