//! Lua's table of interned strings, with a hash function that depends on the [`Edition`].
//!
//! Lua 5.1 hashes at most 31 bytes of a string, so interning many similar long strings takes quadratic time, and it has
//! no hook for the hash function. This file defines all three symbols of `lstring.c`, so the linker omits that object
//! from Lua's static library. If the object were linked, the build would fail with duplicate symbols.
//!
//! The order of hash chains and of allocations determines addresses and the collector's pace. Neither may change
//! within an edition, and in the first edition both must match Lua 5.1.5.

#![expect(unsafe_code, reason = "it replaces a part of a C library")]

use std::ffi::{c_int, c_void};
use std::ptr::null_mut;

use mlua_sys as ffi;

use super::layout::{Interned, global_of};
use super::{Core, Edition};

/// Up to this length, the second edition hashes strings as Redis does, so `pairs` has the same order. That hash is too
/// slow for longer strings.
const BYTEWISE_MAX_BYTES: usize = 1024;
/// The two white bits of a GC mark, which alternate between collections.
const WHITES: u8 = 0b11;
/// The collector phase that sweeps the string table.
const SWEEPING_STRINGS: u8 = 2;
/// Comparing this many bytes costs one step.
const COMPARED_BYTES_PER_STEP: usize = 64;

unsafe extern "C-unwind" {
    /// Calls the allocator and updates Lua's byte count. Raises no Lua error, because the allocator never returns null.
    fn luaM_realloc_(state: *mut ffi::lua_State, old: *mut c_void, old_bytes: usize, bytes: usize) -> *mut c_void;
}

#[inline]
fn hash_of(text: &[u8], edition: Edition) -> u32 {
    let stride = match edition {
        Edition::First => text.len() / 32 + 1,
        Edition::Second if text.len() <= BYTEWISE_MAX_BYTES => 1,
        Edition::Second => {
            // Hash the two halves separately: a single CRC would collide for all strings that end with their own CRC.
            let (front, back) = text.split_at(text.len() / 2);
            let halves = u64::from(crc32fast::hash(front)) << 32 | u64::from(crc32fast::hash(back));
            return (halves.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u32;
        }
    };
    let (mut hash, mut end) = (text.len() as u32, text.len());
    while end >= stride {
        hash ^= (hash << 5).wrapping_add(hash >> 2).wrapping_add(text[end - 1] as u32);
        end -= stride;
    }
    hash
}

/// Inserts a string at the front of its hash chain.
///
/// # Safety
/// The string must not be in any chain, and `buckets` must have `bucket_count` elements.
#[inline]
unsafe fn link(string: *mut Interned, buckets: *mut *mut Interned, bucket_count: usize) {
    // SAFETY: the count is a power of two, so the index is below it.
    unsafe { (*string).next = buckets.add((*string).hash as usize & (bucket_count - 1)).replace(string) };
}

/// Returns the interned string with these bytes, creating it if needed.
#[unsafe(export_name = "luaS_newlstr")]
unsafe extern "C-unwind" fn intern(state: *mut ffi::lua_State, bytes: *const u8, length: usize) -> *mut Interned {
    // SAFETY: Lua passes a live state created by `Vm::prepare`, and `length` bytes. Chains contain only strings.
    unsafe {
        let text = if length == 0 { &[] } else { std::slice::from_raw_parts(bytes, length) };
        let global = global_of(state);
        let core = &*(*global).core.cast::<Core>();
        let hash = hash_of(text, core.edition.get());
        let mut string = *(*global).buckets.add(hash as usize & ((*global).bucket_count as usize - 1));
        let mut steps = 0;
        while !string.is_null() {
            if (*string).hash == hash && (*string).length == length {
                steps += length / COMPARED_BYTES_PER_STEP;
                if std::slice::from_raw_parts(string.add(1).cast::<u8>(), length) == text {
                    break;
                }
            }
            steps += 1;
            string = (*string).next;
        }
        if core.edition.get() == Edition::Second {
            core.charge(steps);
        }
        let white = (*global).current_white & WHITES;
        if !string.is_null() {
            if (*string).mark & (white ^ WHITES) != 0 {
                // Resurrect the string, which was dead but not yet swept.
                (*string).mark ^= WHITES;
            }
            return string;
        }
        string = luaM_realloc_(state, null_mut(), 0, size_of::<Interned>() + length + 1).cast();
        let type_tag = ffi::LUA_TSTRING as u8;
        string.write(Interned { next: null_mut(), type_tag, mark: white, keyword: 0, hash, length });
        let contents = string.add(1).cast::<u8>();
        contents.copy_from_nonoverlapping(text.as_ptr(), length);
        contents.add(length).write(0);
        link(string, (*global).buckets, (*global).bucket_count as usize);
        (*global).string_count += 1;
        // A heap has no room for 2^30 strings, so the count does not overflow.
        if (*global).string_count > (*global).bucket_count as u32 {
            rehash(state, (*global).bucket_count * 2);
        }
        string
    }
}

/// Moves all strings to a new array of buckets, unless the collector is sweeping them.
#[unsafe(export_name = "luaS_resize")]
unsafe extern "C-unwind" fn rehash(state: *mut ffi::lua_State, bucket_count: c_int) {
    const BUCKET_BYTES: usize = size_of::<*mut Interned>();
    // SAFETY: Lua passes a live state and a power of two. The old array is null only while its count is 0.
    unsafe {
        let global = global_of(state);
        if (*global).collector_phase == SWEEPING_STRINGS {
            return;
        }
        let (old, old_count, count) = ((*global).buckets, (*global).bucket_count as usize, bucket_count as usize);
        let new = luaM_realloc_(state, null_mut(), 0, count * BUCKET_BYTES).cast::<*mut Interned>();
        new.write_bytes(0, count);
        for bucket in 0..old_count {
            let mut rest = *old.add(bucket);
            while !rest.is_null() {
                let string = rest;
                rest = (*string).next;
                link(string, new, count);
            }
        }
        luaM_realloc_(state, old.cast(), old_count * BUCKET_BYTES, 0);
        ((*global).buckets, (*global).bucket_count) = (new, bucket_count);
    }
}

/// The third symbol of `lstring.c`. Only `newproxy`, `io` and `package` create userdata, and scripts have none of them.
#[unsafe(export_name = "luaS_newudata")]
extern "C-unwind" fn new_userdata(_state: *mut ffi::lua_State, _bytes: usize, _globals: *mut c_void) -> *mut c_void {
    unreachable!("scripts cannot make userdata")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::script::context::Context;
    use crate::script::invocation::Budget;
    use crate::script::memory::Claim;
    use crate::script::vm::Vm;

    fn similar(length: usize, at: usize, number: u32) -> Vec<u8> {
        let mut text = vec![b'x'; length];
        text[at..at + 4].copy_from_slice(format!("{number:04}").as_bytes());
        text
    }

    #[test]
    fn similar_strings_spread_over_the_buckets_in_the_second_edition_only() {
        for (length, at) in [(500, 4), (500, 484), (5000, 4), (5000, 4990)] {
            let buckets = |edition| {
                let hashes = (0..1000).map(|number| hash_of(&similar(length, at, number), edition) % 1024);
                hashes.collect::<BTreeSet<_>>().len()
            };
            assert_eq!(buckets(Edition::First), 1, "{length} {at}");
            assert!(buckets(Edition::Second) > 550, "{length} {at}");
        }
    }

    #[test]
    fn lua_uses_this_table_and_has_the_declared_layout() {
        let (mut vm, text) = (Vm::new().unwrap(), similar(100, 0, 1));
        let (context, budget) =
            (Context::new(None, 0, 0, Claim::new(true)), Budget { steps: 99_999, memory_bytes: 99_999 });
        for edition in [Edition::First, Edition::Second] {
            let (image, ()) = vm.prepare(&context, (budget, edition), |lua| lua.push_bytes(&text)).unwrap();
            let check = |lua: crate::script::vm::Lua<'_>| {
                lua.collect_garbage();
                // SAFETY: the state is running, and a string's header precedes its bytes.
                let (global, string, kilobytes, rest) = unsafe {
                    let count = |what| ffi::lua_gc(image.state, what, 0) as usize;
                    let string = lua.bytes(1).unwrap().as_ptr().cast::<Interned>().sub(1).read();
                    (global_of(image.state).read(), string, count(ffi::LUA_GCCOUNT), count(ffi::LUA_GCCOUNTB))
                };
                assert_eq!((string.hash, lua.length(1)), (hash_of(&text, edition), text.len()));
                assert_eq!(global.total_bytes, kilobytes * 1024 + rest);
                assert_eq!(global.threshold_bytes, global.total_bytes / 100 * 200);
            };
            vm.run(&image, &context, budget, check).unwrap();
        }
    }
}
