//! Decides how far a script may go beyond its declared keys.

use super::mode::Mode;
use crate::script::{Habit, Program, ScriptFlags};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Only the slot of its declared keys, unless one shard owns all slots. Also used for commands other than scripts.
    Declared,
    /// Any keys. If the script leaves its declared slots or its engine, the shard undoes it and the driver reruns it.
    Undoable(Habit),
    /// Any keys, and search indexes. Only the driver can run such a script.
    Indexes,
}

pub struct ScriptCall<'a> {
    pub program: &'a Program,
    pub has_keys: bool,
    pub is_in_block: bool,
    /// The call is logged as a write.
    pub is_logged: bool,
    /// The script may flush, and search indexes exist.
    pub may_drop_indexes: bool,
    /// The script may query a search index.
    pub may_search: bool,
    /// No command is renamed to the name of another, so the script's text shows which commands it calls.
    pub names_are_plain: bool,
}

/// Returns the reach of a call. `habit` reports whether the script's earlier calls stayed within their declared slots.
pub fn reach(mode: &Mode<'_>, call: &ScriptCall<'_>, habit: impl FnOnce() -> Habit) -> Reach {
    if call.may_search && !mode.router.is_empty() {
        Reach::Indexes
    } else if is_undoable(mode, call) {
        Reach::Undoable(if call.has_keys { habit() } else { Habit::Leaves })
    } else {
        Reach::Declared
    }
}

/// Returns whether a call that leaves its declared keys is undone and rerun, rather than failed.
pub(crate) fn is_undoable(mode: &Mode<'_>, call: &ScriptCall<'_>) -> bool {
    let (program, has) = (call.program, |flag| call.program.flags.has(flag));
    if mode.router.is_empty() || (program.uses_no_keys && call.names_are_plain) {
        return false;
    }
    if mode.router.is_undivided() {
        // The shard has all slots, but a logged script can write to only one engine, and cannot drop search indexes.
        let may_change_engine = mode.has_several_engines && !(program.keeps_to_declared_keys && call.names_are_plain);
        return mode.may_transact() && call.is_logged && (may_change_engine || call.may_drop_indexes);
    }
    // As in Redis Cluster, a redirected client's script may use all slots led here. One that declares flags is limited
    // to one slot, unless it has `allow-cross-slot-keys`.
    let is_limited = has(ScriptFlags::DECLARED) && !has(ScriptFlags::ALLOW_CROSS_SLOT_KEYS) && call.has_keys;
    let may_leave = !program.keeps_to_declared_keys && (!is_limited || program.source.usage().names_all_keys);
    mode.may_transact() || (may_leave && !(call.is_in_block && mode.has_several_engines))
}
