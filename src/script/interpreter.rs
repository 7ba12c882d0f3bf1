//! Compiles scripts into images, and runs calls on those images.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::commands::Commands;
use super::context::Context;
use super::convert::{Writer, error_of};
use super::habits::HabitKey;
use super::header::{self, Declaration};
use super::host::{Abort, Environment, Fault, Host, IsLate};
use super::images::Images;
use super::invocation::{Budget, Invocation};
use super::libraries;
use super::memory::Claim;
use super::source::Source;
use super::vm::{Edition, Image, Lua, Raise, Returned, Type, Vm};
use crate::acl::Permissions;
use crate::command::error::CommandResult;
use crate::command::{CommandError, split_keys};
use crate::limits::{
    IDLE_INTERPRETERS_MAX, IMAGES_MAX_BYTES, LIBRARY_IMAGES_MAX_BYTES, SCRIPT_LOAD_MAX_BYTES, SCRIPT_LOAD_MAX_STEPS,
};
use crate::resp::{Protocol, Reply};
use crate::storage::StorageError;

/// The stack slots of an image: the globals, the error handler, and the script or the table of a library's functions.
const GLOBALS: i32 = 1;
const HANDLER: i32 = 2;
const CODE: i32 = 3;

const PERMISSIONS_MAX: usize = 64;

/// Follows the error of a script that has written and was then refused a command.
const UNDONE: &str = "(the script's writes were undone)";

/// The pool of idle interpreters. They are interchangeable: each gives the same result.
static IDLE: Mutex<Vec<Interpreter>> = Mutex::new(Vec::new());

/// A script of up to this size compiles within milliseconds.
const QUICK_TEXT_MAX_BYTES: usize = 64 << 10;

/// The budget for loading a script or library that a client sends.
const LOAD: Budget = Budget { steps: SCRIPT_LOAD_MAX_STEPS, memory_bytes: SCRIPT_LOAD_MAX_BYTES };

/// Returns the budget for recompiling a source that was already accepted. `Edition::Second` gets a larger budget,
/// because the source may have been accepted under the slightly different costs of `Edition::First`.
fn reload_budget(edition: Edition) -> Budget {
    match edition {
        Edition::First => LOAD,
        Edition::Second => Budget { steps: 2 * LOAD.steps, memory_bytes: 2 * LOAD.memory_bytes },
    }
}

struct Interpreter {
    vm: Vm,
    /// The image caches for scripts and for libraries.
    images: [Images; 2],
    permissions: BTreeMap<Vec<u8>, Arc<Permissions>>,
}

fn with_interpreter<T>(work: impl FnOnce(&mut Interpreter) -> Result<T, CommandError>) -> Result<T, CommandError> {
    let idle = IDLE.lock().pop();
    let mut interpreter = match idle {
        Some(interpreter) => interpreter,
        None => {
            let vm = Vm::new().map_err(|error| StorageError::from(Fault::NoAddressSpace(error)))?;
            Interpreter {
                vm,
                images: [IMAGES_MAX_BYTES, LIBRARY_IMAGES_MAX_BYTES].map(Images::new),
                permissions: BTreeMap::new(),
            }
        }
    };
    let result = work(&mut interpreter);
    let mut idle = IDLE.lock();
    if idle.len() < IDLE_INTERPRETERS_MAX {
        idle.push(interpreter);
    }
    result
}

/// Compiles a source to validate it. For a library, returns its functions.
pub(super) fn compile(
    source: &Source,
    (is_library, edition): (bool, Edition),
    is_late: IsLate<'_>,
) -> Result<Vec<Declaration>, String> {
    with_interpreter(|interpreter| {
        let (image, functions) = interpreter.compile(source, is_library, (LOAD, edition), is_late)?;
        // Only old log entries use the first edition, so its images are not worth caching.
        if edition == Edition::Second {
            interpreter.images[usize::from(is_library)].insert((source.id, edition), image);
        }
        Ok(functions)
    })
    .map_err(|error| Fault::to_reply(error).to_string())
}

/// Runs the script of a request that ends with an [`Invocation`]. A script that fails may have changed data.
pub fn run(args: &[&[u8]], environment: Environment<'_>, host: &mut dyn Host, reply: &mut Reply<'_>) -> CommandResult {
    let (invocation, request) = Invocation::split(args).ok_or(CommandError::Static("ERR the script is not named"))?;
    if !invocation.refusal.is_empty() {
        return Err(CommandError::Text(String::from_utf8_lossy(invocation.refusal).into_owned()));
    }
    let (keys, values) = split_keys(request)?;
    with_interpreter(|interpreter| {
        let edition = Edition::of(environment.level);
        let (key, is_library) = ((invocation.source, edition), invocation.kind.is_function());
        let cache = usize::from(is_library);
        if interpreter.images[cache].get(&key).is_none() {
            let missing = || StorageError::Corrupt { what: "script", detail: "its text is missing".to_owned() };
            let source = Source::find(&key.0).ok_or_else(missing)?;
            let mut compile = || interpreter.compile(&source, is_library, (reload_budget(edition), edition), &|| false);
            // Compiling does not poll the host, and loading a library runs its code. So a compilation that may be slow
            // must not block the async worker thread.
            let is_slow = is_library || source.text.len() > QUICK_TEXT_MAX_BYTES;
            let (image, _) = if is_slow { crate::runtime::block_in_place(compile) } else { compile() }?;
            if is_library {
                interpreter.images[cache].evict_unloaded();
            }
            interpreter.images[cache].insert(key, image);
        }
        let is_driven = host.waits_for_shards();
        let claim = if is_driven { Claim::across_shards() } else { Claim::new(host.is_urgent()) };
        let commands = Commands::new(host, (invocation, environment), interpreter.permissions(invocation.rules)?, keys);
        let context = Context::new(Some(commands), environment.seed, invocation.budget.memory_bytes, claim);
        let image = interpreter.images[cache].get(&key).expect("it was compiled above");
        let result = interpreter.vm.run(image, &context, invocation.budget, |lua| {
            call(lua, &invocation, request[1], (keys, values)).map_err(|_| describe(lua, request[1]))?;
            answer(lua, reply)
        });
        let mut commands = context.commands.expect("it was given above").into_inner();
        let has_left = commands.has_left || matches!(result, Err(Abort::Left));
        // On the driver, the `Habit` is updated even after an abort. Otherwise a script that stays in its slots but
        // exceeds a transaction limit would be sent to the driver, and fail there, forever.
        if invocation.is_undoable && !keys.is_empty() && (has_left || is_driven || result.is_ok()) {
            HabitKey::new(&invocation, keys).note(has_left);
        }
        let error = match result {
            Ok(Err(error)) if commands.was_refused && commands.undoes_limits() => {
                commands.host.discard();
                Some(if commands.has_written { format!("{error} {UNDONE}") } else { error })
            }
            Ok(result) => result.err(),
            Err(Abort::Storage(error)) => return Err(error.into()),
            Err(Abort::Left) => return Err(CommandError::Left),
            Err(Abort::Ended(text)) => Some(text.to_owned()),
            Err(why @ (Abort::Steps | Abort::Memory)) => {
                let setting = if matches!(why, Abort::Steps) { "script-max-steps" } else { "script-max-memory" };
                let writes = if commands.undoes_limits() {
                    commands.host.discard();
                    "it has written nothing. Split its work into several calls, or raise the setting"
                } else if commands.has_written {
                    "its writes so far stay"
                } else {
                    "it has written nothing"
                };
                Some(format!("ERR the script was ended at {setting}; {writes}"))
            }
        };
        commands.count_error(error.as_deref());
        error.map_or(Ok(()), |text| Err(CommandError::Text(text)))
    })
}

impl Interpreter {
    fn compile(
        &mut self,
        source: &Source,
        is_library: bool,
        (budget, edition): (Budget, Edition),
        is_late: IsLate<'_>,
    ) -> Result<(Image, Vec<Declaration>), CommandError> {
        let mut context = Context::new(None, 0, budget.memory_bytes, Claim::new(true));
        context.is_late = is_late;
        let code = header::split(&source.text).map_or(&*source.text, |(_, code)| code);
        let prepared = self.vm.prepare(&context, (budget, edition), |lua| {
            libraries::open(lua, code);
            lua.push_closure(locate, 0);
            if is_library {
                load_library(lua, code)?
            } else {
                load_script(lua, code)?
            }
            // Collect garbage before the image is saved, or every call would start by repeating the same collection.
            lua.collect_garbage();
            Ok(())
        });
        let (image, loaded) = prepared.map_err(|why| match why {
            Abort::Storage(error) => error.into(),
            Abort::Steps if is_library => CommandError::Static("ERR FUNCTION LOAD timeout"),
            _ => CommandError::Static("ERR the code is too large to be loaded"),
        })?;
        loaded.map_err(CommandError::Text)?;
        Ok((image, context.declared.into_inner()))
    }

    fn permissions(&mut self, rules: &[u8]) -> Result<Option<Arc<Permissions>>, CommandError> {
        if !rules.is_empty() && !self.permissions.contains_key(rules) {
            if self.permissions.len() == PERMISSIONS_MAX {
                self.permissions.clear();
            }
            let permissions = Permissions::parse(rules).map_err(|error| CommandError::Text(format!("ERR {error}")))?;
            self.permissions.insert(rules.to_vec(), Arc::new(permissions));
        }
        Ok(self.permissions.get(rules).cloned())
    }
}

fn top_text(lua: Lua<'_>) -> String {
    lua.line(-1).unwrap_or_else(|| "unknown error".to_owned())
}

fn load_script(lua: Lua<'_>, code: &[u8]) -> Result<(), String> {
    for name in ["KEYS", "ARGV"] {
        lua.push_bool(false);
        lua.set_field(GLOBALS, name);
    }
    let is_valid = lua.compile(code, c"@user_script");
    if is_valid { Ok(()) } else { Err(format!("ERR Error compiling script (new function): {}", top_text(lua))) }
}

fn load_library(lua: Lua<'_>, code: &[u8]) -> Result<(), String> {
    libraries::open_for_loading(lua, lua.push_table(0, 0));
    libraries::show(lua);
    if !lua.compile(code, c"@user_function") {
        return Err(format!("ERR Error compiling function: {}", top_text(lua)));
    }
    if lua.call(0, Some(0), None).is_err() {
        let why = error_of(lua, lua.top()).unwrap_or_else(|| top_text(lua));
        return Err(format!("ERR Error registering functions: {why}"));
    }
    lua.push_copy(GLOBALS);
    libraries::show(lua);
    Ok(())
}

/// Calls the script or function, leaving its result or error on the stack.
fn call(
    lua: Lua<'_>,
    invocation: &Invocation<'_>,
    name: &[u8],
    (keys, values): (&[&[u8]], &[&[u8]]),
) -> Result<(), Raise> {
    let is_function = invocation.kind.is_function();
    if is_function && lua.is_redis_8() {
        // Look the function up by name. Its number comes from validating the library with `Edition::First`. This
        // edition has another `redis.REDIS_VERSION`, so the library may register different functions.
        lua.field(CODE, &String::from_utf8_lossy(name).to_ascii_lowercase());
    } else if is_function {
        lua.element(CODE, invocation.function);
    }
    for (name, strings) in [("KEYS", keys), ("ARGV", values)] {
        let table = lua.push_table(strings.len(), 0);
        for (string, index) in strings.iter().zip(1..) {
            lua.push_bytes(string);
            lua.set_element(table, index);
        }
        if !is_function {
            lua.set_field(GLOBALS, name);
        }
    }
    lua.call(if is_function { 2 } else { 0 }, Some(1), Some(HANDLER))
}

fn answer(lua: Lua<'_>, reply: &mut Reply<'_>) -> Result<(), String> {
    let result = lua.top();
    error_of(lua, result).map_or(Ok(()), Err)?;
    let (chosen, is_counted) = lua.context().commands.as_ref().map_or((Protocol::Resp2, false), |commands| {
        let commands = commands.borrow();
        (commands.protocol, commands.undoes_limits() && commands.host.is_urgent())
    });
    Writer { lua, chosen, start: reply.len(), counted_bytes: is_counted.then_some(0), reply }
        .value(result, 0)
        .map_err(|_| "ERR the script's result cannot be answered".to_owned())
}

/// The Lua error handler. Records the source position of the error.
fn locate(lua: Lua<'_>) -> Returned {
    let position = lua.position().map(|(name, line)| format!(", on {}:{line}.", String::from_utf8_lossy(name)));
    lua.context().error_position.set(position.unwrap_or_default());
    Ok(1)
}

/// Formats the error on top of the stack as an error reply.
fn describe(lua: Lua<'_>, name: &[u8]) -> String {
    let text = error_of(lua, lua.top()).unwrap_or_else(|| match lua.type_of(-1) {
        Type::Nil if lua.is_redis_8() => "ERR nil".to_owned(),
        Type::Boolean if lua.is_redis_8() => format!("ERR {}", lua.is_true(-1)),
        Type::Table if lua.is_redis_8() && lua.field(-1, "err") == Type::Number => top_text(lua),
        _ => format!("ERR {}", top_text(lua)),
    });
    format!("{text} script: {}{}", String::from_utf8_lossy(name), lua.context().error_position.take())
}
