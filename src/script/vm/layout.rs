//! The leading fields of three private structures of Lua 5.1, as declared in its `lstate.h` and `lobject.h`.
//!
//! Lua 5.1.5 is the final release, so the layouts will not change. A test in `strings` checks them against Lua's public
//! API.

#![expect(unsafe_code, reason = "it reads a C structure")]

use std::ffi::{c_int, c_void};

use mlua_sys as ffi;

/// `lua_State`
#[repr(C)]
struct Thread {
    _next: *mut c_void,
    _type_mark_status: [u8; 3],
    _top_and_base: [*mut c_void; 2],
    global: *mut Global,
}

/// `global_State`
#[repr(C)]
pub(super) struct Global {
    /// The hash table of interned strings. The number of buckets is a power of two.
    pub(super) buckets: *mut *mut Interned,
    pub(super) string_count: u32,
    pub(super) bucket_count: c_int,
    _allocate: *mut c_void,
    /// The allocator's user data pointer.
    pub(super) core: *mut c_void,
    /// The low two bits are the GC mark given to new objects.
    pub(super) current_white: u8,
    pub(super) collector_phase: u8,
    _sweep_position: c_int,
    _object_lists: [*mut c_void; 6],
    _concatenation_buffer: [usize; 3],
    /// The collector runs at the next safe point after `total_bytes` has reached this.
    pub(super) threshold_bytes: usize,
    pub(super) total_bytes: usize,
}

/// `TString`. It is followed by the string's bytes and a NUL terminator.
#[repr(C)]
pub(super) struct Interned {
    pub(super) next: *mut Self,
    pub(super) type_tag: u8,
    pub(super) mark: u8,
    /// The reserved word's number, set by the lexer.
    pub(super) keyword: u8,
    pub(super) hash: u32,
    pub(super) length: usize,
}

/// Returns the global state that a Lua thread shares with the other threads of its interpreter.
///
/// # Safety
/// `state` must be a live Lua state.
#[inline]
pub(super) unsafe fn global_of(state: *mut ffi::lua_State) -> *mut Global {
    // SAFETY: `Thread` is a prefix of the state.
    unsafe { (*state.cast::<Thread>()).global }
}
