//! `COMMAND` and its subcommands, which describe the command table to clients.
//!
//! The server calls [`command`], which needs neither a session nor a store. Replies have the shape of Redis 7.2's: flag
//! lists are sets in RESP3, key specifications are maps with `begin_search` and `find_keys`, and subcommands are nested
//! in their container command.

mod entry;
mod help;
mod info;
mod page;
mod tree;

use super::error::{CommandError, CommandResult, SYNTAX};
use super::key_positions::keys_of;
use super::renames::Renames;
use crate::resp::Reply;
use crate::types::glob;
use entry::Entry;

pub(crate) use help::help;
pub use page::commands_page;

/// Executes `COMMAND` or a subcommand. `args[0]` is `COMMAND` itself. The caller must have checked the arity.
pub fn command(renames: &Renames, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let Some(subcommand) = args.get(1) else {
        info_all(renames, reply);
        return Ok(());
    };
    match subcommand.to_ascii_uppercase().as_slice() {
        b"COUNT" => reply.integer(i64::try_from(renames.enabled().count()).expect("the table is small")),
        b"DOCS" => docs(renames, &args[2..], reply),
        b"GETKEYS" => getkeys(renames, &args[2..], false, reply)?,
        b"GETKEYSANDFLAGS" => getkeys(renames, &args[2..], true, reply)?,
        b"HELP" => help("COMMAND", reply),
        b"INFO" if args.len() == 2 => info_all(renames, reply),
        b"INFO" => {
            reply.array(args.len() - 2);
            for name in &args[2..] {
                if reply.is_cut() {
                    break;
                }
                match Entry::find(renames, name) {
                    Some(entry) => info::info(&entry, reply),
                    None => reply.null(),
                }
            }
        }
        b"LIST" => list(renames, &args[2..], reply)?,
        _ => {
            let spec = super::find(b"COMMAND").expect("the table has COMMAND");
            return Err(super::error::unknown_subcommand(spec, subcommand));
        }
    }
    Ok(())
}

fn info_all(renames: &Renames, reply: &mut Reply<'_>) {
    reply.array(renames.enabled().count());
    for spec in renames.enabled() {
        info::info(&Entry::of(spec), reply);
    }
}

fn docs(renames: &Renames, names: &[&[u8]], reply: &mut Reply<'_>) {
    if names.is_empty() {
        docs_of(|| renames.enabled().map(Entry::of), reply);
    } else {
        docs_of(|| names.iter().filter_map(|name| Entry::find(renames, name)), reply);
    }
}

/// Iterates over the entries twice instead of collecting them, because a request can name millions.
fn docs_of<I: Iterator<Item = Entry>>(entries: impl Fn() -> I, reply: &mut Reply<'_>) {
    reply.map(entries().count());
    for entry in entries() {
        if reply.is_cut() {
            return;
        }
        reply.bulk(entry.name.as_bytes());
        tree::docs(&entry, reply);
    }
}

/// `COMMAND GETKEYS` and `COMMAND GETKEYSANDFLAGS`. `request` is the command to inspect, with its arguments.
fn getkeys(renames: &Renames, request: &[&[u8]], with_flags: bool, reply: &mut Reply<'_>) -> CommandResult {
    const INVALID_COMMAND: CommandError = CommandError::Static("ERR Invalid command specified");
    const NO_KEYS: CommandError = CommandError::Static("ERR The command has no key arguments");
    const WRONG_ARITY: CommandError = CommandError::Static("ERR Invalid number of arguments specified for command");
    const INVALID: CommandError = CommandError::Static("ERR Invalid arguments specified for command");

    let spec = request.first().and_then(|name| renames.find(name)).ok_or(INVALID_COMMAND)?;
    let entry = match request.get(1) {
        Some(name) if !spec.subcommands.is_empty() => {
            let subcommand = super::find_subcommand(spec, name).ok_or(INVALID_COMMAND)?;
            Entry::of_subcommand(spec, subcommand)
        }
        _ => Entry::of(spec),
    };
    if entry.keys.is_empty() {
        return Err(NO_KEYS);
    }
    if !entry.arity.accepts(request.len()) {
        return Err(WRONG_ARITY);
    }
    let keys = keys_of(spec, request)?;
    if keys.is_empty() && !spec.flags.has(super::Flags::NO_MANDATORY_KEYS) {
        return Err(INVALID);
    }
    reply.array(keys.len());
    for (index, access) in keys {
        if with_flags {
            reply.array(2);
            reply.bulk(request[index]);
            info::flag_set(info::access_flags(access), reply);
        } else {
            reply.bulk(request[index]);
        }
    }
    Ok(())
}

/// `COMMAND LIST`: replies with the names of all commands and subcommands, optionally filtered.
fn list(renames: &Renames, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    enum Filter {
        All,
        Module(Vec<u8>),
        Category(String),
        Pattern(glob::Pattern),
    }
    let filter = match args {
        [] => Filter::All,
        [word, kind, value] if word.eq_ignore_ascii_case(b"filterby") => match kind.to_ascii_lowercase().as_slice() {
            b"module" => Filter::Module(value.to_vec()),
            b"aclcat" => Filter::Category(String::from_utf8_lossy(value).to_lowercase()),
            b"pattern" => Filter::Pattern(glob::Pattern::new(value, true)),
            _ => return Err(SYNTAX),
        },
        _ => return Err(SYNTAX),
    };
    let passes = |entry: &Entry| match &filter {
        Filter::All => true,
        Filter::Module(name) => entry.group.module().is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(name)),
        Filter::Category(category) => entry.categories().iter().any(|name| &name[1..] == category),
        Filter::Pattern(pattern) => pattern.matches(entry.name.as_bytes()),
    };
    let mut names = Vec::new();
    for spec in renames.enabled() {
        let subcommands = spec.subcommands.iter().map(|subcommand| Entry::of_subcommand(spec, subcommand));
        names.extend(std::iter::once(Entry::of(spec)).chain(subcommands).filter(passes).map(|entry| entry.name));
    }
    reply.array(names.len());
    for name in names {
        reply.bulk(name.as_bytes());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
