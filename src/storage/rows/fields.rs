//! Writes to hashes, whose fields are element rows.

use super::RowEngine;
use super::field_times::hash_body;
use super::format::{Meta, Shape, element_row, element_value};
use super::known::Known;
use crate::storage::{Address, Kind, StorageResult};
use crate::types::UnixMs;

#[derive(Clone, Copy)]
struct FieldWrite<'a> {
    pairs: &'a [(&'a [u8], &'a [u8])],
    /// Existing fields keep their expiries.
    keep: bool,
    now: UnixMs,
}

impl RowEngine {
    pub(super) fn set_fields(
        &mut self,
        at: Address<'_>,
        pairs: &[(&[u8], &[u8])],
        keep: bool,
        now: UnixMs,
    ) -> StorageResult<usize> {
        let old = self.known(at)?;
        let live = match old.filter(|known| known.is_live(now)) {
            Some(known) => Some(known.expect_kind(Kind::Hash)?),
            None => None,
        };
        if pairs.is_empty() {
            return Ok(0);
        }
        let expires_at = live.and_then(|known| known.expires_at);
        self.write_fields(at, old, live, FieldWrite { pairs, keep, now }, expires_at)
    }

    /// Creates a hash at a key that does not exist.
    pub(super) fn new_hash(
        &mut self,
        at: Address<'_>,
        pairs: &[(&[u8], &[u8])],
        expires_at: Option<UnixMs>,
    ) -> StorageResult<()> {
        if !pairs.is_empty() {
            self.write_fields(at, None, None, FieldWrite { pairs, keep: false, now: UnixMs(0) }, expires_at)?;
        }
        Ok(())
    }

    /// Sets fields of the hash `live` or, if that is `None`, of a new hash that replaces `old`.
    fn write_fields(
        &mut self,
        at: Address<'_>,
        old: Option<Known>,
        live: Option<Known>,
        FieldWrite { pairs, keep, now }: FieldWrite<'_>,
        expires_at: Option<UnixMs>,
    ) -> StorageResult<usize> {
        let mut times = live.and_then(|known| known.times);
        let expired = match &mut times {
            Some(times) if times.count > 0 => self.clear_field_expiries(times, pairs, keep, now)?,
            _ => 0,
        };
        let kept = live.and_then(|known| known.collection);
        let (version, len) = kept.unwrap_or_else(|| (self.new_version(), 0));
        let longest = self.encoding.hash_max_listpack_value;
        let mut big = live.is_some_and(|known| known.big);
        let mut added = 0;
        // The view borrows only the files, so the overlay can be written while it is open.
        let mut view = None;
        for &(field, value) in pairs {
            big |= field.len() > longest || value.len() > longest;
            let row = element_row(version, field);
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
            added += usize::from(!there);
            self.overlay.put(row, element_value(field, value));
        }
        drop(view);
        let new_len = len + added as u64;
        big |= new_len > self.encoding.hash_max_listpack_entries as u64;
        let body = hash_body(version, new_len, times);
        let meta = Meta { expires_at, big, ..Meta::new(Shape::Hash, at.key, &body) };
        self.replace(at, old, Some(&meta))?;
        Ok(added + expired)
    }

    pub(super) fn remove_fields(&mut self, at: Address<'_>, fields: &[&[u8]], now: UnixMs) -> StorageResult<usize> {
        let Some(old) = self.known(at)? else { return Ok(0) };
        if !old.is_live(now) {
            self.replace(at, Some(old), None)?;
            return Ok(0);
        }
        let known = old.expect_kind(Kind::Hash)?;
        let (version, len) = known.collection.expect("a hash is a collection");
        let mut times = known.times;
        let (mut removed, mut expired) = (0, 0);
        for field in fields {
            let row = element_row(version, field);
            if self.reads().contains(&row)? {
                removed += 1;
                self.overlay.remove(row);
                if let Some(times) = times.as_mut().filter(|times| times.count > 0) {
                    expired += usize::from(self.remove_field_expiry(times, field)?.is_some_and(|at| now > at));
                }
            }
        }
        if removed == 0 {
            return Ok(0);
        }
        self.recompute_earliest(&mut times)?;
        let left = len.checked_sub(removed as u64).expect("the length counts every field");
        let known = self.note_removed(known, removed, left)?;
        if left == 0 {
            self.replace(at, Some(Known { collection: Some((version, 0)), ..known }), None)?;
        } else {
            let (version, _) = known.collection.expect("a hash is a collection");
            let body = hash_body(version, left, times);
            let (expires_at, big) = (known.expires_at, known.big);
            let meta = Meta { expires_at, big, ..Meta::new(Shape::Hash, at.key, &body) };
            self.replace(at, Some(known), Some(&meta))?;
        }
        Ok(removed - expired)
    }
}
