//! RDB: values, and whole files of them, in Redis's format.
//!
//! [`dump`] and [`restore`] are the payloads of DUMP and RESTORE; [`file`](mod@file) reads and writes whole files. All versions
//! up to those of Redis 8.8 and Valkey 9 are read. What is written has the oldest version, from 10 (Redis 7.0) on, that holds it.
//!
//! ```text
//! payload := form: u8 | body | version: u16 | CRC-64 of all before it: u64                   little-endian
//! ```
//!
//! | file | what it is |
//! |---|---|
//! | `kinds` | the numbers of the forms |
//! | `input`, `output` | lengths and strings, of which everything else is made |
//! | `load`, `save` | values from and to their bodies |
//! | `pieces` | large collections as commands |
//! | `stream` | the body of streams |
//! | `module` | the body of extension types |
//! | `listpack`, `ziplist`, `zipmap`, `intset` | collections packed into one string |
//! | `lzf`, `crc64` | compression and checksum |
//!
//! # Invariants
//! - What is read may be damaged or made to do harm. Every length is compared with what is there before memory
//!   is taken for it, and a payload of megabytes cannot take any amount of it (`input::Memory`); names that must be different are, what must be in order is, no score is a NaN, no collection is
//!   empty, and nothing is left over.
//! - Nothing here does I/O but [`file`](mod@file), which is given a stream.

mod crc64;
mod expiring_hash;
pub mod file;
pub mod functions;
mod input;
mod intset;
mod kinds;
mod listpack;
mod load;
mod lzf;
mod module;
mod output;
pub mod pieces;
mod save;
mod stream;
#[cfg(test)]
mod tests;
mod ziplist;
mod zipmap;

pub use crc64::crc64;
pub use expiring_hash::EXPIRY_MAX_MS as FIELD_EXPIRY_MAX_MS;
pub use save::{Dialect, SaveOptions};

use input::{Input, Memory};

use super::{EncodingSettings, Object};
use crate::codec::DecodeError;
use crate::level::Level;
use crate::types::extension::Identity;
use crate::types::{Db, text};

/// The version of Redis 7.0, the oldest that is written.
pub const VERSION: u16 = 10;
/// The version of Redis 7.4, and the newest that RESTORE accepts before feature level 5.
const VERSION_HASH_EXPIRY: u16 = 12;
/// The version of Redis 8.12. A form of a value that is unknown here is an error where it stands.
const REDIS_VERSION_MAX: u16 = 17;
/// The version of Valkey 9.
pub const VALKEY_VERSION: u16 = 80;

/// Bytes behind the body of a payload.
const FOOTER_BYTES: usize = 10;

/// Why a payload is no value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreError {
    /// The checksum does not fit, or the version is unknown.
    #[error("payload version or checksum are wrong")]
    Footer,
    /// The checksum fits, the rest does not.
    #[error("{0}")]
    Damaged(#[from] DecodeError),
}

fn is_known_version(version: u16) -> bool {
    version <= REDIS_VERSION_MAX || version == VALKEY_VERSION
}

/// A value as a payload for a Redis replica, which may be Redis 7.0.
pub fn dump(object: &Object, options: SaveOptions<'_>) -> Vec<u8> {
    dump_for(Dialect::Redis70, object, options)
}

/// A value as a payload.
pub fn dump_for(dialect: Dialect, object: &Object, options: SaveOptions<'_>) -> Vec<u8> {
    let mut value = vec![0];
    value[0] = save::save(object, options, dialect, &mut value);
    with_footer(value)
}

/// The payload for another server; `None` if this one suits it.
///
/// # Errors
/// When the payload has to be rewritten, and is not exactly one value.
pub fn convert(payload: &[u8], dialect: Dialect) -> Result<Option<Vec<u8>>, RestoreError> {
    let is_foreign = match payload.first().copied().unwrap_or_default() {
        kinds::STREAM_3 => dialect == Dialect::Redis70,
        kinds::HASH_METADATA | kinds::HASH_LISTPACK_EX => dialect == Dialect::Valkey,
        kinds::VALKEY_HASH | kinds::HASH_LISTPACK_EX_RC | kinds::STREAM_4 | kinds::STREAM_5 => true,
        _ => false,
    };
    let options = SaveOptions { encoding: &EncodingSettings::default(), compress: true };
    Ok(if is_foreign { Some(dump_for(dialect, &restore(payload)?, options)) } else { None })
}

/// Whether a payload of kvorum is a stream with state that Valkey cannot hold.
pub fn exceeds_valkey(payload: &[u8]) -> bool {
    matches!(payload, [kinds::STREAM_4 | kinds::STREAM_5, ..])
}

fn module_id_of(value: &[u8]) -> Option<u64> {
    Input::new(value.strip_prefix(&[kinds::MODULE])?, "value").length().ok()
}

/// The extension type of a value, with or without a footer.
pub fn extension_of(value: &[u8]) -> Option<&'static Identity> {
    module::type_of(module_id_of(value)?).map(|entry| &entry.identity)
}

/// Whether such a value is a Bloom filter that Valkey can load.
pub fn is_valkey_filter(value: &[u8]) -> bool {
    module_id_of(value).is_some_and(module::is_valkey_filter)
}

/// The type of a value that only kvorum can load.
pub fn unportable_type(object: &Object) -> Option<&'static Identity> {
    let Object::Extension(object) = object else { return None };
    Some(object.head.identity()).filter(|identity| !identity.is_portable())
}

/// Names a key that only kvorum can load, and the reason.
pub fn describe_unportable(db: Db, key: &[u8], identity: &Identity) -> String {
    format!(
        "key {} in database {}: the target may not be able to load this format of {}",
        text::key(key),
        db.0,
        identity.title
    )
}

/// Whether a value of kvorum, with or without a footer, is a hash with fields that expire.
pub fn has_field_expiries(value: &[u8]) -> bool {
    matches!(value, [kinds::HASH_METADATA | kinds::HASH_LISTPACK_EX | kinds::VALKEY_HASH, ..])
}

/// The value that RESTORE is given.
///
/// # Errors
/// When the payload is not exactly one value.
pub fn restore(payload: &[u8]) -> Result<Object, RestoreError> {
    let (body, version) = split(payload, false)?;
    if !matches!(body, [kinds::VALKEY_HASH | kinds::HASH_LISTPACK_EX_RC | file::OP_KEY_METADATA, ..]) {
        return Ok(decode(body)?);
    }
    let invalid = |_| Input::new(body, "value").error("a damaged or unsupported value");
    Ok(decode(&file::translate(body, version).map_err(invalid)?)?)
}

/// The same for a log entry, which must be accepted or refused as it was at its feature level.
///
/// # Errors
/// When the payload is not exactly one value.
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

/// Form and body of a payload, and its version. The footer is checked; to Redis 8, a checksum of 0 means that there is none.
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

/// The value of a form and body, without a footer.
///
/// # Errors
/// When the bytes are not exactly one value.
pub fn decode(bytes: &[u8]) -> Result<Object, DecodeError> {
    decode_all(Input::new(bytes, "value"))
}

fn decode_all(mut input: Input<'_>) -> Result<Object, DecodeError> {
    let kind = input.u8()?;
    let object = load::load(kind, &mut input)?;
    input.end()?;
    Ok(object)
}

/// The payload that RESTORE takes, of a form and body.
pub fn payload(value: &[u8]) -> Vec<u8> {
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

/// Form and body of a payload, of which only the length is looked at.
pub fn value_of(payload: &[u8]) -> Option<&[u8]> {
    let body_bytes = payload.len().checked_sub(FOOTER_BYTES).filter(|&bytes| bytes > 0)?;
    Some(&payload[..body_bytes])
}
