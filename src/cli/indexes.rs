//! Reads and recreates the definitions of search indexes, which the RDB files that kvorum writes do not contain.

use super::AdminError;
use super::pipeline::Pipeline;
use crate::resp::client::Value;
use crate::search::command_from_info;

type Command = Vec<Vec<u8>>;

/// Error phrases with which servers report an unknown command. `DENIES` has those for a forbidden one.
const LACKS: [&str; 5] = ["unknown command", "unsupported", "not support", "invalid command", "needs feature level"];
const DENIES: [&str; 3] = ["noperm", "not allowed", "disabled"];

fn contains_any_phrase(message: &str, phrases: &[&str]) -> bool {
    let message = message.to_lowercase();
    phrases.iter().any(|phrase| message.contains(phrase))
}

/// Sends a command and returns the strings of its reply. The list is empty if the server lacks or denies the command.
fn listed(node: &mut Pipeline, args: &[&[u8]]) -> Result<Vec<Vec<u8>>, AdminError> {
    match node.call_with_retry(args, true) {
        Ok(Value::Array(all)) => {
            Ok(all.into_iter().filter_map(|it| if let Value::Bytes(word) = it { Some(word) } else { None }).collect())
        }
        Err(ref error @ AdminError::Refused { ref message, .. }) if contains_any_phrase(message, &DENIES) => {
            super::terminal::print_error(format_args!("warning: search indexes are left out: {error}\n"));
            Ok(Vec::new())
        }
        Err(AdminError::Refused { message, .. }) if contains_any_phrase(&message, &LACKS) => {
            if let [b"FT.ALIASLIST", index] = args {
                super::terminal::print_error(format_args!(
                    "warning: the server cannot list the aliases of the search index {}; add any with FT.ALIASADD\n",
                    crate::types::text::key(index)
                ));
            }
            Ok(Vec::new())
        }
        Ok(Value::Nil) => Ok(Vec::new()),
        Ok(_) => Err(node.strange(&format!("the reply to {} is not a list", args[0].escape_ascii()))),
        Err(error) => Err(error),
    }
}

/// Returns the commands that recreate a server's indexes and aliases.
pub(super) fn definitions(node: &mut Pipeline) -> Result<Vec<Command>, AdminError> {
    let mut commands = Vec::new();
    for name in listed(node, &[b"FT._LIST"])? {
        let info = node.call_with_retry(&[b"FT.INFO", &name], true)?;
        commands.push(command_from_info(&info).unwrap_or_else(|| vec!["FT.CREATE".into(), name.clone(), "...".into()]));
        let aliases = listed(node, &[b"FT.ALIASLIST", &name])?.into_iter();
        commands.extend(aliases.map(|alias| vec!["FT.ALIASADD".into(), alias, name.clone()]));
    }
    Ok(commands)
}

/// Drops all of a server's indexes, and runs `commands` to define new ones.
pub(super) fn replace(node: &mut Pipeline, commands: &[Command]) -> Result<(), AdminError> {
    for name in listed(node, &[b"FT._LIST"])? {
        node.call_with_retry(&[b"FT.DROPINDEX", &name], false)?;
    }
    commands.iter().try_for_each(|command| {
        node.call_with_retry(&Vec::from_iter(command.iter().map(Vec::as_slice)), false).map(drop)
    })
}

/// Returns a note that lists the commands to recreate the indexes, quoted for redis-cli.
pub(super) fn note(commands: &[Command]) -> String {
    let word = |word: &Vec<u8>| match word.escape_ascii().to_string() {
        plain if plain.len() == word.len() && !plain.is_empty() && !plain.contains(' ') => plain,
        escaped => format!("\"{escaped}\""),
    };
    let lines = commands.iter().map(|command| Vec::from_iter(command.iter().map(word)).join(" ") + "\n");
    let head = "the file has no search indexes; to create them again, run:\n";
    if commands.is_empty() { String::new() } else { head.to_owned() + &String::from_iter(lines) }
}
