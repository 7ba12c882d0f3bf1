//! Parses the arguments of `kvorum server` the way redis-server parses its own.
//!
//! A flag takes all words up to the next flag, and may be passed in a single argument together with them. Names are
//! case-insensitive, and the order of different flags matters. clap cannot express any of this, so it only prints the
//! help and the version.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use clap::error::ErrorKind;

use super::{Invocation, command};
use crate::settings::{Flag, Kind, Setting, Sources};

/// The cluster secret may be passed in this environment variable, because every user of the machine can read a command
/// line.
pub(super) const SECRET_VARIABLE: &str = "KVORUM_CLUSTER_SECRET";
/// The default of `requirepass`. The command-line tools log in with the same variable.
pub(super) const PASSWORD_VARIABLE: &str = "KVORUM_PASSWORD";

/// Parses the arguments after `server`.
pub(super) fn parse(args: &[OsString]) -> Result<Invocation, clap::Error> {
    let (mut sources, mut only_checks) = (Sources::default(), false);
    let mut args = args.iter().map(|arg| arg.as_bytes()).peekable();
    while let Some(arg) = args.next() {
        let mut flag = match arg {
            b"-h" | b"--help" => return Err(printed(&["server".as_ref(), OsStr::from_bytes(arg)])),
            b"-v" | b"-V" | b"--version" => return Err(printed(&["--version".as_ref()])),
            b"--" => continue,
            // Skip a word such as `redis-server`, from a container command that was written for Redis's image.
            _ if sources.flags.is_empty() && sources.file.is_none() && is_server_program(arg) => continue,
            b"-" => Flag { name: "config".to_owned(), values: vec![arg.to_vec()] },
            b"-c" => Flag { name: "config".to_owned(), values: Vec::new() },
            [b'-', b'c', b'=', file @ ..] | [b'-', b'c', file @ ..] => {
                Flag { name: "config".to_owned(), values: vec![file.to_vec()] }
            }
            [b'-', b'-', flag @ ..] => split(flag)?,
            // Do not quote the argument: it may be part of a password.
            [b'-', ..] => return Err(usage("unexpected argument; the name of a setting follows two dashes")),
            _ => {
                sources.is_positional = true;
                Flag { name: "config".to_owned(), values: vec![arg.to_vec()] }
            }
        };
        match flag.name.as_str() {
            "check" if flag.values.is_empty() => only_checks = true,
            "config" | "defaults" => {
                let path = flag.values.pop().or_else(|| args.next().map(<[u8]>::to_vec));
                let path = path.filter(|_| flag.values.is_empty());
                let path = path.ok_or_else(|| usage(&format!("--{} takes one file name", flag.name)))?;
                let file = if flag.name == "config" { &mut sources.file } else { &mut sources.defaults };
                if path == b"-" && flag.name == "config" {
                    sources.reads_standard_input = true;
                } else if file.replace(PathBuf::from(OsString::from_vec(path))).is_some() {
                    return Err(usage("more than one configuration file; use --include to add another"));
                }
            }
            _ => {
                let kind = Setting::named(&flag.name).map(|setting| setting.spec().kind);
                // Take the next argument even if it looks like a flag: a password or a path may begin with dashes.
                if flag.values.is_empty() && matches!(kind, Some(Kind::String | Kind::Special { several: false, .. })) {
                    flag.values.extend(args.next().map(<[u8]>::to_vec));
                }
                while let Some(value) = args.next_if(|next| is_value(&flag.name, next)) {
                    flag.values.push(value.to_vec());
                }
                if flag.values.is_empty() && matches!(kind, Some(Kind::Special { several: true, .. })) {
                    flag.values.push(Vec::new());
                }
                sources.flags.push(flag);
            }
        }
    }
    gather_cluster_secrets(&mut sources.flags);
    // Only the image, which has a file of defaults, takes its password from the variable. In an operator's shell, the
    // variable holds the login of the command-line tools.
    let is_servers = sources.defaults.is_some() && std::env::var_os("KVORUM_USER").is_none_or(|user| user == "default");
    let password = std::env::var_os(PASSWORD_VARIABLE).filter(|password| is_servers && !password.is_empty());
    let password = password.map(OsString::into_string).transpose();
    sources.password = password.map_err(|_| usage(&format!("{PASSWORD_VARIABLE} is not valid UTF-8")))?;
    sources.memory_limit_bytes = crate::server::monitoring::memory::container_limit();
    Ok(Invocation::Server { sources, only_checks })
}

fn is_server_program(arg: &[u8]) -> bool {
    matches!(arg.rsplit(|&byte| byte == b'/').next(), Some(b"redis-server" | b"valkey-server" | b"redis-stack-server"))
}

/// Parses `name`, `name=value` or `name value …`.
fn split(flag: &[u8]) -> Result<Flag, clap::Error> {
    match flag.iter().position(|&byte| byte == b'=' || byte.is_ascii_whitespace()) {
        Some(at) if flag[at] == b'=' => {
            let name = String::from_utf8_lossy(&flag[..at]).to_ascii_lowercase();
            Ok(Flag { name, values: vec![flag[at + 1..].to_vec()] })
        }
        _ => Flag::from_line(flag).ok_or_else(|| usage("a flag has unbalanced quotes or no name")),
    }
}

/// Returns whether an argument is a value of the preceding flag. `-cFILE` names a configuration file, except after
/// `--user` and `--bind`: ACL rules such as `-config` and optional bind addresses also begin with one dash.
fn is_value(flag: &str, arg: &[u8]) -> bool {
    match arg {
        [b'-', b'-', ..] | b"-" | b"-h" | b"-v" | b"-V" | b"-c" => false,
        [b'-', b'c', ..] => matches!(flag, "user" | "bind"),
        _ => true,
    }
}

/// Merges all `--cluster-secret` flags into one, because a rotation needs two secrets. Without any, falls back to the
/// environment variable.
fn gather_cluster_secrets(flags: &mut Vec<Flag>) {
    let name = Setting::ClusterSecret.spec().name;
    let mut values: Vec<_> = flags.extract_if(.., |flag| flag.name == name).flat_map(|flag| flag.values).collect();
    if values.is_empty() {
        values.extend(std::env::var_os(SECRET_VARIABLE).filter(|secret| !secret.is_empty()).map(OsString::into_vec));
    }
    if !values.is_empty() {
        flags.push(Flag { name: name.to_owned(), values });
    }
}

/// Returns the help or the version, which clap delivers as an error.
fn printed(args: &[&OsStr]) -> clap::Error {
    let args = [OsStr::new("kvorum")].into_iter().chain(args.iter().copied());
    command().try_get_matches_from(args).expect_err("these flags only print")
}

fn usage(message: &str) -> clap::Error {
    clap::Error::raw(ErrorKind::InvalidValue, format!("{message}\n\nFor more information, try '--help'.\n"))
}
