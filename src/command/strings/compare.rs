//! Conditions on a string's value or digest, and the commands DIGEST, DELEX and DELIFEQ.

use std::hash::Hasher;

use twox_hash::XxHash3_64;

use crate::command::context::{ReadContext, WriteContext};
use crate::command::error::{CommandError, CommandResult, arity_error};
use crate::resp::Reply;
use crate::storage::strings::StringRead;
use crate::storage::{Kind, StorageResult};

const DIGEST_DIGITS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    NotEqual,
    DigestEqual,
    DigestNotEqual,
}

impl Comparison {
    pub(super) const WORDS: [(&str, Self); 4] = [
        ("IFEQ", Self::Equal),
        ("IFNE", Self::NotEqual),
        ("IFDEQ", Self::DigestEqual),
        ("IFDNE", Self::DigestNotEqual),
    ];

    /// Returns whether the condition holds. A missing key is unequal to every argument.
    pub(super) fn holds(self, stored: Option<StringRead<'_>>, argument: &[u8]) -> Result<bool, CommandError> {
        const NO_DIGEST: CommandError = CommandError::Static("ERR must be exactly 16 hexadecimal characters");
        let is_equal = match (self, stored) {
            (_, None) => false,
            (Self::Equal | Self::NotEqual, Some(stored)) => {
                stored.len() == argument.len() && stored.slice(0..stored.len())? == argument
            }
            _ if argument.len() != DIGEST_DIGITS => return Err(NO_DIGEST),
            (_, Some(stored)) => digest_of(&stored)?.as_bytes().eq_ignore_ascii_case(argument),
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

fn digest_of(value: &StringRead<'_>) -> StorageResult<String> {
    let hash = match value {
        StringRead::Whole(bytes) => XxHash3_64::oneshot(bytes),
        StringRead::Paged(_) => {
            let mut hasher = XxHash3_64::new();
            value.for_each_piece(|piece| hasher.write(piece))?;
            hasher.finish()
        }
    };
    Ok(format!("{hash:0DIGEST_DIGITS$x}"))
}

pub(super) fn digest(ctx: &ReadContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    match ctx.read_string(args[1])? {
        Some(value) => reply.bulk(digest_of(&value)?.as_bytes()),
        None => reply.null(),
    }
    Ok(())
}

/// `DELEX key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]`
pub(super) fn delex(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    const NO_STRING: CommandError =
        CommandError::Static("ERR Key should be of string type if conditions are specified");
    const UNKNOWN: CommandError = CommandError::Static("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    let key = args[1];
    let is_allowed = match args[2..] {
        [] => true,
        [word, argument] => match ctx.meta(key)?.map(|meta| meta.kind) {
            None => {
                ctx.notify_miss(key);
                false
            }
            Some(Kind::String) => {
                let named = Comparison::WORDS.into_iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
                let (_, comparison) = named.ok_or(UNKNOWN)?;
                comparison.holds(ctx.read_string(key)?, argument)?
            }
            Some(_) => return Err(NO_STRING),
        },
        _ => return Err(arity_error("delex")),
    };
    reply.integer(i64::from(is_allowed && ctx.remove(key)?));
    Ok(())
}

/// `DELIFEQ key value`
pub(super) fn delifeq(ctx: &mut WriteContext<'_>, args: &[&[u8]], reply: &mut Reply<'_>) -> CommandResult {
    let is_equal = Comparison::Equal.holds(ctx.read_string(args[1])?, args[2])?;
    reply.integer(i64::from(is_equal && ctx.remove(args[1])?));
    Ok(())
}
