//! Hashes with expiring fields. Redis 7.4 has two formats and Valkey 9 has one; neither server loads the other's.
//!
//! ```text
//! HASH_METADATA     earliest expiry: i64 | count | count * (time: length | field: string | value: string)
//!                   time is 0 for no expiry, otherwise expiry - earliest + 1
//! HASH_LISTPACK_EX  earliest expiry: i64 | a listpack of field, value, expiry (0: none), field, …
//! VALKEY_HASH       count | count * (field: string | value: string | expiry: i64, -1 for none)
//! ```

use super::input::Input;
use super::kinds::{HASH_LISTPACK_EX, HASH_METADATA, VALKEY_HASH};
use super::listpack;
use super::output::Output;
use crate::codec::DecodeError;
use crate::storage::{ExpiringField, Object};
use crate::types::UnixMs;
use crate::types::number::parse_i64;

/// The latest field expiry that Redis can load. Redis's commands accept only 46-bit times; Valkey's accept larger ones.
pub(crate) const EXPIRY_MAX_MS: i64 = (1 << 48) - 1;
const EXPIRY_MAX_MS_BEFORE_REDIS_8: i64 = 1 << 46;

/// Writes the fields in Valkey's format, and returns the type byte.
pub(super) fn save_for_valkey(fields: &[ExpiringField], out: &mut Output<'_>) -> u8 {
    out.count(fields.len());
    fields.iter().for_each(|it| save_valkey_field((&it.field, &it.value, it.expires_at), out));
    VALKEY_HASH
}

/// A field's name, value and expiry.
type Field<'f> = (&'f [u8], &'f [u8], Option<UnixMs>);

pub(super) fn save_valkey_field((field, value, expires_at): Field<'_>, out: &mut Output<'_>) {
    out.string(field);
    out.string(value);
    out.raw(&expires_at.map_or(-1, |at| at.0).to_le_bytes());
}

/// Writes the fields in Redis's format, and returns the type byte.
pub(super) fn save(fields: &[ExpiringField], out: &mut Output<'_>) -> u8 {
    let earliest = fields.iter().filter_map(|field| field.expires_at).min().unwrap_or_default().0;
    out.raw(&earliest.to_le_bytes());
    out.count(fields.len());
    fields.iter().for_each(|it| save_field((&it.field, &it.value, it.expires_at), earliest, out));
    HASH_METADATA
}

pub(super) fn save_field((field, value, expires_at): Field<'_>, earliest: i64, out: &mut Output<'_>) {
    out.length(expires_at.map_or(0, |at| (at.0 - earliest).unsigned_abs() + 1));
    out.string(field);
    out.string(value);
}

/// Reads a hash of the RDB type `kind`. The caller must check for duplicate fields.
pub(super) fn load(kind: u8, input: &mut Input<'_>) -> Result<Vec<ExpiringField>, DecodeError> {
    let latest = if input.is_before_redis_8 { EXPIRY_MAX_MS_BEFORE_REDIS_8 } else { EXPIRY_MAX_MS };
    let earliest = i64::from_le_bytes(input.array()?);
    if !(0..=latest).contains(&earliest) {
        return Err(input.error("expiry time out of range"));
    }
    let mut fields = Vec::new();
    if kind == HASH_LISTPACK_EX {
        let packed = input.string()?;
        let items = listpack::decode(&packed, &mut input.memory)?;
        if items.len() % 3 != 0 {
            return Err(input.error("a field without a value or an expiry"));
        }
        let mut items = items.into_iter().map(|item| item.into_bytes().into_owned());
        while let (Some(field), Some(value), Some(time)) = (items.next(), items.next(), items.next()) {
            let time = parse_i64(&time).filter(|time| (0..=latest).contains(time));
            let time = time.ok_or_else(|| input.error("invalid expiry time"))?;
            fields.push(ExpiringField { field, value, expires_at: (time != 0).then_some(UnixMs(time)) });
        }
        return if fields.is_empty() { Err(input.error("a hash without fields")) } else { Ok(fields) };
    }
    debug_assert_eq!(kind, HASH_METADATA);
    let count = input.nonzero_count(3)?;
    input.keep_items(2 * count)?;
    for _ in 0..count {
        let time = input.length()?;
        let expires_at = match time {
            0 => None,
            time => {
                let after = i64::try_from(time - 1).ok();
                let at = after.and_then(|after| earliest.checked_add(after)).filter(|at| *at <= latest);
                Some(UnixMs(at.ok_or_else(|| input.error("expiry time out of range"))?))
            }
        };
        let field = input.string()?.into_owned();
        fields.push(ExpiringField { field, value: input.string()?.into_owned(), expires_at });
    }
    Ok(fields)
}

/// Builds an object from the fields: a plain hash if none has an expiry.
pub(super) fn object(fields: Vec<ExpiringField>) -> Object {
    if fields.iter().any(|field| field.expires_at.is_some()) {
        Object::ExpiringHash(fields)
    } else {
        Object::Hash(fields.into_iter().map(|field| (field.field, field.value)).collect())
    }
}
