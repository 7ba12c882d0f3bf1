//! The command lines of `kvorum backup` and `kvorum restore`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command};

use super::restore::{Destination, Restore, Users};
use super::storage::Storage;
use super::{BackupCommand, BackupOptions, time};
use crate::backup::{ChainId, Scope, Target};
use crate::cli::{Credentials, Node};
use crate::clock;
use crate::server::restore::Selection;
use crate::types::{Db, UnixMs};

const BACKUP_AFTER: &str = "\
Examples:
  kvorum backup now --node 10.0.0.1:6379
  kvorum backup mark before-migration --node 10.0.0.1:6379
  kvorum backup list s3://bucket/kvorum
  kvorum backup verify file:///mnt/backup --replay

Start every node with the same --backup-url. Backups then run by themselves.
Exit codes: 0 on success, 1 on an error or a damaged archive, 2 on a usage error, 3 if status is not ok.";

const RESTORE_AFTER: &str = "\
Examples:
  kvorum restore file:///mnt/backup --before-flush --node 10.0.0.1:6379
  kvorum restore s3://bucket/kvorum --at '2026-03-14 09:26 UTC' --node 10.0.1.1:6379
  kvorum restore s3://bucket/kvorum --at '15 minutes ago' --rdb earlier.rdb
  kvorum restore s3://bucket/kvorum --mark nightly --prefix user: --node 10.0.0.1:6379

Without --at, --mark or --before-flush, the newest restorable point is restored.
The target is a server or a cluster of any shape. It answers LOADING to other clients until the restore is complete.
With --prefix or --db, the target stays open and keeps its other keys.
If the restore is interrupted, repeat it, or give up with --abort.
Exit codes: 0 if everything was restored, 1 if not, 2 on a usage error.";

const URL: &str = "The archive: file:///DIRECTORY or s3://BUCKET/PREFIX";

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

fn work_dir() -> Arg {
    Arg::new("work-dir")
        .long("work-dir")
        .value_name("DIR")
        .value_parser(ValueParser::path_buf())
        .help("Where the replay keeps its files [default: TMPDIR]")
}

/// Declares a subcommand that takes `--node`.
fn asking(name: &'static str, about: &'static str) -> Command {
    let node = Arg::new("node").long("node").value_name("HOST:PORT").env("KVORUM_NODE").default_value("127.0.0.1:6379");
    Command::new(name).about(about).arg(node.help("The server, or any node of the cluster"))
}

/// Declares a subcommand that reads the archive.
fn reading(name: &'static str, about: &'static str) -> Command {
    let url = Arg::new("url").value_name("URL").help(format!("{URL} [default: the backup-url of --node]"));
    asking(name, about).arg(url).args(Storage::arguments())
}

pub(in crate::cli) fn backup_command() -> Command {
    let name = Arg::new("name").value_name("NAME").required(true).help("The name, for 'kvorum restore --mark'");
    Command::new("backup")
        .about("Takes, lists and verifies backups of a server or a cluster")
        .after_help(BACKUP_AFTER)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .args(Credentials::arguments())
        .subcommands([
            asking("now", "Takes a full backup").arg(flag("no-wait", "Return without waiting for it to finish")),
            asking("mark", "Names the present instant, and waits until it is restorable")
                .args([name.clone(), flag("keep", "Keep the mark beyond backup-retention")]),
            asking("release", "Lets retention delete a kept mark").arg(name),
            asking("take-over", "Continues an archive that another server or cluster has written").args([
                flag("fence", "Make the old writer refuse writes as soon as it can read the archive [default]"),
                flag("no-fence", "Let the old writer keep accepting writes").conflicts_with("fence"),
            ]),
            asking("unfence", "Lets a server or cluster accept writes again after a take-over"),
            asking("status", "Shows whether backups work, and the age of the newest restorable point"),
            reading("list", "Lists the restorable times, full backups and marks").arg(flag("json", "Print JSON")),
            reading("verify", "Checks that no object of the archive is damaged or missing")
                .args([flag("replay", "Also replay the logs, and compare the results with later images"), work_dir()]),
        ])
}

/// Declares `kvorum restore`. The target must be given explicitly: it has no default, and is never taken from the
/// environment.
pub(in crate::cli) fn restore_command() -> Command {
    let option = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    let of_node = |name, help| flag(name, help).conflicts_with("rdb");
    let at = option("at", "TIME", "The last point at or before a time: '2026-03-14 10:26:53 +01:00', '15 minutes ago'");
    let abort = flag("abort", "Delete what an interrupted restore has loaded, and open the target");
    Command::new("restore")
        .about("Restores a backup into a server, a cluster or an RDB file")
        .after_help(RESTORE_AFTER)
        .args([
            Arg::new("url").value_name("URL").required_unless_present("abort").help(URL),
            at.value_parser(|text: &str| time::parse(text, clock::now())),
            option("mark", "NAME", "The newest mark of this name"),
            flag("before-flush", "The instant before the last FLUSHALL, FLUSHDB or SWAPDB"),
            option("node", "HOST:PORT", "Restore into this server, or into the cluster of this node"),
            option("rdb", "FILE", "Write an RDB file").value_parser(ValueParser::path_buf()),
            option("chain", "ID", "Look only at this chain, for a time that the archive covers twice")
                .value_parser(|text: &str| u64::from_str_radix(text, 16).map(ChainId)),
            option("prefix", "TEXT", "Only the keys that begin with this").value_parser(ValueParser::os_string()),
            option("db", "NUMBER", "Only the keys of this database").value_parser(clap::value_parser!(u16)),
            flag("keys-only", "Restore no users, functions, scripts or settings"),
            of_node("replace", "Delete the target's keys; with --prefix or --db, overwrite those of the same name"),
            of_node("ignore-keyspaces", "Go on although the target may evict keys that the source protected"),
            of_node("keep-users", "Leave the target's users as they are"),
            of_node("restore-users", "Restore the users of the restored instant, even those revoked since")
                .conflicts_with_all(["keep-users", "keys-only", "prefix", "db"]),
            of_node("keep-settings", "Leave the target's settings as they are"),
            flag("shift-expiry", "Give keys and hash fields the time to live that they had at the restored instant"),
            flag("dry-run", "Show which instant would be restored, and change nothing"),
            abort.conflicts_with_all(["rdb", "dry-run", "prefix", "db"]),
            work_dir(),
        ])
        .group(ArgGroup::new("point").args(["at", "mark", "before-flush"]))
        .group(ArgGroup::new("destination").args(["node", "rdb"]).required(true))
        .args(Credentials::arguments())
        .args(Storage::arguments())
}

fn node_of(matches: &ArgMatches) -> Node {
    let address = matches.get_one::<String>("node").cloned().expect("it is required or has a default");
    Node { address, credentials: Credentials::of(matches) }
}

fn work_dir_of(matches: &ArgMatches) -> PathBuf {
    matches.get_one::<PathBuf>("work-dir").cloned().unwrap_or_else(std::env::temp_dir)
}

pub(in crate::cli) fn backup_options(matches: &ArgMatches) -> BackupOptions {
    let (name, matches) = matches.subcommand().expect("clap insists on a subcommand");
    let node = node_of(matches);
    let mark = || matches.get_one::<String>("name").cloned().expect("it is required");
    BackupOptions(match name {
        "now" => BackupCommand::Now { node, waits: !matches.get_flag("no-wait") },
        "mark" => BackupCommand::Mark { node, name: mark(), is_kept: matches.get_flag("keep") },
        "release" => BackupCommand::Release { node, name: mark() },
        "take-over" => BackupCommand::TakeOver { node, fences: !matches.get_flag("no-fence") },
        "unfence" => BackupCommand::Unfence { node },
        "status" => BackupCommand::Status { node },
        "list" => BackupCommand::List { storage: Storage::of(matches, Some(node)), json: matches.get_flag("json") },
        "verify" => BackupCommand::Verify {
            storage: Storage::of(matches, Some(node)),
            replays: matches.get_flag("replay"),
            work_dir: work_dir_of(matches),
        },
        _ => unreachable!("clap knows no other subcommand"),
    })
}

pub(in crate::cli) fn restore_options(matches: &ArgMatches) -> BackupOptions {
    if matches.get_flag("abort") {
        return BackupOptions(BackupCommand::Abort { node: node_of(matches) });
    }
    let point = match (matches.get_one::<UnixMs>("at"), matches.get_one::<String>("mark")) {
        (Some(time), _) => Target::At(*time),
        (_, Some(name)) => Target::Named(name.clone()),
        _ if matches.get_flag("before-flush") => Target::BeforeFlush,
        _ => Target::Latest,
    };
    let file = matches.get_one::<PathBuf>("rdb").cloned();
    BackupOptions(BackupCommand::Restore(Box::new(Restore {
        storage: Storage::of(matches, None),
        point,
        scope: Scope { chain: matches.get_one("chain").copied(), is_keys_only: matches.get_flag("keys-only") },
        selection: Selection {
            db: matches.get_one("db").copied().map(Db),
            prefix: matches.get_one::<OsString>("prefix").cloned().map(OsString::into_encoded_bytes),
        },
        ignores_keyspaces: matches.get_flag("ignore-keyspaces"),
        destination: file.map_or_else(|| Destination::Node(node_of(matches)), Destination::File),
        work_dir: work_dir_of(matches),
        replaces: matches.get_flag("replace"),
        users: match (matches.get_flag("keep-users"), matches.get_flag("restore-users")) {
            (true, _) => Users::Keep,
            (_, true) => Users::OfInstant,
            _ => Users::Newest,
        },
        keeps_settings: matches.get_flag("keep-settings"),
        shifts_expiry: matches.get_flag("shift-expiry"),
        is_dry_run: matches.get_flag("dry-run"),
    })))
}
