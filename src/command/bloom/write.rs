//! Commands that create a filter or add to it.

use smallvec::SmallVec;

use super::options;
use super::read::{NOT_FOUND, contains};
use crate::command::WriteContext;
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::resp::Reply;
use crate::storage::extension::PagesMut;
use crate::storage::{Expiry, StorageResult};
use crate::types::bloom::{BloomError, Filter, Parameters};

impl From<BloomError> for CommandError {
    fn from(error: BloomError) -> Self {
        Self::Text(format!("ERR {error}"))
    }
}

/// The outcome of adding items. As in Redis, processing stops at the first rejected item.
#[derive(Default)]
struct Added {
    are_new: SmallVec<[bool; 16]>,
    refusal: Option<BloomError>,
}

impl Added {
    /// Adds items, and returns whether any was new.
    fn extend(&mut self, filter: &mut Filter, pages: &mut dyn PagesMut, items: &[&[u8]]) -> StorageResult<bool> {
        for item in items {
            let item = filter.hash(item);
            let is_new = !contains(filter, pages, item)?;
            if is_new {
                let Ok(mut probes) = filter.admit(item).map_err(|error| self.refusal = Some(error)) else { break };
                probes.try_for_each(|probe| pages.edit(probe.page(), &mut |page| probe.set_in(page)))?;
            }
            self.are_new.push(is_new);
        }
        Ok(self.are_new.contains(&true))
    }

    fn reply(self, reply: &mut Reply<'_>) {
        reply.array(self.are_new.len() + usize::from(self.refusal.is_some()));
        self.are_new.into_iter().for_each(|is_new| reply.boolean(is_new));
        if let Some(error) = self.refusal {
            reply.error(&CommandError::from(error).to_string());
        }
    }
}

fn create(ctx: &mut WriteContext<'_>, key: &[u8], parameters: Parameters) -> CommandResult {
    ctx.put_extension(key, Filter::new(parameters)?, Expiry::Clear)?;
    ctx.changed(1, EventClass::Module, "bloom.reserve", key);
    Ok(())
}

/// Adds items to a filter. A missing filter is created from `parameters`, or is an error if that is `None`.
fn add_all(
    ctx: &mut WriteContext<'_>,
    key: &[u8],
    parameters: Option<Parameters>,
    items: &[&[u8]],
) -> Result<Added, CommandError> {
    let mut added = Added::default();
    let mut edit =
        |ctx: &mut WriteContext<'_>| ctx.edit_extension(key, |filter, pages| Ok(added.extend(filter, pages, items)?));
    if edit(ctx)?.is_none() {
        create(ctx, key, parameters.ok_or(NOT_FOUND)?)?;
        edit(ctx)?;
    }
    ctx.changed(added.are_new.iter().copied().map(u64::from).sum(), EventClass::Module, "bloom.add", key);
    Ok(added)
}

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
pub(super) fn reserve(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let parameters = options::of_reserve(args)?;
    if ctx.extension::<Filter>(args[1])?.is_some() {
        return Err(CommandError::Static("ERR item exists"));
    }
    create(ctx, args[1], parameters)?;
    reply.ok();
    Ok(())
}

/// `BF.ADD key item`
pub(super) fn add(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let added = add_all(ctx, args[1], Some(Parameters::DEFAULT), &args[2..])?;
    added.refusal.map_or(Ok(()), Err)?;
    reply.boolean(added.are_new.contains(&true));
    Ok(())
}

/// `BF.MADD key item [item ...]`
pub(super) fn madd(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    add_all(ctx, args[1], Some(Parameters::DEFAULT), &args[2..])?.reply(reply);
    Ok(())
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [SEED seed] [TIGHTENING ratio] [NOCREATE]
/// [NONSCALING] ITEMS item [item ...]`
pub(super) fn insert(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (parameters, first_item) = options::of_insert(args, ctx.level)?;
    let added = add_all(ctx, args[1], parameters, &args[first_item..])?;
    // Valkey would have accepted the item. Fail the whole command, so that an import notices. Earlier items stay added.
    if added.refusal == Some(BloomError::TooLargeForValkey) {
        return Err(BloomError::TooLargeForValkey.into());
    }
    added.reply(reply);
    Ok(())
}
