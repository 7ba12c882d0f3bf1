//! JSON.SET, JSON.MSET and JSON.MERGE.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::access::{Target, edit_document};
use super::errors::{WRONG_KEY_TYPE, wrong_arity};
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::{Expiry, Kind};
use crate::types::extension::Extension;
use crate::types::json::limits::{LimitError, Work, check_size};
use crate::types::json::path::{Budget, Path};
use crate::types::json::{Document, Node, Precision, Value, parse, parse_with_precision};

const NOT_ROOT: CommandError = CommandError::Static("ERR new objects must be created at the root");

const PRECISIONS: [(&str, Precision); 4] =
    [("FP16", Precision::F16), ("BF16", Precision::Bf16), ("FP32", Precision::F32), ("FP64", Precision::F64)];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Set,
    IfAbsent,
    IfPresent,
    Merge,
}

/// Stores the values of one command. All of them count against the same budgets.
struct Setter {
    mode: Mode,
    budget: Budget,
    work: Work,
}

impl Setter {
    fn new(mode: Mode, level: Level) -> Self {
        Self { mode, budget: Budget::at(level), work: Work::default() }
    }

    /// Updates the matches of a path or, if there are none, adds the member that the path names, as far as the mode
    /// allows. Returns whether it did either.
    fn store(&mut self, document: &mut Document, path: &[u8], value: &Value) -> Result<bool, CommandError> {
        let path = Path::parse(path)?;
        let locations = path.locate(document.root(), &mut self.budget)?;
        if !locations.is_empty() && self.mode != Mode::IfAbsent {
            if locations.len() > 1 {
                check_size(locations.len().saturating_mul(value.size_bytes()))?;
            }
            document.edit(&locations, &mut self.work, |node| {
                if self.mode == Mode::Merge { node.merge(value) } else { node.replace(value) }.map(Some)
            })?;
            return Ok(true);
        }
        if self.mode == Mode::IfPresent {
            return Ok(false);
        }
        if !path.is_static() {
            return Err(CommandError::Static("Err wrong static path"));
        }
        if !locations.is_empty() {
            return Ok(false);
        }
        let (parent, name) = path.split_last_name().ok_or(CommandError::Static("ERR array index out of range"))?;
        let parents = parent.locate(document.root(), &mut self.budget)?;
        let add = |node: &mut Node<'_>| Ok::<_, LimitError>(Some(node.add_member(name, value)?));
        Ok(document.edit(&parents, &mut self.work, add)?.contains(&Some(true)))
    }
}

/// `JSON.SET key path value [NX | XX] [FPHA FP16 | BF16 | FP32 | FP64]`
pub(super) fn set(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let target = Target::of(args);
    let (mode, precision) = set_options(args)?;
    let value = parse_with_precision(args[3], precision)?;
    let is_stored = if target.is_root() {
        let refusing_mode = if exists(ctx, target.key)? { Mode::IfAbsent } else { Mode::IfPresent };
        if mode != refusing_mode {
            put(ctx, target.key, value, "json.set")?;
        }
        mode != refusing_mode
    } else {
        let mut setter = Setter::new(mode, ctx.level);
        let store = |document: &mut Document| setter.store(document, target.path, &value);
        match edit_document(ctx, target.key, "json.set", store)? {
            None if mode != Mode::IfPresent => return Err(NOT_ROOT),
            changed => changed == Some(true),
        }
    };
    if is_stored {
        reply.ok()
    } else {
        reply.null()
    }
    Ok(())
}

fn set_options(args: &[&[u8]]) -> Result<(Mode, Option<Precision>), CommandError> {
    let (mut mode, mut precision) = (Mode::Set, None);
    let mut options = Cursor::new(args, 4);
    while options.remaining() > 0 {
        if mode == Mode::Set && options.accept("NX") {
            mode = Mode::IfAbsent;
        } else if mode == Mode::Set && options.accept("XX") {
            mode = Mode::IfPresent;
        } else if options.accept("FPHA") {
            let word = options.next_arg().ok_or_else(|| wrong_arity(args))?;
            let named = PRECISIONS.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
            precision = Some(named.ok_or(CommandError::Static("ERR invalid FPHA type"))?.1);
        } else {
            return Err(SYNTAX);
        }
    }
    Ok((mode, precision))
}

/// Returns whether a document exists, without decoding it.
pub(super) fn exists(ctx: &WriteContext<'_>, key: &[u8]) -> Result<bool, CommandError> {
    match ctx.meta(key)? {
        Some(meta) if meta.kind != Kind::Extension(Document::IDENTITY.id) => Err(WRONG_KEY_TYPE),
        meta => Ok(meta.is_some()),
    }
}

fn put(ctx: &mut WriteContext<'_>, key: &[u8], root: Value, event: &'static str) -> CommandResult {
    ctx.put_extension(key, Document::new(root)?, Expiry::Keep)?;
    ctx.changed(1, EventClass::Module, event, key);
    Ok(())
}

/// `JSON.MERGE key path value`
pub(super) fn merge(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let [_, _, _, patch] = args else { return Err(SYNTAX) };
    let (target, patch) = (Target::of(args), parse(patch)?);
    let mut setter = Setter::new(Mode::Merge, ctx.level);
    let store = |document: &mut Document| setter.store(document, target.path, &patch);
    match edit_document(ctx, target.key, "json.merge", store)? {
        Some(true) => reply.ok(),
        Some(false) => reply.null(),
        None if target.is_root() => {
            put(ctx, target.key, patch, "json.merge")?;
            reply.ok();
        }
        None => return Err(NOT_ROOT),
    }
    Ok(())
}

/// `JSON.MSET key path value [key path value ...]`. Edits copies, and stores them only if every triple succeeds.
pub(super) fn mset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (triples, []) = args[1..].as_chunks() else { return Err(wrong_arity(args)) };
    let mut setter = Setter::new(Mode::Set, ctx.level);
    let mut staged = BTreeMap::new();
    let mut changed_keys = Vec::with_capacity(triples.len());
    for &[key, path, value] in triples {
        let is_root = Target { key, path }.is_root();
        if !exists(ctx, key)? && !is_root {
            return Err(NOT_ROOT);
        }
        let value = parse(value)?;
        if is_root {
            staged.insert(key, Document::new(value)?);
            changed_keys.push(key);
            continue;
        }
        let document = match staged.entry(key) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(Document::clone(&*ctx.extension(key)?.ok_or(NOT_ROOT)?)),
        };
        if setter.store(document, path, &value)? {
            changed_keys.push(key);
        }
    }
    for key in changed_keys {
        if let Some(document) = staged.remove(key) {
            ctx.put_extension(key, document, Expiry::Keep)?;
        }
        ctx.changed(1, EventClass::Module, "json.mset", key);
    }
    reply.ok();
    Ok(())
}
