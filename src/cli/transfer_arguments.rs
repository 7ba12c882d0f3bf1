//! The command lines of `kvorum import` and `kvorum export`.

use std::path::PathBuf;

use clap::builder::ValueParser;
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::cli::import::url;
use crate::cli::{Credentials, ExportOptions, ImportOptions, Node};
use crate::storage::rdb::Dialect;

const IMPORT_AFTER: &str = "\
Examples:
  kvorum import dump.rdb                              into 127.0.0.1:6379
  kvorum import dump.rdb --node db1:7001 --replace    into a cluster, through any node
  kvorum import /var/lib/redis/appendonlydir          append-only files
  redis-cli -h other --rdb - | kvorum import -        from standard input
  kvorum import rediss://cache.example.com:6380       from a running Redis, Redis Cluster, Valkey or kvorum

With a URL, redis[s]://[USER:PASSWORD@]HOST[:PORT][/DB], it copies with SCAN and DUMP, and then compares both sides.
Stop all writers first: later changes are not copied.

Reads RDB and append-only files from Redis up to 8.8 and from Valkey 9. Of a directory, it reads the append-only files or the RDB
file; if it has both, name one. Append-only files are replayed in memory first.
Expired keys are skipped. Any other key, command, library or search index that the target lacks afterwards is listed.
Exit codes: 0 if the target has everything, 1 if not, 2 on a usage error.";

const EXPORT_AFTER: &str = "\
Examples:
  kvorum export dump.rdb                              all databases of 127.0.0.1:6379
  kvorum export zero.rdb --node db1:7001 --db 0       one database of a cluster
  kvorum export - --format valkey | gzip > dump.gz    to standard output, for Valkey
  kvorum export --redis-dir /var/lib/redis --force    for the next start of a stopped Redis

The file gets the oldest RDB version that holds its values; the command says so if Redis 7.0 or Valkey cannot load it.
Redis and Valkey store expiring hash fields differently, so such data needs the right --format.
The active times of stream consumers are kept only in the formats redis-7.2, valkey and kvorum.
Only the format kvorum holds search indexes and all Bloom filters. If the file would lack data, the command lists it,
writes nothing, and exits with 1.
The file is a point-in-time snapshot. The user needs +sync, +replconf and read access to all keys.";

const FORMATS: [(&str, Dialect); 4] = [
    ("redis", Dialect::Redis70),
    ("redis-7.2", Dialect::Redis),
    ("valkey", Dialect::Valkey),
    ("kvorum", Dialect::Redis),
];

fn common(command: Command, file_help: &'static str) -> Command {
    let file = Arg::new("file").value_name("FILE").required(true).value_parser(ValueParser::path_buf()).help(file_help);
    let node = Arg::new("node")
        .long("node")
        .value_name("HOST:PORT")
        .env("KVORUM_NODE")
        .help("The server, or any node of the cluster; --host and --port override the variable");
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
    let loss = Arg::new("accept-data-loss")
        .long("accept-data-loss")
        .action(ArgAction::SetTrue)
        .help("Succeed without the data that cannot be transferred, which is listed");
    command.arg(file).args([node, host, port, db, loss]).args(Credentials::arguments())
}

pub(super) fn import_command() -> Command {
    let flag = |name: &'static str, help: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue).help(help);
    let source = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    let rename = Arg::new("rename-command")
        .long("rename-command")
        .num_args(2)
        .value_names(["NAME", "NEW"])
        .action(ArgAction::Append)
        .help("A rename-command line of the Redis server that wrote the append-only files; repeatable");
    let command = Command::new("import")
        .about("Imports an RDB file, append-only files or a running server's keys into a server or a cluster");
    common(
        command.after_help(IMPORT_AFTER),
        "An RDB file, an append-only file, a manifest, a directory, a redis:// or rediss:// URL, or - for standard input",
    )
    .args([
        flag("replace", "Overwrite existing keys, libraries and search indexes"),
        flag("check", "Validate the source and all its values without connecting to the target"),
        rename,
        source("source-password", "PASSWORD", "Password of the source, if the URL has none")
            .env("KVORUM_SOURCE_PASSWORD")
            .hide_env_values(true),
        source("source-cacert", "FILE", "CA certificate to verify the source with, instead of the system's CAs"),
        source("source-cert", "FILE", "Client certificate for the source").requires("source-key"),
        source("source-key", "FILE", "Private key of that certificate").requires("source-cert"),
        source("source-sni", "NAME", "Name in the source's certificates, if not its host"),
        flag("source-any-name", "Accept any certificate from --source-cacert, also one without the source's name")
            .requires("source-cacert"),
    ])
}

pub(super) fn export_command() -> Command {
    let force = Arg::new("force")
        .long("force")
        .action(ArgAction::SetTrue)
        .help("Overwrite the file if it exists; with --redis-dir, move Redis's files aside");
    let format = Arg::new("format")
        .long("format")
        .value_name("SERVER")
        .value_parser(FORMATS.map(|(name, _)| name))
        .default_value("redis")
        .help("The server that is to load the file");
    let redis_dir = Arg::new("redis-dir")
        .long("redis-dir")
        .value_name("DIR")
        .value_parser(ValueParser::path_buf())
        .conflicts_with("file")
        .help("Instead of FILE, write the RDB file and the append-only files that Redis loads from this directory");
    let command = Command::new("export").about("Exports all keys of a server or a cluster to an RDB file");
    common(command.after_help(EXPORT_AFTER), "The RDB file, or - for standard output")
        .args([force, format, redis_dir])
        .mut_arg("file", |file| file.required(false).required_unless_present("redis-dir"))
}

fn file(matches: &ArgMatches) -> PathBuf {
    matches.get_one::<PathBuf>("file").cloned().expect("it is required")
}

fn node(matches: &ArgMatches) -> Result<Node, clap::Error> {
    let host = matches.get_one::<String>("host").expect("it has a default");
    let port = matches.get_one::<u16>("port").expect("it has a default");
    let is_given = |name: &str| matches.value_source(name) == Some(ValueSource::CommandLine);
    let address = match matches.get_one::<String>("node") {
        Some(node) if !is_given("host") && !is_given("port") => node.clone(),
        _ if is_given("node") => {
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, "--node cannot be used with --host or --port\n"));
        }
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    };
    Ok(Node { address, credentials: Credentials::of(matches) })
}

/// Returns the source server if the operand is a URL, and the database that the import is limited to.
fn source(matches: &ArgMatches) -> Result<(Option<Node>, Option<u16>), &'static str> {
    let (operand, only) = (file(matches), matches.get_one::<u16>("db").copied());
    if !url::is_url(operand.as_os_str().as_encoded_bytes()) {
        return Ok((None, only));
    }
    let text = |name| matches.get_one::<String>(name).cloned();
    let path = |name| text(name).map(PathBuf::from);
    let given = Credentials {
        password: text("source-password"),
        authority: path("source-cacert"),
        identity: path("source-cert").zip(path("source-key")),
        server_name: text("source-sni"),
        ignores_name: matches.get_flag("source-any-name"),
        ..Credentials::default()
    };
    let (node, db, ignored) = url::parse(&operand.to_string_lossy(), given)?;
    if !ignored.is_empty() {
        super::terminal::print_error(format_args!("ignoring the client library's options {}\n", ignored.join(", ")));
    }
    match (node, db) {
        (_, Some(db)) if only.is_some_and(|only| only != db) => Err("the URL and --db name different databases"),
        (node, db) => Ok((Some(node), db.or(only))),
    }
}

pub(super) fn import_options(matches: &ArgMatches) -> Result<ImportOptions, clap::Error> {
    let names: Vec<&String> = matches.get_many::<String>("rename-command").into_iter().flatten().collect();
    let (source, db) = source(matches).map_err(|why| clap::Error::raw(ErrorKind::InvalidValue, format!("{why}\n")))?;
    Ok(ImportOptions {
        source,
        renames: names.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect(),
        file: file(matches),
        node: node(matches)?,
        db,
        replace: matches.get_flag("replace"),
        check: matches.get_flag("check"),
        accepts_loss: matches.get_flag("accept-data-loss"),
    })
}

pub(super) fn export_options(matches: &ArgMatches) -> Result<ExportOptions, clap::Error> {
    let format = matches.get_one::<String>("format").expect("it has a default");
    let (_, dialect) = FORMATS.into_iter().find(|(name, _)| name == format).expect("the parser takes only these");
    Ok(ExportOptions {
        dialect,
        is_for_kvorum: format == "kvorum",
        is_redis_dir: matches.contains_id("redis-dir"),
        file: matches.get_one::<PathBuf>("redis-dir").cloned().unwrap_or_else(|| file(matches)),
        node: node(matches)?,
        db: matches.get_one::<u16>("db").copied(),
        force: matches.get_flag("force"),
        accepts_loss: matches.get_flag("accept-data-loss"),
    })
}

#[cfg(test)]
mod tests {
    use crate::cli::arguments::Invocation;

    #[test]
    fn defaults_and_options() {
        let parse = |line: &str| Invocation::parse(line.split(' ').collect::<Vec<_>>()).expect("parses");
        let Invocation::Import(options) = parse("kvorum import dump.rdb --host ::1 --port 7000 --db 3 --replace")
        else {
            panic!("an import");
        };
        assert_eq!((options.node.address.as_str(), options.db, options.replace), ("[::1]:7000", Some(3), true));
        let Invocation::Export(options) = parse("kvorum export out.rdb") else { panic!("an export") };
        let default = std::env::var("KVORUM_NODE").unwrap_or_else(|_| "127.0.0.1:6379".to_owned());
        assert_eq!((options.node.address, options.db, options.force), (default, None, false));
        for flag in ["--port=2", "--host=b"] {
            assert!(Invocation::parse(["kvorum", "import", "dump.rdb", "--node=a:1", flag]).is_err(), "two addresses");
        }
        assert!(Invocation::parse(["kvorum", "import"]).is_err(), "no file");
    }
}
