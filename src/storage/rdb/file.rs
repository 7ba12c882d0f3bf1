//! Streaming reader and writer of RDB files.
//!
//! ```text
//! file     := "REDIS" | version: four digits | (annotation | value)* | 255 | CRC-64: u64, or 0 for none
//! value    := (252 expiry in ms: i64 | 253 expiry in s: i32 | 248 idle seconds: length | 249 frequency: u8)*
//!             type: u8 | key: string | body
//! annotation := 254 database: length
//!             | 251 keys: length | keys with an expiry: length
//!             | 250 name: string | value: string                an auxiliary field, such as redis-ver
//!             | 247 module: length | parts                      module data that belongs to no key
//!             | 245 code: string                                a function library
//!             | 244 slot: length | keys: length | keys with an expiry: length
//!             | 243 …                                           see `OP_KEY_METADATA`
//! ```
//!
//! Each search index and each alias is an auxiliary field `kvorum-index`, which other servers ignore. Its value is the
//! command that creates it, as a sequence of strings.

mod read;
mod write;

use std::io;

pub(crate) use read::may_lack_entries;
pub(super) use read::translate;
pub(crate) use read::translate_payload;
pub use read::{Entry, FileReader, Record};
pub(crate) use write::{FileWriter, FragmentEnd};
pub(in crate::storage) use write::{Items, Outline};

use super::REDIS_VERSION_MAX;
use crate::types::{Db, text};

const MAGIC: &[u8; 5] = b"REDIS";
/// Valkey 9 starts its files with this, followed by a three-digit version.
const VALKEY_MAGIC: &[u8; 6] = b"VALKEY";
const INDEX_FIELD: &[u8] = b"kvorum-index";
/// In Redis 8.6, data that modules attach to the next key. In Valkey 9, the state of a slot migration.
pub(super) const OP_KEY_METADATA: u8 = 243;
const OP_SLOT: u8 = 244;
pub(super) const OP_FUNCTION: u8 = 245;
const OP_FUNCTION_OLD: u8 = 246;
const OP_MODULE_AUX: u8 = 247;
const OP_IDLE: u8 = 248;
const OP_FREQUENCY: u8 = 249;
const OP_AUX: u8 = 250;
const OP_RESIZE: u8 = 251;
const OP_EXPIRY_MS: u8 = 252;
const OP_EXPIRY_S: u8 = 253;
const OP_SELECT: u8 = 254;
const OP_END: u8 = 255;

pub(crate) fn has_magic(bytes: &[u8]) -> bool {
    bytes.starts_with(MAGIC) || bytes.starts_with(VALKEY_MAGIC)
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it is not an RDB file: it does not begin with REDIS and a version")]
    NotRdb,
    #[error("it is not an RDB file but compressed with {0}; decompress it first, for example with '{0} -dc FILE'")]
    Compressed(&'static str),
    #[error("it has RDB version {0}, but only versions up to {max} are supported", max = REDIS_VERSION_MAX)]
    Version(u16),
    #[error("it has {0}, which kvorum cannot store")]
    Unsupported(&'static str),
    /// A key's value cannot be read, so the rest of the file is unreadable too.
    #[error("{cause} (key {} in database {})", text::key(key), db.0)]
    Value { db: Db, key: Vec<u8>, cause: Box<FileError> },
    #[error("it is damaged at byte {offset}: {reason}")]
    Damaged { reason: &'static str, offset: u64 },
    #[error("it is damaged: its checksum does not match")]
    Checksum,
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::super::SaveOptions;
    use super::*;
    use crate::storage::{EncodingSettings, ExpiringField, Object};
    use crate::types::{Db, UnixMs};

    fn objects() -> Vec<(Db, Vec<u8>, Option<UnixMs>, Object)> {
        let long: Vec<Vec<u8>> = (0..3000).map(|i| format!("element {i}").into_bytes()).collect();
        vec![
            (Db(0), b"s".to_vec(), None, Object::String(b"value".to_vec())),
            (Db(0), b"17".to_vec(), Some(UnixMs(1_900_000_000_123)), Object::List(long.clone())),
            (Db(3), b"s".to_vec(), None, Object::Set(long.clone())),
            (Db(3), b"h".to_vec(), None, Object::Hash(vec![(b"f".to_vec(), vec![b'x'; 100_000])])),
            (Db(3), vec![0; 300], Some(UnixMs(1)), Object::Zset(vec![(b"m".to_vec(), 1.5)])),
        ]
    }

    fn file(checksum: bool) -> Vec<u8> {
        let encoding = EncodingSettings::default();
        let options = SaveOptions { encoding: &encoding, compress: true };
        let mut writer = FileWriter::new(Cursor::new(Vec::new()), checksum).expect("writes");
        writer.aux(b"redis-ver", b"7.2.0").expect("writes");
        for (db, key, expires_at, object) in objects() {
            writer.select(db).expect("writes");
            writer.object(&key, expires_at, &object, options).expect("writes");
        }
        writer.finish().expect("writes").into_inner()
    }

    type Key = (Db, Vec<u8>, Option<UnixMs>, Object);

    fn read(bytes: &[u8]) -> Result<Vec<Key>, FileError> {
        let mut reader = FileReader::new(Cursor::new(bytes))?;
        let mut keys = Vec::new();
        while let Some(record) = reader.next_record()? {
            match record {
                Record::Key(entry) => {
                    let object = super::super::decode(entry.value).expect("a value");
                    keys.push((entry.db, entry.key, entry.expires_at, object));
                }
                Record::Aux(name, value) => assert_eq!((&name[..], &value[..]), (&b"redis-ver"[..], &b"7.2.0"[..])),
                other => panic!("{other:?}"),
            }
        }
        Ok(keys)
    }

    #[test]
    fn files_come_back() {
        for checksum in [true, false] {
            assert_eq!(read(&file(checksum)).expect("sound"), objects());
        }
    }

    #[test]
    fn an_empty_file_of_redis() {
        // Expect what redis-server 7.0.15 writes after FLUSHALL and SAVE, apart from its auxiliary fields.
        let writer = FileWriter::new(Cursor::new(Vec::new()), true).expect("writes");
        let bytes = writer.finish().expect("writes").into_inner();
        assert_eq!(&bytes[..10], b"REDIS0010\xff");
        assert_eq!(read(&bytes).expect("sound"), []);
    }

    #[test]
    fn the_header_has_the_version_that_the_values_need() {
        let field = ExpiringField { field: b"f".to_vec(), value: b"v".to_vec(), expires_at: Some(UnixMs(9)) };
        let (encoding, hash) = (EncodingSettings::default(), Object::ExpiringHash(vec![field]));
        let options = SaveOptions { encoding: &encoding, compress: false };
        let mut writer = FileWriter::new(Cursor::new(Vec::new()), true).expect("writes");
        writer.object(b"first", None, &Object::String(vec![7; 300_000]), options).expect("writes");
        writer.object(b"hash", None, &hash, options).expect("writes");
        let bytes = writer.finish().expect("writes").into_inner();
        assert_eq!(&bytes[..9], b"REDIS0012");
        assert_eq!(read(&bytes).expect("the checksum fits")[1].3, hash);
    }

    #[test]
    fn damage_is_an_error() {
        let bytes = file(true);
        for cut in (0..bytes.len()).step_by(101).chain(bytes.len() - 9..bytes.len()) {
            assert!(read(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        for (rest, is_padding) in [("\0", true), ("\nend", true), ("\0*1\r\n", false), ("REDIS0010", false)] {
            assert_eq!(read(&[&bytes[..], rest.as_bytes()].concat()).is_ok(), is_padding, "{rest:?}");
        }
        let mut other = bytes.clone();
        let last = other.len() - 1;
        other[last] ^= 1;
        assert!(matches!(read(&other), Err(FileError::Checksum)));
        assert!(matches!(read(b"RUBBISH0010"), Err(FileError::NotRdb)));
        assert!(matches!(read(b"REDIS0099"), Err(FileError::Version(99))));
        let absurd = b"REDIS0010\x00\x01k\x81\xff\xff\xff\xff\xff\xff\xff\xff";
        assert!(matches!(read(absurd), Err(FileError::Value { key, .. }) if key == b"k"));
    }

    #[test]
    fn everything_that_may_stand_between_keys() {
        let bytes = b"REDIS0011\xfa\x01a\x01b\xfe\x02\xfb\x01\x00\xf4\x01\x01\x00\xf5\x04code\
            \xf7\x81\0\0\0\0\0\0\0\x07\x02\x01\x01\x05\x05\x02hi\x04\0\0\0\0\0\0\0\0\x00\
            \xf8\x05\xf9\x07\xfd\x01\0\0\0\x00\x01k\xc0\x05\
            \x07\x01m\x07\x01\x01\x03\0\0\0\0\x00\
            \xff\0\0\0\0\0\0\0\0";
        let mut reader = FileReader::new(Cursor::new(&bytes[..])).expect("a file");
        let mut seen = Vec::new();
        while let Some(record) = reader.next_record().expect("sound") {
            seen.push(match record {
                Record::Aux(name, value) => format!("aux {} {}", name.escape_ascii(), value.escape_ascii()),
                Record::Functions(code) => format!("functions {}", code.escape_ascii()),
                Record::ModuleData(data) => format!("module {}", data.is_empty),
                Record::Index(command) => panic!("{command:?}"),
                Record::Unsupported(db, key, _) => format!("module value {} {}", db.0, key.escape_ascii()),
                Record::Sizes(keys) => format!("sizes {keys}"),
                Record::Key(entry) => format!(
                    "{} {} {:?} {:?} {:?} {}",
                    entry.db.0,
                    entry.key.escape_ascii(),
                    entry.expires_at.map(|at| at.0),
                    entry.idle_seconds,
                    entry.frequency,
                    entry.value.escape_ascii()
                ),
            });
        }
        assert_eq!(
            seen,
            [
                "aux a b",
                "sizes 1",
                "functions code",
                "module false",
                "2 k Some(1000) Some(5) Some(7) \\x00\\xc0\\x05",
                "module value 2 m"
            ]
        );
    }
}
