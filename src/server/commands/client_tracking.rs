//! The subcommands of `CLIENT` for client-side caching.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::call::{CANNOT_READ, Call, DONE, Executed, late_ok};
use super::remote_redirect::stand_in;
use crate::clock;
use crate::command::CommandError::{self, Static};
use crate::command::error::SYNTAX;
use crate::limits::{TRACKING_PREFIXES_MAX, TRACKING_SILENCE_MAX};
use crate::ordered::ColdSort;
use crate::pubsub::TrackingMode::{self, Broadcast, OptIn, OptOut, Reads};
use crate::pubsub::{TrackerId, TrackingOptions};
use crate::server::replies::lossy;

/// `CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix …] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]`
pub(super) fn tracking(call: &mut Call<'_>) -> Executed {
    let (mut options, modes) = parse(call)?;
    if call.is_word(2, "off") {
        call.session.stop_tracking(call.server);
        return call.ok();
    }
    if !call.is_word(2, "on") {
        return Err(SYNTAX);
    }
    if call.server.router().is_empty() {
        return Err(CANNOT_READ);
    }
    if !options.prefixes.is_empty() && !modes.contains(&Broadcast) {
        return Err(Static("ERR PREFIX option requires BCAST mode to be enabled"));
    }
    let before = call.session.tracker.as_ref().map(|tracker| tracker.options());
    options.mode = checked_mode(&modes, before.as_ref().map(|before| before.mode))?;
    if options.mode == Broadcast {
        options.prefixes = joined_prefixes(before.unwrap_or_default().prefixes, options.prefixes)?;
    }
    call.server.update_event_scope(call.session);
    turn_on(call, options)
}

/// Parses the options, and returns them with every mode that they name.
fn parse(call: &Call<'_>) -> Result<(TrackingOptions, Vec<TrackingMode>), CommandError> {
    let (mut options, mut modes) = (TrackingOptions::default(), Vec::new());
    let mut indexes = 3..call.args.len();
    while let Some(index) = indexes.next() {
        match call.args[index].to_ascii_lowercase().as_slice() {
            b"bcast" => modes.push(Broadcast),
            b"optin" => modes.push(OptIn),
            b"optout" => modes.push(OptOut),
            b"noloop" => options.no_loop = true,
            b"prefix" => options.prefixes.push(call.args[indexes.next().ok_or(SYNTAX)?].to_vec()),
            b"redirect" => {
                let index = indexes.next().ok_or(SYNTAX)?;
                if options.redirect.is_some() {
                    return Err(Static("ERR A client can only redirect to a single other client"));
                }
                let local = |id| call.server.clients.get(id).map(|client| Arc::clone(&client.inbox));
                let inbox =
                    u64::try_from(call.integer_at(index)?).ok().and_then(|id| local(id).or_else(|| stand_in(call, id)));
                options.redirect = Some(inbox.ok_or(Static("ERR The client ID you want redirect to does not exist"))?);
            }
            _ => return Err(SYNTAX),
        }
    }
    Ok((options, modes))
}

/// Returns the requested mode. Fails if the named modes conflict with each other or with the client's current mode.
fn checked_mode(named: &[TrackingMode], before: Option<TrackingMode>) -> Result<TrackingMode, CommandError> {
    let switch = |what: &str| {
        CommandError::Text(format!(
            "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a different mode."
        ))
    };
    let (mode, broadcasts) = (named.first().copied().unwrap_or(Reads), named.contains(&Broadcast));
    let are_several = named.iter().any(|&other| other != mode);
    match (before, mode) {
        (Some(before), _) if (before == Broadcast) != broadcasts => Err(switch("BCAST mode on/off")),
        _ if are_several && broadcasts => Err(Static("ERR OPTIN and OPTOUT are not compatible with BCAST")),
        _ if are_several => Err(Static("ERR You can't specify both OPTIN mode and OPTOUT mode")),
        (Some(OptIn), OptOut) | (Some(OptOut), OptIn) => Err(switch("OPTIN/OPTOUT mode")),
        _ => Ok(mode),
    }
}

/// Adds `new` to the client's prefixes, rejecting overlaps. An empty `new` means the empty prefix.
fn joined_prefixes(mut old: Vec<Vec<u8>>, new: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>, CommandError> {
    if old.len() + new.len() > TRACKING_PREFIXES_MAX {
        return Err(CommandError::Text(format!("ERR a client may track up to {TRACKING_PREFIXES_MAX} prefixes")));
    }
    for (index, prefix) in new.iter().enumerate() {
        for (others, which) in [(&old[..], "an existing"), (&new[index + 1..], "another provided")] {
            if let Some(other) = others.iter().find(|other| other.starts_with(prefix) || prefix.starts_with(other)) {
                let (prefix, other) = (lossy(prefix), lossy(other));
                return Err(CommandError::Text(format!(
                    "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
                )));
            }
        }
    }
    old.extend(if new.is_empty() { vec![Vec::new()] } else { new });
    old.cold_sort();
    old.dedup();
    Ok(old)
}

fn turn_on(call: &mut Call<'_>, options: TrackingOptions) -> Executed {
    let tracking = &call.server.pubsub.tracking;
    let start = || tracking.start(TrackerId(clock::entropy().max(1)), &call.session.client.inbox);
    let tracker = call.session.tracker.clone().unwrap_or_else(start);
    tracking.configure(&tracker, options);
    call.session.set_tracker(Some(Arc::clone(&tracker)));
    call.server.recheck_permissions(&call.session.client, call.session.user_generation);
    if call.server.cluster.is_none() {
        tracker.has_begun.store(true, Relaxed);
        return call.ok();
    }
    let mut is_listening = tracking.is_listening.subscribe();
    Ok(Some(Box::pin(async move {
        // Wait until this node is subscribed to the shard leaders' invalidations. If the subscription started
        // after the reply, the client would be told to flush its cache.
        let _ = tokio::time::timeout(TRACKING_SILENCE_MAX, is_listening.wait_for(|is| *is)).await;
        tracker.has_begun.store(true, Relaxed);
        late_ok()
    })))
}

/// `CLIENT CACHING YES|NO`
pub(super) fn caching(call: &mut Call<'_>) -> Executed {
    let tracker = call.session.tracker.as_ref().ok_or(Static(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    ))?;
    let (needed, refusal) = match call.args[2].to_ascii_lowercase().as_slice() {
        b"yes" => (OptIn, "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        b"no" => (OptOut, "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => return Err(SYNTAX),
    };
    if tracker.mode() != needed {
        return Err(Static(refusal));
    }
    call.session.has_opted = true;
    call.ok()
}

pub(super) fn getredir(call: &mut Call<'_>) -> Executed {
    call.integer(call.session.client.redirect())
}

pub(super) fn trackinginfo(call: &mut Call<'_>) -> Executed {
    let (tracker, has_opted) = (call.session.tracker.as_ref(), call.session.has_opted);
    let options = tracker.map(|tracker| tracker.options()).unwrap_or_default();
    let flags = [
        ("off", tracker.is_none()),
        ("on", tracker.is_some()),
        ("bcast", options.mode == Broadcast),
        ("optin", options.mode == OptIn),
        ("caching-yes", options.mode == OptIn && has_opted),
        ("optout", options.mode == OptOut),
        ("caching-no", options.mode == OptOut && has_opted),
        ("noloop", options.no_loop),
        ("broken_redirect", options.is_redirect_broken),
    ];
    let flags = flags.iter().filter(|(_, is_set)| *is_set);
    let redirect = call.session.client.redirect();
    let mut reply = call.reply();
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.clone().count());
    flags.for_each(|(flag, _)| reply.bulk(flag.as_bytes()));
    reply.bulk(b"redirect");
    reply.integer(redirect);
    reply.bulk(b"prefixes");
    reply.array(options.prefixes.len());
    options.prefixes.iter().for_each(|prefix| reply.bulk(prefix));
    DONE
}
