//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and SHUTDOWN.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use super::call::{Call, DONE, Executed, late_error, late_ok};
use crate::command::CommandError;
use crate::command::error::SYNTAX;
use crate::raft::SnapshotError;
use crate::runtime;
use crate::server::persistence::save::error::{ImageError, SaveError};
use crate::server::persistence::save::state::Occasion;
use crate::server::process::ending::SaveRequirement;
use crate::server::replies::lossy;

type SaveResult = Result<(), SaveError>;

const SAVE_IN_PROGRESS: &str = "ERR Background save already in progress";

fn occasion(call: &Call<'_>) -> Occasion {
    if call.server.redirects(call.session) { Occasion::Redirected } else { Occasion::Plain }
}

pub(super) fn save(call: &mut Call<'_>) -> Executed {
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let occasion = occasion(call);
    Ok(Some(Box::pin(async move {
        match server.save(occasion).await {
            Ok(()) => late_ok(),
            Err(SaveError::Snapshot(SnapshotError::InProgress)) => late_error(protocol, SAVE_IN_PROGRESS),
            Err(error @ SaveError::Images(ImageError::Incomplete(_) | ImageError::Unavailable(..))) => {
                let rest = match server.save_incomplete().await {
                    Ok(name) => format!("the data that this node has applied was saved to {name}"),
                    Err(error) => format!("saving this node's partial data also failed: {error}"),
                };
                late_error(protocol, &format!("ERR saving failed: {error}; {rest}"))
            }
            Err(error) => late_error(protocol, &format!("ERR saving failed: {error}")),
        }
    })))
}

/// `BGSAVE [SCHEDULE]`
pub(super) fn bgsave(call: &mut Call<'_>) -> Executed {
    match call.args.len() {
        1 => {}
        2 if call.is_word(1, "schedule") => {}
        _ => return Err(SYNTAX),
    }
    in_background(call, true, "Background saving started", SAVE_IN_PROGRESS)
}

/// `BGREWRITEAOF`: takes a snapshot, which allows the log to be truncated.
pub(super) fn bgrewriteaof(call: &mut Call<'_>) -> Executed {
    in_background(
        call,
        false,
        "Background append only file rewriting started",
        "ERR Background append only file rewriting already in progress",
    )
}

/// Starts a snapshot, optionally with an RDB file. Replies after the start, so that the next INFO reports it.
fn in_background(call: &mut Call<'_>, with_file: bool, started: &'static str, in_progress: &'static str) -> Executed {
    let is_in_progress = if with_file { call.server.is_saving() } else { call.server.is_rewriting() };
    if is_in_progress {
        return Err(CommandError::Static(in_progress));
    }
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let occasion = occasion(call);
    Ok(Some(Box::pin(async move {
        let all = Arc::clone(&server);
        let mut snapshot: Pin<Box<dyn Future<Output = SaveResult> + Send>> =
            Box::pin(async move { if with_file { all.save(occasion).await } else { Ok(all.snapshot().await?) } });
        let first = std::future::poll_fn(|cx| Poll::Ready(snapshot.as_mut().poll(cx))).await;
        match first {
            Poll::Ready(Err(SaveError::Snapshot(SnapshotError::InProgress))) => {
                return late_error(protocol, in_progress);
            }
            Poll::Ready(result) => log_failure(&result),
            Poll::Pending => {
                runtime::spawn(async move { log_failure(&snapshot.await) });
            }
        }
        format!("+{started}\r\n").into_bytes().into()
    })))
}

fn log_failure(result: &SaveResult) {
    if let Err(error) = result {
        tracing::warn!(%error, "a snapshot requested by a client failed");
    }
}

pub(super) fn lastsave(call: &mut Call<'_>) -> Executed {
    let at_ms = call.server.saves.last_ms.load(Ordering::Relaxed) + crate::clock::step().0;
    call.integer(at_ms / 1000)
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`
pub(super) fn shutdown(call: &mut Call<'_>) -> Executed {
    const FAILED: &str = "ERR Errors trying to SHUTDOWN. Check logs.";
    let (mut save, mut no_save, mut now, mut force, mut abort) = (false, false, false, false, false);
    for option in &call.args[1..] {
        match lossy(option).to_ascii_lowercase().as_str() {
            "save" => save = true,
            "nosave" => no_save = true,
            // NOW has no effect: SHUTDOWN gives Redis replicas only a short, fixed time to catch up.
            "now" => now = true,
            "force" => force = true,
            "abort" => abort = true,
            _ => return Err(SYNTAX),
        }
    }
    if (save && no_save) || (abort && (save || no_save || now || force)) {
        return Err(SYNTAX);
    }
    if abort {
        if !call.server.abort_shutdown() {
            return Err(CommandError::Static("ERR No shutdown in progress."));
        }
        tracing::warn!("Shutdown manually aborted");
        return call.ok();
    }
    tracing::warn!(client = %call.session.client.peer, "User requested shutdown...");
    if !call.server.saves_on_shutdown(save, no_save) {
        call.server.ask_shutdown();
        call.session.closing = true;
        return DONE;
    }
    let (need, occasion) = match (force, save) {
        (true, _) => (SaveRequirement::Never, Occasion::Exit),
        (false, true) => (SaveRequirement::Always, occasion(call)),
        (false, false) => (SaveRequirement::IfComplete, Occasion::Exit),
    };
    let (server, protocol) = (Arc::clone(call.server), call.session.protocol);
    let client = Arc::clone(&call.session.client);
    Ok(Some(Box::pin(async move {
        match server.save_and_shut_down(need, occasion).await {
            Err(error) => tracing::error!(%error, "SHUTDOWN failed; the server keeps running"),
            // There is a reply only if the shutdown is aborted. Otherwise the connection closes when the process exits.
            Ok(()) => {
                client.awaits_exit.store(true, Ordering::Relaxed);
                server.shutdown_aborted().await;
                client.awaits_exit.store(false, Ordering::Relaxed);
            }
        }
        late_error(protocol, FAILED)
    })))
}
