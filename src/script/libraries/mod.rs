//! The global environment of scripts.
//!
//! Scripts have no access to files, the real clock, the debug library, bytecode or finalizers. A function whose work
//! depends on its arguments charges that work to the step budget. For Lua's own functions this is done by a *guard*, a
//! wrapper that runs first (`Lua::guard`).

mod base;
mod bit;
pub(super) mod json;
mod math;
mod msgpack;
mod packing;
mod pattern;
mod redis;
mod registration;
mod strings;

use super::analysis::INDIRECT;
use super::tokens::is_in_name;
use super::vm::{GLOBALS, Lua, Standard};
use base::protect;

/// Pushes a library's table.
type Open = fn(Lua<'_>);

/// Libraries that are included in an image only if its source may reference them, because each call copies the image.
const OPTIONAL: &[(&str, Open)] = &[
    ("table", base::open_table),
    ("coroutine", base::open_coroutine),
    ("math", math::open),
    ("bit", bit::open),
    ("cjson", json::open),
    ("cmsgpack", msgpack::open),
    ("struct", packing::open),
];

/// Returns whether a script may use a global. Words in comments count too. This must not change, because logged calls
/// depend on an image's exact contents.
fn may_name(text: &[u8], global: &str) -> bool {
    let has_word = |word: &[u8]| {
        let is_whole = |at: usize| !text[..at].last().into_iter().chain(text.get(at + word.len())).any(is_in_name);
        memchr::memmem::find_iter(text, word).any(is_whole)
    };
    has_word(global.as_bytes()) || INDIRECT.into_iter().any(has_word)
}

/// Creates the globals for a source and pushes their table. Scripts access it through a read-only view.
pub(super) fn open(lua: Lua<'_>, text: &[u8]) {
    let globals = lua.open(Standard::Base);
    base::restrict(lua, globals);
    let add = |name, open: Open| {
        open(lua);
        protect(lua);
        lua.set_field(globals, name);
    };
    add("string", strings::open);
    add("redis", redis::open);
    OPTIONAL.iter().filter(|(name, _)| may_name(text, name)).for_each(|&(name, open)| add(name, open));
    if lua.is_redis_8() && may_name(text, "os") {
        add("os", open_os);
    }
    add_alias(lua, globals);
    base::refuse_missing(lua, globals);
    lua.push_copy(globals);
    protect(lua);
    lua.push_copy(-1);
    lua.set_field(globals, "_G");
    lua.replace(GLOBALS);
}

/// `os.clock` is derived from the step count, because CPU time would differ between replicas.
fn open_os(lua: Lua<'_>) {
    const STEPS_PER_SECOND: f64 = 1e8;
    lua.define(lua.push_table(0, 1), &[("clock", |lua| lua.return_number(lua.steps() as f64 / STEPS_PER_SECOND))]);
}

/// Sets a library's `_NAME` and `_VERSION` fields, which scripts use to identify it.
fn add_name(lua: Lua<'_>, library: i32, name: &str, version: &str) {
    for (field, text) in [("_NAME", name), ("_VERSION", version)] {
        lua.push_bytes(text.as_bytes());
        lua.set_field(library, field);
    }
}

/// Pushes the globals that a function library sees while it loads. Registered functions go into the table `functions`.
pub(super) fn open_for_loading(lua: Lua<'_>, functions: i32) {
    let globals = lua.push_table(0, 2);
    let api = lua.push_table(0, 8);
    redis::add_basics(lua, api);
    lua.push_copy(functions);
    lua.push_closure(registration::register_function, 1);
    lua.set_field(api, "register_function");
    base::refuse_missing(lua, api);
    protect(lua);
    lua.set_field(globals, "redis");
    add_alias(lua, globals);
    base::refuse_missing(lua, globals);
}

/// Pops a table and makes it the globals for all code from now on.
pub(super) fn show(lua: Lua<'_>) {
    lua.metatable(GLOBALS);
    lua.insert(-2);
    lua.set_field(-2, "__index");
    lua.pop();
}

/// Adds `server` as an alias of `redis`, for scripts written for Valkey.
fn add_alias(lua: Lua<'_>, globals: i32) {
    lua.field(globals, "redis");
    lua.set_field(globals, "server");
}
