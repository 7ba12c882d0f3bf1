//! A wrapper for Lua's stack, restricted to operations that cannot raise a Lua error.
//!
//! As in Lua's C API, a function may push up to 20 values. To push more, it must call [`Lua::reserve`]. `pins` lends
//! the bytes of strings.

use std::ffi::{CStr, c_char, c_void};

use mlua_sys as ffi;

use super::layout::global_of;
use super::{Core, Edition};
use crate::script::context::Context;

/// The pseudo-index of the globals table that compiled code uses.
pub(crate) const GLOBALS: i32 = ffi::LUA_GLOBALSINDEX;

/// Returned by a [guard](Lua::guard) to delegate the call to the Lua function that it wraps.
pub(crate) const ORIGINAL: Returned = Ok(-1);

/// A Rust function that scripts can call. Its arguments are on the stack.
pub(crate) type Native = fn(Lua<'_>) -> Returned;
/// The number of results on the stack.
pub(crate) type Returned = Result<i32, Raise>;

/// An error to raise in the script.
pub(crate) enum Raise {
    /// A message, to be prefixed with the script's source position.
    Message(String),
    /// The value on top of the stack.
    Top,
}

impl<T: Into<String>> From<T> for Raise {
    fn from(text: T) -> Self {
        Self::Message(text.into())
    }
}

/// The type of a Lua value. A missing argument is `Nil`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Type {
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    Thread,
    /// `cjson.null`, the only userdata.
    Null,
}

/// The standard Lua libraries that scripts can partly use.
#[derive(Clone, Copy)]
pub(crate) enum Standard {
    Base,
    Table,
    String,
    Math,
}

/// Returns the pseudo-index of a value bound by [`Lua::push_closure`], numbered from 1.
pub(crate) const fn upvalue(number: i32) -> i32 {
    ffi::lua_upvalueindex(number + 1)
}

/// Appends a number formatted with C's `%.*g`.
pub(crate) fn format_number(number: f64, precision: u8, out: &mut Vec<u8>) {
    let mut text = [0u8; 32];
    // SAFETY: the arguments fit the format, and the length is the buffer's.
    let length =
        unsafe { libc::snprintf(text.as_mut_ptr().cast(), text.len(), c"%.*g".as_ptr(), i32::from(precision), number) };
    out.extend_from_slice(&text[..length as usize]);
}

/// The C entry point of every native. It owns no Rust values when it or the wrapped function raises a Lua error.
unsafe extern "C-unwind" fn enter(state: *mut ffi::lua_State) -> i32 {
    #[inline(never)]
    fn call(lua: Lua<'_>, native: Native) -> Option<i32> {
        /// The cost of calling a native, in equivalent Lua instructions.
        const CALL_STEPS: usize = 10;
        lua.charge(CALL_STEPS);
        let of_caller = lua.core.pins.take();
        let returned = native(lua);
        if let Err(Raise::Message(text)) = &returned {
            lua.core.pins.take();
            lua.truncate(0);
            // SAFETY: the stack has room.
            unsafe { ffi::luaL_where(lua.state, 1) };
            lua.with_bytes(1, |place| lua.push_bytes(&[place, text.as_bytes()].concat()));
        }
        lua.core.pins.set(of_caller);
        returned.ok()
    }
    // SAFETY: `push_closure` has bound the native, and scripts cannot reach upvalues.
    unsafe {
        let native = std::mem::transmute::<*mut c_void, Native>(ffi::lua_touserdata(state, upvalue(0)));
        match call(Lua::of(state), native) {
            Some(results @ 0..) => results,
            Some(_) => ffi::lua_tocfunction(state, upvalue(1)).expect("a guard has its original")(state),
            None => ffi::lua_error(state),
        }
    }
}

/// Feeds Lua's parser in small pieces and charges for each. Parsing can take quadratic time and never calls the hook.
unsafe extern "C-unwind" fn read(state: *mut ffi::lua_State, text: *mut c_void, length: *mut usize) -> *const c_char {
    const PIECE_BYTES: usize = 256;
    // SAFETY: Lua passes the pointer that `Lua::compile` gave it.
    unsafe {
        let rest = &mut *text.cast::<&[u8]>();
        let piece;
        (piece, *rest) = rest.split_at(rest.len().min(PIECE_BYTES));
        Lua::of(state).charge(piece.len() * 4);
        *length = piece.len();
        piece.as_ptr().cast()
    }
}

/// A running Lua thread.
#[derive(Clone, Copy)]
pub(crate) struct Lua<'l> {
    pub(super) state: *mut ffi::lua_State,
    pub(super) core: &'l Core,
}

// SAFETY, for all blocks below: the state is running, callers follow the module's rules, and metamethods are only
// called in protected mode.
impl<'l> Lua<'l> {
    /// # Safety
    /// `state` must belong to the current call.
    pub(super) unsafe fn of(state: *mut ffi::lua_State) -> Self {
        unsafe { Self { state, core: &*(*global_of(state)).core.cast() } }
    }

    pub(crate) fn context(self) -> &'l Context<'l> {
        self.core.context()
    }

    /// Returns whether the libraries behave as in Redis 8. If not, the call belongs to `Edition::First`, whose
    /// allocations and step costs must never change, so that old logs replay identically.
    pub(crate) fn is_redis_8(self) -> bool {
        self.core.edition.get() == Edition::Second
    }

    pub(crate) fn steps(self) -> u64 {
        self.core.steps.get()
    }

    /// Truncates a number. From level 5 on, NaN and out-of-range numbers give `i64::MIN`, as in Redis on x86-64.
    pub(crate) fn integer_of(self, number: f64) -> i64 {
        if self.is_redis_8() && (number.is_nan() || number >= i64::MAX as f64) { i64::MIN } else { number as i64 }
    }

    /// Charges steps to the budget. Aborts the call if the budget is exhausted.
    #[inline]
    pub(crate) fn charge(self, steps: usize) {
        self.core.charge(steps);
    }

    /// Claims memory for a buffer outside the Lua heap. Aborts the call if the buffer would exceed the memory budget.
    pub(crate) fn check_size(self, bytes: usize) {
        let context = self.context();
        if bytes > context.memory_bytes {
            super::abort(super::Abort::Memory);
        }
        context.claim.reserve_buffer(bytes, &mut || context.poll()).unwrap_or_else(|why| super::abort(why));
    }

    pub(crate) fn top(self) -> i32 {
        unsafe { ffi::lua_gettop(self.state) }
    }

    /// Sets the stack size to `top`, padding with nil if it grows.
    pub(crate) fn truncate(self, top: i32) {
        self.release(if top == -1 { i32::MAX } else { top + 1 });
        unsafe { ffi::lua_settop(self.state, top) }
    }

    pub(crate) fn pop(self) {
        self.truncate(-2);
    }

    pub(crate) fn reserve(self, values: i32) -> Result<(), Raise> {
        if unsafe { ffi::lua_checkstack(self.state, values) } == 0 { Err("stack overflow".into()) } else { Ok(()) }
    }

    /// Moves the top value to index `at`, shifting the values above it up.
    pub(crate) fn insert(self, at: i32) {
        self.release(at);
        unsafe { ffi::lua_insert(self.state, at) }
    }

    /// Pops the top value into index `at`, replacing the value there.
    pub(crate) fn replace(self, at: i32) {
        self.release(at);
        self.release(-1);
        unsafe { ffi::lua_replace(self.state, at) }
    }

    pub(crate) fn type_of(self, at: i32) -> Type {
        match unsafe { ffi::lua_type(self.state, at) } {
            ffi::LUA_TNONE | ffi::LUA_TNIL => Type::Nil,
            ffi::LUA_TBOOLEAN => Type::Boolean,
            ffi::LUA_TNUMBER => Type::Number,
            ffi::LUA_TSTRING => Type::String,
            ffi::LUA_TTABLE => Type::Table,
            ffi::LUA_TFUNCTION => Type::Function,
            ffi::LUA_TTHREAD => Type::Thread,
            _ => Type::Null,
        }
    }

    pub(crate) fn type_name(self, at: i32) -> &'static str {
        unsafe { CStr::from_ptr(ffi::luaL_typename(self.state, at)) }.to_str().unwrap_or_default()
    }

    pub(crate) fn is_true(self, at: i32) -> bool {
        unsafe { ffi::lua_toboolean(self.state, at) != 0 }
    }

    /// Returns the value of a number or a numeric string.
    pub(crate) fn number(self, at: i32) -> Option<f64> {
        let is_number = self.type_of(at) == Type::Number || {
            self.charge(self.string_length(at));
            unsafe { ffi::lua_isnumber(self.state, at) != 0 }
        };
        is_number.then(|| unsafe { ffi::lua_tonumber(self.state, at) })
    }

    /// Returns the length of a string, or 0 for any other value.
    pub(crate) fn string_length(self, at: i32) -> usize {
        if self.type_of(at) == Type::String { self.length(at) } else { 0 }
    }

    /// Returns a string as a single line of UTF-8, for a status or error reply.
    pub(crate) fn line(self, at: i32) -> Option<String> {
        /// The memory to claim per byte. An invalid byte expands to three, and an error is copied several times before
        /// it reaches the client.
        const BYTES_PER_BYTE: usize = 12;
        self.pinning(at, |pinned| {
            let bytes = pinned.bytes(at)?;
            self.check_size(bytes.len() * BYTES_PER_BYTE);
            self.charge(bytes.len() * 4);
            Some(String::from_utf8_lossy(self.c_string(bytes)).replace(['\r', '\n'], " "))
        })
    }

    /// Returns `bytes`, which from feature level 5 on are cut at the first NUL, as in Redis's C code.
    pub(crate) fn c_string(self, bytes: &[u8]) -> &[u8] {
        memchr::memchr(0, bytes).filter(|_| self.is_redis_8()).map_or(bytes, |end| &bytes[..end])
    }

    /// Lua's `#` operator.
    pub(crate) fn length(self, at: i32) -> usize {
        unsafe { ffi::lua_objlen(self.state, at) }
    }

    /// Returns an object's offset in the heap.
    pub(crate) fn offset(self, at: i32) -> u32 {
        unsafe { ffi::lua_topointer(self.state, at) }.addr() as u32
    }

    pub(crate) fn push_copy(self, of: i32) {
        unsafe { ffi::lua_pushvalue(self.state, of) }
    }

    pub(crate) fn push_nil(self) {
        unsafe { ffi::lua_pushnil(self.state) }
    }

    pub(crate) fn push_null(self) {
        unsafe { ffi::lua_pushlightuserdata(self.state, std::ptr::null_mut()) }
    }

    pub(crate) fn push_bool(self, value: bool) {
        unsafe { ffi::lua_pushboolean(self.state, value.into()) }
    }

    pub(crate) fn push_number(self, value: f64) {
        unsafe { ffi::lua_pushnumber(self.state, value) }
    }

    pub(crate) fn push_bytes(self, bytes: &[u8]) {
        self.charge(bytes.len() / 16);
        if self.core.lacks_room_for(bytes.len()) {
            self.collect_garbage();
        }
        unsafe { ffi::lua_pushlstring_(self.state, bytes.as_ptr().cast(), bytes.len()) }
    }

    /// Pushes a new table with capacity for `elements` array elements and `fields` fields. Returns its index.
    pub(crate) fn push_table(self, elements: usize, fields: u8) -> i32 {
        unsafe { ffi::lua_createtable(self.state, elements.min(1 << 20) as i32, fields.into()) };
        self.top()
    }

    /// Pops `bound` values, and pushes a closure of the native with them as upvalues.
    pub(crate) fn push_closure(self, native: Native, bound: i32) {
        unsafe {
            ffi::lua_pushlightuserdata(self.state, native as *mut c_void);
            self.insert(-1 - bound);
            ffi::lua_pushcclosure(self.state, enter, bound + 1);
        }
    }

    /// Pushes a function that compares like Lua's `<` and charges the budget.
    pub(crate) fn push_less_than(self) {
        unsafe extern "C-unwind" fn less_than(state: *mut ffi::lua_State) -> i32 {
            let lua = unsafe { Lua::of(state) };
            lua.charge(8 + lua.string_length(1) / 16);
            lua.push_bool(unsafe { ffi::lua_lessthan(state, 1, 2) } != 0);
            1
        }
        unsafe { ffi::lua_pushcfunction(self.state, less_than) }
    }

    pub(crate) fn is_built_in(self, at: i32) -> bool {
        unsafe { ffi::lua_iscfunction(self.state, at) != 0 }
    }

    /// Hooks every instruction of the coroutine on top of the stack, as returned by `coroutine.create` or `wrap`.
    pub(crate) fn count_each_instruction(self) {
        let top = self.top();
        unsafe {
            ffi::lua_getupvalue(self.state, top, 1);
            assert_eq!(self.type_of(-1), Type::Thread);
            ffi::lua_sethook(ffi::lua_tothread(self.state, -1), Some(super::count), ffi::LUA_MASKCOUNT, 1);
        }
        self.truncate(top);
    }

    fn table(self, at: i32) -> i32 {
        assert_eq!(self.type_of(at), Type::Table);
        self.absolute(at)
    }

    pub(crate) fn field(self, table: i32, name: &str) -> Type {
        let table = self.table(table);
        self.push_bytes(name.as_bytes());
        unsafe { ffi::lua_rawget_(self.state, table) };
        self.type_of(-1)
    }

    pub(crate) fn element(self, table: i32, index: usize) -> Type {
        unsafe { ffi::lua_rawgeti_(self.state, self.table(table), index as i32) };
        self.type_of(-1)
    }

    /// Pops a value into a field of a table.
    pub(crate) fn set_field(self, table: i32, name: &str) {
        let table = self.table(table);
        self.push_bytes(name.as_bytes());
        self.insert(-2);
        unsafe { ffi::lua_rawset(self.state, table) }
    }

    /// Pops a value into an element of a table.
    pub(crate) fn set_element(self, table: i32, index: usize) {
        self.release(-1);
        unsafe { ffi::lua_rawseti_(self.state, self.table(table), index as i32) }
    }

    /// Pops a value and the key below it into a table.
    pub(crate) fn set(self, table: i32) -> Result<(), Raise> {
        self.release(-2);
        match self.type_of(-2) {
            Type::Nil => return Err("table index is nil".into()),
            Type::Number if self.number(-2).is_some_and(f64::is_nan) => return Err("table index is NaN".into()),
            _ => unsafe { ffi::lua_rawset(self.state, self.table(table)) },
        }
        Ok(())
    }

    /// Calls `visit` with the stack indexes of copies of each key and value. `visit` must not change the table.
    pub(crate) fn each_pair(
        self,
        table: i32,
        mut visit: impl FnMut(i32, i32) -> Result<(), Raise>,
    ) -> Result<(), Raise> {
        let (table, key) = (self.table(table), self.top() + 1);
        self.push_nil();
        while unsafe { ffi::lua_next(self.state, table) } != 0 {
            self.charge(8);
            self.push_copy(key);
            visit(key + 2, key + 1)?;
            self.truncate(key);
            self.release(key);
        }
        Ok(())
    }

    /// Replaces the key on top of the stack with its value in a table, honoring metamethods.
    pub(crate) fn index(self, table: i32) -> Result<(), Raise> {
        unsafe extern "C-unwind" fn get(state: *mut ffi::lua_State) -> i32 {
            unsafe { ffi::lua_gettable_(state, 1) };
            1
        }
        self.push_copy(table);
        self.insert(-2);
        unsafe { ffi::lua_pushcfunction(self.state, get) };
        self.insert(-3);
        self.call(2, Some(1), None)
    }

    /// Pushes a value's metatable and returns true, if it has one.
    pub(crate) fn metatable(self, of: i32) -> bool {
        unsafe { ffi::lua_getmetatable(self.state, of) != 0 }
    }

    /// Pops a table and sets it as a value's metatable.
    pub(crate) fn set_metatable(self, of: i32) {
        self.release(-1);
        unsafe { ffi::lua_setmetatable(self.state, of) };
    }

    /// Calls the function below its arguments in protected mode. On error, the error value, as returned by `handler`,
    /// is on top of the stack.
    pub(crate) fn call(self, arguments: i32, results: Option<i32>, handler: Option<i32>) -> Result<(), Raise> {
        self.release(-1 - arguments);
        let results = results.unwrap_or(ffi::LUA_MULTRET);
        let status = unsafe { ffi::lua_pcall(self.state, arguments, results, handler.unwrap_or(0)) };
        if status == 0 { Ok(()) } else { Err(Raise::Top) }
    }

    /// Compiles a source, and pushes the function or the error. Returns whether it succeeded. Bytecode is rejected,
    /// because Lua does not verify it.
    pub(crate) fn compile(self, mut text: &[u8], name: &CStr) -> bool {
        const BYTECODE_MARK: u8 = 0x1b;
        if text.first() == Some(&BYTECODE_MARK) {
            self.push_bytes(b"attempt to load a binary chunk");
            return false;
        }
        // Keep the chunk name on the stack: the parser does not protect it from the collector (CVE-2025-49844).
        self.push_bytes(name.to_bytes());
        let status = unsafe { ffi::lua_load(self.state, read, (&raw mut text).cast(), name.as_ptr()) };
        self.replace(-2);
        status == 0
    }

    /// Opens a library, pushes its table, and returns the index.
    pub(crate) fn open(self, library: Standard) -> i32 {
        let open = match library {
            Standard::Base => ffi::luaopen_base,
            Standard::Table => ffi::luaopen_table,
            Standard::String => ffi::luaopen_string,
            Standard::Math => ffi::luaopen_math,
        };
        unsafe { ffi::lua_pushcfunction(self.state, open) };
        assert!(self.call(0, Some(1), None).is_ok(), "a library opens");
        self.top()
    }

    pub(crate) fn define(self, table: i32, natives: &[(&str, Native)]) {
        for &(name, native) in natives {
            self.push_closure(native, 0);
            self.set_field(table, name);
        }
    }

    /// Wraps C functions of a table in guards: natives that run first and may delegate by returning [`ORIGINAL`].
    pub(crate) fn guard(self, table: i32, natives: &[(&str, Native)]) {
        for &(name, native) in natives {
            self.field(table, name);
            self.push_closure(native, 1);
            self.set_field(table, name);
        }
    }

    pub(crate) fn collect_garbage(self) {
        self.charge(self.used_kilobytes() * 256);
        unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0) };
    }

    pub(crate) fn used_kilobytes(self) -> usize {
        unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOUNT, 0) as usize }
    }

    fn frame(self, level: i32) -> Option<ffi::lua_Debug> {
        unsafe {
            let mut frame = std::mem::zeroed();
            let is_there = ffi::lua_getstack(self.state, level, &raw mut frame) != 0
                && ffi::lua_getinfo(self.state, c"nSl".as_ptr(), &raw mut frame) != 0;
            is_there.then_some(frame)
        }
    }

    /// Returns the chunk name and line of the nearest Lua caller within three frames. That caller keeps the name alive.
    pub(crate) fn position(self) -> Option<(&'l [u8], i32)> {
        let frame = (1..4).filter_map(|level| self.frame(level)).find(|frame| frame.currentline > 0)?;
        Some((unsafe { CStr::from_ptr(frame.source) }.to_bytes(), frame.currentline))
    }

    pub(crate) fn bad_argument(self, at: i32, why: &str) -> Raise {
        let name = self.frame(0).map(|frame| frame.name).filter(|name| !name.is_null());
        let name = name.map_or(c"?", |name| unsafe { CStr::from_ptr(name) }).to_string_lossy();
        let kind = self.frame(0).map(|frame| frame.namewhat).filter(|kind| !kind.is_null());
        let is_method = self.is_redis_8() && kind.is_some_and(|kind| unsafe { CStr::from_ptr(kind) } == c"method");
        match at - i32::from(is_method) {
            0 if is_method => format!("calling '{name}' on bad self ({why})").into(),
            at => format!("bad argument #{at} to '{name}' ({why})").into(),
        }
    }

    pub(crate) fn expected(self, at: i32, wanted: &str) -> Raise {
        self.bad_argument(at, &format!("{wanted} expected, got {}", self.type_name(at)))
    }

    pub(crate) fn number_argument(self, at: i32) -> Result<f64, Raise> {
        self.number(at).ok_or_else(|| self.expected(at, "number"))
    }

    pub(crate) fn optional_integer(self, at: i32, default: i64) -> Result<i64, Raise> {
        if self.type_of(at) == Type::Nil { Ok(default) } else { Ok(self.number_argument(at)? as i64) }
    }

    pub(crate) fn return_bytes(self, bytes: &[u8]) -> Returned {
        self.push_bytes(bytes);
        Ok(1)
    }

    pub(crate) fn return_number(self, number: impl Into<f64>) -> Returned {
        self.push_number(number.into());
        Ok(1)
    }

    pub(crate) fn return_bool(self, value: bool) -> Returned {
        self.push_bool(value);
        Ok(1)
    }
}
