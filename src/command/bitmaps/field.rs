//! BITFIELD and BITFIELD_RO: integers at arbitrary bit offsets.

use std::ops::Range;

use smallvec::SmallVec;

use super::bit_offset;
use crate::command::context::{ReadContext, WriteContext};
use crate::command::cursor::Cursor;
use crate::command::error::{CommandError, CommandResult, SYNTAX};
use crate::command::events::EventClass;
use crate::ordered::ColdSort;
use crate::resp::Reply;
use crate::storage::StorageResult;
use crate::storage::strings::{Patch, StringRead};
use crate::types::bits::field::{FieldType, Overflow};
use crate::types::number::parse_i64;

struct Operation {
    field: FieldType,
    offset: u64,
    action: Action,
}

enum Action {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

impl Operation {
    fn parse_all(args: &[&[u8]], bulk_max_bytes: i64) -> Result<Vec<Self>, CommandError> {
        const OVERFLOW: CommandError = CommandError::Static("ERR Invalid OVERFLOW type specified");
        let mut operations = Vec::new();
        let mut cursor = Cursor::new(args, 2);
        let mut overflow = Overflow::Wrap;
        while cursor.remaining() > 0 {
            // A keyword with too few arguments is treated like an unknown one.
            let behind = cursor.remaining() - 1;
            if behind >= 1 && cursor.accept("OVERFLOW") {
                overflow = match () {
                    () if cursor.accept("WRAP") => Overflow::Wrap,
                    () if cursor.accept("SAT") => Overflow::Saturate,
                    () if cursor.accept("FAIL") => Overflow::Fail,
                    () => return Err(OVERFLOW),
                };
                continue;
            }
            let action: fn(i64, Overflow) -> Action = if behind >= 2 && cursor.accept("GET") {
                |_, _| Action::Get
            } else if behind >= 3 && cursor.accept("SET") {
                Action::Set
            } else if behind >= 3 && cursor.accept("INCRBY") {
                Action::Increment
            } else {
                return Err(SYNTAX);
            };
            let field = field_type(cursor.required()?)?;
            let offset = bit_offset(cursor.required()?, bulk_max_bytes, Some(field.bits()))?;
            let reads = matches!(action(0, overflow), Action::Get);
            let operand = if reads { 0 } else { cursor.integer()? };
            operations.push(Self { field, offset, action: action(operand, overflow) });
        }
        Ok(operations)
    }

    fn writes(&self) -> bool {
        !matches!(self.action, Action::Get)
    }

    /// Returns the range of bytes that the field overlaps.
    fn bytes(&self) -> Range<usize> {
        let end = (self.offset + self.field.bits()).div_ceil(8);
        (self.offset / 8) as usize..usize::try_from(end).expect("offsets are below the longest string")
    }

    /// Executes the operation on the [bytes](Self::bytes) of its field. Returns the reply value, which is `None` on
    /// overflow with FAIL, and whether the field changed.
    fn execute(&self, bytes: &mut [u8]) -> (Option<i64>, bool) {
        let old = self.field.get(bytes, self.offset % 8);
        let (new, answer) = match self.action {
            Action::Get => return (Some(old), false),
            Action::Set(value, overflow) => (self.field.fit_new(value, overflow), old),
            Action::Increment(increment, overflow) => {
                let new = self.field.add(old, increment, overflow);
                (new, new.unwrap_or(old))
            }
        };
        let Some(new) = new else { return (None, false) };
        self.field.set(bytes, self.offset % 8, new);
        (Some(answer), new != old)
    }
}

/// Copies of the parts of a string that the operations access, each with its offset. Sorted and non-overlapping.
struct Windows(SmallVec<[(usize, SmallVec<[u8; 16]>); 4]>);

impl Windows {
    fn read(string: &StringRead<'_>, operations: &[Operation]) -> StorageResult<Self> {
        let mut ranges: SmallVec<[Range<usize>; 4]> = operations.iter().map(Operation::bytes).collect();
        ranges.cold_sort_by_key(|range| range.start);
        let mut windows = Self(SmallVec::new());
        for range in ranges {
            match windows.0.last_mut().filter(|(start, bytes)| range.start <= start + bytes.len()) {
                Some((start, bytes)) => bytes.resize(bytes.len().max(range.end - *start), 0),
                None => windows.0.push((range.start, SmallVec::from_elem(0, range.len()))),
            }
        }
        windows.0.iter_mut().try_for_each(|(start, bytes)| string.copy_to(*start, bytes))?;
        Ok(windows)
    }

    /// Returns the index of the window that contains `range`, and the range relative to that window.
    fn find(&self, range: Range<usize>) -> (usize, Range<usize>) {
        let index = self.0.partition_point(|(start, _)| *start <= range.start) - 1;
        let start = self.0[index].0;
        (index, range.start - start..range.end - start)
    }

    fn get(&self, range: Range<usize>) -> &[u8] {
        let (index, within) = self.find(range);
        &self.0[index].1[within]
    }

    fn get_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        let (index, within) = self.find(range);
        &mut self.0[index].1[within]
    }
}

/// Returns the offset of the first byte of a BITFIELD request's first field.
pub(in crate::command) fn first_field_byte(args: &[&[u8]]) -> Option<usize> {
    Some(Operation::parse_all(args, i64::MAX).ok()?.first()?.bytes().start)
}

fn field_type(arg: &[u8]) -> Result<FieldType, CommandError> {
    const TYPE: CommandError = CommandError::Static(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
    );
    let (signed, bits) = match arg {
        [b'i', bits @ ..] => (true, bits),
        [b'u', bits @ ..] => (false, bits),
        _ => return Err(TYPE),
    };
    parse_i64(bits).and_then(|bits| FieldType::new(signed, bits)).ok_or(TYPE)
}

/// `BITFIELD key [GET type offset | OVERFLOW WRAP|SAT|FAIL | SET type offset value | INCRBY type offset increment ...]`
pub(super) fn bitfield(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let operations = Operation::parse_all(args, ctx.shared.bulk_max_bytes)?;
    let string = ctx.read_string(args[1])?;
    let (is_new, string) = (string.is_none(), string.unwrap_or_default());
    let written = || operations.iter().filter(|operation| operation.writes()).map(Operation::bytes);
    let Some(end) = written().map(|range| range.end).max() else { return answer_reads(&operations, &string, reply) };
    let (grows, mut windows) = (string.len() < end, Windows::read(&string, &operations)?);
    drop(string);
    let mut answers = Vec::with_capacity(operations.len());
    let mut changes = 0;
    for operation in &operations {
        let (answer, changed) = operation.execute(windows.get_mut(operation.bytes()));
        // If the string grew, every successful write counts as a change.
        changes += u64::from(changed || (grows && operation.writes() && answer.is_some()));
        answers.push(answer);
    }
    let patches: SmallVec<[Patch<'_>; 4]> = written().map(|range| (range.start, windows.get(range))).collect();
    ctx.write_string(args[1], &patches)?;
    ctx.changed(changes, EventClass::String, "setbit", args[1]);
    if changes == 0 && grows {
        // Growing the string is a change even if every write overflowed. Redis emits no `setbit` event then.
        ctx.dirty += 1;
        if is_new {
            ctx.notify(EventClass::New, "new", args[1]);
        }
    }
    reply.array(answers.len());
    for answer in answers {
        match answer {
            Some(number) => reply.integer(number),
            None => reply.null(),
        }
    }
    Ok(())
}

/// `BITFIELD_RO key [GET type offset ...]`
pub(super) fn bitfield_ro(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const ONLY_GET: CommandError = CommandError::Static("ERR BITFIELD_RO only supports the GET subcommand");
    let operations = Operation::parse_all(args, ctx.shared.bulk_max_bytes)?;
    if operations.iter().any(Operation::writes) {
        return Err(ONLY_GET);
    }
    answer_reads(&operations, &ctx.read_string(args[1])?.unwrap_or_default(), reply)
}

fn answer_reads(operations: &[Operation], string: &StringRead<'_>, reply: &mut Reply<'_>) -> CommandResult {
    let windows = Windows::read(string, operations)?;
    reply.array(operations.len());
    for operation in operations {
        reply.integer(operation.field.get(windows.get(operation.bytes()), operation.offset % 8));
    }
    Ok(())
}
