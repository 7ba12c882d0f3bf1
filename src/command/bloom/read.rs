//! Commands that read a filter.

use crate::command::ReadContext;
use crate::command::error::{CommandError, CommandResult, arity_error};
use crate::resp::{Protocol, Reply};
use crate::storage::extension::Pages;
use crate::storage::{StorageError, StorageResult};
use crate::types::bloom::{Filter, ItemHash};

pub(super) const NOT_FOUND: CommandError = CommandError::Static("ERR not found");

pub(super) fn contains(filter: &Filter, pages: &dyn Pages, item: ItemHash) -> StorageResult<bool> {
    'sub_filters: for probes in filter.probes(item) {
        for probe in probes {
            let mut is_set = false;
            pages.read(probe.page(), &mut |page| is_set = probe.is_in(page))?;
            if !is_set {
                continue 'sub_filters;
            }
        }
        return Ok(true);
    }
    Ok(false)
}

/// `BF.EXISTS key item`. Also writes the array elements for BF.MEXISTS.
pub(super) fn exists(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let filter = match ctx.extension::<Filter>(args[1]) {
        // As in Redis, a key of another type is treated as an empty filter.
        Err(StorageError::WrongType) => None,
        found => found?,
    };
    for item in &args[2..] {
        reply.boolean(filter.as_ref().map_or(Ok(false), |it| contains(it, it.pages(), it.hash(item)))?);
    }
    Ok(())
}

/// `BF.MEXISTS key item [item ...]`
pub(super) fn mexists(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply.array(args.len() - 2);
    exists(ctx, args, reply)
}

pub(super) fn card(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    reply.integer(ctx.extension::<Filter>(args[1])?.map_or(0, |filter| filter.items().cast_signed()));
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
pub(super) fn info(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    if args.len() > 3 {
        return Err(arity_error("bf.info"));
    }
    let filter = ctx.extension::<Filter>(args[1])?.ok_or(NOT_FOUND)?;
    let mut properties = vec![
        ("CAPACITY", "Capacity", Some(filter.capacity())),
        ("SIZE", "Size", Some(filter.full_bytes())),
        ("FILTERS", "Number of filters", Some(filter.sub_filter_count())),
        ("ITEMS", "Number of items inserted", Some(filter.items())),
        ("EXPANSION", "Expansion rate", filter.expansion()),
    ];
    properties.retain(|(word, ..)| args.get(2).is_none_or(|asked| asked.eq_ignore_ascii_case(word.as_bytes())));
    let has_labels = args.len() == 2 || reply.protocol() == Protocol::Resp3;
    match properties.len() {
        0 => return Err(CommandError::Static("Invalid information value")),
        count if has_labels => reply.map(count),
        count => reply.array(count),
    }
    for (_, label, value) in properties {
        if has_labels {
            reply.simple(label);
        }
        match value {
            Some(value) => reply.integer(value.cast_signed()),
            None => reply.null(),
        }
    }
    Ok(())
}
