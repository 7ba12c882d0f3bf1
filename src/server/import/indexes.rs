//! Imports the definitions of search indexes. Their RDB format in Redis is undocumented, so they are read with FT.INFO.

use super::sink::refused;
use super::source::Fault;
use crate::resp::client::Value;
use crate::search::{Catalog, Definition, RECORDS, SearchError, command_from_info, quoted};
use crate::server::Server;
use crate::server::network::remote::Remote;

const REPLY_DEPTH_MAX: usize = 8;

async fn ask(remote: &mut Remote, args: &[&[u8]]) -> Result<Value, Fault> {
    remote.request(args).await?;
    Ok(remote.value(REPLY_DEPTH_MAX).await?)
}

fn is_unknown(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if error.contains("unknown command"))
}

/// Returns the strings of an array reply. An error reply means that `what` is lost.
fn listed(server: &Server, reply: Value, what: &str) -> Result<Vec<Vec<u8>>, Fault> {
    if let Value::Error(error) = &reply {
        server.lose(format!("cannot list {what}: {error}"))?;
    }
    let Value::Array(all) = reply else { return Ok(Vec::new()) };
    Ok(all.into_iter().filter_map(|it| if let Value::Bytes(word) = it { Some(word) } else { None }).collect())
}

/// Copies the source's indexes and aliases. `has_indexes` says whether its RDB file is known to have some.
pub(super) async fn copy(server: &Server, mut remote: Remote, has_indexes: bool) -> Result<(), Fault> {
    let names = ask(&mut remote, &[b"FT._LIST"]).await?;
    if is_unknown(&names) && !has_indexes {
        return Ok(());
    }
    for name in listed(server, names, "the source's search indexes with FT._LIST")? {
        let info = ask(&mut remote, &[b"FT.INFO", &name]).await?;
        let Some(command) = command_from_info(&info) else {
            let reply = quoted(info.text().as_bytes());
            server.lose(format!("cannot read the search index {}: FT.INFO replies {reply}", quoted(&name)))?;
            continue;
        };
        let args = Vec::from_iter(command.iter().map(Vec::as_slice));
        let is_outdated = server.catalog().find(&name).is_ok_and(|own| own.name() == name && own.command != command);
        if is_outdated && Definition::parse(0, &args).is_ok() {
            import(server, &[b"FT.DROPINDEX", &name]).await?;
        }
        import(server, &args).await?;
        let aliases = ask(&mut remote, &[b"FT.ALIASLIST", &name]).await?;
        // Valkey has no aliases at all. Without arguments, FT.ALIASADD changes nothing.
        if !(is_unknown(&aliases) && is_unknown(&ask(&mut remote, &[b"FT.ALIASADD"]).await?)) {
            for alias in listed(server, aliases, &format!("the aliases of the search index {}", quoted(&name)))? {
                import(server, &[b"FT.ALIASUPDATE", &alias, &name]).await?;
            }
        }
        if has_indexes
            && matches!(ask(&mut remote, &[b"FT.SYNDUMP", &name]).await?, Value::Array(all) if !all.is_empty())
        {
            server.lose(format!("the search index {} has synonyms, which kvorum does not support", quoted(&name)))?;
        }
    }
    Ok(())
}

/// Returns whether a replicated command changes an index definition or an alias.
pub(in crate::server) fn is_definition(name: &[u8]) -> bool {
    public_name(name).is_some()
}

/// Maps a replicated command name to its public name. Redis replicates internal forms, such as `FT._CREATEIFNX`.
fn public_name(name: &[u8]) -> Option<&'static str> {
    let name = str::from_utf8(name).ok()?.trim_start_matches('_').strip_prefix("FT.")?.trim_start_matches('_');
    let all = ["FT.CREATE", "FT.ALTER", "FT.DROP", "FT.ALIASADD", "FT.ALIASUPDATE", "FT.ALIASDEL"];
    let public = all.into_iter().find(|public| name.starts_with(&public["FT.".len()..]))?;
    // Unlike FT.ALIASADD, FT.ALIASUPDATE can be repeated.
    Some(if public == "FT.ALIASADD" { "FT.ALIASUPDATE" } else { public })
}

fn public_command<'a>(args: &[&'a [u8]]) -> Vec<&'a [u8]> {
    [&[public_name(args[0]).unwrap_or_default().as_bytes()], &args[1..]].concat()
}

/// Returns whether a change that succeeded on the source fails only because the catalog is ahead of it. The catalog is
/// read after the full sync, and each master of a cluster sends the same change.
fn is_superseded(error: &SearchError) -> bool {
    match error {
        SearchError::IndexExists | SearchError::NothingToDrop | SearchError::NoIndex(_) => true,
        SearchError::Invalid(why) => why.starts_with("Duplicate field") || why == "Alias does not exist",
        _ => false,
    }
}

/// Applies a replicated change to a catalog that belongs to no server.
pub(in crate::server) fn replay_on(catalog: &mut Catalog, args: &[&[u8]]) -> Result<(), SearchError> {
    match catalog.plan(&public_command(args), 0) {
        Err(error) if is_superseded(&error) => Ok(()),
        planned => {
            planned?.0.iter().try_for_each(|(name, value)| catalog.follow(&name[RECORDS.len()..], value.as_deref()))
        }
    }
}

/// Applies a replicated change to the server's indexes.
pub(in crate::server) async fn apply(server: &Server, args: &[&[u8]]) -> Result<(), SearchError> {
    let command = public_command(args);
    let is_done = || server.catalog().plan(&command, 0).is_err_and(|error| is_superseded(&error));
    if is_done() {
        return Ok(());
    }
    // Another master's stream may have made the same change meanwhile.
    server.change_indexes(&command, &|_| Ok(())).await.or_else(|error| if is_done() { Ok(()) } else { Err(error) })
}

/// Like `apply`, for a live import.
pub(super) async fn import(server: &Server, args: &[&[u8]]) -> Result<(), Fault> {
    apply(server, args).await.or_else(|error| server.lose_write(refused(args, &error.to_string())))
}
