//! `CLIENT LIST` and `CLIENT INFO`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::call::{Call, Executed};
use super::client::filter::Filter;
use crate::clock;
use crate::command::error::SYNTAX;
use crate::command::{CommandError, find_subcommand, table};
use crate::pubsub::Subscription;
use crate::server::connection::clients::Client;
use crate::server::replies::lossy;
use crate::types::number::parse_i64;
use crate::types::text::one_line;

/// Redis's fixed reply buffer. Output that fits is reported in `obl`, larger output in `oll` and `omem`.
const FIXED_OUTPUT_BYTES: usize = 16 * 1024;

const INVALID_ID: CommandError = CommandError::Static("ERR Invalid client ID");

pub(super) fn info(call: &mut Call<'_>) -> Executed {
    note_own_request(call);
    let mut text = String::new();
    describe(&mut text, &call.session.client, clock::now().0, true);
    call.text(&text)
}

/// `CLIENT LIST [filter …]`
pub(super) fn list(call: &mut Call<'_>) -> Executed {
    note_own_request(call);
    let now_ms = clock::now().0;
    let clients = if call.args.len() > 3 && call.is_word(2, "id") {
        // Redis's form, with only IDs, lists the clients in the given order and accepts any integer.
        match call.args[3..].iter().map(|arg| parse_i64(arg)).collect::<Option<Vec<_>>>() {
            Some(ids) => {
                let mut named = BTreeSet::new();
                let ids = ids.into_iter().filter_map(|id| u64::try_from(id).ok()).filter(|id| named.insert(*id));
                ids.filter_map(|id| call.server.clients.get(id)).collect()
            }
            None if parse_i64(call.args[3]).is_none() => return Err(INVALID_ID),
            None => match filtered(call, now_ms) {
                Err(error) if error.to_string() == SYNTAX.to_string() => return Err(INVALID_ID),
                chosen => chosen?,
            },
        }
    } else {
        filtered(call, now_ms)?
    };
    let bytes_max = call.server.limits.replies_max_bytes.load(Relaxed);
    let mut text = String::new();
    for client in clients {
        describe(&mut text, &client, now_ms, client.id == call.session.client.id);
        if text.len() > bytes_max {
            // The reply already exceeds the limit and will not be sent.
            break;
        }
    }
    call.text(&text)
}

fn filtered(call: &Call<'_>, now_ms: i64) -> Result<Vec<Arc<Client>>, CommandError> {
    let filter = Filter::parse(call, false)?;
    Ok(call.server.clients.all().into_iter().filter(|client| filter.fits(client, now_ms)).collect())
}

/// Counts the current request in the client's query buffer size, as Redis does. The connection itself updates its
/// buffer sizes only between turns.
fn note_own_request(call: &Call<'_>) {
    let header = |number: usize| number.to_string().len() + 3;
    let framing: usize = call.args.iter().map(|arg| header(arg.len()) + 2).sum();
    let arguments: usize = call.args.iter().map(|arg| arg.len()).sum();
    let client = &call.session.client;
    client.query_bytes.store(header(call.args.len()) + framing + arguments, Relaxed);
    client.argument_bytes.store(arguments, Relaxed);
}

/// Appends a `CLIENT LIST` line. `tot-cmds` omits the last command if `is_executing`, or if that command is blocked.
pub(super) fn describe(text: &mut String, client: &Client, now_ms: i64, is_executing: bool) {
    let (flags, redirect) = (client.flags(), client.redirect());
    let commands = client.commands.load(Relaxed).saturating_sub((is_executing || client.waits.load(Relaxed)).into());
    let output = client.output_bytes.load(Relaxed);
    let (fixed, nodes, listed) =
        if output <= FIXED_OUTPUT_BYTES { (output, 0, 0) } else { (0, output.div_ceil(FIXED_OUTPUT_BYTES), output) };
    let (query, query_free) = (client.query_bytes.load(Relaxed), client.query_free_bytes.load(Relaxed));
    let arguments = client.argument_bytes.load(Relaxed);
    let total = client.memory_bytes() + query_free + arguments + size_of::<Client>();
    let [sub, psub, ssub] = Subscription::ALL.map(|kind| client.inbox.count(kind));
    let labels = client.labels.lock().clone();
    let user = one_line(lossy(&client.login.lock().user)).to_string();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={flags} db={} sub={sub} psub={psub} ssub={ssub} multi={} \
         watch={} qbuf={query} qbuf-free={query_free} argv-mem={arguments} multi-mem={} rbs={FIXED_OUTPUT_BYTES} rbp={fixed} \
         obl={fixed} oll={nodes} omem={listed} tot-mem={total} events={} cmd={} user={user} redir={redirect} resp={} \
         lib-name={} lib-ver={} io-thread=0 tot-net-in={} tot-net-out={} tot-cmds={commands} capa={}",
        client.id,
        client.peer,
        client.local_address(),
        client.fd,
        labels.name,
        (now_ms - client.created_ms).max(0) / 1000,
        (now_ms - client.active_ms.load(Relaxed)).max(0) / 1000,
        client.db.load(Relaxed),
        client.queued.load(Relaxed),
        client.watched_keys.load(Relaxed),
        client.queued_bytes.load(Relaxed),
        if output > 0 { "rw" } else { "r" },
        last_command(client),
        client.protocol.load(Relaxed),
        labels.library,
        labels.library_version,
        client.bytes_in.load(Relaxed),
        client.bytes_out.load(Relaxed),
        client.capabilities(),
    );
}

fn last_command(client: &Client) -> String {
    let position = client.last_command.load(Relaxed);
    let Some(spec) = position.checked_sub(1).and_then(|position| table::all().nth(position)) else {
        return "NULL".to_owned();
    };
    let subcommand = client.last_subcommand.lock().filter(|name| find_subcommand(spec, name.as_bytes()).is_some());
    match subcommand {
        Some(subcommand) => format!("{}|{subcommand}", spec.name).to_ascii_lowercase(),
        None => spec.name.to_ascii_lowercase(),
    }
}
