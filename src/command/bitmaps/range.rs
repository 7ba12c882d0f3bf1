//! BITCOUNT and BITPOS.
//!
//! As in Redis 8, arguments are validated before the key is looked up, so a missing key does not hide invalid ones.

use super::unit_is_bit;
use crate::command::context::ReadContext;
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::resp::Reply;
use crate::storage::StorageResult;
use crate::storage::strings::StringRead;
use crate::types::bits;

struct Range {
    start: i64,
    /// `None` means the end of the string.
    end: Option<i64>,
    /// Whether `start` and `end` count bits rather than bytes.
    of_bits: bool,
}

impl Range {
    const WHOLE: Self = Self { start: 0, end: None, of_bits: false };

    /// Returns the first and last bit of the range in a string of length `bytes`, or `None` if the range is empty.
    fn bits(&self, bytes: usize) -> Option<(u64, u64)> {
        let width = if self.of_bits { 1 } else { 8 };
        let len = i64::try_from(bytes).expect("lengths in memory fit an i64") * 8 / width;
        let from_start = |position: i64| if position < 0 { position.saturating_add(len).max(0) } else { position };
        let start = from_start(self.start);
        let end = from_start(self.end.unwrap_or(-1)).min(len - 1);
        if start > end {
            return None;
        }
        let bit = |position: i64| u64::try_from(position).expect("positions were made positive");
        Some((bit(start * width), bit(end * width + width - 1)))
    }
}

/// Callback for each piece of a string. Receives the piece's bit offset, its bytes, and the first and last requested
/// bit within the piece. Returns whether to continue.
type VisitBits<'v> = dyn FnMut(u64, &[u8], u64, u64) -> bool + 'v;

fn visit_bits(string: &StringRead<'_>, (first, last): (u64, u64), visit: &mut VisitBits<'_>) -> StorageResult<()> {
    string.visit((first / 8) as usize..(last / 8) as usize + 1, &mut |offset, piece| {
        let start = offset as u64 * 8;
        visit(start, piece, first.saturating_sub(start), (last - start).min(piece.len() as u64 * 8 - 1))
    })
}

/// `BITCOUNT key [start end [BYTE|BIT]]`
pub(super) fn bitcount(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let mut range = Range::WHOLE;
    if args.len() > 2 {
        if !(4..=5).contains(&args.len()) {
            return Err(SYNTAX);
        }
        let mut cursor = Cursor::new(args, 2);
        range.start = cursor.integer()?;
        range.end = Some(cursor.integer()?);
        range.of_bits = cursor.remaining() > 0 && unit_is_bit(&mut cursor)?;
    }
    let string = ctx.read_string(args[1])?.unwrap_or_default();
    // Two negative indexes in reverse order give an empty range, even if both would be clamped to the start.
    let backwards = matches!(range.end, Some(end) if range.start < 0 && end < 0 && range.start > end);
    let mut count = 0;
    if let Some(stretch) = range.bits(string.len()).filter(|_| !backwards) {
        visit_bits(&string, stretch, &mut |_, piece, first, last| {
            count += bits::count(piece, first, last);
            true
        })?;
    }
    reply.integer(i64::try_from(count).expect("strings in memory have fewer bits"));
    Ok(())
}

/// `BITPOS key bit [start [end [BYTE|BIT]]]`
pub(super) fn bitpos(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const BIT: CommandError = CommandError::Static("ERR The bit argument must be 1 or 0.");
    let mut cursor = Cursor::new(args, 2);
    let on = match cursor.integer()? {
        0 => false,
        1 => true,
        _ => return Err(BIT),
    };
    if args.len() > 6 {
        return Err(SYNTAX);
    }
    let mut range = Range::WHOLE;
    if cursor.remaining() > 0 {
        range.start = cursor.integer()?;
        // The unit is validated before the end index.
        range.of_bits = args.len() == 6 && unit_is_bit(&mut Cursor::new(args, 5))?;
        if cursor.remaining() > 0 {
            range.end = Some(cursor.integer()?);
        }
    }
    let string = ctx.read_string(args[1])?;
    // A missing key is treated as an infinite string of zero bits.
    let mut position = (string.is_none() && !on).then_some(0);
    let string = string.unwrap_or_default();
    if let Some(stretch @ (_, last)) = range.bits(string.len()) {
        visit_bits(&string, stretch, &mut |start, piece, first, last| {
            position = bits::position(piece, on, first, last).map(|bit| start + bit);
            position.is_none()
        })?;
        // Without an explicit end, the string is treated as padded with zero bits.
        position = position.or_else(|| (!on && range.end.is_none()).then_some(last + 1));
    }
    reply.integer(position.map_or(-1, |bit| i64::try_from(bit).expect("strings in memory have fewer bits")));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_redis() {
        let bits = |start, end, of_bits, bytes| Range { start, end, of_bits }.bits(bytes);
        assert_eq!(bits(0, None, false, 3), Some((0, 23)));
        assert_eq!(bits(1, Some(1), false, 3), Some((8, 15)));
        assert_eq!(bits(-2, Some(-1), false, 3), Some((8, 23)));
        assert_eq!(bits(-2, Some(-1), true, 3), Some((22, 23)));
        assert_eq!(bits(-100, Some(100), true, 3), Some((0, 23)));
        assert_eq!(bits(i64::MIN, Some(i64::MAX), false, 3), Some((0, 23)));
        assert_eq!(bits(i64::MIN, Some(i64::MIN), true, 3), Some((0, 0)));
        assert_eq!(bits(3, None, false, 3), None);
        assert_eq!(bits(2, Some(1), false, 3), None);
        assert_eq!(bits(0, None, false, 0), None);
    }
}
