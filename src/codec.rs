//! Encoding of control-plane values: a version byte, then bincode.
//!
//! Performance-critical formats (log records, log entries, snapshots) have their own encoders, built from the
//! primitives in `reader`. No other module names bincode, so that it can be replaced.

mod reader;

use std::io;

use bincode::config::Configuration;
use bincode::de::DecoderImpl;
use bincode::de::read::SliceReader;

pub use bincode::de::Decoder;
pub(crate) use bincode::de::{BorrowDecode, BorrowDecoder};
pub(crate) use bincode::enc::Encoder;
pub(crate) use bincode::error::{DecodeError as DecodeValueError, EncodeError};
pub(crate) use bincode::{Decode, Encode, impl_borrow_decode};
pub use reader::DecodeError;
pub(crate) use reader::{Reader, VARINT_MAX_BYTES, push_sized, push_varint, read_varint, varint_bytes, write_varint};

const VERSION: u8 = 1;
const CONFIGURATION: Configuration = bincode::config::standard();

/// Inputs up to this size get a lower memory limit, because the decoder allocates for a declared length before it reads
/// the data.
const SHORT_BYTES: usize = 64 * 1024;
/// The memory limit for decoding a short input. Valid input expands by a factor of a few dozen at most: an empty string
/// in a list is encoded as one byte.
const SHORT_MEMORY_MAX_BYTES: usize = 64 * SHORT_BYTES;
/// The memory limit for decoding longer inputs.
const MEMORY_MAX_BYTES: usize = 512 * 1024 * 1024;

/// Encodes a value. This cannot fail for the types that kvorum uses.
pub(crate) fn encode<T: Encode>(value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = vec![VERSION];
    bytes.extend(bincode::encode_to_vec(value, CONFIGURATION).map_err(io::Error::other)?);
    Ok(bytes)
}

/// Decodes a value, ignoring trailing bytes.
///
/// # Errors
/// Fails if the bytes are not a value of this type and version, or if they declare lengths beyond the memory limit.
pub fn decode<T: Decode<()>>(bytes: &[u8]) -> io::Result<T> {
    decode_within(bytes, if bytes.len() <= 1 + SHORT_BYTES { SHORT_MEMORY_MAX_BYTES } else { MEMORY_MAX_BYTES })
}

/// Decodes a value of any size. Use only for bytes that a node has encoded, from the bus or with a valid checksum.
pub(crate) fn decode_large<T: Decode<()>>(bytes: &[u8]) -> io::Result<T> {
    if bytes.len() > 1 + MEMORY_MAX_BYTES / 64 { decode_within(bytes, usize::MAX) } else { decode(bytes) }
}

fn decode_within<T: Decode<()>>(bytes: &[u8], memory_max_bytes: usize) -> io::Result<T> {
    let Some((&VERSION, rest)) = bytes.split_first() else {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "unknown version of a control-plane value"));
    };
    // bincode's limit is a const generic, so each distinct limit would compile all decoders again. Instead, use the
    // highest limit, and charge everything but `memory_max_bytes` against it before decoding.
    let mut decoder = DecoderImpl::new(SliceReader::new(rest), CONFIGURATION.with_limit::<{ usize::MAX }>(), ());
    let limited = decoder.claim_bytes_read(usize::MAX - memory_max_bytes);
    limited.and_then(|()| T::decode(&mut decoder)).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn values_come_back() {
        let value = vec![("a".to_owned(), vec![1u8, 2]), ("b".to_owned(), vec![])];
        let mut bytes = encode(&value).unwrap();
        assert_eq!(decode::<Vec<(String, Vec<u8>)>>(&bytes).unwrap(), value);
        bytes[0] = 9;
        assert!(decode::<Vec<(String, Vec<u8>)>>(&bytes).is_err());
    }

    #[test]
    fn lengths_that_are_not_there_cost_no_memory() {
        for announced in [1u64 << 23, 1 << 31, 1 << 50, u64::MAX] {
            // In bincode's varint encoding, 253 means that eight bytes follow.
            let bytes = [&[VERSION, 253][..], &announced.to_le_bytes(), b"x"].concat();
            assert!(decode::<String>(&bytes).is_err(), "{announced}");
            assert!(decode::<Vec<u8>>(&bytes).is_err(), "{announced}");
            assert!(decode::<Vec<String>>(&bytes).is_err(), "{announced}");
            assert!(decode::<BTreeMap<String, Vec<u8>>>(&bytes).is_err(), "{announced}");
        }
    }

    #[test]
    fn long_values_and_many_empty_ones_come_back() {
        let empty = vec![String::new(); SHORT_BYTES - 10];
        assert!(decode::<Vec<String>>(&encode(&empty).unwrap()).unwrap() == empty);
        let long = vec![vec![7u8; 100]; 100_000];
        assert!(decode::<Vec<Vec<u8>>>(&encode(&long).unwrap()).unwrap() == long);
    }
}
