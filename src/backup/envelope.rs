//! The envelope in which every object is stored.
//!
//! ```text
//! magic          8 bytes "kvorumBK"
//! header length  u32
//! header         format version u32 = 1 | build: run | feature level u8 | architecture: run
//!                | object name: run | attributes
//! header check   SHA-256 of all preceding bytes
//! blocks         for each: length u32, 1 byte to 1 MiB | stored length u32
//!                | an LZ4 block, or the bytes if the lengths are equal
//! end            u32 = 0
//! check          SHA-256 of all preceding bytes
//! ```
//!
//! Version 2 is [encrypted](super::keys): a key ID and a salt precede the attributes, and an authentication tag follows
//! each block and the end marker.
//!
//! Numbers are little-endian, and a `run` is a varint length followed by that many bytes. Only images have attributes.
//! The stored name detects an object that was moved or swapped. **Later versions must keep the header's framing and its
//! first two fields**, so that older builds can tell a newer object from a corrupt one.

use std::io::{self, Read, Write};
use std::time::Duration;

use ring::digest::{Context, SHA256};

use super::keys::{Cipher, KEY_ID_BYTES, Keys, SEAL_BYTES, TAG_BYTES, format_key_id};
use super::objects::Origin;
use crate::codec::{DecodeError, Reader, push_sized};
use crate::level::Level;

const MAGIC: &[u8; 8] = b"kvorumBK";
const VERSION: u32 = 1;
const VERSION_ENCRYPTED: u32 = 2;
const BLOCK_BYTES: usize = 1 << 20;
/// The encoder writes short blocks and sleeps between them. Otherwise a thread that serves clients on the same core
/// would wait for the encoder's whole time slice.
const WRITTEN_BLOCK_BYTES: usize = 128 << 10;
const BLOCK_PAUSE: Duration = Duration::from_micros(100);
/// The limit is this large because an image's header includes a set of slots.
pub(super) const HEADER_MAX_BYTES: usize = 256 << 10;

/// Why an object cannot be read.
#[derive(Debug)]
pub(super) enum Fault {
    Damaged(String),
    TooNew {
        build: String,
        reason: String,
    },
    /// The key with this ID was not given.
    NoKey(String),
    Read(io::Error),
    Write(io::Error),
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Self::Damaged(error.to_string())
    }
}

fn damaged(reason: &str) -> Fault {
    Fault::Damaged(reason.to_owned())
}

/// Returns the first 64 bits of a SHA-256, which make object names unique.
pub(super) fn short_digest(bytes: &[u8]) -> u64 {
    ring::digest::digest(&SHA256, bytes).as_ref()[..8].iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

impl Origin {
    pub(super) fn of_this_build() -> Self {
        Self {
            level: Level::in_force().0,
            build: env!("CARGO_PKG_VERSION").to_owned(),
            architecture: std::env::consts::ARCH.to_owned(),
        }
    }
}

/// Wraps the bytes written to it in an envelope. The output is valid only after [`Encoder::finish`].
pub(super) struct Encoder<W> {
    out: W,
    hash: Context,
    block: Vec<u8>,
    cipher: Option<Cipher>,
}

impl<W: Write> Encoder<W> {
    pub(super) fn new(out: W, name: &str, origin: &Origin, attributes: &[u8], keys: &Keys) -> io::Result<Self> {
        let seal = keys.new_seal()?;
        let mut header = if seal.is_some() { VERSION_ENCRYPTED } else { VERSION }.to_le_bytes().to_vec();
        push_sized(&mut header, origin.build.as_bytes());
        header.push(origin.level);
        push_sized(&mut header, origin.architecture.as_bytes());
        push_sized(&mut header, name.as_bytes());
        header.extend(seal.iter().flatten());
        header.extend_from_slice(attributes);
        assert!(header.len() <= HEADER_MAX_BYTES, "a header has a bounded size");
        let cipher = seal.map(|seal| keys.cipher(&seal, &header).expect("it names the first key"));
        let mut encoder = Self { out, cipher, hash: Context::new(&SHA256), block: Vec::new() };
        encoder.emit(&[MAGIC, &(header.len() as u32).to_le_bytes(), &header])?;
        encoder.emit_check()?;
        Ok(encoder)
    }

    fn emit(&mut self, pieces: &[&[u8]]) -> io::Result<()> {
        pieces.iter().try_for_each(|piece| {
            self.hash.update(piece);
            self.out.write_all(piece)
        })
    }

    fn emit_check(&mut self) -> io::Result<()> {
        let check = self.hash.clone().finish();
        self.emit(&[check.as_ref()])
    }

    fn emit_sealed(&mut self, length: u32, stored: &mut Vec<u8>) -> io::Result<()> {
        if let Some(cipher) = &mut self.cipher {
            cipher.seal(length, stored);
        }
        self.emit(&[stored])
    }

    fn emit_block(&mut self) -> io::Result<()> {
        let mut block = std::mem::take(&mut self.block);
        let (length, mut packed) = (block.len() as u32, lz4_flex::block::compress(&block));
        let stored = if packed.len() < block.len() { &mut packed } else { &mut block };
        self.emit(&[&length.to_le_bytes(), &(stored.len() as u32).to_le_bytes()])?;
        self.emit_sealed(length, stored)?;
        block.clear();
        self.block = block;
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<W> {
        if !self.block.is_empty() {
            self.emit_block()?;
        }
        self.emit(&[&0u32.to_le_bytes()])?;
        self.emit_sealed(0, &mut Vec::new())?;
        self.emit_check()?;
        Ok(self.out)
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == WRITTEN_BLOCK_BYTES {
            self.emit_block()?;
            std::thread::sleep(BLOCK_PAUSE);
        }
        let taken = bytes.len().min(WRITTEN_BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    /// A no-op, because a partial object is useless in the storage.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An object's key ID lies within this many bytes of its start.
pub(super) const KEY_ID_END_MAX_BYTES: u64 = 1024;

/// Returns the key ID from the first bytes of an object, or `None` if it is not encrypted. Verifies nothing.
pub(super) fn key_id_in(start: &[u8]) -> Result<Option<String>, DecodeError> {
    let mut reader = Reader::new(start, "header");
    reader.bytes(MAGIC.len() + size_of::<u32>())?;
    if reader.u32()? != VERSION_ENCRYPTED {
        return Ok(None);
    }
    let (_build, _level, _architecture, _name) = (reader.sized()?, reader.u8()?, reader.sized()?, reader.sized()?);
    Ok(Some(format_key_id(reader.bytes(KEY_ID_BYTES)?)))
}

/// A header whose checksum and name have been verified.
pub(super) struct Header {
    pub(super) origin: Origin,
    pub(super) attributes: Vec<u8>,
}

/// Reads an envelope. Call `header` first, then `body`.
pub(super) struct Decoder<R> {
    input: R,
    hash: Context,
    cipher: Option<Cipher>,
}

impl<R: Read> Decoder<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, cipher: None, hash: Context::new(&SHA256) }
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Result<(), Fault> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => damaged("it is truncated"),
            _ => Fault::Read(error),
        })?;
        self.hash.update(bytes);
        Ok(())
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        let mut bytes = [0; N];
        self.fill(&mut bytes).map(|()| bytes)
    }

    fn length(&mut self, max: usize) -> Result<usize, Fault> {
        let length = u32::from_le_bytes(self.array()?) as usize;
        if length > max { Err(damaged("a length is out of range")) } else { Ok(length) }
    }

    fn check(&mut self) -> Result<(), Fault> {
        let expected = self.hash.clone().finish();
        if self.array::<32>()? == expected.as_ref() { Ok(()) } else { Err(damaged("its SHA-256 does not match")) }
    }

    pub(super) fn header(&mut self, name: &str, keys: &Keys) -> Result<Header, Fault> {
        if self.array()? != *MAGIC {
            return Err(damaged("it does not begin like an object of a kvorum backup"));
        }
        let mut header = vec![0; self.length(HEADER_MAX_BYTES)?];
        self.fill(&mut header)?;
        self.check()?;
        let mut reader = Reader::new(&header, "header");
        let text = |reader: &mut Reader<'_>| reader.sized().map(crate::types::text::key);
        let (version, build) = (reader.u32()?, text(&mut reader)?);
        if version != VERSION && version != VERSION_ENCRYPTED {
            let reason = format!("has format version {version}, which this build cannot read");
            return Err(Fault::TooNew { build, reason });
        }
        let level = reader.u8()?;
        if let Err(unknown) = Level(level).known() {
            return Err(Fault::TooNew { build, reason: unknown.to_string() });
        }
        let (architecture, written_as) = (text(&mut reader)?, reader.sized()?);
        if written_as != name.as_bytes() {
            return Err(Fault::Damaged(format!("it was written as {}", written_as.escape_ascii())));
        }
        if version == VERSION_ENCRYPTED {
            let seal = reader.bytes(SEAL_BYTES)?;
            self.cipher = Some(keys.cipher(seal, &header).ok_or_else(|| Fault::NoKey(format_key_id(seal)))?);
        }
        Ok(Header { origin: Origin { level, build, architecture }, attributes: reader.take_rest().to_vec() })
    }

    fn open(&mut self, length: usize, stored_bytes: usize, stored: &mut Vec<u8>) -> Result<(), Fault> {
        stored.resize(stored_bytes + if self.cipher.is_some() { TAG_BYTES } else { 0 }, 0);
        self.fill(stored)?;
        let is_authentic = self.cipher.as_mut().is_none_or(|cipher| cipher.open(length as u32, stored));
        if is_authentic { Ok(()) } else { Err(damaged("a block cannot be decrypted")) }
    }

    /// Decodes the body into `out`. The output may be used only if this succeeds.
    pub(super) fn body(mut self, out: &mut dyn Write) -> Result<(), Fault> {
        let (mut stored, mut block) = (Vec::new(), Vec::new());
        while let length @ 1.. = self.length(BLOCK_BYTES)? {
            let stored_bytes = self.length(length)?;
            self.open(length, stored_bytes, &mut stored)?;
            if stored.len() < length {
                block.resize(length, 0);
                if lz4_flex::block::decompress_into(&stored, &mut block).ok() != Some(length) {
                    return Err(damaged("a block cannot be decompressed"));
                }
            }
            out.write_all(if stored.len() < length { &block } else { &stored }).map_err(Fault::Write)?;
        }
        self.open(0, 0, &mut stored)?;
        self.check()?;
        match self.input.read(&mut [0]).map_err(Fault::Read)? {
            0 => Ok(()),
            _ => Err(damaged("bytes follow its end")),
        }
    }
}
