//! Loads a replayed backup into a server or cluster, which is closed to other clients in the meantime.
//!
//! Everything is sent over one connection, because the target admits only the connection that closed it.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};

use crate::cli::import::{Loaded, load};
use crate::cli::pipeline::Pipeline;
use crate::cli::{AdminError, Node};
use crate::ordered::IntoTree;
use crate::resp::client::Value;
use crate::types::{UnixMs, human};

/// The tolerated clock skew between two nodes.
const CLOCK_MARGIN_MS: i64 = 5000;

const STAYS_CLOSED: &str = "INCOMPLETE: the target may still answer LOADING. Repeat this command, or run 'kvorum restore \
                            --abort --node HOST:PORT' to empty and open it";

/// The contents of a backup other than keys and libraries.
#[derive(Default)]
pub(super) struct Definitions {
    /// An ACL file; `None` keeps the target's users.
    pub(super) users: Option<Vec<u8>>,
    pub(super) settings: Vec<(String, String)>,
    pub(super) scripts: Vec<Vec<u8>>,
    /// The commands that define search indexes; `None` keeps the target's.
    pub(super) indexes: Option<Vec<Vec<Vec<u8>>>>,
    pub(super) keeps_libraries: bool,
}

/// A replayed backup.
pub(super) struct Dump<'d> {
    /// A description for the target's log and status.
    pub(super) description: &'d str,
    /// An RDB file with the keys and libraries. `bytes` is its size.
    pub(super) path: &'d Path,
    pub(super) bytes: u64,
    /// The number of databases that the target must have.
    pub(super) databases: u16,
    pub(super) definitions: Definitions,
}

/// The reply to `RESTORING STATUS`.
struct Status {
    is_closed: bool,
    keys: u64,
    databases: u64,
    /// 0 if no limit is known.
    capacity_bytes: u64,
    is_cluster: bool,
    keyspaces: String,
}

fn status(connection: &mut Pipeline) -> Result<Status, AdminError> {
    let Value::Array(flat) = connection.call_with_retry(&[b"RESTORING", b"STATUS"], true)? else {
        return Err(connection.strange("the reply to RESTORING STATUS is not an array"));
    };
    let fields = flat.chunks_exact(2).map(|pair| (pair[0].text(), pair[1].text())).into_map();
    let number = |name: &str| {
        let found = fields.get(name).and_then(|text| text.parse::<u64>().ok());
        found.ok_or_else(|| connection.strange(&format!("the reply to RESTORING STATUS lacks '{name}'")))
    };
    Ok(Status {
        is_closed: number("closed")? > 0,
        keys: number("keys")?,
        databases: number("databases")?,
        capacity_bytes: number("capacity_bytes")?,
        is_cluster: number("cluster")? > 0,
        keyspaces: fields.get("keyspaces").cloned().unwrap_or_default(),
    })
}

/// Connects to a target, and checks that it may be restored into. Nothing is changed.
fn connect(node: &Node, replaces: bool) -> anyhow::Result<(Pipeline, Status)> {
    let mut connection = Pipeline::open(&node.address, &node.credentials)?;
    let status = status(&mut connection)?;
    ensure!(
        status.keys == 0 || status.is_closed || replaces,
        "{} is not empty: it has {} keys. Restore into an empty server or cluster, or pass --replace to delete them",
        node.address,
        status.keys
    );
    Ok((connection, status))
}

/// Checks that the target is reachable and may be restored into, so that the long replay is not wasted. Returns a
/// connection, and the target's keyspaces.
pub(super) fn check(node: &Node, may_have_keys: bool) -> anyhow::Result<(Pipeline, String)> {
    connect(node, may_have_keys).map(|(connection, status)| (connection, status.keyspaces))
}

/// Returns whether the target has an unfinished restore.
pub(super) fn is_closed(node: &Node) -> anyhow::Result<bool> {
    connect(node, true).map(|(_, status)| status.is_closed)
}

/// Closes the target, loads the backup, and reopens the target. Returns the lines to print.
pub(super) fn restore(node: &Node, dump: &Dump<'_>, replaces: bool) -> anyhow::Result<Vec<String>> {
    let (mut connection, status) = connect(node, replaces)?;
    ensure!(
        status.databases >= u64::from(dump.databases),
        "the backup has keys in database {}; start the target with 'databases {}' or more",
        dump.databases - 1,
        dump.databases
    );
    ensure!(
        status.capacity_bytes == 0 || status.capacity_bytes >= dump.bytes,
        "the backup needs more than {} of memory, but 'maxmemory' leaves the target {}",
        human::bytes(dump.bytes),
        human::bytes(status.capacity_bytes)
    );
    let begin: [&[u8]; 4] = [b"RESTORING", b"BEGIN", dump.description.as_bytes(), b"REPLACE"];
    let filled = match connection.call_with_retry(&begin[..3 + usize::from(replaces)], true) {
        Err(AdminError::Refused { message, .. }) if self::status(&mut connection).is_ok_and(|now| !now.is_closed) => {
            bail!("{} rejected the restore: {message}", node.address)
        }
        begun => begun.map_err(Into::into).and_then(|_| fill(connection, node, dump, status.is_cluster)),
    };
    let (lines, has_indexes) = filled.map_err(|error| anyhow!("{error:#}\n{STAYS_CLOSED}"))?;
    ensure!(has_indexes, "{}", lines.join("\n").trim_end());
    Ok(lines)
}

/// Returns the lines to print, and whether the search indexes were created.
fn fill(
    mut connection: Pipeline,
    node: &Node,
    dump: &Dump<'_>,
    is_cluster: bool,
) -> anyhow::Result<(Vec<String>, bool)> {
    let Definitions { users, settings, scripts, indexes, keeps_libraries } = &dump.definitions;
    let indexes = indexes.clone().map_or_else(|| crate::cli::indexes::definitions(&mut connection), Ok)?;
    empty(&mut connection)?;
    // FLUSHALL drops the indexes. Define them before the long load, so that if it is interrupted, a repeated
    // `--keys-only` restore still finds the target's own.
    let indexed = crate::cli::indexes::replace(&mut connection, &indexes);
    if !keeps_libraries {
        connection.call_with_retry(&[b"FUNCTION", b"FLUSH"], true)?;
    }
    let (mut connection, loaded) = load(connection, node, dump.path)?;
    let mut lines = vec![format!("restored {} keys into {}", loaded.stored, node.address)];
    if loaded.expired > 0 {
        lines.push(format!("{} keys have expired since, and were left out; --shift-expiry keeps them", loaded.expired));
    }
    for script in scripts {
        connection.call_with_retry(&[b"SCRIPT", b"LOAD", script], true)?;
    }
    check_count(&mut connection, &loaded)?;
    if let Err(error) = &indexed {
        lines.push(format!("cannot create the search indexes: {error}\n{}", crate::cli::indexes::note(&indexes)));
    }
    let mut changes_configuration = false;
    for (name, value) in settings {
        if connection.setting(name)?.as_ref() != Some(value) {
            connection.set(name, value).with_context(|| format!("cannot set {name}; --keep-settings skips it"))?;
            lines.push(format!("set {name} to '{value}'"));
            changes_configuration = true;
        }
    }
    let mut end: Vec<&[u8]> = vec![b"RESTORING", b"END"];
    end.extend(users.iter().flat_map(|text| [b"USERS", &text[..]]));
    if connection.call(&end)?.text() == "KEPT-DEFAULT-USER" {
        lines.push("the default user was kept, because in the backup it has no password".to_owned());
    }
    if changes_configuration && !is_cluster {
        lines.push("to keep these settings across a restart, run CONFIG REWRITE".into());
    }
    Ok((lines, indexed.is_ok()))
}

/// Deletes all keys. Sends FLUSHALL only if there are any, because the command may be disabled.
fn empty(connection: &mut Pipeline) -> Result<(), AdminError> {
    if status(connection)?.keys > 0 {
        connection.call_with_retry(&[b"FLUSHALL"], true)?;
    }
    Ok(())
}

/// Checks that the target has all the loaded keys. Eviction causes no error reply, so only the key count reveals it.
fn check_count(connection: &mut Pipeline, loaded: &Loaded) -> anyhow::Result<()> {
    let keys = status(connection)?.keys;
    let time = connection.call(&[b"TIME"])?.text();
    let seconds: i64 = time.split(' ').next().unwrap_or_default().parse().context("unexpected reply to TIME")?;
    let lasting = loaded.lasting_until(UnixMs(seconds.saturating_mul(1000).saturating_add(CLOCK_MARGIN_MS)));
    ensure!(
        keys >= lasting,
        "the target has only {keys} of the {} keys that were loaded; if it evicts keys, raise 'maxmemory'",
        loaded.stored
    );
    ensure!(keys <= loaded.stored, "the target has {keys} keys, but only {} were loaded", loaded.stored);
    Ok(())
}

/// Deletes the keys that an interrupted restore has loaded, and reopens the target.
pub(super) fn abort(node: &Node) -> anyhow::Result<String> {
    let (mut connection, status) = connect(node, true)?;
    ensure!(status.is_closed, "{} has no unfinished restore", node.address);
    connection.call_with_retry(&[b"RESTORING", b"BEGIN", b"an empty data set"], true)?;
    empty(&mut connection)?;
    connection.call(&[b"RESTORING", b"END"])?;
    Ok(format!("the restore was aborted: {} is empty and serves clients\n", node.address))
}
