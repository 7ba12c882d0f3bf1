//! Commands that set up and end a connection.

use std::sync::atomic::Ordering;

use super::call::{Call, DONE, Executed};
use super::client;
use crate::acl::{Context, DEFAULT_USER, Denial, Reason};
use crate::command::error::arity_error;
use crate::command::error::{NOT_INTEGER, SYNTAX};
use crate::command::{CommandError, database};
use crate::resp::Protocol;
use crate::server::access::audit::{Entry, Event, Outcome};
use crate::server::connection::session::ReplyMode;
use crate::server::replies::lossy;
use crate::server::version::REDIS_VERSION;
use crate::types::number::parse_i64;

/// `AUTH [username] password`
pub(super) fn auth(call: &mut Call<'_>) -> Executed {
    let (user, password) = match *call.args {
        [_, password] => {
            if call.server.acl.users().default_user().is_nopass() {
                return Err(CommandError::Static(
                    "ERR AUTH <password> called without any password configured for the default user. \
                     Are you sure your configuration is correct?",
                ));
            }
            (DEFAULT_USER, password)
        }
        [_, user, password] => (user, password),
        _ => return Err(SYNTAX),
    };
    authenticate(call, user, password)?;
    call.ok()
}

fn authenticate(call: &mut Call<'_>, user: &[u8], password: &[u8]) -> Result<(), CommandError> {
    if call.server.authenticate_if(call.session, user, |user| user.has_password(password)) {
        return Ok(());
    }
    let user = call.server.acl.loggable_name(user);
    let entry = Entry::new(Event::Login, user, &call.session.client.peer, &[b"AUTH"]);
    call.server.audit.log(&entry, Outcome::Failed);
    let denial = Denial::new(Reason::Auth, b"AUTH");
    call.server.log_denial(&call.session.client, user, &denial, Context::TopLevel);
    Err(CommandError::Text(denial.error(user)))
}

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
pub(super) fn hello(call: &mut Call<'_>) -> Executed {
    let protocol = match call.args.get(1) {
        None => None,
        Some(version) => match parse_i64(version) {
            Some(2) => Some(Protocol::Resp2),
            Some(3) => Some(Protocol::Resp3),
            Some(_) => return Err(CommandError::Static("NOPROTO unsupported protocol version")),
            None => {
                return Err(CommandError::Static("ERR Protocol version is not an integer or out of range"));
            }
        },
    };
    let (mut credentials, mut name) = (None, None);
    let mut rest = call.args.get(2..).unwrap_or_default();
    loop {
        match *rest {
            [] => break,
            [option, user, password, ..] if option.eq_ignore_ascii_case(b"auth") => {
                credentials = Some((user, password));
                rest = &rest[3..];
            }
            [option, value, ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(client::checked_name(value)?);
                rest = &rest[2..];
            }
            [option, ..] => {
                return Err(CommandError::Text(format!("ERR Syntax error in HELLO option '{}'", lossy(option))));
            }
        }
    }
    if let Some((user, password)) = credentials {
        authenticate(call, user, password)?;
    }
    if !call.session.authenticated {
        return Err(CommandError::Static(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
             AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
             version at the same time",
        ));
    }
    if let Some(name) = name {
        call.session.client.set_name(name);
    }
    if let Some(protocol) = protocol {
        call.session.set_protocol(protocol);
        if call.session.reply_mode == ReplyMode::On {
            // Pushes that were encoded in the old protocol version must precede the reply.
            call.session.take_pushes(call.server, call.out);
        }
    }
    let id = client::id(call.session);
    let mode = if call.server.presents_as_cluster(call.session) { "cluster" } else { "standalone" };
    let version = if call.session.protocol == Protocol::Resp3 { 3 } else { 2 };
    let role = if call.server.cut_off_for().is_some() { "replica" } else { "master" };
    let mut reply = call.reply();
    reply.map(7);
    for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(version);
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", mode), ("role", role)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    super::misc::list_modules(&mut reply);
    DONE
}

pub(super) fn echo(call: &mut Call<'_>) -> Executed {
    let message = call.args[1];
    call.reply().bulk(message);
    DONE
}

/// `PING [message]`
pub(super) fn ping(call: &mut Call<'_>) -> Executed {
    match *call.args {
        [_] | [_, _] if call.session.is_resp2_subscriber() => {
            let message = call.args.get(1).copied().unwrap_or_default();
            let mut reply = call.reply();
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(message);
        }
        [_] => call.reply().simple("PONG"),
        [_, message] => call.reply().bulk(message),
        _ => return Err(arity_error("ping")),
    }
    DONE
}

pub(super) fn quit(call: &mut Call<'_>) -> Executed {
    call.session.closing = true;
    call.session.client.inbox.close();
    call.ok()
}

pub(super) fn monitor(call: &mut Call<'_>) -> Executed {
    call.server.update_event_scope(call.session);
    call.server.monitors.add(&call.session.client);
    if let Some(node) = call.server.whole_cluster(call.session) {
        crate::runtime::spawn(std::sync::Arc::clone(call.server).relay_remote_monitors(node));
    }
    call.server.recheck_permissions(&call.session.client, call.session.user_generation);
    call.ok()
}

pub(super) fn reset(call: &mut Call<'_>) -> Executed {
    call.session.end_pushes(call.server);
    call.server.monitors.remove(&call.session.client);
    let authenticated = !call.server.limits.password_required.load(Ordering::Relaxed);
    call.session.unwatch(call.server);
    call.session.reset(authenticated);
    call.reply().simple("RESET");
    DONE
}

pub(super) fn select(call: &mut Call<'_>) -> Executed {
    let number = parse_i64(call.args[1]).filter(|&number| i32::try_from(number).is_ok()).ok_or(NOT_INTEGER)?;
    let db = database(number, call.server.shared().databases)?;
    call.session.select(db);
    call.ok()
}
