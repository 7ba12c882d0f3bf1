//! Reads and recreates the definitions of search indexes.

use super::AdminError;
use super::pipeline::Pipeline;
use crate::resp::client::{ReplyDecoder, Value};
use crate::resp::{Protocol, Reply};
use crate::search::{Definition, SearchError, Summary, command_from_info};
use crate::types::text;

pub(super) type Command = Vec<Vec<u8>>;

/// Error phrases with which servers report an unknown command.
const LACKS: [&str; 5] = ["unknown command", "unsupported", "not support", "invalid command", "needs feature level"];

/// A server's indexes.
#[derive(Default)]
pub(super) struct Listing {
    /// The commands that recreate the indexes and their aliases.
    pub(super) commands: Vec<Command>,
    /// Descriptions of what the commands may lack.
    pub(super) missing: Vec<String>,
}

fn is_unknown(message: &str) -> bool {
    let message = message.to_lowercase();
    LACKS.iter().any(|phrase| message.contains(phrase))
}

fn words(command: &[Vec<u8>]) -> Vec<&[u8]> {
    command.iter().map(Vec::as_slice).collect()
}

/// Sends a command. The inner error is the server's error reply.
fn ask(node: &mut Pipeline, args: &[&[u8]], is_idempotent: bool) -> Result<Result<Value, String>, AdminError> {
    match node.call_with_retry(args, is_idempotent) {
        Err(AdminError::Refused { message, .. }) => Ok(Err(message)),
        reply => reply.map(Ok),
    }
}

/// Like `ask`, for a list of strings.
fn listed(node: &mut Pipeline, args: &[&[u8]]) -> Result<Result<Vec<Vec<u8>>, String>, AdminError> {
    let string = |it| if let Value::Bytes(word) = it { Some(word) } else { None };
    Ok(ask(node, args, true)?.and_then(|reply| match reply {
        Value::Array(all) => Ok(all.into_iter().filter_map(string).collect()),
        Value::Nil => Ok(Vec::new()),
        _ => Err("the reply is not a list".to_owned()),
    }))
}

pub(super) fn list(node: &mut Pipeline) -> Result<Listing, AdminError> {
    let Listing { mut commands, mut missing } = Listing::default();
    let names = listed(node, &[b"FT._LIST"])?.or_else(|error| {
        let is_empty = node.info_number("everything", "search_number_of_indexes")?.map(|count| count == 0);
        if !is_empty.unwrap_or_else(|| is_unknown(&error)) {
            missing.push(format!("cannot list the search indexes: {error}; the user needs +ft._list and +ft.info"));
        }
        Ok::<_, AdminError>(Vec::new())
    })?;
    for name in names {
        let (info, shown) = (ask(node, &[b"FT.INFO", &name], true)?, text::key(&name));
        match info.and_then(|info| command_from_info(&info).ok_or_else(|| "FT.INFO has an unknown form".to_owned())) {
            Ok(command) => commands.push(command),
            Err(error) => {
                missing.push(format!("cannot read the search index {shown}: {error}"));
                continue;
            }
        }
        match listed(node, &[b"FT.ALIASLIST", &name])? {
            Ok(all) => commands.extend(all.into_iter().map(|alias| vec!["FT.ALIASADD".into(), alias, name.clone()])),
            // Valkey has no aliases at all. Without arguments, FT.ALIASADD changes nothing.
            Err(error)
                if is_unknown(&error) && ask(node, &[b"FT.ALIASADD"], true)?.is_err_and(|it| is_unknown(&it)) => {}
            Err(error) => missing.push(format!("cannot list the aliases of the search index {shown}: {error}")),
        }
        if listed(node, &[b"FT.SYNDUMP", &name])?.is_ok_and(|terms| !terms.is_empty()) {
            missing.push(format!("the search index {shown} has synonyms, which kvorum does not support"));
        }
    }
    Ok(Listing { commands, missing })
}

/// Returns the commands that recreate a server's indexes and aliases. Fails if they may lack something.
pub(super) fn definitions(node: &mut Pipeline) -> Result<Vec<Command>, AdminError> {
    let Listing { commands, mut missing } = list(node)?;
    missing.pop().map_or(Ok(commands), |why| Err(node.refused(why)))
}

/// Drops all of a server's indexes, and runs `commands` to define new ones.
pub(super) fn replace(node: &mut Pipeline, commands: &[Command]) -> Result<(), AdminError> {
    for name in listed(node, &[b"FT._LIST"])?.unwrap_or_default() {
        node.call_with_retry(&[b"FT.DROPINDEX", &name], false)?;
    }
    commands.iter().try_for_each(|command| node.call_with_retry(&words(command), false).map(drop))
}

/// Fails if kvorum does not support an FT.CREATE. Accepts any FT.ALIASADD.
pub(super) fn check(command: &[Vec<u8>]) -> Result<(), SearchError> {
    if command[0] == b"FT.CREATE" { Definition::parse(0, &words(command)).map(drop) } else { Ok(()) }
}

/// Returns an FT.CREATE as it is rebuilt from kvorum's FT.INFO, in which equal indexes have equal words.
fn normalized(command: &[Vec<u8>]) -> Option<Command> {
    let (definition, mut info) = (Definition::parse(0, &words(command)).ok()?, Vec::new());
    definition.describe(&Summary::default(), [0; 3], &mut Reply::new(&mut info, Protocol::Resp2));
    command_from_info(&ReplyDecoder::new(super::connection::REPLY_LIMITS).read_from(&mut &info[..]).ok()?.ok()?)
}

/// Creates an index or an alias, unless the server has an equal one. A different one is kept unless `replaces` is set.
/// The inner error says why the server does not have it afterwards.
pub(super) fn create(
    node: &mut Pipeline,
    command: &[Vec<u8>],
    replaces: bool,
) -> Result<Result<(), String>, AdminError> {
    let Err(error) = ask(node, &words(command), false)? else { return Ok(Ok(())) };
    let (name, is_index) = (&command[1][..], command[0] == b"FT.CREATE");
    // FT.INFO also takes an alias.
    let Some(own) = ask(node, &[b"FT.INFO", name], true)?.ok().as_ref().and_then(command_from_info) else {
        return Ok(Err(error));
    };
    let is_equal = if is_index { normalized(command).as_ref() == Some(&own) } else { own[1] == command[2] };
    if is_equal {
        return Ok(Ok(()));
    }
    if let Err(unsupported) = check(command) {
        return Ok(Err(unsupported.to_string()));
    }
    if !replaces || is_index != (own[1] == name) {
        return Ok(Err(
            "the target has a different one of this name; --replace overwrites one of the same kind".to_owned()
        ));
    }
    let removal: &[u8] = if is_index { b"FT.DROPINDEX" } else { b"FT.ALIASDEL" };
    Ok(ask(node, &[removal, name], false)?.and(ask(node, &words(command), false)?).map(drop))
}

/// Returns a note that lists the commands to recreate the indexes, quoted for redis-cli.
pub(super) fn note(commands: &[Command]) -> String {
    let word = |word: &Vec<u8>| match word.escape_ascii().to_string() {
        plain if plain.len() == word.len() && !plain.is_empty() && !plain.contains(' ') => plain,
        escaped => format!("\"{escaped}\""),
    };
    let lines = commands.iter().map(|command| Vec::from_iter(command.iter().map(word)).join(" ") + "\n");
    let head = "to create the search indexes, run:\n";
    if commands.is_empty() { String::new() } else { head.to_owned() + &String::from_iter(lines) }
}
