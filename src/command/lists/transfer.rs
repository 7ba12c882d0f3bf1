//! LMOVE and RPOPLPUSH.

use super::end_of;
use super::pop::pop_event;
use super::push::push_event;
use crate::command::context::WriteContext;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::storage::{ListEnd, StorageResult};

/// Returns the ends that LMOVE, RPOPLPUSH or their blocking forms pop from and push to.
pub(crate) fn move_ends(args: &[&[u8]]) -> Result<(ListEnd, ListEnd), CommandError> {
    match args {
        [_, _, _, from, to, ..] => end_of(from).zip(end_of(to)).ok_or(SYNTAX),
        _ => Ok((ListEnd::Tail, ListEnd::Head)),
    }
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT` and `RPOPLPUSH source destination`
pub(in crate::command) fn lmove(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (from, to) = move_ends(args)?;
    let (source, destination) = ((args[1], from), (args[2], to));
    match move_element(ctx, source, destination)? {
        Some(element) => {
            // Redis counts a move as one change, and emits the push event first.
            ctx.changed(1, EventClass::List, push_event(destination.1), destination.0);
            ctx.notify_removal(EventClass::List, pop_event(source.1), source.0);
            reply.bulk(&element);
        }
        None => {
            ctx.found_nothing = true;
            reply.null();
        }
    }
    Ok(())
}

/// Moves an element between lists, which may be the same list. Creates the destination if needed. Returns the element,
/// or `None` if the source does not exist.
fn move_element(
    ctx: &mut WriteContext<'_>,
    (source, from): (&[u8], ListEnd),
    (destination, to): (&[u8], ListEnd),
) -> StorageResult<Option<Vec<u8>>> {
    if ctx.list(source)?.is_none() {
        return Ok(None);
    }
    // Check the destination's type before popping.
    ctx.list(destination)?;
    let mut element = None;
    if source == destination {
        // Rotating a single-element list must not delete the key and lose its expiry.
        let Some(list) = ctx.list(source)? else { return Ok(None) };
        let (len, index) = (list.len(), if from == ListEnd::Head { 0 } else { list.len() - 1 });
        element = list.get(index)?.map(std::borrow::Cow::into_owned);
        drop(list);
        if len == 1 {
            return Ok(element);
        }
    }
    let (source, destination, now) = (ctx.at(source), ctx.at(destination), ctx.now);
    ctx.engine_mut(source).list_pop(source, from, 1, now, &mut |popped| element = Some(popped.to_vec()))?;
    if let Some(element) = &element {
        ctx.engine_mut(destination).list_push(destination, to, &[element], now)?;
    }
    Ok(element)
}
