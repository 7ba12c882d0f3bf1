//! Imports the definitions of search indexes. Their RDB format in Redis is undocumented, so they are read with FT.INFO.
//!
//! An index is derived data, so one that cannot be imported is only counted and logged, and the import continues.

use super::source::Fault;
use crate::level::Level;
use crate::resp::client::Value;
use crate::search::{SearchError, command_from_info, quoted};
use crate::server::Server;
use crate::server::network::remote::Remote;

const REPLY_DEPTH_MAX: usize = 8;

async fn ask(remote: &mut Remote, args: &[&[u8]]) -> Result<Value, Fault> {
    remote.request(args).await?;
    Ok(remote.value(REPLY_DEPTH_MAX).await?)
}

/// Sends a command and returns the strings of its array reply. An error reply gives an empty list.
async fn listed(remote: &mut Remote, args: &[&[u8]]) -> Result<Vec<Vec<u8>>, Fault> {
    let reply = ask(remote, args).await?;
    if let Value::Error(error) = &reply
        && (args[0] == b"FT.ALIASLIST" || !error.contains("unknown command"))
    {
        tracing::warn!(command = quoted(args[0]), ?error, "import: search indexes or their aliases may be missing");
    }
    let Value::Array(all) = reply else { return Ok(Vec::new()) };
    Ok(all.into_iter().filter_map(|it| if let Value::Bytes(word) = it { Some(word) } else { None }).collect())
}

pub(super) async fn copy(server: &Server, mut remote: Remote) -> Result<(), Fault> {
    for name in listed(&mut remote, &[b"FT._LIST"]).await? {
        let command = command_from_info(&ask(&mut remote, &[b"FT.INFO", &name]).await?);
        let command = command.unwrap_or_else(|| vec!["FT.CREATE".into(), name.clone()]);
        apply(server, &Vec::from_iter(command.iter().map(Vec::as_slice))).await;
        for alias in listed(&mut remote, &[b"FT.ALIASLIST", &name]).await? {
            apply(server, &[b"FT.ALIASUPDATE", &alias, &name]).await;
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
    all.into_iter().find(|public| name.starts_with(&public["FT.".len()..]))
}

/// Applies a definition change. It may have been applied already, by the full sync or by another master's stream.
pub(super) async fn apply(server: &Server, args: &[&[u8]]) {
    let command = [&[public_name(args[0]).unwrap_or_default().as_bytes()], &args[1..]].concat();
    let applied = match server.catalog().plan(&command, 0) {
        Err(SearchError::IndexExists | SearchError::NothingToDrop) => Ok(()),
        _ if !Level::SEARCH.is_in_force() => Err(SearchError::Unsupported("below feature level 6, search".to_owned())),
        _ => server.change_indexes(&command, &|_| Ok(())).await,
    };
    if let Err(error) = applied {
        tracing::warn!(command = quoted(&command.join(&b' ')), %error, "import: skipped a change of a search index");
        server.import.status.lock().skipped_module_data += 1;
    }
}
