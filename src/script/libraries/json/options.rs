//! The settings of `cjson`. Each function changes a setting if it has an argument, and returns the current value.

use crate::script::context::JsonOptions;
use crate::script::libraries::base::invalid_option;
use crate::script::vm::{Lua, Raise, Returned, Type, upvalue};

const INT_MAX: usize = i32::MAX as usize;
const PRECISION_MAX: usize = 14;

type Field<T> = fn(&mut JsonOptions) -> &mut T;

/// Returns the index of the running function's `cjson` instance. `cjson`'s own functions have no upvalue and use 0.
fn instance(lua: Lua<'_>) -> usize {
    if lua.type_of(upvalue(1)) == Type::Number { lua.number(upvalue(1)).unwrap_or_default() as usize } else { 0 }
}

pub(super) fn current(lua: Lua<'_>) -> JsonOptions {
    lua.context().json.borrow()[instance(lua)]
}

pub(super) fn add_instance(lua: Lua<'_>) -> usize {
    let instance = lua.context().json.borrow().len();
    lua.check_size(2 * instance * size_of::<JsonOptions>());
    lua.context().json.borrow_mut().push(JsonOptions::DEFAULT);
    instance
}

fn store<T>(lua: Lua<'_>, field: Field<T>, value: T) {
    *field(&mut lua.context().json.borrow_mut()[instance(lua)]) = value;
}

fn at_most(lua: Lua<'_>, arguments: i32) -> Result<(), Raise> {
    let is_too_many = lua.is_redis_8() && lua.top() > arguments;
    if is_too_many { Err(lua.bad_argument(arguments + 1, "found too many arguments")) } else { Ok(()) }
}

fn number(lua: Lua<'_>, at: i32, (least, most): (usize, usize), field: Field<usize>) -> Returned {
    let value = usize::try_from(lua.optional_integer(at, *field(&mut current(lua)) as i64)?).ok();
    let value = match value.filter(|&value| value >= least && (value <= most || !lua.is_redis_8())) {
        Some(value) => value,
        None if lua.is_redis_8() => {
            return Err(lua.bad_argument(1, &format!("expected integer between {least} and {most}")));
        }
        None => return Err(lua.bad_argument(at, &format!("expected an integer of at least {least}"))),
    };
    store(lua, field, value);
    lua.return_number(value as f64)
}

/// Parses the first argument as a boolean, `on` or `off`.
fn wanted(lua: Lua<'_>) -> Result<Option<bool>, Raise> {
    Ok(Some(match lua.type_of(1) {
        Type::Nil => return Ok(None),
        Type::Boolean => lua.is_true(1),
        _ if !lua.is_redis_8() => lua.bytes(1) != Some(b"off"),
        _ => match lua.bytes_argument(1)? {
            b"on" => true,
            b"off" => false,
            _ => return Err(invalid_option(lua, 1)),
        },
    }))
}

fn boolean(lua: Lua<'_>, field: Field<bool>) -> Returned {
    let value = wanted(lua)?.unwrap_or(*field(&mut current(lua)));
    store(lua, field, value);
    lua.return_bool(value)
}

pub(super) fn switch(lua: Lua<'_>, field: Field<bool>) -> Returned {
    at_most(lua, 1)?;
    boolean(lua, field)
}

pub(super) fn depth(lua: Lua<'_>, field: Field<usize>) -> Returned {
    at_most(lua, 1)?;
    number(lua, 1, (1, INT_MAX), field)
}

pub(super) fn precision(lua: Lua<'_>) -> Returned {
    at_most(lua, 1)?;
    number(lua, 1, (1, PRECISION_MAX), |it| &mut it.precision)
}

/// `cjson.encode_keep_buffer`. The setting has no effect, and below feature level 5 it is not even stored.
pub(super) fn keep_buffer(lua: Lua<'_>) -> Returned {
    if lua.is_redis_8() {
        switch(lua, |it| &mut it.keeps_buffer)
    } else {
        lua.return_bool(wanted(lua)?.unwrap_or(true))
    }
}

pub(super) fn invalid_numbers(lua: Lua<'_>) -> Returned {
    at_most(lua, 1)?;
    if lua.type_of(1) != Type::Nil {
        let is_null = lua.bytes(1) == Some(b"null");
        store(lua, |it| &mut it.encodes_invalid, is_null || wanted(lua)? == Some(true));
        store(lua, |it| &mut it.invalid_is_null, is_null);
    }
    let options = current(lua);
    if options.invalid_is_null && lua.is_redis_8() {
        lua.return_bytes(b"null")
    } else {
        lua.return_bool(options.encodes_invalid)
    }
}

pub(super) fn sparse_array(lua: Lua<'_>) -> Returned {
    at_most(lua, 3)?;
    lua.truncate(3);
    boolean(lua, |it| &mut it.converts_sparse)?;
    number(lua, 2, (0, INT_MAX), |it| &mut it.sparse_ratio)?;
    number(lua, 3, (0, INT_MAX), |it| &mut it.sparse_safe)?;
    Ok(3)
}
