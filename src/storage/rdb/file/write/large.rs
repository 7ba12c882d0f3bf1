//! Writes a collection element by element, in an RDB type that needs only the number of items in advance, and a
//! long string piece by piece.

use std::borrow::Cow;
use std::io::{self, Write};

use super::super::super::output::Output;
use super::super::super::{Dialect, expiring_hash, kinds, lzf, stream};
use super::FileWriter;
use crate::storage::streams::{StreamEntry, StreamHead, StreamObject};
use crate::storage::strings::StringRead;
use crate::types::{StreamId, UnixMs};

const PIECE_BYTES: usize = 256 << 10;

/// The kind of a collection, and any data that is not part of its items.
pub(in crate::storage) enum Outline {
    List,
    Set,
    Zset,
    Hash {
        has_expiries: bool,
    },
    /// A stream without its entries. The items are its nodes.
    Stream(Box<StreamObject>, StreamHead),
}

/// Writes one collection's items. The `add_*` methods return whether to continue, so they can serve as visitors.
pub(in crate::storage) struct Items<'w, W> {
    writer: &'w mut FileWriter<W>,
    outline: Outline,
    form: u8,
    compress: bool,
    /// The number of items that were announced but not yet written.
    left: u64,
    result: io::Result<()>,
}

/// Visits a string's pieces as they are stored in a file. Compressed pieces can be concatenated, because LZF has no
/// header and refers only to earlier bytes.
fn for_each_piece(
    string: &StringRead<'_>,
    compress: bool,
    visit: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let (mut previous, mut compressed) = (Cow::<[u8]>::default(), Vec::new());
    for start in (0..string.len()).step_by(PIECE_BYTES) {
        let piece = string.slice(start..string.len().min(start + PIECE_BYTES)).map_err(io::Error::other)?;
        // The gaps of a sparse string give equal pieces.
        if compress && piece != previous {
            compressed = lzf::compress_or_copy(&piece);
        }
        visit(if compress { &compressed } else { &piece })?;
        previous = piece;
    }
    Ok(())
}

impl<W: Write> FileWriter<W> {
    /// Writes a key with a string. To compress it, reads it twice, because the compressed length comes first.
    pub(in crate::storage) fn long_string(
        &mut self,
        (key, expires_at): (&[u8], Option<UnixMs>),
        string: &StringRead<'_>,
        may_compress: bool,
    ) -> io::Result<()> {
        let mut compressed_bytes = 0;
        if may_compress {
            for_each_piece(string, true, &mut |piece| {
                compressed_bytes += piece.len();
                Ok(())
            })?;
        }
        let compress = may_compress && compressed_bytes < string.len();
        self.expiry(expires_at);
        self.gathered.push(kinds::STRING);
        let mut out = self.output();
        out.string(key);
        if compress {
            out.begin_compressed(compressed_bytes);
        }
        out.count(string.len());
        for_each_piece(string, compress, &mut |piece| {
            self.gathered.extend_from_slice(piece);
            self.flush_if_large()
        })
    }

    /// Starts a key whose value has `count` items.
    pub(in crate::storage) fn begin_items(
        &mut self,
        (key, expires_at): (&[u8], Option<UnixMs>),
        (outline, count): (Outline, u64),
        compress: bool,
    ) -> Items<'_, W> {
        let form = match &outline {
            Outline::List => kinds::LIST,
            Outline::Set => kinds::SET,
            Outline::Zset => kinds::ZSET_2,
            Outline::Hash { has_expiries: false } => kinds::HASH,
            Outline::Hash { .. } if self.dialect == Dialect::Valkey => kinds::VALKEY_HASH,
            Outline::Hash { .. } => kinds::HASH_METADATA,
            Outline::Stream(rest, _) => stream::form_of(rest, self.dialect),
        };
        if let Outline::Stream(rest, _) = &outline {
            self.note_stream(key, rest);
        }
        self.expiry(expires_at);
        self.version = self.version.max(kinds::file_version(form));
        self.gathered.push(form);
        let mut out = self.output();
        out.string(key);
        if matches!(outline, Outline::Hash { .. }) && form == kinds::HASH_METADATA {
            // The format stores field expiries relative to the earliest, which is not known yet. A base of 0 works too.
            out.raw(&0_i64.to_le_bytes());
        }
        out.length(count);
        Items { writer: self, outline, form, compress, left: count, result: Ok(()) }
    }
}

impl<W: Write> Items<'_, W> {
    fn add(&mut self, write: impl FnOnce(&mut Output<'_>)) -> bool {
        write(&mut Output::new(&mut self.writer.gathered, self.compress));
        self.left = self.left.wrapping_sub(1);
        self.result = self.writer.flush_if_large();
        self.result.is_ok()
    }

    /// Adds an element of a list or a member of a set.
    pub(in crate::storage) fn add_element(&mut self, element: &[u8]) -> bool {
        self.add(|out| out.string(element))
    }

    pub(in crate::storage) fn add_scored(&mut self, member: &[u8], score: f64) -> bool {
        self.add(|out| {
            out.string(member);
            out.raw(&score.to_le_bytes());
        })
    }

    pub(in crate::storage) fn add_field(&mut self, field: &[u8], value: &[u8], expires_at: Option<UnixMs>) -> bool {
        let form = self.form;
        self.add(|out| match form {
            kinds::HASH => [field, value].into_iter().for_each(|string| out.string(string)),
            kinds::VALKEY_HASH => expiring_hash::save_valkey_field((field, value, expires_at), out),
            _ => expiring_hash::save_field((field, value, expires_at), 0, out),
        })
    }

    pub(in crate::storage) fn add_node(&mut self, master: StreamId, entries: &[StreamEntry]) -> bool {
        self.add(|out| stream::save_node(master, entries, out))
    }

    /// Must be called after the last item.
    pub(in crate::storage) fn end(self) -> io::Result<()> {
        self.result?;
        if self.left != 0 {
            return Err(io::Error::other("the length of a stored collection does not match its elements"));
        }
        if let Outline::Stream(rest, head) = &self.outline {
            let mut out = Output::new(&mut self.writer.gathered, self.compress);
            stream::save_after_nodes(rest, (head.len, head.first), self.form, &mut out);
        }
        Ok(())
    }
}
