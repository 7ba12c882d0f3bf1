//! `kvorum repair`: accepts damage to a server's log, marks a directory as restored, or gives a copy a new identity.
//!
//! If other nodes have replicas, a damaged log is recovered automatically (`raft::log`). A server without any refuses
//! to start, because it would silently lack acknowledged writes. An operator who has no intact copy of the file can
//! accept the loss, as with `redis-check-aof --fix` for Redis.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use clap::builder::ValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::cluster::metadata::METADATA_GROUP;
use crate::datadir::{self, DataDir};
use crate::raft::{FsyncPolicy, LogError, LogOptions, SharedLog, snapshot};
use crate::types::ShardId;

const AFTER: &str = "\
A standalone server refuses to start if part of its log is unreadable. If you have no intact copy of the damaged \
file, this command lets it start: each affected shard continues from its state before the damage, and its later \
writes are lost. Unaffected shards keep all their data. The damaged file is kept next to the log for a limited time.

Stop the server first. A cluster node does not need this repair: it recovers missing data from the other nodes.

Use --restored after you roll a cluster node's directory back to a snapshot or backup, before you start the node. \
The node then treats all its replicas as stale, and rebuilds them from the other nodes. Without --restored, the \
rollback can go undetected while the nodes that knew the later state are down.

Use --new-identity on a copy that is to run beside its original, before you start it. Give the copies of all nodes of \
a cluster the same name. They become a cluster of their own, which writes neither to the original's nodes nor to its \
backup archive.";

pub(crate) fn repair_command() -> Command {
    let dir = Arg::new("dir")
        .long("dir")
        .value_name("DIR")
        .required(true)
        .value_parser(ValueParser::path_buf())
        .help("The server's data directory (the 'dir' setting)");
    let restored = Arg::new("restored")
        .long("restored")
        .action(ArgAction::SetTrue)
        .help("Marks a cluster node's directory as restored from a backup; repairs nothing else");
    let identity = Arg::new("new-identity")
        .long("new-identity")
        .value_name("NAME")
        .value_parser(parse_name)
        .conflicts_with("restored")
        .help("Separates a copy from its original's cluster and backup archive");
    let about =
        "Repairs a damaged log by accepting data loss, marks a directory as restored, or gives a copy a new identity";
    Command::new("repair").about(about).after_help(AFTER).args([dir, restored, identity])
}

fn parse_name(name: &str) -> Result<String, &'static str> {
    let is_word = (1..=64).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_graphic());
    is_word.then(|| name.to_owned()).ok_or("expected 1 to 64 ASCII characters without spaces")
}

#[derive(Debug)]
pub struct RepairOptions {
    dir: PathBuf,
    is_restored: bool,
    new_identity: Option<String>,
}

impl From<&ArgMatches> for RepairOptions {
    fn from(matches: &ArgMatches) -> Self {
        let dir = matches.get_one::<PathBuf>("dir").cloned().expect("it is required");
        Self { dir, is_restored: matches.get_flag("restored"), new_identity: matches.get_one("new-identity").cloned() }
    }
}

pub(crate) fn log_options(dir: &Path, policy: FsyncPolicy) -> LogOptions {
    let dir = dir.to_owned();
    let snapshots = move |group: ShardId| {
        snapshot::contained(&match group {
            METADATA_GROUP => dir.join("metadata"),
            shard => dir.join(format!("shard-{}", shard.0)),
        })
    };
    LogOptions { always_synced: Some(METADATA_GROUP), snapshots: Arc::new(snapshots), ..LogOptions::new(policy) }
}

/// Opens the log in a data directory. If it is damaged, the error tells the operator what to do.
pub(crate) fn open_log(dir: &Path, options: LogOptions) -> anyhow::Result<Arc<SharedLog>> {
    let has_copies = options.has_copies;
    SharedLog::open(&dir.join("log"), options).map_err(|error| {
        let is_loss = error.is_damage() && !has_copies;
        let error = anyhow::Error::from(error).context(format!("cannot open the log in {}", dir.join("log").display()));
        if !is_loss {
            return error;
        }
        anyhow::anyhow!(
            "{error:#}. Acknowledged writes would be missing, and no other node has them. Restore an intact copy of \
             the file, or accept the loss with 'kvorum repair --dir {}'",
            dir.display()
        )
    })
}

/// Runs `kvorum repair`, and returns the text to print. Fails if the directory is in use or of the wrong kind.
pub fn repair(options: &RepairOptions) -> anyhow::Result<String> {
    let found = datadir::data_directories(&options.dir);
    let dir = match &found[..] {
        [only] => only,
        [first, ..] if *first != options.dir => {
            bail!("several servers use {}; pass the folder of one, such as {}", options.dir.display(), first.display())
        }
        _ => &options.dir,
    };
    ensure!(DataDir::has_data(dir), "no kvorum data found in {}", dir.display());
    let data_dir = DataDir::open(dir)?;
    match &options.new_identity {
        Some(name) => renew_identity(&data_dir, name),
        None if options.is_restored => mark_restored(&data_dir),
        None => accept_damage(&data_dir),
    }
}

fn renew_identity(data_dir: &DataDir, name: &str) -> anyhow::Result<String> {
    let (id, former) = data_dir.renew_identity(name)?;
    let mut text = format!("{} has the new identity {id:032x}; it had {former:032x}.\n", data_dir.path().display());
    if data_dir.has_peers()? {
        text += "Repeat this with the same name on the copies of all other nodes, and start all of them. Then tell one \
                 the addresses of the others: 'kvorum cluster add-node ADDRESS… --node HOST:PORT'.\n";
    }
    Ok(text + "If the copy should take backups, give it a backup-url of its own.\n")
}

fn mark_restored(data_dir: &DataDir) -> anyhow::Result<String> {
    if data_dir.cluster_id()?.is_none() {
        return Ok("This is a standalone server, so --restored is not needed: start it as usual.\n".to_owned());
    }
    // An existing marker may record a new identity that can still be corrected.
    if !datadir::is_restored(data_dir.path())? {
        datadir::note_restored(data_dir.path(), true)?;
    }
    let next = if data_dir.has_peers()? {
        "Start the node: it rebuilds its replicas from the other nodes. If all nodes were restored, start all of them."
    } else {
        "This copy has no record of other nodes, so the node will wait for one to connect. If the cluster has no \
         other node, start it and send it 'CLUSTER FAILOVER TAKEOVER'."
    };
    Ok(format!("{} is marked as restored.\n{next}\n", data_dir.path().display()))
}

/// Accepts the loss of the entries that log damage has destroyed.
fn accept_damage(data_dir: &DataDir) -> anyhow::Result<String> {
    let dir = data_dir.path();
    ensure!(
        !data_dir.has_peers()?,
        "this is a cluster node and needs no repair: start it, and it recovers missing data from the other nodes"
    );
    let machine_went_down = data_dir.was_in_use_at_a_crash(false)?;
    let options = || LogOptions { machine_went_down, ..log_options(dir, FsyncPolicy::Always) };
    let path = dir.join("log");
    let damage = match SharedLog::open(&path, options()) {
        Ok(log) => {
            log.close()?;
            return Ok("The log is intact: there is nothing to repair.\n".to_owned());
        }
        Err(error @ LogError::Io { .. }) if !error.is_damage() => return Err(error.into()),
        Err(error) => error,
    };
    // Check before writing anything, so that an unrepairable log does not look repaired at the next start.
    let groups = groups(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    if let Some(group) = SharedLog::without_log(&path, &options(), &groups)?.first() {
        bail!(
            "{damage}. The entire log of {} is lost: move {} away to start from the snapshots alone",
            name(*group),
            path.display()
        );
    }
    let log = SharedLog::open(&path, LogOptions { has_copies: true, ..options() })?;
    let damaged = log.damaged();
    let runtime = tokio::runtime::Builder::new_current_thread().build().context("cannot start a runtime")?;
    runtime.block_on(async {
        for group in &damaged {
            log.group(*group)?.accept_loss(None).await?;
        }
        anyhow::Ok(())
    })?;
    log.close()?;
    let names: Vec<_> = damaged.into_iter().map(name).collect();
    Ok(format!(
        "{damage}.\nAccepted the data loss. These continue from their state before the damage: {}.\n",
        names.join(", ")
    ))
}

/// Returns the metadata group and every shard that has a directory.
fn groups(dir: &Path) -> std::io::Result<Vec<ShardId>> {
    let mut groups = vec![METADATA_GROUP];
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("shard-")?.parse().ok());
        groups.extend(number.map(ShardId));
    }
    Ok(groups)
}

fn name(group: ShardId) -> String {
    if group == METADATA_GROUP { "the metadata".to_owned() } else { format!("shard {}", group.0) }
}
