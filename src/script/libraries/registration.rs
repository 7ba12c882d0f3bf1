//! `redis.register_function`

use super::redis::error;
use crate::limits::LIBRARY_FUNCTIONS_MAX;
use crate::script::header::{BAD_NAME, Declaration, ScriptFlags, name_of};
use crate::script::vm::{Lua, Returned, Type, upvalue};

/// The stack slots that hold the parts of a declaration.
const NAME: i32 = 1;
const CALLBACK: i32 = 2;
const DESCRIPTION: i32 = 3;
const FLAGS: i32 = 4;

/// Registers a function in the library's function table, which is this closure's first upvalue.
pub(super) fn register_function(lua: Lua<'_>) -> Returned {
    register(lua).map(|()| 0).map_err(|text| error(lua, text))
}

fn register(lua: Lua<'_>) -> Result<(), &'static str> {
    if lua.context().commands.is_some() {
        return Err("redis.register_function can only be called on FUNCTION LOAD command");
    }
    match (lua.top(), lua.type_of(1), lua.type_of(2)) {
        (1, Type::Table, _) => spread(lua)?,
        (1, ..) => {
            return Err("calling redis.register_function with a single argument is only applicable to Lua table \
                        (representing named arguments).");
        }
        (2, Type::String, Type::Function) => lua.truncate(FLAGS),
        (2, Type::String, _) => return Err("second argument to redis.register_function must be a function"),
        (2, ..) => return Err("first argument to redis.register_function must be a string"),
        _ => return Err("wrong number of arguments to redis.register_function"),
    }
    let name = lua.bytes(NAME).ok_or("redis.register_function must get a function name argument")?;
    if lua.type_of(CALLBACK) == Type::Nil {
        return Err("redis.register_function must get a callback argument");
    }
    let description = lua.bytes(DESCRIPTION);
    lua.charge(16 * (name.len() + description.map_or(0, <[u8]>::len)));
    let name = name_of(name).ok_or(BAD_NAME)?;
    let mut flags = ScriptFlags::DECLARED;
    for index in 1..=lua.length(FLAGS) {
        lua.charge(8);
        lua.element(FLAGS, index);
        flags = flags.or(lua.with_bytes(-1, ScriptFlags::named).ok_or("unknown flag given")?);
        lua.pop();
    }
    let mut declared = lua.context().declared.borrow_mut();
    if declared.iter().any(|other| other.name.eq_ignore_ascii_case(&name)) {
        return Err("Function already exists in the library");
    }
    if declared.len() == LIBRARY_FUNCTIONS_MAX {
        return Err("too many functions in the library");
    }
    lua.push_copy(CALLBACK);
    if lua.is_redis_8() {
        lua.set_field(upvalue(1), &name.to_ascii_lowercase());
    } else {
        lua.set_element(upvalue(1), declared.len() + 1);
    }
    declared.push(Declaration { name, description: description.map(<[u8]>::to_vec), flags });
    Ok(())
}

/// Moves the named arguments from their table to their stack slots.
fn spread(lua: Lua<'_>) -> Result<(), &'static str> {
    for _ in 0..FLAGS {
        lua.push_nil();
        lua.insert(1);
    }
    let place = |key: &[u8], value| match (key, lua.type_of(value)) {
        (b"function_name", Type::String) => Ok(NAME),
        (b"function_name", _) => Err("function_name argument given to redis.register_function must be a string"),
        (b"callback", Type::Function) => Ok(CALLBACK),
        (b"callback", _) => Err("callback argument given to redis.register_function must be a function"),
        (b"description", Type::String) => Ok(DESCRIPTION),
        (b"description", _) => Err("description argument given to redis.register_function must be a string"),
        (b"flags", Type::Table) => Ok(FLAGS),
        (b"flags", _) => Err("flags argument to redis.register_function must be a table representing function flags"),
        _ => Err("unknown argument given to redis.register_function"),
    };
    let mut refusal = "";
    let spread = lua.each_pair(FLAGS + 1, |key, value| {
        lua.push_copy(value);
        lua.replace(lua.with_bytes(key, |key| place(key, value)).inspect_err(|text| refusal = text)?);
        Ok(())
    });
    spread.or(Err(refusal))
}
