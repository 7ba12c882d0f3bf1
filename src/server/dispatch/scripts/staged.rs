//! The scripts and functions that are visible to each command of a transaction.
//!
//! All script calls of a transaction are prepared before its SCRIPT and FUNCTION commands run. So the changes of those
//! commands are first applied to a copy.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{NO_FUNCTION, NO_SCRIPT};
use crate::command::{CommandError, CommandSpec, Handler, ServerCommand, find};
use crate::script::{Kind, Libraries, Program};
use crate::server::Server;
use crate::server::commands::scripts::{LibraryChange, is_mode};
use crate::server::dispatch::transaction::Queued;
use crate::server::scripts::{check_library_bytes, load_timer};

pub(super) struct Staged<'s> {
    server: &'s Server,
    is_flushed: bool,
    /// By SHA-1.
    scripts: BTreeMap<Vec<u8>, Arc<Program>>,
    /// `None` until the transaction changes the libraries.
    libraries: Option<Libraries>,
}

impl<'s> Staged<'s> {
    /// Returns `None` for a transaction without SCRIPT and FUNCTION.
    pub(super) fn of(server: &'s Server, commands: &[Queued]) -> Option<Self> {
        use ServerCommand::{Function, Script};
        let manages = commands.iter().any(|queued| matches!(queued.spec.handler, Handler::Server(Function | Script)));
        manages.then(|| Self { server, is_flushed: false, scripts: BTreeMap::new(), libraries: None })
    }

    /// Stages a SCRIPT or FUNCTION command. A failing one changes nothing, and gets its error when it is executed.
    pub(super) fn note(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        match (spec.handler, args) {
            (Handler::Server(ServerCommand::Script), [_, name, text]) if name.eq_ignore_ascii_case(b"load") => {
                let _ = self.compile(text);
            }
            (Handler::Server(ServerCommand::Script), [_, name, mode @ ..])
                if name.eq_ignore_ascii_case(b"flush") && is_mode(mode) =>
            {
                (self.is_flushed, self.scripts) = (true, BTreeMap::new());
            }
            (Handler::Server(ServerCommand::Function), _) => {
                self.libraries = self.changed_by(args).or(self.libraries.take())
            }
            _ => {}
        }
    }

    fn changed_by(&self, args: &[&[u8]]) -> Option<Libraries> {
        let adds = [&b"load"[..], b"restore"].iter().any(|name| args[1].eq_ignore_ascii_case(name));
        if self.server.refusal_without_keys(find(if adds { b"SET" } else { b"DEL" })?, None).is_some() {
            return None;
        }
        let change = LibraryChange::parse(self.server, args).ok()?;
        let mut libraries = self.libraries.clone().unwrap_or_else(|| self.server.known_scripts().libraries.clone());
        change.apply(&mut libraries).and_then(|()| check_library_bytes(libraries.bytes())).ok()?;
        Some(libraries)
    }

    fn compile(&mut self, text: &[u8]) -> Result<Arc<Program>, CommandError> {
        let known = self.server.known_scripts().scripts.with_text(text).cloned();
        let program = known.map_or_else(|| Program::script(text, &load_timer()), Ok).map_err(CommandError::Text)?;
        self.scripts.insert(program.name.as_bytes().to_vec(), Arc::clone(&program));
        Ok(program)
    }

    /// Looks up the script or function of a call, without changing the node's cache.
    pub(super) fn program(&mut self, kind: Kind, name: &[u8]) -> Result<Arc<Program>, CommandError> {
        if kind.has_text() {
            return self.compile(name);
        }
        match &self.libraries {
            Some(libraries) if kind.is_function() => libraries.function(name).cloned().ok_or(NO_FUNCTION),
            None if kind.is_function() => self.server.program(kind, name),
            _ => match self.scripts.get(&name.to_ascii_lowercase()) {
                Some(program) => Ok(Arc::clone(program)),
                None if self.is_flushed => Err(NO_SCRIPT),
                None => self.server.program(kind, name),
            },
        }
    }
}
