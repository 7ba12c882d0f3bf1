//! SCRIPT and FUNCTION.

use std::sync::Arc;

use super::call::{Call, DONE, Executed, late_error, late_ok};
use crate::command::error::SYNTAX;
use crate::command::{CommandError, find};
use crate::resp::Reply;
use crate::runtime::block_in_place;
use crate::script::{Libraries, Library};
use crate::server::Server;
use crate::server::replies::{LateReply, busy_error, lossy};
use crate::server::scripts::{check_library_bytes, load_timer};
use crate::stats::scripts::Kill;
use crate::storage::rdb::functions;
use crate::types::glob;

pub(super) fn script(call: &mut Call<'_>) -> Executed {
    let (server, protocol, args) = (Arc::clone(call.server), call.session.protocol, call.args);
    match call.subcommand().as_str() {
        "DEBUG" if call.is_word(2, "no") => call.ok(),
        "DEBUG" => Err(CommandError::Static("ERR SCRIPT DEBUG is not supported, because scripts run on all replicas")),
        "EXISTS" => {
            let mut reply = call.reply();
            reply.array(args.len() - 2);
            args[2..].iter().for_each(|name| reply.integer(server.script_named(name).is_some().into()));
            DONE
        }
        "FLUSH" if is_mode(&args[2..]) => Ok(Some(Box::pin(async move {
            server.flush_scripts().await.map_or_else(|error| late_error(protocol, &error.to_string()), |()| late_ok())
        }))),
        "FLUSH" => Err(CommandError::Static("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
        "KILL" => kill(call, false),
        "LOAD" => {
            let script = server.script_with_text(args[2], true)?;
            Ok(Some(Box::pin(async move {
                // A failure to replicate the script is not an error for the client, because the script is loaded on
                // this node. Other nodes fetch it or reply NOSCRIPT.
                if server.cluster.is_some()
                    && let Err(error) = server.share_script(&script).await
                {
                    tracing::warn!(%error, script = script.name, "could not replicate a script; it may be loaded on this node only");
                }
                late_bulk(&script.name)
            })))
        }
        _ => call.help("SCRIPT"),
    }
}

pub(super) fn function(call: &mut Call<'_>) -> Executed {
    match (call.subcommand().as_str(), call.args.len()) {
        ("DUMP", _) => read_libraries(call, |libraries, reply| {
            reply.bulk(&functions::dump(libraries.iter().map(|library| &*library.source.text)))
        }),
        ("HELP", _) => call.help("FUNCTION"),
        ("KILL", _) => kill(call, true),
        ("LIST", _) => list(call),
        ("STATS", _) => stats(call),
        ("DELETE" | "FLUSH", ..=3) => change(call, b"DEL"),
        ("LOAD", _) | ("RESTORE", ..=4) => change(call, b"SET"),
        _ => Err(call.wrong_subcommand()),
    }
}

/// Returns whether the arguments are a valid flush mode: none, `SYNC` or `ASYNC`.
pub(in crate::server) fn is_mode(args: &[&[u8]]) -> bool {
    args.len() <= 1 && args.iter().all(|mode| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async"))
}

fn late_bulk(text: &str) -> LateReply {
    format!("${}\r\n{text}\r\n", text.len()).into_bytes().into()
}

/// Replies from the libraries. If the read policy asks for it, the node first learns of all acknowledged changes.
fn read_libraries(call: &mut Call<'_>, write: impl FnOnce(&Libraries, &mut Reply<'_>) + Send + 'static) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    if server.cluster.is_none() || !server.policy_for(call.session, call.session.db, []).asks_majority() {
        write(&server.known_scripts().libraries, &mut call.reply());
        return DONE;
    }
    Ok(Some(Box::pin(async move {
        if let Err(error) = server.catch_up_with_metadata().await {
            return late_error(protocol, &format!("CLUSTERDOWN cannot read the functions: {error}"));
        }
        let mut out = Vec::new();
        write(&server.known_scripts().libraries, &mut Reply::new(&mut out, protocol));
        out.into()
    })))
}

/// Changes the libraries. The change is paused or rejected whenever the write command `like` would be.
fn change(call: &mut Call<'_>, like: &[u8]) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let like = find(like).expect("it is in the table");
    server.refusal_without_keys(like, None).map_or(Ok(()), Err)?;
    let change = LibraryChange::parse(&server, call.args)?;
    // A cluster client sends the change to every primary. The first request applies it everywhere, so the repeats must
    // succeed as no-ops.
    let is_repeated = call.session.kind.is_member();
    Ok(Some(Box::pin(async move {
        while server.pause_concerns(like) {
            server.wait_unpaused().await;
        }
        let edit = |all: &mut Libraries| {
            if is_repeated && change.is_already_applied(all) { Ok(()) } else { change.apply(all) }
        };
        match (server.change_libraries(|all| change.select(all), edit).await, &change) {
            (Ok(()), LibraryChange::Load { library, .. }) => late_bulk(&library.name),
            (Ok(()), _) => late_ok(),
            (Err(error), _) => late_error(protocol, &error.to_string()),
        }
    })))
}

pub(in crate::server) enum LibraryChange {
    Load { library: Arc<Library>, replaces: bool },
    Restore { libraries: Vec<Arc<Library>>, replaces: bool, flushes: bool },
    Delete(String),
}

impl LibraryChange {
    /// Parses a request, and compiles its libraries.
    pub(in crate::server) fn parse(server: &Server, args: &[&[u8]]) -> Result<Self, CommandError> {
        let (is_late, mut bytes) = (load_timer(), 0);
        let mut load = |text: &[u8]| {
            let same = server.known_scripts().libraries.iter().find(|library| *library.source.text == *text).cloned();
            let library = same.map_or_else(|| block_in_place(|| Library::load(text, &is_late)), Ok);
            let library = library.map_err(CommandError::Text)?;
            bytes += library.bytes();
            check_library_bytes(bytes).map(|()| library)
        };
        let is = |arg: &[u8], word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        match args {
            [_, name, library] if is(name, "delete") => Ok(Self::Delete(lossy(library).into_owned())),
            [_, name, mode @ ..] if is(name, "flush") && is_mode(mode) => {
                Ok(Self::Restore { libraries: Vec::new(), replaces: false, flushes: true })
            }
            [_, name, ..] if is(name, "flush") => {
                Err(CommandError::Static("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"))
            }
            [_, name, options @ .., text] if is(name, "load") => match options.iter().find(|it| !is(it, "replace")) {
                Some(option) => Err(CommandError::Text(format!("ERR Unknown option given: {}", lossy(option)))),
                None => Ok(Self::Load { library: load(text)?, replaces: !options.is_empty() }),
            },
            [_, name, payload, policy @ ..] if is(name, "restore") => {
                let policy = policy.first().copied().unwrap_or(b"append");
                let (replaces, flushes) = (is(policy, "replace"), is(policy, "flush"));
                if !replaces && !flushes && !is(policy, "append") {
                    return Err(CommandError::Static(
                        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ));
                }
                let texts =
                    functions::restore(payload).map_err(|error| CommandError::Text(format!("ERR DUMP {error}")))?;
                let libraries = texts.iter().map(|text| load(text)).collect::<Result<_, _>>()?;
                Ok(Self::Restore { libraries, replaces, flushes })
            }
            _ => Err(SYNTAX),
        }
    }

    /// Returns the libraries that this change may replace or conflict with.
    pub(in crate::server) fn select(&self, all: &Libraries) -> Libraries {
        match self {
            Self::Delete(name) => all.concerning(name, &[]),
            Self::Load { library, .. } => all.concerning(&library.name, &library.functions),
            Self::Restore { .. } => all.clone(),
        }
    }

    fn is_already_applied(&self, all: &Libraries) -> bool {
        let is_there = |new: &Arc<Library>| all.get(&new.name).is_some_and(|old| old.source.id == new.source.id);
        match self {
            Self::Delete(name) => all.get(name).is_none(),
            Self::Load { library, .. } => is_there(library),
            Self::Restore { libraries, flushes, .. } => !flushes && libraries.iter().all(is_there),
        }
    }

    pub(in crate::server) fn apply(&self, all: &mut Libraries) -> Result<(), CommandError> {
        match self {
            Self::Delete(name) if all.remove(name) => Ok(()),
            Self::Delete(_) => Err(CommandError::Static("ERR Library not found")),
            Self::Load { library, replaces } => {
                if *replaces {
                    all.remove(&library.name);
                }
                all.add(library).map_err(CommandError::Text)
            }
            Self::Restore { libraries, replaces, flushes } => {
                if *flushes {
                    *all = Libraries::default();
                }
                if let Some(taken) = libraries.iter().find(|library| all.remove(&library.name) && !replaces) {
                    return Err(CommandError::Text(format!("ERR Library {} already exists", taken.name)));
                }
                libraries.iter().try_for_each(|library| all.add(library)).map_err(CommandError::Text)
            }
        }
    }
}

fn kill(call: &mut Call<'_>, is_function: bool) -> Executed {
    let conclude = move |outcome| match outcome {
        Kill::NotBusy => Err(CommandError::Static("NOTBUSY No scripts in execution right now.")),
        Kill::Unkillable => Err(CommandError::Static(
            "UNKILLABLE the script may write and is already in the Raft log; it runs until it finishes or reaches \
             script-max-steps",
        )),
        Kill::OtherKind => Err(busy_error(!is_function)),
        Kill::Done => Ok(()),
    };
    let here = call.server.counters.scripts.kill(is_function);
    let Some(node) = call.server.cluster.clone().filter(|_| here != Kill::Done) else {
        conclude(here)?;
        return call.ok();
    };
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        let concluded = conclude(here.max(node.kill_script_elsewhere(is_function).await));
        concluded.map_or_else(|error| late_error(protocol, &error.to_string()), |()| late_ok())
    })))
}

/// `FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]`
fn list(call: &mut Call<'_>) -> Executed {
    let (mut pattern, mut with_code, mut args) = (None, false, call.args[2..].iter());
    while let Some(arg) = args.next() {
        if !with_code && arg.eq_ignore_ascii_case(b"withcode") {
            with_code = true;
        } else if pattern.is_none() && arg.eq_ignore_ascii_case(b"libraryname") {
            pattern = Some(*args.next().ok_or(CommandError::Static("ERR library name argument was not given"))?);
        } else {
            return Err(CommandError::Text(format!("ERR Unknown argument {}", lossy(arg))));
        }
    }
    let pattern = pattern.unwrap_or(b"*").to_vec();
    read_libraries(call, move |libraries, reply| write_list(libraries, &pattern, with_code, reply))
}

fn write_list(libraries: &Libraries, pattern: &[u8], with_code: bool, reply: &mut Reply<'_>) {
    let pattern = glob::Pattern::new(pattern, true);
    let libraries: Vec<_> = libraries.iter().filter(|library| pattern.matches(library.name.as_bytes())).collect();
    reply.array(libraries.len());
    for library in libraries {
        reply.map(3 + usize::from(with_code));
        bulks(reply, &["library_name", &library.name, "engine", "LUA", "functions"]);
        reply.array(library.functions.len());
        for function in &library.functions {
            reply.map(3);
            bulks(reply, &["name", &function.name, "description"]);
            match &function.description {
                Some(description) => reply.bulk(description),
                None => reply.null(),
            }
            reply.bulk(b"flags");
            reply.set(function.flags.names().count());
            function.flags.names().for_each(|name| reply.simple(name));
        }
        if with_code {
            reply.bulk(b"library_code");
            reply.bulk(&library.source.text);
        }
    }
}

fn bulks(reply: &mut Reply<'_>, texts: &[&str]) {
    texts.iter().for_each(|text| reply.bulk(text.as_bytes()));
}

fn stats(call: &mut Call<'_>) -> Executed {
    let running = call.server.counters.scripts.long().into_iter().find(|script| script.is_function);
    let known = call.server.known_scripts();
    let reply = &mut call.reply();
    reply.map(2);
    reply.bulk(b"running_script");
    if let Some(script) = running {
        reply.map(3);
        bulks(reply, &["name", &lossy(&script.request[1]), "command"]);
        reply.array(script.request.len());
        script.request.iter().for_each(|arg| reply.bulk(arg));
        reply.bulk(b"duration_ms");
        reply.integer(script.begun.elapsed().as_millis() as i64);
    } else {
        reply.null();
    }
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.integer(known.libraries.iter().len() as i64);
    reply.bulk(b"functions_count");
    reply.integer(known.libraries.function_count() as i64);
    DONE
}
