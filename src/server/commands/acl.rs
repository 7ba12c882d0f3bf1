//! `ACL`.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ring::rand::{SecureRandom, SystemRandom};

use super::call::{Call, DONE, Executed, late_error, late_ok};
use super::client_list::describe;
use crate::acl::{Channels, Context, Declared, Denial, Reason};
use crate::clock;
use crate::command::categories::{CATEGORIES, Category, full_name};
use crate::command::error::arity_error;
use crate::command::{CommandError, find, find_subcommand, table};
use crate::resp::Reply;
use crate::runtime;
use crate::server::Server;
use crate::server::access::error::UsersError;
use crate::server::access::users::{acl_file, default_channels, read_declared};
use crate::server::connection::clients::Client;
use crate::server::replies::{LateReply, lossy};
use crate::settings::{Setting, replace_private_file};

const LOG_DEFAULT_ENTRIES: i64 = 10;
const GENPASS_DEFAULT_BITS: i64 = 256;
const GENPASS_MAX_BITS: i64 = 4096;

const NO_FILE: CommandError = CommandError::Static(
    "ERR This Redis instance is not configured to use an ACL file. Set 'aclfile', or use CONFIG REWRITE to store the \
     users in the configuration file.",
);

pub(super) fn acl(call: &mut Call<'_>) -> Executed {
    let users = call.server.acl.users();
    match (call.subcommand().as_str(), call.args.len()) {
        ("CAT", 2) => list(call, CATEGORIES.iter().map(|category| &category.name[1..])),
        ("CAT", 3) => cat(call),
        ("DELUSER", _) => deluser(call),
        ("DRYRUN", _) => dryrun(call),
        ("GENPASS", 2 | 3) => genpass(call),
        ("GETUSER", _) => getuser(call),
        ("HELP", _) => call.help("ACL"),
        ("LIST", _) => list(call, users.all().map(|user| user.line())),
        ("LOAD", _) => load(call),
        ("LOG", 2 | 3) => log(call),
        ("SAVE", _) => save(call),
        ("SETUSER", _) => setuser(call),
        ("USERS", _) => list(call, users.all().map(|user| user.name())),
        ("WHOAMI", _) => {
            let user = Arc::clone(&call.session.user);
            call.reply().bulk(user.name());
            DONE
        }
        _ => Err(call.wrong_subcommand()),
    }
}

fn list(call: &mut Call<'_>, items: impl ExactSizeIterator<Item = impl AsRef<[u8]>>) -> Executed {
    let mut reply = call.reply();
    reply.array(items.len());
    items.for_each(|item| reply.bulk(item.as_ref()));
    DONE
}

fn fields(reply: &mut Reply<'_>, fields: &[(&str, impl AsRef<[u8]>)]) {
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_ref());
    }
}

/// Replies with the result of `work` when it completes. Prefixes an error with `ERR`.
fn later<F>(call: &Call<'_>, work: impl FnOnce(Arc<Server>, Arc<Client>) -> F) -> Executed
where
    F: Future<Output = Result<LateReply, UsersError>> + Send + 'static,
{
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let work = work(Arc::clone(&server), Arc::clone(&call.session.client));
    Ok(Some(Box::pin(async move { work.await.unwrap_or_else(|why| late_error(protocol, &format!("ERR {why}"))) })))
}

fn owned(args: &[&[u8]]) -> Vec<Vec<u8>> {
    args.iter().map(|arg| arg.to_vec()).collect()
}

/// `ACL CAT category`
fn cat(call: &mut Call<'_>) -> Executed {
    let unknown = || CommandError::Text(format!("ERR Unknown category '{:.128}'", lossy(call.args[2])));
    let category = Category::find(call.args[2]).ok_or_else(unknown)?;
    let mut names = Vec::new();
    for spec in table::all() {
        let forms = std::iter::once(None).chain(spec.subcommands.iter().map(Some));
        names.extend(forms.filter(|&form| category.contains(spec, form)).map(|form| full_name(spec, form)));
    }
    list(call, names.iter())
}

/// `ACL SETUSER username [rule …]`
fn setuser(call: &Call<'_>) -> Executed {
    let (name, rules) = (call.args[2].to_vec(), owned(&call.args[3..]));
    later(call, |server, client| async move {
        let channels = default_channels(&server.settings);
        let changing = server.change_users(&client, ["ACL", "SETUSER"], |users| {
            Ok(users.set(&name, rules.iter().map(Vec::as_slice), channels)?)
        });
        changing.await.map(|()| late_ok())
    })
}

/// `ACL DELUSER username …`
fn deluser(call: &Call<'_>) -> Executed {
    let (names, protocol) = (owned(&call.args[2..]), call.session.protocol);
    later(call, |server, client| async move {
        let count = server.change_users(&client, ["ACL", "DELUSER"], |users| Ok(users.delete(&names)?)).await?;
        let mut bytes = Vec::new();
        Reply::new(&mut bytes, protocol).integer(count as i64);
        Ok(bytes.into())
    })
}

fn load(call: &Call<'_>) -> Executed {
    acl_file(&call.server.settings).ok_or(NO_FILE)?;
    later(call, |server, client| async move {
        let settings = Arc::clone(&server.settings);
        let read = runtime::run_blocking(move || read_declared(&settings)).await;
        let read = read?.map_err(|why| UsersError::NotReloaded(why.into()))?;
        let _turn = server.acl.changing.lock().await;
        let changing = server.edit_users(&client, ["ACL", "LOAD"], |users| {
            *users = read.loaded_over(users)?;
            Ok(())
        });
        let loaded = changing.await.and_then(|()| server.note_declared(|declared| declared.copy_lines(&read)));
        client.end_changing_users();
        loaded.map(|()| late_ok())
    })
}

fn save(call: &Call<'_>) -> Executed {
    let path = acl_file(&call.server.settings).ok_or(NO_FILE)?;
    later(call, |server, _| async move {
        let _turn = server.acl.changing.lock().await;
        let text = server.acl.users().text();
        let saved = Declared::parse(&text, Channels::None, "")?;
        // Not awaited, so that the client's disconnect cannot come between the two files.
        runtime::block_in_place(|| replace_private_file(&path, &text)).map_err(UsersError::NotSaved)?;
        server.note_declared(|declared| declared.copy_lines(&saved))?;
        Ok(late_ok())
    })
}

/// `ACL GETUSER username`
fn getuser(call: &mut Call<'_>) -> Executed {
    let user = call.server.acl.users().get(call.args[2]).cloned();
    let mut reply = call.reply();
    let Some(user) = user else {
        reply.null();
        return DONE;
    };
    let (flags, selectors) = (user.flags(), user.permissions().selectors());
    let root = selectors[0].fields();
    reply.map(3 + root.len());
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.hashes().len());
    user.hashes().iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    fields(&mut reply, &root);
    reply.bulk(b"selectors");
    reply.array(selectors.len() - 1);
    for selector in &selectors[1..] {
        let rules = selector.fields();
        reply.map(rules.len());
        fields(&mut reply, &rules);
    }
    DONE
}

/// `ACL DRYRUN username command [arg …]`, checked against the caller's selected database.
fn dryrun(call: &mut Call<'_>) -> Executed {
    let (name, request) = (call.args[2], &call.args[3..]);
    let not_found = |kind: &str, name| CommandError::Text(format!("ERR {kind} '{:.128}' not found", lossy(name)));
    let user = call.server.acl.users().get(name).cloned().ok_or_else(|| not_found("User", name))?;
    let spec = find(request[0]).ok_or_else(|| not_found("Command", request[0]))?;
    let subcommand = request.get(1).filter(|_| !spec.subcommands.is_empty());
    let subcommand = subcommand
        .map(|name| find_subcommand(spec, name).ok_or_else(|| not_found("Command", request[0])))
        .transpose()?;
    if !subcommand.map_or(spec.arity, |subcommand| subcommand.arity).accepts(request.len()) {
        return Err(arity_error(&full_name(spec, subcommand)));
    }
    match user.permissions().check(spec, call.session.db, request) {
        Ok(()) => call.reply().ok(),
        Err(denial) => call.reply().bulk(denial.explanation(name).as_bytes()),
    }
    DONE
}

/// `ACL GENPASS [bits]`
fn genpass(call: &mut Call<'_>) -> Executed {
    let bits = if call.args.len() == 3 { call.integer_at(2)? } else { GENPASS_DEFAULT_BITS };
    if !(1..=GENPASS_MAX_BITS).contains(&bits) {
        return Err(CommandError::Text(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {GENPASS_MAX_BITS}"
        )));
    }
    let mut digits = vec![0; (bits as usize).div_ceil(4)];
    SystemRandom::new()
        .fill(&mut digits)
        .map_err(|_| CommandError::Static("ERR cannot get random bytes from the operating system"))?;
    digits.iter_mut().for_each(|byte| *byte = b"0123456789abcdef"[usize::from(*byte % 16)]);
    call.reply().bulk(&digits);
    DONE
}

/// `ACL LOG [count | RESET]`
fn log(call: &mut Call<'_>) -> Executed {
    if call.is_word(2, "reset") {
        call.server.acl.log.lock().truncate(0);
        return call.ok();
    }
    let count = if call.args.len() == 3 { call.integer_at(2)? } else { LOG_DEFAULT_ENTRIES };
    let entries = call.server.acl.log.lock().newest(usize::try_from(count).unwrap_or(0));
    let integer = |reply: &mut Reply<'_>, name: &str, value| {
        reply.bulk(name.as_bytes());
        reply.integer(value);
    };
    let (now, reply) = (clock::now(), &mut call.reply());
    reply.array(entries.len());
    for entry in entries {
        reply.map(10);
        integer(reply, "count", entry.count);
        fields(reply, &[("reason", entry.denial.reason.name()), ("context", entry.context.name())]);
        fields(reply, &[("object", entry.denial.object), ("username", entry.user)]);
        reply.bulk(b"age-seconds");
        reply.double((now.0 - entry.updated.0).max(0) as f64 / 1000.0);
        fields(reply, &[("client-info", entry.client)]);
        integer(reply, "entry-id", entry.id);
        integer(reply, "timestamp-created", clock::step().on_wall_clock(entry.created).0);
        integer(reply, "timestamp-last-updated", clock::step().on_wall_clock(entry.updated).0);
    }
    DONE
}

impl Server {
    /// Adds a denial to ACL LOG, and counts it for INFO.
    pub(crate) fn log_denial(&self, client: &Client, user: &[u8], denial: &Denial, context: Context) {
        let mut described = String::new();
        describe(&mut described, client, clock::now().0, true);
        self.log_denial_of(&described, user, denial, context);
    }

    /// Like `log_denial`, with the client given as a description. For scripts and the console, which have no `Client`.
    pub(crate) fn log_denial_of(&self, described: &str, user: &[u8], denial: &Denial, context: Context) {
        let counter = match denial.reason {
            Reason::Auth => &self.stats.auth_failures,
            Reason::Command => &self.stats.denied_commands,
            Reason::Database => &self.stats.denied_databases,
            Reason::Key | Reason::SortBy | Reason::SortGet => &self.stats.denied_keys,
            Reason::Channel => &self.stats.denied_channels,
        };
        counter.fetch_add(1, Relaxed);
        let mut log = self.acl.log.lock();
        log.add(denial, context, user, described.trim_end(), clock::now());
        log.truncate(usize::try_from(self.settings.unsigned(Setting::AcllogMaxLen)).unwrap_or(usize::MAX));
    }
}
