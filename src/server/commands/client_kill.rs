//! `CLIENT KILL`.

use super::call::{Call, Executed};
use super::client::filter::Filter;
use crate::clock;
use crate::command::CommandError;

/// `CLIENT KILL ip:port` and `CLIENT KILL option value …`
pub(super) fn kill(call: &mut Call<'_>) -> Executed {
    let old_form = call.args.len() == 3;
    let filter = if old_form { Filter::address(call.args[2]) } else { Filter::parse(call, true)? };
    let now_ms = clock::now().0;
    let mut killed = 0;
    for client in call.server.clients.all().into_iter().filter(|client| filter.fits(client, now_ms)) {
        if client.id == call.session.client.id {
            call.session.closing = true;
        } else {
            client.kill();
            // Unlist the client now: its task may take a moment to end.
            call.server.clients.remove(client.id);
        }
        killed += 1;
    }
    match (old_form, killed) {
        (true, 0) => Err(CommandError::Static(super::all_nodes::NO_SUCH_CLIENT)),
        (true, _) => call.ok(),
        (false, _) => call.integer(killed),
    }
}
