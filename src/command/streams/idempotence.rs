//! Idempotent producers: XADD's `IDMP` and `IDMPAUTO` options, XCFGSET and XIDMPRECORD.

use std::ops::RangeInclusive;

use twox_hash::XxHash3_128;

use super::args::{edit, strict_id};
use crate::command::context::WriteContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX};
use crate::level::Level;
use crate::resp::Reply;
use crate::storage::StorageResult;
use crate::storage::streams::{Message, ProducerLimits, ProducerTable, StreamEdit};

/// A message's producer and idempotent ID.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) producer: &'a [u8],
    /// The idempotent ID, or `None` to derive it from the fields.
    key: Option<&'a [u8]>,
}

impl<'a> Origin<'a> {
    /// Parses `IDMP producer key` or `IDMPAUTO producer` at the start of `words`.
    pub(super) fn parse(words: &[&'a [u8]]) -> Option<Self> {
        match *words {
            [word, producer, ..] if word.eq_ignore_ascii_case(b"IDMPAUTO") => Some(Self { producer, key: None }),
            [word, producer, key, ..] if word.eq_ignore_ascii_case(b"IDMP") => Some(Self { producer, key: Some(key) }),
            _ => None,
        }
    }

    /// Rejects an empty producer or idempotent ID. Returns the number of arguments that the option takes.
    pub(super) fn check(self) -> Result<usize, CommandError> {
        let problem = match (self.producer, self.key) {
            ([], None) => "ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], Some(_)) => "ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => "ERR syntax error, IDMP requires a non-empty idempotent ID",
            (_, key) => return Ok(1 + usize::from(key.is_some())),
        };
        Err(CommandError::Static(problem))
    }

    /// Returns the idempotent ID of a message with these fields and values.
    pub(super) fn key(self, fields: &[&[u8]]) -> Vec<u8> {
        self.key.map_or_else(|| content_key(fields), <[u8]>::to_vec)
    }
}

/// Derives the idempotent ID for `IDMPAUTO`, independent of the order of the pairs. Streams store the ID, so changing
/// this function needs a new feature level.
fn content_key(fields: &[&[u8]]) -> Vec<u8> {
    let (mut sums, mut xors) = ([0u64; 2], [0u64; 2]);
    for pair in fields.chunks_exact(2) {
        let hash = XxHash3_128::oneshot(&[pair[0], &(pair[0].len() as u64).to_le_bytes(), pair[1]].concat());
        let halves = [hash as u64, (hash >> 64) as u64];
        sums = [0, 1].map(|at| sums[at].wrapping_add(halves[at]));
        xors = [0, 1].map(|at| xors[at] ^ halves[at]);
    }
    [0, 1].map(|at| (sums[at] ^ xors[1 - at].rotate_left(1)).to_le_bytes()).concat()
}

/// The idempotency limits that a newly created stream takes from the settings.
pub(super) struct InitialLimits(Option<ProducerLimits>);

impl InitialLimits {
    /// Returns the limits to store: none if the key exists, the settings are the defaults, or the level is below 5.
    pub(super) fn of(ctx: &WriteContext<'_>, key: &[u8]) -> StorageResult<Self> {
        let settings = ctx.store.encoding();
        let limits = ProducerLimits {
            duration_s: settings.stream_idmp_duration_s as u64,
            max_size: settings.stream_idmp_max_size as u64,
        };
        let are_stored = limits != ProducerLimits::default() && ctx.level >= Level::REDIS_8 && ctx.meta(key)?.is_none();
        Ok(Self(are_stored.then_some(limits)))
    }

    pub(super) fn store(self, stream: &mut dyn StreamEdit) -> StorageResult<()> {
        self.0.map_or(Ok(()), |limits| ProducerTable::of(&*stream)?.reset(stream, limits))
    }
}

/// Parses `[IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]` and applies it to `old`.
fn changed_limits(args: &[&[u8]], old: ProducerLimits) -> Result<ProducerLimits, CommandError> {
    const OPTIONS: [(&str, RangeInclusive<u64>, &str); 2] =
        [("IDMP-DURATION", ProducerLimits::DURATIONS_S, "seconds"), ("IDMP-MAXSIZE", ProducerLimits::SIZES, "entries")];
    let mut values = [None; 2];
    let mut cursor = Cursor::new(args, 2);
    while cursor.remaining() > 0 {
        let mut options = OPTIONS.into_iter().zip(&mut values);
        let found = options.find(|((name, ..), _)| cursor.remaining() > 1 && cursor.accept(name));
        let ((name, range, unit), value) = found.ok_or(SYNTAX)?;
        if value.is_some() {
            return Err(CommandError::Text(format!("ERR {name} specified multiple times")));
        }
        *value = u64::try_from(cursor.integer()?).ok().filter(|number| range.contains(number));
        if value.is_none() {
            let (least, most) = range.into_inner();
            return Err(CommandError::Text(format!("ERR {name} must be between {least} and {most} {unit}")));
        }
    }
    match values {
        [None, None] => Err(CommandError::Static("ERR At least one parameter must be specified")),
        [duration_s, max_size] => Ok(ProducerLimits {
            duration_s: duration_s.unwrap_or(old.duration_s),
            max_size: max_size.unwrap_or(old.max_size),
        }),
    }
}

/// `XCFGSET key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]`
pub(super) fn xcfgset(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let changed = edit(ctx, args[1], false, |stream| {
        let table = ProducerTable::of(&*stream)?;
        let limits = changed_limits(args, table.limits)?;
        let changes = limits != table.limits;
        if changes {
            table.reset(stream, limits)?;
        }
        Ok((changes, changes))
    })?;
    ctx.dirty += u64::from(changed.ok_or(NO_SUCH_KEY)?);
    reply.ok();
    Ok(())
}

/// `XIDMPRECORD key pid iid stream-id`
pub(super) fn xidmprecord(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const TAKEN: CommandError =
        CommandError::Static("ERR IID already exists for this producer with a different stream ID");
    let (producer, key, id, now) = (args[2], args[3], strict_id(args[4], 0)?, ctx.wall());
    if producer.is_empty() {
        return Err(CommandError::Static("ERR producer ID must be non-empty"));
    }
    if key.is_empty() {
        return Err(CommandError::Static("ERR idempotent ID must be non-empty"));
    }
    let changed = edit(ctx, args[1], false, |stream| {
        if !stream.contains(id)? {
            return Err(CommandError::Static("ERR No such message in stream"));
        }
        let table = ProducerTable::of(&*stream)?;
        match table.find(&*stream, producer, key, now)? {
            Some(known) if known == id => Ok((false, false)),
            Some(_) => Err(TAKEN),
            None => {
                table.record(stream, producer, &Message { key: key.to_vec(), id }, now)?;
                Ok((true, true))
            }
        }
    })?;
    ctx.dirty += u64::from(changed.ok_or(NO_SUCH_KEY)?);
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_automatic_id_is_that_of_redis() {
        assert_eq!(super::content_key(&[b"f", b"v"]), b"n\x95r\x9e\xe7'\xf0\x81J\xed\xff\xbaUs\x00y");
    }
}
