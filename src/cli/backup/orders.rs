//! The subcommands of `kvorum backup` that send BACKUP to a node.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{anyhow, bail, ensure};

use crate::backup::utc;
use crate::cli::progress::StatusLine;
use crate::cli::{AdminError, Connection, EXIT_OK, EXIT_UNHEALTHY, Node};
use crate::clock;
use crate::ordered::IntoTree;
use crate::resp::client::Value;
use crate::types::{UnixMs, human};

/// The reply timeout. It is long because `BACKUP MARK` replies only once the mark is restorable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
/// The poll interval while waiting for a backup.
const LOOK: Duration = Duration::from_millis(100);
/// How long to keep waiting for a backup while its storage is failing.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(120);

const GOES_ON: &str = "the backup goes on without this program; see 'kvorum backup status'";

/// The reply to `BACKUP STATUS`.
struct Status(BTreeMap<String, String>);

impl Status {
    fn of(connection: &mut Connection) -> Result<Self, AdminError> {
        match connection.call(&["BACKUP", "STATUS"])? {
            Value::Array(flat) => {
                Ok(Self(flat.chunks_exact(2).map(|pair| (pair[0].text(), pair[1].text())).into_map()))
            }
            _ => Err(connection.strange("the reply to BACKUP STATUS is not an array")),
        }
    }

    fn text(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn number(&self, name: &str) -> u64 {
        self.text(name).parse().unwrap_or(0)
    }

    fn progress(&self) -> String {
        let (done, all) = (self.number("running_shards_done"), self.number("running_shards"));
        match self.text("storage_error") {
            "" if self.number("running_id") == 0 => "waiting for the backup to start".to_owned(),
            "" if self.text("running_phase") == "log" => "archiving the log behind the images".to_owned(),
            "" => format!("images of {done} of {all} shards, {}", human::bytes(self.number("running_bytes"))),
            error => format!("retrying: {error}"),
        }
    }
}

fn open(node: &Node) -> Result<Connection, AdminError> {
    Connection::open(&node.address, &node.credentials, ANSWER_TIMEOUT)
}

/// Sends a BACKUP subcommand that replies with a time in ms.
fn order(connection: &mut Connection, args: &[&str]) -> Result<u64, AdminError> {
    let reply = connection.call(&[&["BACKUP"], args].concat())?;
    reply.text().parse().map_err(|_| connection.strange("the reply to BACKUP is not a time"))
}

fn shown(time_ms: u64) -> String {
    utc(UnixMs(i64::try_from(time_ms).unwrap_or(i64::MAX)))
}

pub(super) fn url(node: &Node) -> anyhow::Result<String> {
    let status = Status::of(&mut open(node)?)?;
    ensure!(!status.text("url").is_empty(), "{} has no backup-url", node.address);
    Ok(status.text("url").to_owned())
}

pub(super) fn now(node: &Node, waits: bool) -> anyhow::Result<String> {
    let mut connection = open(node)?;
    let id = order(&mut connection, &["NOW"])?;
    if !waits {
        return Ok(format!("requested the full backup of {}\n", shown(id)));
    }
    let (line, begun) = (StatusLine::begin(), clock::instant());
    let mut worked = begun;
    loop {
        let status = Status::of(&mut connection).map_err(|error| anyhow!("{error}; {GOES_ON}"))?;
        if status.number("last_full_id") >= id {
            let (bytes, url) = (human::bytes(status.number("last_full_bytes")), status.text("url"));
            let (started, elapsed) = (shown(status.number("last_full_id")), begun.elapsed().as_secs_f64());
            return Ok(format!(
                "full backup of {started} is complete: {bytes} in {url}, {}\n",
                human::duration(elapsed)
            ));
        }
        ensure!(status.number("last_failed_id") < id, "the backup failed: {}", status.text("last_failure"));
        match status.text("storage_error") {
            "" => worked = clock::instant(),
            error if worked.elapsed() > STORAGE_TIMEOUT => bail!("the storage keeps failing: {error}; {GOES_ON}"),
            _ => {}
        }
        line.show(status.progress());
        std::thread::sleep(LOOK);
    }
}

/// Creates a named mark at the current instant.
pub(super) fn mark(node: &Node, name: &str, is_kept: bool) -> anyhow::Result<String> {
    let mut connection = open(node)?;
    let time = order(&mut connection, &["MARK", name, "KEEP"][..2 + usize::from(is_kept)])?;
    let retention = connection.call(&["CONFIG", "GET", "backup-retention"]).ok();
    let lifetime = match retention.and_then(|reply| reply.text().rsplit(' ').next()?.parse::<u64>().ok()) {
        _ if is_kept => "it is kept until 'kvorum backup release'".to_owned(),
        Some(0) => "it does not expire while backup-retention is 0".to_owned(),
        Some(seconds) => format!("it expires after {}; --keep prevents that", shown(time + seconds * 1000)),
        None => "it expires with backup-retention; --keep prevents that".to_owned(),
    };
    // Scripts read the time from the end of stdout, so the note on its lifetime goes to stderr.
    crate::cli::terminal::print(format_args!("mark '{name}' is restorable: {}\n", shown(time)));
    crate::cli::terminal::print_error(format_args!("{lifetime}\n"));
    Ok(String::new())
}

/// Releases a kept mark, so that retention may delete it.
pub(super) fn release(node: &Node, name: &str) -> anyhow::Result<String> {
    open(node)?.call(&["BACKUP", "RELEASE", name])?;
    Ok(format!("mark '{name}' now expires with backup-retention\n"))
}

/// Makes a server or cluster the archive's writer, and waits for its full backup.
pub(super) fn take_over(node: &Node, fences: bool) -> anyhow::Result<String> {
    open(node)?.call(&["BACKUP", "TAKEOVER", if fences { "FENCE" } else { "NOFENCE" }])?;
    now(node, true)
}

pub(super) fn unfence(node: &Node) -> anyhow::Result<String> {
    open(node)?.call(&["BACKUP", "UNFENCE"])?;
    Ok("writes are accepted again; they are not backed up until you change backup-url or run 'take-over'\n".to_owned())
}

/// The backups that a node knows to be its own, unless it has been replaced.
pub(super) struct OwnBackups {
    pub(super) chain: String,
    pub(super) last_full: UnixMs,
    pub(super) is_continuous: bool,
}

/// Returns `None` for a replaced node, and if the user may not ask.
pub(super) fn own_backups(node: &Node) -> Result<Option<OwnBackups>, AdminError> {
    let status = match Status::of(&mut open(node)?) {
        Err(AdminError::Refused { .. }) => return Ok(None),
        status => status?,
    };
    Ok((status.number("enabled") > 0 && status.number("replaced") == 0).then(|| OwnBackups {
        chain: status.text("chain").to_owned(),
        last_full: UnixMs(status.text("last_full_id").parse().unwrap_or(0)),
        is_continuous: status.number("continuous") > 0,
    }))
}

/// Waits until all writes of a node's server or cluster are in its archive, under a mark with this name.
pub(super) fn archive_as(node: &Node, name: &str) -> Result<(), AdminError> {
    order(&mut open(node)?, &["MARK", name]).map(drop)
}

/// Returns the storage error that keeps a node from taking backups, if there is one.
pub(super) fn storage_error(node: &Node) -> Option<String> {
    let status = Status::of(&mut open(node).ok()?).ok()?;
    Some(status.text("storage_error").to_owned()).filter(|error| !error.is_empty())
}

/// Returns the backup status as text, and an exit code that tells whether backups work.
pub(super) fn status(node: &Node) -> anyhow::Result<(String, u8)> {
    let mut connection = open(node)?;
    let code = if Status::of(&mut connection)?.text("state") == "ok" { EXIT_OK } else { EXIT_UNHEALTHY };
    Ok((format!("{}\n", connection.call(&["BACKUP", "STATUS", "TEXT"])?.text().trim_end()), code))
}
