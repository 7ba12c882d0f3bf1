//! Borrows the bytes of Lua strings without copying them.
//!
//! The collector frees a string that nothing references. So a borrow *pins* the stack up to the string's slot, and any
//! operation that would pop, overwrite or move a pinned slot panics first. Lua code cannot touch a `Native`'s slots.

use mlua_sys as ffi;

use super::stack::{GLOBALS, Lua, Raise, Type};

/// The highest pinned slots of the running native, or 0.
#[derive(Clone, Copy, Default)]
pub(super) struct Pins {
    /// Pinned until the native returns.
    lasting: i32,
    /// Pinned until the innermost [`Lua::pinning`] returns.
    scoped: i32,
}

/// Proves that the stack is pinned up to a slot for the lifetime `'p`.
#[derive(Clone, Copy)]
pub(crate) struct Pinned<'p> {
    lua: Lua<'p>,
    highest: i32,
}

impl<'p> Pinned<'p> {
    /// Returns the bytes of a string. A number is converted to a string in place.
    pub(crate) fn bytes(self, at: i32) -> Option<&'p [u8]> {
        assert!(self.lua.absolute(at) <= self.highest, "the slot is not pinned");
        let mut length = 0;
        // SAFETY: the state is running. The string stays referenced for `'p`: by its pinned slot, or by an upvalue of
        // the running native, which `Lua::release` protects.
        unsafe {
            let start = ffi::lua_tolstring(self.lua.state, at, &raw mut length);
            (!start.is_null()).then(|| std::slice::from_raw_parts(start.cast(), length))
        }
    }
}

impl<'l> Lua<'l> {
    /// Converts an index from the top of the stack to one from its bottom. Pseudo-indexes stay negative.
    pub(super) fn absolute(self, at: i32) -> i32 {
        if at < 0 && at > ffi::LUA_REGISTRYINDEX { self.top() + 1 + at } else { at }
    }

    /// Must precede any operation that pops, overwrites or moves the value at `at`.
    #[inline]
    pub(super) fn release(self, at: i32) {
        let Pins { lasting, scoped } = self.core.pins.get();
        let is_free = match at {
            // A string in an upvalue must never be replaced: an outer call of the same closure may have borrowed it.
            ..=GLOBALS => self.type_of(at) != Type::String,
            _ => lasting.max(scoped) == 0 || self.absolute(at) > lasting.max(scoped),
        };
        assert!(is_free, "a borrowed string must stay on the stack");
    }

    /// Like [`Pinned::bytes`], and pins the slot until the native returns. Meant for arguments.
    pub(crate) fn bytes(self, at: i32) -> Option<&'l [u8]> {
        let (highest, pins) = (self.absolute(at), self.core.pins.get());
        let bytes = Pinned { lua: self, highest }.bytes(at)?;
        self.core.pins.set(Pins { lasting: pins.lasting.max(highest), ..pins });
        Some(bytes)
    }

    pub(crate) fn bytes_argument(self, at: i32) -> Result<&'l [u8], Raise> {
        self.bytes(at).ok_or_else(|| self.expected(at, "string"))
    }

    /// Pins the stack up to `at` while `work` runs.
    pub(crate) fn pinning<T>(self, at: i32, work: impl FnOnce(Pinned<'_>) -> T) -> T {
        let (pins, highest) = (&self.core.pins, self.absolute(at));
        let outer = pins.get().scoped;
        pins.set(Pins { scoped: outer.max(highest), ..pins.get() });
        let result = work(Pinned { lua: self, highest });
        pins.set(Pins { scoped: outer, ..pins.get() });
        result
    }

    /// Lends the bytes of a string or number to `work`. Any other value gives an empty slice.
    pub(crate) fn with_bytes<T>(self, at: i32, work: impl FnOnce(&[u8]) -> T) -> T {
        self.pinning(at, |pinned| work(pinned.bytes(at).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;
    use crate::script::Budget;
    use crate::script::context::Context;
    use crate::script::memory::Claim;
    use crate::script::vm::{Edition, Vm};

    /// Runs `work` on a stack with a table and a string.
    fn panics(work: fn(Lua<'_>)) -> bool {
        let (mut vm, context) = (Vm::new().unwrap(), Context::new(None, 0, 0, Claim::new(true)));
        let limits = (Budget { steps: 99_999, memory_bytes: 99_999 }, Edition::Second);
        let prepared = |lua: Lua<'_>| {
            lua.push_table(0, 0);
            lua.push_bytes(b"text");
            work(lua);
        };
        catch_unwind(AssertUnwindSafe(|| vm.prepare(&context, limits, prepared).is_ok())).is_err()
    }

    #[test]
    fn a_string_cannot_leave_the_stack_while_it_is_borrowed() {
        assert!(panics(|lua| lua.bytes(2).into_iter().for_each(|_| lua.pop())));
        assert!(panics(|lua| lua.with_bytes(-1, |_| lua.truncate(0))));
        assert!(panics(|lua| lua.with_bytes(2, |_| lua.set_element(1, 1))));
        assert!(panics(|lua| lua.with_bytes(2, |_| {
            lua.with_bytes(1, |_| ());
            lua.push_nil();
            lua.replace(2);
        })));
        assert!(!panics(|lua| {
            lua.with_bytes(2, |text| {
                lua.push_bytes(text);
                lua.set_element(1, 1);
            });
            lua.truncate(0);
        }));
    }
}
