//! The sandboxed versions of Lua's base functions, `table` and `coroutine`.

use std::ffi::CString;

use crate::script::vm::{GLOBALS, Lua, ORIGINAL, Raise, Returned, Standard, Type, upvalue};

const READ_ONLY: &str = "Attempt to modify a readonly table";
/// The metatable field that marks a read-only view.
const MARK: &str = "__kvorum_view";
/// The maximum number of values that Lua allows a C function to return.
const RESULTS_MAX: i64 = 8000;

pub(super) fn restrict(lua: Lua<'_>, globals: i32) {
    for name in ["dofile", "loadfile", "print", "getfenv", "setfenv", "newproxy"] {
        lua.push_nil();
        lua.set_field(globals, name);
    }
    lua.define(globals, &[("pcall", pcall), ("loadstring", loadstring), ("load", load), ("collectgarbage", collect)]);
    lua.guard(globals, &[("tostring", tostring), ("unpack", unpack), ("getmetatable", getmetatable)]);
    lua.guard(globals, &[("setmetatable", refuse_views), ("rawset", refuse_views)]);
    if lua.is_redis_8() {
        lua.guard(globals, &[("rawget", unwrap_view_argument)]);
        lua.field(globals, "next");
        lua.push_closure(pairs, 1);
        lua.set_field(globals, "pairs");
    }
}

/// If the value at `at` is a read-only view, replaces it with the underlying table.
pub(super) fn unwrap_view(lua: Lua<'_>, at: i32) {
    let top = lua.top();
    if lua.type_of(at) == Type::Table && lua.metatable(at) && lua.field(-1, MARK) != Type::Nil {
        lua.field(top + 1, "__index");
        lua.replace(at);
    }
    lua.truncate(top);
}

/// Guard that lets a read-only function see the table behind a view in its first argument.
fn unwrap_view_argument(lua: Lua<'_>) -> Returned {
    unwrap_view(lua, 1);
    ORIGINAL
}

/// `pairs`, with Lua's `next` as its upvalue. The table behind a view is writable, so the script must never see it.
fn pairs(lua: Lua<'_>) -> Returned {
    if lua.type_of(1) != Type::Table {
        return Err(lua.expected(1, "table"));
    }
    lua.push_copy(upvalue(1));
    if has_metafield(lua, MARK) {
        lua.push_closure(unwrap_view_argument, 1);
    }
    lua.push_copy(1);
    lua.push_nil();
    Ok(3)
}

pub(super) fn open_table(lua: Lua<'_>) {
    let table = lua.open(Standard::Table);
    lua.guard(table, &[("insert", insert), ("remove", remove), ("sort", sort)]);
    lua.guard(table, &[("concat", walk), ("maxn", walk), ("foreach", visit), ("foreachi", visit)]);
}

pub(super) fn open_coroutine(lua: Lua<'_>) {
    lua.field(GLOBALS, "coroutine");
    lua.guard(lua.top(), &[("create", create), ("wrap", create)]);
}

/// Guard for `coroutine.create` and `wrap`. Each coroutine has its own instruction counter, so without a hook on every
/// instruction, any number of short coroutines could run uncharged.
fn create(lua: Lua<'_>) -> Returned {
    if lua.type_of(1) != Type::Function || lua.is_built_in(1) {
        return Err(lua.bad_argument(1, "Lua function expected"));
    }
    call_bound(lua)?;
    lua.count_each_instruction();
    Ok(1)
}

/// Calls the function in the running closure's first upvalue with the current arguments, and charges steps for them.
fn call_bound(lua: Lua<'_>) -> Returned {
    charge_strings(lua)?;
    lua.push_copy(upvalue(1));
    lua.insert(1);
    lua.call(lua.top() - 1, Some(1), None).map(|()| 1)
}

/// Guard that charges for the length of all string arguments, which may repeat one large string a thousand times.
pub(super) fn charge_strings(lua: Lua<'_>) -> Returned {
    lua.charge((1..=lua.top()).map(|at| 1 + lua.string_length(at)).sum());
    ORIGINAL
}

/// Replaces the table on top of the stack with a read-only view. This only reproduces Redis's errors. Isolation does
/// not depend on it, since no change outlives a call.
pub(super) fn protect(lua: Lua<'_>) {
    let table = lua.top();
    let view = lua.push_table(0, 0);
    let meta = lua.push_table(0, 3);
    lua.push_copy(table);
    lua.set_field(meta, "__index");
    lua.push_bool(true);
    lua.set_field(meta, MARK);
    lua.define(meta, &[("__newindex", |_| Err(READ_ONLY.into()))]);
    lua.set_metatable(view);
    lua.replace(table);
}

/// Makes reading a missing field of the table an error.
pub(super) fn refuse_missing(lua: Lua<'_>, table: i32) {
    fn missing(lua: Lua<'_>) -> Returned {
        let name = match lua.line(2) {
            Some(name) => name,
            None if lua.is_redis_8() => {
                return Err("Second argument to luaProtectedTableError must be a string or number".into());
            }
            None => return Err(lua.bad_argument(2, "string expected")),
        };
        Err(format!("Script attempted to access nonexistent global variable '{name}'").into())
    }
    lua.define(lua.push_table(0, 1), &[("__index", missing)]);
    lua.set_metatable(table);
}

fn has_metafield(lua: Lua<'_>, name: &str) -> bool {
    let top = lua.top();
    let has = top > 0 && lua.metatable(1) && lua.field(-1, name) != Type::Nil;
    lua.truncate(top);
    has
}

fn refuse_views(lua: Lua<'_>) -> Returned {
    if !has_metafield(lua, MARK) {
        return ORIGINAL;
    }
    if !lua.is_redis_8() {
        return Err(READ_ONLY.into());
    }
    // Redis does not prefix this error with a source position.
    lua.push_bytes(READ_ONLY.as_bytes());
    Err(Raise::Top)
}

fn getmetatable(lua: Lua<'_>) -> Returned {
    if lua.type_of(1) != Type::String && !has_metafield(lua, MARK) {
        return ORIGINAL;
    }
    let shown = lua.push_table(0, 0);
    if lua.is_redis_8() && lua.type_of(1) == Type::String && lua.metatable(1) {
        lua.field(-1, "__index");
        protect(lua);
        lua.set_field(shown, "__index");
        lua.pop();
    }
    protect(lua);
    Ok(1)
}

/// Guard for `tostring`. Prints heap offsets instead of addresses, which would differ between replicas.
fn tostring(lua: Lua<'_>) -> Returned {
    let is_object = matches!(lua.type_of(1), Type::Table | Type::Function | Type::Thread | Type::Null);
    if !is_object || has_metafield(lua, "__tostring") {
        lua.charge(40);
        return ORIGINAL;
    }
    if lua.is_redis_8() && lua.type_of(1) == Type::Null {
        return lua.return_bytes(b"userdata: (nil)");
    }
    lua.return_bytes(format!("{}: 0x{:08x}", lua.type_name(1), lua.offset(1)).as_bytes())
}

/// `pcall`. As in Redis, it returns the message of a command error instead of the error table.
fn pcall(lua: Lua<'_>) -> Returned {
    if lua.top() == 0 {
        return Err(lua.bad_argument(1, "value expected"));
    }
    lua.push_bool(true);
    lua.insert(1);
    if lua.call(lua.top() - 2, None, None).is_ok() {
        return Ok(lua.top());
    }
    let is_text = |found| found == Type::String || (found == Type::Number && lua.is_redis_8());
    if lua.type_of(2) == Type::Table && is_text(lua.field(2, "err")) {
        lua.replace(2);
    }
    lua.truncate(2);
    lua.push_bool(false);
    lua.replace(1);
    Ok(2)
}

fn loadstring(lua: Lua<'_>) -> Returned {
    let text = lua.bytes_argument(1)?;
    compile(lua, text, lua.bytes(2).unwrap_or(text))
}

/// `load`. Unlike Lua's own, it collects all pieces from the reader function before parsing starts.
fn load(lua: Lua<'_>) -> Returned {
    if lua.is_redis_8() && lua.type_of(1) != Type::Function {
        return Err(lua.expected(1, "function"));
    }
    lua.truncate(2);
    let mut text = lua.context().buffer();
    loop {
        lua.push_copy(1);
        lua.call(0, Some(1), None)?;
        if lua.with_bytes(-1, <[u8]>::is_empty) {
            break;
        }
        lua.with_bytes(-1, |piece| super::strings::append(lua, &mut text, piece));
        lua.pop();
    }
    compile(lua, text.bytes(), lua.bytes(2).unwrap_or(b"=(load)"))
}

fn compile(lua: Lua<'_>, text: &[u8], name: &[u8]) -> Returned {
    const NAME_MAX_BYTES: usize = 256;
    let name: Vec<u8> = name.iter().copied().take_while(|&byte| byte != 0).take(NAME_MAX_BYTES).collect();
    if lua.compile(text, &CString::new(name).unwrap_or_default()) {
        return Ok(1);
    }
    lua.push_nil();
    lua.insert(-2);
    Ok(2)
}

/// `collectgarbage`. Ignores tuning options, with which a script could force a full collection on every allocation.
fn collect(lua: Lua<'_>) -> Returned {
    match lua.bytes(1).unwrap_or(b"collect") {
        b"count" => return lua.return_number(lua.used_kilobytes() as f64),
        b"step" => {
            lua.collect_garbage();
            return lua.return_bool(true);
        }
        b"collect" => lua.collect_garbage(),
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => {}
        _ if lua.is_redis_8() => return Err(invalid_option(lua, 1)),
        _ => return Err(lua.bad_argument(1, "invalid option")),
    }
    lua.return_number(0)
}

pub(super) fn invalid_option(lua: Lua<'_>, at: i32) -> Raise {
    lua.bad_argument(at, &format!("invalid option '{}'", lua.line(at).unwrap_or_default()))
}

fn length(lua: Lua<'_>) -> i64 {
    if lua.type_of(1) == Type::Table { lua.length(1) as i64 } else { 0 }
}

/// Parses an optional argument that Lua reads as a C `int`.
fn position(lua: Lua<'_>, at: i32, default: i64) -> Result<i64, Raise> {
    let position = lua.optional_integer(at, default)?;
    i32::try_from(position).map(i64::from).map_err(|_| lua.bad_argument(at, "out of range"))
}

fn charge_elements(lua: Lua<'_>, elements: i64) -> Returned {
    lua.charge(usize::try_from(elements).unwrap_or(0).saturating_mul(2));
    ORIGINAL
}

/// Guard for `unpack`. Checks the result count, because Lua's own calculation can overflow (CVE-2025-46817).
fn unpack(lua: Lua<'_>) -> Returned {
    let count = position(lua, 3, length(lua))? - position(lua, 2, 1)?;
    if count >= RESULTS_MAX { Err("too many results to unpack".into()) } else { charge_elements(lua, count) }
}

fn insert(lua: Lua<'_>) -> Returned {
    if lua.top() == 3 { remove(lua) } else { ORIGINAL }
}

fn remove(lua: Lua<'_>) -> Returned {
    let length = length(lua);
    charge_elements(lua, length - position(lua, 2, length)?)
}

/// Guard for `table.sort`. Charges for each comparison, because crafted input makes Lua's quicksort quadratic.
fn sort(lua: Lua<'_>) -> Returned {
    if lua.type_of(2) != Type::Nil {
        return visit(lua);
    }
    lua.truncate(1);
    lua.push_less_than();
    walk(lua)
}

/// Guard for a function that repeatedly calls its second argument. A built-in callback is wrapped to charge for each
/// call, because the hook only counts Lua instructions.
fn visit(lua: Lua<'_>) -> Returned {
    if lua.is_built_in(2) {
        lua.truncate(2);
        lua.push_closure(call_bound, 1);
    }
    walk(lua)
}

fn walk(lua: Lua<'_>) -> Returned {
    charge_elements(lua, length(lua) * 4)
}
