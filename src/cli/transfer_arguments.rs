//! The command lines of `kvorum import` and `kvorum export`.

use std::path::PathBuf;

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, ArgMatches, Command};

use super::arguments::Invocation;
use crate::cli::{Credentials, ExportOptions, ImportOptions, Node};

const IMPORT_AFTER: &str = "\
Examples:
  kvorum import dump.rdb                              into 127.0.0.1:6379
  kvorum import dump.rdb --port 7001 --replace        into a cluster, through any node
  ssh other cat dump.rdb | kvorum import -            from standard input

Reads RDB files from Redis up to 8.8 and from Valkey 9. Expired keys and auxiliary module data are skipped.
Any other key that is not imported is listed with the reason.
Exit codes: 0 if every key was imported, 1 if not or if the file is only part of an append-only file, 2 on a usage error.";

const EXPORT_AFTER: &str = "\
Examples:
  kvorum export dump.rdb                              all databases of 127.0.0.1:6379
  kvorum export zero.rdb --port 7001 --db 0           one database of a cluster

Redis 7.0 and later can load the file. If a hash has expiring fields, it needs Redis 7.4 or later, and Valkey cannot load it.
Each key is read atomically, but the file is not a point-in-time snapshot. For that, use SAVE or BGSAVE.";

fn common(command: Command) -> Command {
    let file =
        Arg::new("file").value_name("FILE").required(true).value_parser(ValueParser::path_buf()).help("The RDB file");
    let host = Arg::new("host")
        .long("host")
        .value_name("HOST")
        .default_value("127.0.0.1")
        .help("Host of the server, or of any node of the cluster");
    let port = Arg::new("port")
        .long("port")
        .value_name("PORT")
        .default_value("6379")
        .value_parser(clap::value_parser!(u16).range(1..))
        .help("Client port");
    let db =
        Arg::new("db").long("db").value_name("N").value_parser(clap::value_parser!(u16)).help("Only this database");
    command.arg(file).args([host, port, db]).args(Credentials::arguments())
}

/// `kvorum import`
pub(super) fn import_command() -> Command {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    common(Command::new("import").about("Imports an RDB file into a server or a cluster").after_help(IMPORT_AFTER))
        .args([
            flag("replace", "Overwrite existing keys"),
            flag("check", "Validate the file and all its values without connecting to a server"),
        ])
}

/// `kvorum export`
pub(super) fn export_command() -> Command {
    let force = Arg::new("force").long("force").action(ArgAction::SetTrue).help("Overwrite the file if it exists");
    common(Command::new("export").about("Exports all keys of a server or a cluster to an RDB file"))
        .after_help(EXPORT_AFTER)
        .arg(force)
}

fn file(matches: &ArgMatches) -> PathBuf {
    matches.get_one::<PathBuf>("file").cloned().expect("it is required")
}

fn node(matches: &ArgMatches) -> Node {
    let host = matches.get_one::<String>("host").expect("it has a default");
    let port = matches.get_one::<u16>("port").expect("it has a default");
    let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    Node { address, credentials: Credentials::of(matches) }
}

/// What an `import` asks for.
pub(super) fn import_invocation(matches: &ArgMatches) -> Invocation {
    Invocation::Import(ImportOptions {
        file: file(matches),
        node: node(matches),
        db: matches.get_one::<u16>("db").copied(),
        replace: matches.get_flag("replace"),
        check: matches.get_flag("check"),
    })
}

/// What an `export` asks for.
pub(super) fn export_invocation(matches: &ArgMatches) -> Invocation {
    Invocation::Export(ExportOptions {
        file: file(matches),
        node: node(matches),
        db: matches.get_one::<u16>("db").copied(),
        force: matches.get_flag("force"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_and_options() {
        let parse = |line: &str| Invocation::parse(line.split(' ').collect::<Vec<_>>()).expect("parses");
        let Invocation::Import(options) = parse("kvorum import dump.rdb --host ::1 --port 7000 --db 3 --replace")
        else {
            panic!("an import");
        };
        assert_eq!((options.node.address.as_str(), options.db, options.replace), ("[::1]:7000", Some(3), true));
        let Invocation::Export(options) = parse("kvorum export out.rdb") else { panic!("an export") };
        assert_eq!((options.node.address.as_str(), options.db, options.force), ("127.0.0.1:6379", None, false));
        assert!(Invocation::parse(["kvorum", "import"]).is_err(), "no file");
    }
}
