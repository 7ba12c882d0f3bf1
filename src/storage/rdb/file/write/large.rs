//! Writes a collection that stays in its engine, element by element. It gets the plain form of its kind, which needs only a count
//! in advance.

use std::io::{self, Write};

use super::super::super::output::Output;
use super::super::super::{Dialect, SaveOptions, expiring_hash, kinds, stream};
use super::FileWriter;
use crate::storage::stored::{Large, Stored};
use crate::storage::streams::{IdRange, NodeMark, StreamEntry, StreamObject, StreamView};
use crate::storage::{HashRead, Object, StorageError, StorageResult};
use crate::types::UnixMs;

/// Gives the expiry that a hash's field is to have in the file.
pub(crate) type FieldExpiry<'f> = dyn Fn(UnixMs) -> UnixMs + 'f;

/// The items of one value. The engine's walks pass on no errors, so the first is kept here.
struct Items<'w, W> {
    writer: &'w mut FileWriter<W>,
    compress: bool,
    /// Announced, and not written yet.
    left: u64,
    result: io::Result<()>,
}

impl<W: Write> Items<'_, W> {
    fn output(&mut self) -> Output<'_> {
        Output::new(&mut self.writer.gathered, self.compress)
    }

    fn announce(&mut self, count: u64) {
        self.left = count;
        self.output().length(count);
    }

    /// Returns whether to continue.
    fn add(&mut self, write: impl FnOnce(&mut Output<'_>)) -> bool {
        write(&mut self.output());
        self.left = self.left.wrapping_sub(1);
        self.result = self.writer.flush_if_large();
        self.result.is_ok()
    }

    fn add_fields(&mut self, hash: &HashRead<'_>, form: u8, field_expiry: &FieldExpiry<'_>) -> StorageResult<()> {
        if form == kinds::HASH_METADATA {
            // The times count from the earliest, for which any lower bound will do.
            self.output().raw(&0_i64.to_le_bytes());
        }
        self.announce(hash.live_len()?);
        hash.for_each_with_expiry(&mut |field, value, expires_at| {
            let expires_at = expires_at.map(field_expiry);
            self.add(|out| match form {
                kinds::HASH => [field, value].into_iter().for_each(|string| out.string(string)),
                kinds::VALKEY_HASH => expiring_hash::save_valkey_field((field, value, expires_at), out),
                _ => expiring_hash::save_field((field, value, expires_at), 0, out),
            })
        })
    }

    fn add_nodes(&mut self, view: &dyn StreamView) -> StorageResult<()> {
        let mut count = 0;
        view.nodes(&mut |_| count += 1)?;
        self.announce(count);
        let (mut node, mut entries): (StorageResult<Option<NodeMark>>, _) = (Ok(None), Vec::new());
        view.entries(IdRange::ALL, false, &mut |id, fields| {
            if entries.is_empty() {
                node = view.node(id);
            }
            let Ok(Some(mark)) = node else { return false };
            entries.push(StreamEntry::of(id, fields));
            entries.len() < mark.live as usize
                || self.add(|out| stream::save_node(mark.master, &std::mem::take(&mut entries), out))
        })?;
        node.map(drop)
    }
}

impl<W: Write> FileWriter<W> {
    /// A key with its value, in memory that does not grow with a collection's length.
    pub(crate) fn stored(
        &mut self,
        (key, expires_at): (&[u8], Option<UnixMs>),
        value: Stored<'_>,
        options: SaveOptions<'_>,
        field_expiry: &FieldExpiry<'_>,
    ) -> io::Result<()> {
        let mut object = match value {
            Stored::Whole(object) => object,
            Stored::Large(large) => {
                self.expiry(expires_at);
                let mut items = Items { writer: self, compress: options.compress, left: 0, result: Ok(()) };
                write_large(&mut items, key, &large, field_expiry).map_err(io::Error::other)?;
                items.result?;
                let detail = "its length does not match its elements".to_owned();
                let miscounted = || io::Error::other(StorageError::Corrupt { what: "collection", detail });
                return if items.left == 0 { Ok(()) } else { Err(miscounted()) };
            }
        };
        if let Object::ExpiringHash(fields) = &mut object {
            fields.iter_mut().for_each(|field| field.expires_at = field.expires_at.map(field_expiry));
        }
        self.object(key, expires_at, &object, options)
    }

    fn begin_value(&mut self, form: u8, key: &[u8]) {
        self.version = self.version.max(kinds::file_version(form));
        self.gathered.push(form);
        self.output().string(key);
    }
}

fn write_large<W: Write>(
    items: &mut Items<'_, W>,
    key: &[u8],
    value: &Large<'_>,
    field_expiry: &FieldExpiry<'_>,
) -> StorageResult<()> {
    let dialect = items.writer.dialect;
    match value {
        Large::Hash(hash) => {
            let expiring = if dialect == Dialect::Valkey { kinds::VALKEY_HASH } else { kinds::HASH_METADATA };
            let form = if hash.has_expiries() { expiring } else { kinds::HASH };
            items.writer.begin_value(form, key);
            items.add_fields(hash, form, field_expiry)
        }
        Large::List(list) => {
            items.writer.begin_value(kinds::LIST, key);
            items.announce(list.len());
            list.walk(0, false, &mut |element| items.add(|out| out.string(element)))
        }
        Large::Set(set) => {
            items.writer.begin_value(kinds::SET, key);
            items.announce(set.len());
            set.for_each(&mut |member| items.add(|out| out.string(member)))
        }
        Large::Zset(zset) => {
            items.writer.begin_value(kinds::ZSET_2, key);
            items.announce(zset.len());
            zset.walk(0..zset.len(), true, &mut |member, score| {
                items.add(|out| {
                    out.string(member);
                    out.raw(&score.to_le_bytes());
                })
            })
        }
        Large::Stream(view) => {
            let (rest, head) = (StreamObject::without_entries(&**view)?, view.head());
            let form = stream::form_of(&rest, dialect);
            items.writer.begin_value(form, key);
            items.add_nodes(&**view)?;
            stream::save_behind_nodes(&rest, (head.len, head.first), form, &mut items.output());
            Ok(())
        }
    }
}
