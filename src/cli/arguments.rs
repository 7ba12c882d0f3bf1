//! The top-level command line, and `kvorum server`, whose flags are the settings.
//!
//! The subcommands and the help are declared here. The flags of `server` are generated from the settings table, and
//! parsed by `server.rs`.

mod server;

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command};

use super::backup::{backup_command, backup_options, restore_command, restore_options};
use super::cluster_arguments::{cluster_command, cluster_options};
use super::container;
use super::reference::{self, Reference};
use super::transfer_arguments::{export_command, export_options, import_command, import_options};
use crate::cli::{BackupOptions, ClusterOptions, ExportOptions, ImportOptions};
use crate::server::process::banner::version;
use crate::server::process::control::Request;

use crate::server::persistence::repair::{RepairOptions, repair_command};
use crate::settings::{Group, LoadError, SETTINGS, Setting, SettingSpec, Settings, Sources, When};

const ABOUT: &str = "A Redis-protocol distributed store that loses no acknowledged write";

const AFTER: &str = "\
Getting started:
  kvorum server                          serve on 127.0.0.1:6379, data in ./kvorum-data
  redis-cli set greeting hello           connect with any Redis client
  kvorum server --help                   list all settings
  kvorum cluster --help                  create and manage a cluster
  kvorum backup --help                   back up, and restore to a point in time
  kvorum import dump.rdb                 load an RDB file from Redis

Exit codes: 0 after a clean shutdown, 1 on an error, 2 on a usage error.";

const SERVER_LONG: &str = "\
Runs the server until SIGINT or SIGTERM.

Every setting is both a flag and a line in the configuration file, which has Redis's format or is TOML. Flags override \
the file, and the file overrides the defaults. A file in Redis's format has Redis's defaults for dir, bind, appendonly and \
save. Redis's directives --include, --user and --rename-command are flags too. \
CONFIG GET reads the settings of a running server; \
CONFIG SET changes them, except those marked 'requires restart'; CONFIG REWRITE writes them to the file.";

const SERVER_AFTER: &str = "\
Examples:
  kvorum server --port 7000 --dir /var/lib/kvorum --appendfsync always
  kvorum server /etc/redis/redis.conf --check
  kvorum server --config kvorum.toml --maxmemory=4gb
  kvorum server --appendonly no --save \"\"     a cache without persistence

Keyspaces can only be defined in a TOML file:
  [[keyspace]]
  name = \"archive\"        # unique
  database = 0             # default 0
  prefix = \"archive:\"     # default \"\": all keys of the database; the longest prefix wins
  engine = \"lsm\"          # hash, lsm or btree";

/// A parsed command line.
#[derive(Debug)]
pub enum Invocation {
    Server {
        sources: Sources,
        /// `--check`: validate the configuration without starting the server.
        only_checks: bool,
    },
    Cluster(ClusterOptions),
    /// `kvorum backup` and `kvorum restore`.
    Backup(BackupOptions),
    Import(ImportOptions),
    Export(ExportOptions),
    Repair(RepairOptions),
    /// `kvorum health` and `kvorum prepare-stop`.
    Container(Request),
    /// `kvorum completions` and `kvorum man`.
    Reference(Reference),
}

impl Invocation {
    /// Parses a command line, including the program name. clap also returns an error for `--help` and `--version`; use
    /// [`clap::Error::exit_code`] to tell them apart.
    pub fn parse(args: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> Result<Self, clap::Error> {
        let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
        if args.get(1).is_some_and(|name| name == "server") {
            return server::parse(&args[2..]);
        }
        let matches = command().try_get_matches_from(args)?;
        match matches.subcommand() {
            Some(("cluster", cluster)) => Ok(Self::Cluster(cluster_options(cluster))),
            Some(("backup", backup)) => Ok(Self::Backup(backup_options(backup))),
            Some(("restore", restore)) => Ok(Self::Backup(restore_options(restore))),
            Some(("import", import)) => import_options(import).map(Self::Import),
            Some(("export", export)) => export_options(export).map(Self::Export),
            Some(("repair", repair)) => Ok(Self::Repair(RepairOptions::from(repair))),
            Some(("health", _)) => Ok(Self::Container(Request::Health)),
            Some(("prepare-stop", stop)) => Ok(Self::Container(container::stop_request(stop))),
            Some(("completions", shell)) => Ok(Self::Reference(Reference::completions(shell))),
            Some(("man", man)) => Ok(Self::Reference(Reference::man_pages(man))),
            _ => unreachable!("clap insists on a subcommand, and `server` can only be the first argument"),
        }
    }

    /// Reads the configuration file and validates all settings.
    pub fn settings(&self) -> Result<Settings, LoadError> {
        match self {
            Self::Server { sources, .. } => Settings::read(sources),
            _ => Settings::load(None, &[]),
        }
    }
}

/// Returns the clap definition of the whole command line.
pub fn command() -> Command {
    Command::new("kvorum")
        .version(version())
        .about(ABOUT)
        .after_help(AFTER)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .subcommand(server_command())
        .subcommand(cluster_command())
        .subcommand(backup_command())
        .subcommand(restore_command())
        .subcommand(import_command())
        .subcommand(export_command())
        .subcommand(repair_command())
        .subcommands(container::commands())
        .subcommands(reference::commands())
}

fn server_command() -> Command {
    let config =
        Arg::new("config").long("config").short('c').value_name("FILE").help("Configuration file; the same as FILE");
    let file = Arg::new("file")
        .value_name("FILE")
        .help("Configuration file, in Redis's format or TOML; - reads standard input");
    let check = Arg::new("check").long("check").action(ArgAction::SetTrue).help("Validate the configuration and exit");
    let defaults = Arg::new("defaults")
        .long("defaults")
        .value_name("FILE")
        .hide_short_help(true)
        .help("TOML file with defaults that --config overrides, for container images and packages");
    Command::new("server")
        .about("Runs the server; -h lists its main settings, --help all of them")
        .long_about(SERVER_LONG)
        .after_long_help(SERVER_AFTER)
        .args([file, config, defaults, check])
        .args(SETTINGS.iter().map(flag))
}

fn flag(spec: &'static SettingSpec) -> Arg {
    let arg = Arg::new(spec.name)
        .long(spec.name)
        .aliases(spec.aliases.iter().copied())
        .value_name(spec.value_name())
        .action(ArgAction::Append)
        .help_heading(if spec.compat { "Accepted for Redis compatibility (no effect)" } else { spec.group.heading() })
        .hide(spec.hidden)
        .hide_short_help(spec.compat || spec.group == Group::Encodings)
        .help(first_sentence(spec.doc))
        .long_help(long_help(spec));
    match spec.setting {
        Setting::Requirepass => arg.env(server::PASSWORD_VARIABLE).hide_env_values(true),
        Setting::ClusterSecret => arg.env(server::SECRET_VARIABLE).hide_env_values(true),
        _ => arg,
    }
}

fn first_sentence(doc: &'static str) -> &'static str {
    doc.split_once(". ").map_or(doc, |(first, _)| first).trim_end_matches('.')
}

fn long_help(spec: &SettingSpec) -> String {
    let default = if spec.default.is_empty() { "empty" } else { spec.default };
    let when = match spec.when {
        When::StartOnly => "; requires restart",
        When::Runtime => "",
    };
    format!("{}\n[{}; default: {default}{when}]", spec.doc, spec.allowed())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::cli::{EXIT_OK, EXIT_USAGE};

    fn settings(args: &str) -> Settings {
        parse(args).settings().unwrap_or_else(|error| panic!("{args}: {error}"))
    }

    fn parse(args: &str) -> Invocation {
        let words = shell_words(args);
        Invocation::parse(&words).unwrap_or_else(|error| panic!("{args}: {error}"))
    }

    fn shell_words(args: &str) -> Vec<String> {
        ["kvorum", "server"].into_iter().chain(args.split(' ')).map(|word| word.replace("''", "")).collect()
    }

    #[test]
    fn the_frame_is_sound() {
        command().debug_assert();
    }

    #[test]
    fn values_in_all_forms() {
        let settings = settings("--port 7000 --appendonly no --maxmemory=1mb --hash-max-ziplist-entries 3 --port 7001");
        assert_eq!(settings.int(Setting::Port), 7001);
        assert!(!settings.bool(Setting::Appendonly));
        assert_eq!(settings.int(Setting::Maxmemory), 1 << 20);
        assert_eq!(settings.int(Setting::HashMaxListpackEntries), 3);
        assert_eq!(settings.int(Setting::Hz), 10);
    }

    #[test]
    fn values_that_look_like_flags() {
        let settings = settings("--slowlog-log-slower-than -1 --list-max-listpack-size -2 --requirepass --secret");
        assert_eq!(settings.int(Setting::SlowlogLogSlowerThan), -1);
        assert_eq!(settings.int(Setting::ListMaxListpackSize), -2);
        assert_eq!(&*settings.string(Setting::Requirepass), "--secret");
    }

    #[test]
    fn lists_of_words_and_names_with_spaces() {
        let words = ["kvorum", "server", "--bind", "127.0.0.1", "::1", "--dir", "/tmp/my data", "--logfile", ""];
        let settings = Invocation::parse(words).expect("parses").settings().expect("valid");
        assert_eq!(settings.bind_addresses().len(), 2);
        assert_eq!(settings.dir(), PathBuf::from("/tmp/my data"));
    }

    #[test]
    fn save_as_redis_takes_it() {
        for (args, expected) in [
            ("--save ''", ""),
            ("--save --loglevel verbose", ""),
            ("--loglevel verbose --save", ""),
            ("--save 900 1 --loglevel verbose", "900 1"),
            ("--save 900 1 --save 60 10", "900 1 60 10"),
            ("--save 60 --save 1", "60 1"),
            ("--save 900 1 --save '' --SAVE 60 10", "60 10"),
        ] {
            assert_eq!(&*settings(args).string(Setting::Save), expected, "{args}");
        }
    }

    #[test]
    fn wrong_flags_are_usage_errors() {
        let error = parse("--prot 1").settings().expect_err("no such flag");
        assert!(error.is_usage() && error.to_string().contains("'port'"), "{error}");
        let error = parse("--port 70000").settings().expect_err("too large");
        assert!(error.is_usage());
        assert_eq!(error.to_string(), "command line: port cannot be '70000': expected an integer from 0 to 65535");
    }

    #[test]
    fn help_lists_every_visible_setting() {
        let help = server_command().render_long_help().to_string();
        for spec in SETTINGS {
            assert_eq!(help.contains(&format!("--{} ", spec.name)), !spec.hidden, "{}", spec.name);
        }
        let short = server_command().render_help().to_string();
        assert!(short.contains("--port ") && !short.contains("--rdb-del-sync-files "));
    }

    #[test]
    fn version_and_help_are_not_errors() {
        for flag in ["--version", "--help"] {
            let error = Invocation::parse(["kvorum", flag]).expect_err("printed, not run");
            assert_eq!(error.exit_code(), i32::from(EXIT_OK));
        }
        assert_eq!(Invocation::parse(["kvorum"]).expect_err("nothing to do").exit_code(), i32::from(EXIT_USAGE));
    }
}
