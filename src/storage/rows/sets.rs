//! Sets, whose members are element rows with empty values.

use super::RowEngine;
use super::format::{Meta, Shape, collection_body, decode_element, element_row, element_value, elements_from};
use super::known::Known;
use super::set_view::RowSet;
use crate::storage::sets::SetEncoding;
use crate::storage::{Address, Kind, SetEngine, SetRead, StorageError, StorageResult};
use crate::types::UnixMs;
use crate::types::number::parse_i64;

fn set_body(version: u64, len: u64, encoding: SetEncoding) -> [u8; 17] {
    let mut body = [0; 17];
    body[..16].copy_from_slice(&collection_body(version, len));
    body[16] = u8::from(encoding == SetEncoding::Intset);
    body
}

impl SetEngine for RowEngine {
    fn members(&self, at: Address<'_>, now: UnixMs) -> StorageResult<Option<SetRead<'_>>> {
        let reads = self.reads();
        let found = self.read_collection(&reads, at, now, |meta| match meta.shape {
            Shape::Set => Ok((meta.collection()?, meta.set_encoding())),
            _ => Err(StorageError::WrongType),
        })?;
        Ok(found.map(|(collection, encoding)| SetRead::Rows(RowSet::new(reads, collection, encoding))))
    }

    fn set_add(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize> {
        let old = self.known(at)?;
        let live = match old.filter(|known| known.is_live(now)) {
            Some(known) => Some(known.expect_kind(Kind::Set)?),
            None => None,
        };
        let Some(first) = members.first() else { return Ok(0) };
        let encoding = match live {
            Some(known) => known.set_encoding.before_adding(members.len(), &self.encoding),
            None => SetEncoding::of_new(first, members.len(), &self.encoding),
        };
        self.write_members(at, old, live, members, encoding, live.and_then(|known| known.expires_at))
    }

    fn set_remove(&mut self, at: Address<'_>, members: &[&[u8]], now: UnixMs) -> StorageResult<usize> {
        let Some(old) = self.known(at)? else { return Ok(0) };
        if !old.is_live(now) {
            self.replace(at, Some(old), None)?;
            return Ok(0);
        }
        let known = old.expect_kind(Kind::Set)?;
        let (version, len) = known.collection.expect("a set is a collection");
        let mut removed = 0;
        for member in members {
            let row = element_row(version, member);
            if self.reads().contains(&row)? {
                removed += 1;
                self.overlay.remove(row);
            }
        }
        if removed == 0 {
            return Ok(0);
        }
        let left = len.checked_sub(removed as u64).expect("the length counts every member");
        let known = self.note_removed(known, removed, left)?;
        if left == 0 {
            self.replace(at, Some(Known { collection: Some((version, 0)), ..known }), None)?;
        } else {
            let (version, _) = known.collection.expect("a set is a collection");
            self.write_set_row(at, Some(known), (version, left), known.set_encoding, known.expires_at)?;
        }
        Ok(removed)
    }

    fn put_set(
        &mut self,
        at: Address<'_>,
        members: Vec<Vec<u8>>,
        least: SetEncoding,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let old = self.known(at)?;
        if members.is_empty() {
            return if old.is_some() { self.replace(at, old, None) } else { Ok(()) };
        }
        let members: Vec<&[u8]> = members.iter().map(Vec::as_slice).collect();
        self.write_members(at, old, None, &members, least, expires_at).map(|_added| ())
    }
}

impl RowEngine {
    /// Adds members to the set `live` or, if that is `None`, to a new set that replaces `old`. `encoding` is the set's
    /// encoding before the first member is added.
    fn write_members(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        live: Option<Known>,
        members: &[&[u8]],
        mut encoding: SetEncoding,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<usize> {
        let kept = live.and_then(|known| known.collection);
        let (version, mut len) = kept.unwrap_or_else(|| (self.new_version(), 0));
        let mut added = 0;
        // The view borrows only the files, so the overlay can be written while it is open.
        let mut view = None;
        for &member in members {
            let row = element_row(version, member);
            let there = match self.overlay.get(&row) {
                Some(value) => value.is_some(),
                // A new version has no rows in the files.
                None if kept.is_none() => false,
                None => {
                    let view = match &mut view {
                        Some(view) => view,
                        empty => empty.insert(self.files.view()?),
                    };
                    let mut there = false;
                    view.get(&row, &mut |_| there = true)?;
                    there
                }
            };
            if there {
                continue;
            }
            if encoding != SetEncoding::Hashtable {
                let longest = match encoding {
                    SetEncoding::Intset if parse_i64(member).is_none() => self.longest_member(version, len)?,
                    _ => 0,
                };
                encoding = encoding.after_adding(member, len as usize, || longest, &self.encoding);
            }
            self.overlay.put(row, element_value(member, b""));
            added += 1;
            len += 1;
        }
        drop(view);
        let unchanged = added == 0 && live.is_some_and(|known| known.set_encoding == encoding);
        if !unchanged {
            self.write_set_row(at, old, (version, len), encoding, expires_at)?;
        }
        Ok(added)
    }

    fn write_set_row(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        (version, len): (u64, u64),
        encoding: SetEncoding,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        let body = set_body(version, len, encoding);
        let big = encoding == SetEncoding::Hashtable;
        let meta = Meta { expires_at, big, ..Meta::new(Shape::Set, at.key, &body) };
        self.replace(at, old, Some(&meta))
    }

    /// Returns the length of an intset's longest member. Skips the scan and returns 0 if `set-max-listpack-value`
    /// allows any integer, which has at most 20 bytes.
    fn longest_member(&self, version: u64, len: u64) -> StorageResult<usize> {
        const NUMBER_MAX_BYTES: usize = 20;
        let mut longest = 0;
        if len > 0 && self.encoding.set_max_listpack_value < NUMBER_MAX_BYTES {
            self.reads().walk(&elements_from(version, 0), &mut |row, value| {
                longest = longest.max(decode_element(row, value)?.1.len());
                Ok(true)
            })?;
        }
        Ok(longest)
    }
}
