//! The globals of a script.
//!
//! A script gets no files, no real clock, no debugger, no bytecode and no finalisers. A function whose work depends on its
//! arguments takes that work from the budget.

mod base;
mod bit;
mod json;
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

/// Each call copies the image, so it has only those of these that its text can name.
const OPTIONAL: &[(&str, Open)] = &[
    ("table", base::open_table),
    ("coroutine", base::open_coroutine),
    ("math", math::open),
    ("bit", bit::open),
    ("cjson", json::open),
    ("cmsgpack", msgpack::open),
    ("struct", packing::open),
];

/// Whether a script may use a global. Words in comments count too: an image's contents must stay the same for logged calls.
fn may_name(text: &[u8], global: &str) -> bool {
    let has_word = |word: &[u8]| {
        let is_whole = |at: usize| !text[..at].last().into_iter().chain(text.get(at + word.len())).any(is_in_name);
        memchr::memmem::find_iter(text, word).any(is_whole)
    };
    has_word(global.as_bytes()) || INDIRECT.into_iter().any(has_word)
}

/// Makes the globals for a text, and pushes their table. Code sees them through a read-only view.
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

/// `os.clock` counts steps, because CPU time would differ between replicas.
fn open_os(lua: Lua<'_>) {
    const STEPS_PER_SECOND: f64 = 1e8;
    lua.define(lua.push_table(0, 1), &[("clock", |lua| lua.return_number(lua.steps() as f64 / STEPS_PER_SECOND))]);
}

/// Gives a library the fields by which scripts recognise it.
fn add_name(lua: Lua<'_>, library: i32, name: &str, version: &str) {
    for (field, text) in [("_NAME", name), ("_VERSION", version)] {
        lua.push_bytes(text.as_bytes());
        lua.set_field(library, field);
    }
}

/// Pushes the globals of a library while it is loaded. The functions that it registers go into a table.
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

/// Pops a table, which all code sees as its globals from now on.
pub(super) fn show(lua: Lua<'_>) {
    lua.metatable(GLOBALS);
    lua.insert(-2);
    lua.set_field(-2, "__index");
    lua.pop();
}

/// Scripts for Valkey say `server`.
fn add_alias(lua: Lua<'_>, globals: i32) {
    lua.field(globals, "redis");
    lua.set_field(globals, "server");
}
