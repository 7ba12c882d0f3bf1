//! Redis's RDB format, for single values and whole files.
//!
//! [`dump`] and [`restore`] handle the payloads of DUMP and RESTORE; [`file`](mod@file) reads and writes files. All
//! versions up to those of Redis 8.8 and Valkey 9 can be read. Output uses the oldest version that can represent the
//! data, but at least 10 (Redis 7.0).
//!
//! ```text
//! payload := type: u8 | body | version: u16 | CRC-64 of all preceding bytes: u64             little-endian
//! ```
//!
//! `kinds` lists the type bytes. `load` and `save` convert between bodies and objects, using the length and string
//! encodings in `input` and `output`, and the packed formats in `listpack`, `ziplist`, `zipmap` and `intset`. The
//! bodies of streams are in `stream`, and those of extension types in `module`.
//!
//! # Invariants
//! - Input may be corrupt or malicious. Lengths are checked against the remaining input before memory is allocated, and
//!   the total allocation is bounded (`input::Memory`; at feature level 1, only decompression is).
//! - Decoding rejects duplicate names, wrong ordering, NaN scores, trailing bytes and empty collections except streams.
//! - Only [`file`](mod@file) does I/O, on a stream that the caller provides.

mod crc64;
mod expiring_hash;
pub mod file;
pub(crate) mod functions;
mod input;
mod intset;
mod kinds;
mod listpack;
mod load;
mod lzf;
mod module;
mod output;
pub(crate) mod pieces;
mod save;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;
mod zipmap;

pub(crate) use crc64::crc64;
pub(crate) use expiring_hash::EXPIRY_MAX_MS as FIELD_EXPIRY_MAX_MS;
pub(crate) use save::Dialect;
pub use save::SaveOptions;

use input::{Input, Memory};

use super::{EncodingSettings, Object, ValueView};
use crate::codec::DecodeError;
use crate::level::Level;
use crate::types::extension::Identity;
use crate::types::{Db, text};

/// The RDB version of Redis 7.0, the oldest that is written.
pub(crate) const VERSION: u16 = 10;
/// The RDB version of Redis 7.4, and the newest that RESTORE accepts below feature level 5.
const VERSION_HASH_EXPIRY: u16 = 12;
/// The newest RDB version of Redis that is accepted. Reading still fails at the first value of an unknown type.
const REDIS_VERSION_MAX: u16 = 17;
/// The RDB version of Valkey 9.
pub(crate) const VALKEY_VERSION: u16 = 80;

const FOOTER_BYTES: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The footer is missing, the checksum does not match, or the version is not accepted.
    #[error("payload version or checksum are wrong")]
    Footer,
    /// The footer is valid, but the body is not.
    #[error("{0}")]
    Damaged(#[from] DecodeError),
}

impl RestoreError {
    /// Returns whether decoding stopped at the memory budget, so that the payload may be valid.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Damaged(error) if error.reason == input::TOO_MUCH_MEMORY)
    }
}

fn is_known_version(version: u16) -> bool {
    version <= REDIS_VERSION_MAX || version == VALKEY_VERSION
}

/// Encodes a value as a DUMP payload in `Dialect::Redis70`.
pub fn dump(object: &Object, options: SaveOptions<'_>) -> Vec<u8> {
    dump_for(Dialect::Redis70, object, options)
}

pub(crate) fn dump_for(dialect: Dialect, object: &Object, options: SaveOptions<'_>) -> Vec<u8> {
    let mut value = vec![0];
    value[0] = save::save(object, options, dialect, &mut value);
    with_footer(value)
}

/// Like [`dump_for`], in any dialect, for a value that has not been copied.
pub(crate) fn dump_view(view: &ValueView<'_>, options: SaveOptions<'_>) -> Vec<u8> {
    let mut value = vec![0];
    value[0] = save::save_view(view, options, &mut value);
    with_footer(value)
}

/// Re-encodes a payload for a server of the given dialect. Returns `None`, without validating the payload, if its
/// type has no better encoding for that server.
pub(crate) fn convert(payload: &[u8], dialect: Dialect) -> Result<Option<Vec<u8>>, RestoreError> {
    let is_foreign = match payload.first().copied().unwrap_or_default() {
        kinds::STREAM_3 => dialect == Dialect::Redis70,
        kinds::HASH_METADATA | kinds::HASH_LISTPACK_EX => dialect == Dialect::Valkey,
        kinds::VALKEY_HASH | kinds::HASH_LISTPACK_EX_RC | kinds::STREAM_4 | kinds::STREAM_5 => true,
        _ => false,
    };
    let options = SaveOptions { encoding: &EncodingSettings::default(), compress: true };
    Ok(if is_foreign { Some(dump_for(dialect, &restore(payload)?, options)) } else { None })
}

/// Returns whether a payload written by kvorum is a stream with state that Valkey cannot represent.
pub(crate) fn exceeds_valkey(payload: &[u8]) -> bool {
    matches!(payload, [kinds::STREAM_4 | kinds::STREAM_5, ..])
}

fn module_id_of(value: &[u8]) -> Option<u64> {
    Input::new(value.strip_prefix(&[kinds::MODULE])?, "value").length().ok()
}

/// Returns the extension type of an encoded value, which may or may not have a footer.
pub(crate) fn extension_of(value: &[u8]) -> Option<&'static Identity> {
    module::type_of(module_id_of(value)?).map(|entry| &entry.identity)
}

/// Returns whether an encoded value is a Bloom filter that Valkey can load.
pub(crate) fn is_valkey_filter(value: &[u8]) -> bool {
    module_id_of(value).is_some_and(module::is_valkey_filter)
}

/// Describes the first number that would be rounded if the encoded value, a JSON document, were stored.
pub(crate) fn rounding_in(value: &[u8]) -> Option<String> {
    describe_rounding(&module::json_text(value.strip_prefix(&[kinds::MODULE])?)?)
}

/// Like [`rounding_in`], for JSON text.
pub(crate) fn describe_rounding(json: &[u8]) -> Option<String> {
    let number = crate::types::json::rounded_number(json)?;
    Some(format!("the JSON number {}, which kvorum can only store rounded", text::key(number.as_bytes())))
}

/// Returns whether a module has attached data to the key of a DUMP payload.
pub(crate) fn has_module_data(payload: &[u8]) -> bool {
    payload.first() == Some(&file::OP_KEY_METADATA)
}

/// Returns the value's extension type if Redis cannot load kvorum's encoding of that type.
pub(crate) fn unportable_type(object: &Object) -> Option<&'static Identity> {
    let Object::Extension(object) = object else { return None };
    Some(object.head.identity()).filter(|identity| !identity.is_portable())
}

pub(crate) fn describe_unportable(db: Db, key: &[u8], identity: &Identity) -> String {
    format!(
        "key {} in database {}: the target may not be able to load this format of {}",
        text::key(key),
        db.0,
        identity.title
    )
}

/// Returns whether a value encoded by kvorum, with or without a footer, is a hash with expiring fields.
pub(crate) fn has_field_expiries(value: &[u8]) -> bool {
    matches!(value, [kinds::HASH_METADATA | kinds::HASH_LISTPACK_EX | kinds::VALKEY_HASH, ..])
}

/// Decodes a RESTORE payload, which must contain exactly one value.
pub fn restore(payload: &[u8]) -> Result<Object, RestoreError> {
    let (body, version) = split(payload, false)?;
    if !matches!(body, [kinds::VALKEY_HASH | kinds::HASH_LISTPACK_EX_RC | file::OP_KEY_METADATA, ..]) {
        return Ok(decode(body)?);
    }
    let invalid = |_| Input::new(body, "value").error("a damaged or unsupported value");
    Ok(decode(&file::translate(body, version).map_err(invalid)?)?)
}

/// Like `restore`, but accepts only the payloads that `level` accepted, so that a replay gives the same result.
pub fn restore_at(level: Level, payload: &[u8]) -> Result<Object, RestoreError> {
    if level >= Level::REDIS_8 {
        return match restore(payload)? {
            Object::Extension(it) if level < Level::VALKEY_FILTERS && module::valkey_filter(&it).is_some() => {
                Err(Input::new(payload, "value").error("a Bloom filter that needs feature level 6").into())
            }
            object => Ok(object),
        };
    }
    let mut input = Input::new(split(payload, true)?.0, "value");
    input.is_before_redis_8 = true;
    if level < Level::VALUE_CONDITIONS {
        input.memory = Memory::of_first_level();
    }
    Ok(decode_all(input)?)
}

/// Checks the footer, and returns the preceding bytes and the version. As in Redis 8, a checksum of 0 is not verified,
/// unless `is_before_redis_8` is set.
fn split(payload: &[u8], is_before_redis_8: bool) -> Result<(&[u8], u16), RestoreError> {
    let (body, footer) = payload.split_last_chunk::<FOOTER_BYTES>().ok_or(RestoreError::Footer)?;
    let (version, checksum) = (u16::from_le_bytes([footer[0], footer[1]]), &footer[2..]);
    let is_whole = checksum == crc64(0, &payload[..body.len() + 2]).to_le_bytes();
    let is_accepted = if is_before_redis_8 {
        version <= VERSION_HASH_EXPIRY && is_whole
    } else {
        is_known_version(version) && (is_whole || checksum == [0; 8])
    };
    if is_accepted { Ok((body, version)) } else { Err(RestoreError::Footer) }
}

/// Decodes a type byte and body without a footer. The bytes must be exactly one value.
pub fn decode(bytes: &[u8]) -> Result<Object, DecodeError> {
    decode_all(Input::new(bytes, "value"))
}

fn decode_all(mut input: Input<'_>) -> Result<Object, DecodeError> {
    let kind = input.u8()?;
    let object = load::load(kind, &mut input)?;
    input.end()?;
    Ok(object)
}

/// Adds a footer to a type byte and body, making a RESTORE payload.
pub(crate) fn payload(value: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(value.len() + FOOTER_BYTES);
    payload.extend_from_slice(value);
    with_footer(payload)
}

fn with_footer(mut payload: Vec<u8>) -> Vec<u8> {
    payload.extend_from_slice(&kinds::file_version(payload.first().copied().unwrap_or_default()).to_le_bytes());
    let checksum = crc64(0, &payload);
    payload.extend_from_slice(&checksum.to_le_bytes());
    payload
}

/// Strips the footer from a payload without verifying it. Returns `None` if the payload is too short.
pub fn value_of(payload: &[u8]) -> Option<&[u8]> {
    let body_bytes = payload.len().checked_sub(FOOTER_BYTES).filter(|&bytes| bytes > 0)?;
    Some(&payload[..body_bytes])
}
