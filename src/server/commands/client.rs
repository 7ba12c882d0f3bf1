//! `CLIENT`: connection attributes, pausing and unblocking.

pub(super) mod filter;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::all_nodes::everywhere;
use super::call::{Call, DONE, Executed, late_error, late_ok};
use super::{client_kill, client_list, client_tracking, cluster};
use crate::clock;
use crate::cluster::node::ClusterNode;
use crate::cluster::node::pause::ClientPause;
use crate::cluster::node::subscriber::Subscriber;
use crate::cluster::relay::pauses::{is_cluster_paused, pause_cluster};
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::limits::CLIENT_LABEL_MAX_BYTES;
use crate::server::connection::session::{ReplyMode, Session};
use crate::server::replies::lossy;
use crate::types::number::parse_i64;

pub(super) fn client(call: &mut Call<'_>) -> Executed {
    match call.subcommand().as_str() {
        "CACHING" => client_tracking::caching(call),
        "CAPA" => capa(call),
        "GETNAME" => getname(call),
        "GETREDIR" => client_tracking::getredir(call),
        "HELP" => call.help("CLIENT"),
        "ID" => {
            let id = id(call.session);
            call.integer(id)
        }
        "INFO" => client_list::info(call),
        "KILL" => everywhere(call, client_kill::kill),
        "LIST" => everywhere(call, client_list::list),
        "NO-EVICT" => switch(call, |session| &session.client.no_evict),
        "NO-TOUCH" => switch(call, |session| &session.client.no_touch),
        "ORDERED" => {
            call.session.is_ordered = Some(is_on(call)?);
            call.ok()
        }
        "PAUSE" => pause(call),
        "READ-POLICY" => cluster::read_policy(call),
        "REPLY" => reply(call),
        "SETINFO" => setinfo(call),
        "SETNAME" => setname(call),
        "TRACKING" => client_tracking::tracking(call),
        "TRACKINGINFO" => client_tracking::trackinginfo(call),
        "UNBLOCK" => everywhere(call, unblock),
        "UNPAUSE" => change_pause(call, None),
        _ => Err(call.wrong_subcommand()),
    }
}

pub(super) fn id(session: &Session) -> i64 {
    i64::try_from(session.client.id).unwrap_or(i64::MAX)
}

/// Returns whether the text is printable ASCII without spaces, as a field of `CLIENT LIST` must be.
fn is_plain(text: &[u8]) -> bool {
    text.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// Limits the length of a label, because it is stored for each client and copied wherever the client is described.
fn check_length(text: &[u8]) -> Result<(), CommandError> {
    if text.len() <= CLIENT_LABEL_MAX_BYTES {
        return Ok(());
    }
    Err(CommandError::Text(format!("ERR client and library names are limited to {CLIENT_LABEL_MAX_BYTES} bytes")))
}

pub(super) fn checked_name(name: &[u8]) -> Result<&str, CommandError> {
    check_length(name)?;
    std::str::from_utf8(name)
        .ok()
        .filter(|_| is_plain(name))
        .ok_or(CommandError::Static("ERR Client names cannot contain spaces, newlines or special characters."))
}

fn setname(call: &mut Call<'_>) -> Executed {
    let name = checked_name(call.args[2])?;
    call.session.client.set_name(name);
    call.ok()
}

fn getname(call: &mut Call<'_>) -> Executed {
    let name = call.session.client.labels.lock().name.clone();
    let mut reply = call.reply();
    if name.is_empty() {
        reply.null()
    } else {
        reply.bulk(name.as_bytes())
    }
    DONE
}

fn setinfo(call: &mut Call<'_>) -> Executed {
    let (attribute, value) = (call.args[2], call.args[3]);
    let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
        return Err(CommandError::Text(format!("ERR Unrecognized option '{}'", lossy(attribute))));
    }
    if !is_plain(value) {
        let attribute = lossy(attribute);
        return Err(CommandError::Text(format!(
            "ERR {attribute} cannot contain spaces, newlines or special characters."
        )));
    }
    check_length(value)?;
    let value = lossy(value).into_owned();
    let mut labels = call.session.client.labels.lock();
    if is_name {
        labels.library = value;
    } else {
        labels.library_version = value;
    }
    drop(labels);
    call.ok()
}

/// Unknown capabilities are ignored, as in Valkey.
fn capa(call: &mut Call<'_>) -> Executed {
    if call.args[2..].iter().any(|name| name.eq_ignore_ascii_case(b"redirect")) {
        call.session.client.follows_redirects.store(true, Ordering::Relaxed);
    }
    call.ok()
}

fn is_on(call: &Call<'_>) -> Result<bool, CommandError> {
    Some(call.is_word(2, "on")).filter(|&on| on || call.is_word(2, "off")).ok_or(SYNTAX)
}

fn switch(call: &mut Call<'_>, flag: impl FnOnce(&Session) -> &AtomicBool) -> Executed {
    flag(call.session).store(is_on(call)?, Ordering::Relaxed);
    call.ok()
}

fn reply(call: &mut Call<'_>) -> Executed {
    if call.is_word(2, "on") {
        call.session.reply_mode = ReplyMode::On;
        return call.ok();
    }
    if call.is_word(2, "off") {
        call.session.reply_mode = ReplyMode::Off;
    } else if call.is_word(2, "skip") {
        if call.session.reply_mode != ReplyMode::Off {
            call.session.reply_mode = ReplyMode::SkipNext;
        }
    } else {
        return Err(SYNTAX);
    }
    DONE
}

fn pause(call: &mut Call<'_>) -> Executed {
    let holds_reads = match call.args.get(3) {
        None => true,
        Some(_) if call.is_word(3, "all") => true,
        Some(_) if call.is_word(3, "write") => false,
        Some(_) => return Err(CommandError::Static("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let timeout_ms = timeout_ms(call.args[2])?;
    let until_ms = clock::now().0.saturating_add(timeout_ms);
    if timeout_ms > 0 { change_pause(call, Some(ClientPause { until_ms, holds_reads })) } else { call.ok() }
}

/// Begins or ends a pause on all nodes. Only this node is paused if the client follows redirects, or if the node has no
/// metadata yet. The reply waits for the writes in flight, for up to half of the pause, so that a copy of the data made
/// afterwards has every acknowledged write.
fn change_pause(call: &mut Call<'_>, pause: Option<ClientPause>) -> Executed {
    let server = Arc::clone(call.server) as Arc<dyn Subscriber>;
    let is_for_all = |node: &ClusterNode| {
        (!call.server.redirects(call.session) && node.state().is_some()) || (pause.is_none() && is_cluster_paused(node))
    };
    let settling = match call.server.cluster.as_ref().filter(|node| is_for_all(node)) {
        Some(node) => pause_cluster(node, &server, pause),
        None => server.apply_pause(pause),
    };
    let timeout = pause.map_or(Duration::MAX, |it| Duration::from_millis(it.until_ms.abs_diff(clock::now().0) / 2));
    let protocol = call.session.protocol;
    Ok(Some(Box::pin(async move {
        match tokio::time::timeout(timeout, settling).await {
            Ok(false) => {
                late_error(protocol, "TRYAGAIN the pause has begun, but a write is still in flight; send it again")
            }
            _ => late_ok(),
        }
    })))
}

/// Parses a timeout in milliseconds, with Redis's error texts.
pub(super) fn timeout_ms(arg: &[u8]) -> Result<i64, CommandError> {
    match parse_i64(arg) {
        None => Err(CommandError::Static("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(CommandError::Static("ERR timeout is negative")),
        Some(timeout) => Ok(timeout),
    }
}

/// `CLIENT UNBLOCK id [TIMEOUT|ERROR]`
fn unblock(call: &mut Call<'_>) -> Executed {
    if call.args.len() > 3 && !call.is_word(3, "timeout") && !call.is_word(3, "error") {
        return Err(CommandError::Static("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
    }
    let id = call.integer_at(2)?;
    let client = u64::try_from(id).ok().and_then(|id| call.server.clients.get(id));
    // Skip a wait that has already ended, even if its connection has not noticed yet.
    let waiter = client.and_then(|client| client.waiter.lock().clone()).filter(|waiter| !waiter.has_ended());
    if let Some(waiter) = &waiter {
        waiter.end(call.is_word(3, "error"));
    }
    call.integer(i64::from(waiter.is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_no_spaces() {
        assert!(checked_name(b"").is_ok());
        assert!(checked_name(b"a!~z").is_ok());
        for wrong in [b"a b".as_slice(), b"a\n", b"\xc3\xa4", b"\xff", b"\x7f"] {
            let error = checked_name(wrong).expect_err("not a name").to_string();
            assert_eq!(error, "ERR Client names cannot contain spaces, newlines or special characters.");
        }
        assert!(checked_name(&[b'a'; CLIENT_LABEL_MAX_BYTES]).is_ok());
        assert!(checked_name(&[b'a'; CLIENT_LABEL_MAX_BYTES + 1]).is_err());
    }

    #[test]
    fn timeouts_are_not_negative() {
        assert_eq!(timeout_ms(b"0").ok(), Some(0));
        assert_eq!(timeout_ms(b"-1").expect_err("negative").to_string(), "ERR timeout is negative");
        let text = "ERR timeout is not an integer or out of range";
        assert_eq!(timeout_ms(b"1.5").expect_err("no integer").to_string(), text);
    }
}
