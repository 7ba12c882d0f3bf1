//! BF.SCANDUMP and BF.LOADCHUNK, which transfer a filter in chunks.
//!
//! ```text
//! chunk := "kvbf" | body | CRC-32 of the body: u32                  little-endian
//! body  := the filter without its pages                             if the iterator is 1
//!          (number: u32 | length: varint | page)*                   the iterator is 1 + the number of the next page
//! ```

use super::read::NOT_FOUND;
use crate::codec::{DecodeError, Reader, push_sized};
use crate::command::error::{CommandError, CommandResult};
use crate::command::events::EventClass;
use crate::command::{ReadContext, WriteContext};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::Expiry;
use crate::storage::extension::ExtensionObject;
use crate::types::bloom::Filter;
use crate::types::extension::Extension;
use crate::types::number::parse_i64;

const MAGIC: &[u8] = b"kvbf";
const HEAD_ITERATOR: i64 = 1;
/// Pages per chunk. Keeps a chunk below 1 MiB, the minimum `proto-max-bulk-len`.
const CHUNK_PAGES: u32 = 2048;

const BAD_DATA: CommandError = CommandError::Static("ERR received bad data");
const FOREIGN: CommandError =
    CommandError::Static("ERR received bad data: only chunks from kvorum's BF.SCANDUMP can be loaded");

/// `BF.SCANDUMP key iterator`
pub(super) fn scandump(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let filter = ctx.extension::<Filter>(args[1])?.ok_or(NOT_FOUND)?;
    let iterator = parse_i64(args[2]).ok_or(CommandError::Static("Second argument must be numeric"))?;
    let mut body = Vec::new();
    let next = match u32::try_from(iterator.saturating_sub(HEAD_ITERATOR)) {
        _ if iterator == 0 => {
            filter.encode(&mut body);
            HEAD_ITERATOR
        }
        Ok(first) if first < filter.page_count() => {
            let end = filter.page_count().min(first + CHUNK_PAGES);
            for number in first..end {
                filter.pages().read(number, &mut |page| push_page(&mut body, number, page))?;
            }
            HEAD_ITERATOR + i64::from(end)
        }
        _ => 0,
    };
    let chunk = if next == 0 { Vec::new() } else { chunk_of(&body) };
    reply.array(2);
    reply.integer(next);
    reply.bulk(&chunk);
    Ok(())
}

/// Returns the `(iterator, chunk)` pairs for BF.LOADCHUNK, or `None` if the value is not a Bloom filter.
pub(crate) fn filter_chunks(object: &ExtensionObject) -> Option<impl Iterator<Item = (i64, Vec<u8>)>> {
    let pages = object.pages.chunks(CHUNK_PAGES as usize).map(|pages| {
        let (mut body, mut end) = (Vec::new(), 0);
        for (number, page) in pages {
            push_page(&mut body, *number, page);
            end = number + 1;
        }
        (HEAD_ITERATOR + i64::from(end), chunk_of(&body))
    });
    let head = std::iter::once_with(|| (HEAD_ITERATOR, chunk_of(&object.head.encoded())));
    (object.head.identity().id == Filter::IDENTITY.id).then_some(head.chain(pages))
}

fn push_page(body: &mut Vec<u8>, number: u32, page: &[u8]) {
    body.extend(number.to_le_bytes());
    push_sized(body, page);
}

fn chunk_of(body: &[u8]) -> Vec<u8> {
    [MAGIC, body, &crc32fast::hash(body).to_le_bytes()].concat()
}

fn body_of(chunk: &[u8]) -> Result<&[u8], CommandError> {
    let (body, checksum) = chunk.strip_prefix(MAGIC).ok_or(FOREIGN)?.split_last_chunk().ok_or(BAD_DATA)?;
    if crc32fast::hash(body).to_le_bytes() == *checksum { Ok(body) } else { Err(BAD_DATA) }
}

fn pages_of<'b>(body: &'b [u8], filter: &Filter) -> Result<Vec<(u32, &'b [u8])>, DecodeError> {
    let (mut reader, mut pages) = (Reader::new(body, "chunk"), Vec::new());
    while reader.remaining() > 0 {
        let (number, page) = (reader.u32()?, reader.sized()?);
        if !filter.accepts_page(number, page) {
            return Err(reader.error("a page of another filter"));
        }
        pages.push((number, page));
    }
    Ok(pages)
}

/// `BF.LOADCHUNK key iterator data`
pub(super) fn loadchunk(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let (key, chunk) = (args[1], args[3]);
    let iterator = parse_i64(args[2]).ok_or(CommandError::Static("ERR Second argument must be numeric"))?;
    if iterator == HEAD_ITERATOR {
        // Fail with WRONGTYPE rather than replace a key of another type.
        ctx.extension::<Filter>(key)?;
        let is_known = |filter: &Filter| !filter.has_valkey_layout() || ctx.level >= Level::VALKEY_FILTERS;
        let filter = Filter::decode(body_of(chunk)?).ok().filter(is_known).ok_or(BAD_DATA)?;
        ctx.put_extension(key, filter, Expiry::Keep)?;
    } else {
        let edited = ctx.edit_extension(key, |filter: &mut Filter, pages| {
            let loaded = pages_of(body_of(chunk)?, filter).ok().filter(|_| iterator > HEAD_ITERATOR);
            for (number, bytes) in loaded.ok_or(BAD_DATA)? {
                pages.edit(number, &mut |page| bytes.clone_into(page))?;
            }
            Ok(true)
        });
        edited?.ok_or(NOT_FOUND)?;
    }
    ctx.changed(1, EventClass::Module, "bloom.loadchunk", key);
    reply.ok();
    Ok(())
}
