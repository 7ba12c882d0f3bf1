//! The function libraries and scripts of a replay. Redis 6 and older can log a script instead of its effects.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::dataset::{Dataset, Failure};
use crate::clock;
use crate::command::{CommandOutcome, CommandSpec, FullKeyspaces, Handler};
use crate::level::Level;
use crate::limits::SCRIPT_MEMORY_MAX_BYTES;
use crate::resp::{Protocol, Reply};
use crate::script::{self, Abort, Budget, Environment, Event, Host, Invocation, Kind, Libraries, Library, Program};
use crate::server::commands::scripts::LibraryChange;
use crate::server::dispatch::renames;
use crate::storage::rdb::functions;
use crate::types::Db;

/// Ten times the default of `script-max-steps`. Redis has no limit, but a corrupt script must terminate.
const BUDGET: Budget = Budget { steps: 10_000_000_000, memory_bytes: SCRIPT_MEMORY_MAX_BYTES };

#[derive(Default)]
pub(super) struct Lua {
    pub(super) libraries: Libraries,
    /// Keyed by SHA-1.
    scripts: BTreeMap<Vec<u8>, Arc<Program>>,
    by_text: BTreeMap<Vec<u8>, Arc<Program>>,
}

impl Lua {
    /// Executes FUNCTION with these arguments.
    pub(super) fn function(&mut self, args: &[&[u8]]) -> Result<(), Failure> {
        let load = |code: &[u8]| Library::load(code, &|| false).map_err(Failure::Lost);
        let change = match (&args[0].to_ascii_uppercase()[..], &args[1..]) {
            (b"LOAD", [.., code]) => LibraryChange::Load { library: load(code)?, replaces: true },
            (b"DELETE", [name]) => LibraryChange::Delete(String::from_utf8_lossy(name).into_owned()),
            (b"FLUSH", _) => LibraryChange::Restore { libraries: Vec::new(), replaces: false, flushes: true },
            (b"RESTORE", [payload, policy @ ..]) => {
                let codes = functions::restore(payload).map_err(Failure::lost)?;
                let libraries = codes.iter().map(|code| load(code)).collect::<Result<_, _>>()?;
                let flushes = policy.iter().any(|word| word.eq_ignore_ascii_case(b"FLUSH"));
                LibraryChange::Restore { libraries, replaces: true, flushes }
            }
            _ => return Err(Failure::lost("unknown subcommand or wrong number of arguments")),
        };
        change.apply(&mut self.libraries).map_err(Failure::lost)
    }

    /// Caches a script for EVALSHA. A script that does not compile is reported only when it is called.
    pub(super) fn remember(&mut self, code: &[u8]) {
        drop(self.compile(code));
    }

    fn compile(&mut self, code: &[u8]) -> Result<Arc<Program>, Failure> {
        if let Some(known) = self.by_text.get(code) {
            return Ok(Arc::clone(known));
        }
        let program = Program::script(code, &|| false).map_err(Failure::Lost)?;
        self.scripts.insert(program.name.clone().into_bytes(), Arc::clone(&program));
        self.by_text.insert(code.to_vec(), Arc::clone(&program));
        Ok(program)
    }

    fn program(&mut self, kind: Kind, name: &[u8]) -> Result<Arc<Program>, Failure> {
        if kind.has_text() {
            return self.compile(name);
        }
        let found = if kind.is_function() {
            self.libraries.function(name)
        } else {
            self.scripts.get(&name.to_ascii_lowercase())
        };
        found.cloned().ok_or_else(|| Failure::lost("the files do not contain its code"))
    }
}

impl Dataset {
    /// Executes EVAL, EVALSHA or FCALL.
    pub(super) fn run_script(&mut self, spec: &CommandSpec, args: &[&[u8]]) -> Result<(), Failure> {
        let kind = Kind::of(spec);
        let program = self.lua.program(kind, args[1])?;
        let (source, function) = (program.source.id, program.function);
        let renames = renames::of_node().map(|renames| renames.encode());
        let invocation = Invocation {
            kind,
            source,
            function,
            may_cross_slots: true,
            budget: BUDGET,
            renames: renames.as_deref(),
            ..Invocation::default()
        }
        .encode();
        let request = [&[args[0], program.name.as_bytes()], &args[2..], &[&invocation[..]]].concat();
        let environment = Environment {
            db: self.db,
            now: clock::wall(),
            micros: 0,
            seed: 0,
            level: Level::newest(),
            shared: self.shared,
            full_keyspaces: FullKeyspaces::NONE,
        };
        // Ignore the script's reply, even an error. But report an aborted script, which Redis might have completed.
        Ok(script::run(&request, environment, self, &mut Reply::new(&mut Vec::new(), Protocol::Resp2))?)
    }
}

impl Host for Dataset {
    fn execute(
        &mut self,
        spec: &'static CommandSpec,
        db: Db,
        args: &[&[u8]],
        reply: &mut Reply<'_>,
    ) -> Result<CommandOutcome, Abort> {
        if let Handler::Server(_) = spec.handler {
            // PUBLISH and the like: a replay has no subscribers.
            reply.integer(0);
            return Ok(CommandOutcome::Done);
        }
        Ok(Dataset::execute(self, spec, db, args, reply).map_or_else(CommandOutcome::Failed, |()| CommandOutcome::Done))
    }

    fn is_urgent(&self) -> bool {
        true
    }

    fn note(&mut self, _event: Event<'_>) {}

    fn poll(&mut self) -> Result<(), Abort> {
        Ok(())
    }
}
