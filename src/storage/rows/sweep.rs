//! Removes the rows of deleted data in bounded steps. A `Garbage` row names each such collection, database, consumer
//! group or trimmed part of a stream until its rows are gone.

use super::RowEngine;
use super::field_times::{field_due_prefix, field_due_row};
use super::format::{
    Garbage, KeyOrder, Meta, Physical, RowRange, after_row, decode_garbage_len, element_prefix, expiry_prefix,
    expiry_row, garbage_rows, key_part, key_prefix, node_prefix, slot_row,
};
use super::known::Known;
use super::stream::{group_prefix, rows_up_to};
use crate::storage::StorageResult;
use crate::types::StreamId;
use crate::types::slot::slot_of;

/// A collection with more elements than this is removed with a range deletion, if the store makes that cheap. Each
/// range deletion slows later LSM reads a little, so small collections are removed row by row.
const RANGE_MIN_ELEMENTS: u64 = 64;
/// Like `RANGE_MIN_ELEMENTS`, for the items of a counted tree, whose nodes hold a few dozen items each.
const RANGE_MIN_ITEMS: u64 = 4096;

impl RowEngine {
    /// Removes about `limit` rows of deleted data, counting a range deletion as one. Returns roughly that count, or 0
    /// if there was no garbage. Call it periodically between log entries. Replicas need not sweep in step.
    pub(crate) fn sweep(&mut self, limit: usize) -> StorageResult<usize> {
        let mut done = 0;
        while done < limit {
            let Some((garbage, value)) = self.first_garbage()? else { break };
            let left = limit - done;
            done += match garbage {
                Garbage::Collection(version) => self.sweep_collection(version, decode_garbage_len(&value)?, left)?,
                Garbage::Database(physical) => self.sweep_database(physical, value, left)?,
                Garbage::Group(version, group) => self.sweep_group(version, group, left)?,
                Garbage::Trimmed(version, last) => self.sweep_trimmed(version, last, value, left)?,
            };
        }
        if done > 0 && !self.entry_open {
            self.flush_if_large()?;
        }
        Ok(done)
    }

    fn first_garbage(&mut self) -> StorageResult<Option<(Garbage, Vec<u8>)>> {
        let mut first = None;
        self.garbage.walk(&self.reads(), garbage_rows(), &mut |row, value| {
            first = Some((Garbage::decode(row)?, value.to_vec()));
            Ok(false)
        })?;
        Ok(first)
    }

    /// Returns up to `limit` row keys of a range, each with the result of `keep` for that row. A string's row may lack
    /// its value.
    pub(super) fn collect_rows<T>(
        &self,
        range: &RowRange,
        limit: usize,
        keep: impl Fn(&[u8], &[u8]) -> StorageResult<T>,
    ) -> StorageResult<Vec<(Vec<u8>, T)>> {
        let mut rows = Vec::new();
        self.reads().walk_attributes(range, &mut |row, value| {
            rows.push((row.to_vec(), keep(row, value)?));
            Ok(rows.len() < limit)
        })?;
        Ok(rows)
    }

    fn sweep_collection(&mut self, version: u64, len: u64, limit: usize) -> StorageResult<usize> {
        self.heads.forget(version);
        let elements = RowRange::with_prefix(element_prefix(version));
        let nodes = RowRange::with_prefix(node_prefix(version));
        let mut removed = self.sweep_rows(elements, len > RANGE_MIN_ELEMENTS, limit)?;
        if removed < limit {
            removed += self.sweep_rows(nodes, len > RANGE_MIN_ITEMS, limit - removed)?;
        }
        if removed < limit {
            self.forget_garbage(&Garbage::Collection(version));
        }
        Ok(removed.max(1))
    }

    /// Removes up to `limit` rows of a range, or the whole range if `many` is set and range deletions are cheap.
    pub(super) fn sweep_rows(&mut self, range: RowRange, many: bool, limit: usize) -> StorageResult<usize> {
        let at_once = many && self.files.removes_ranges_cheaply();
        let rows = self.collect_rows(&range, if at_once { 1 } else { limit }, |_, _| Ok(()))?;
        let removed = rows.len();
        if at_once && removed > 0 {
            self.overlay.remove_range(range);
        } else {
            rows.into_iter().for_each(|(row, ())| self.overlay.remove(row));
        }
        Ok(removed)
    }

    fn sweep_group(&mut self, version: u64, group: u64, limit: usize) -> StorageResult<usize> {
        let range = RowRange::with_prefix(group_prefix(version, group));
        let many = RANGE_MIN_ELEMENTS as usize;
        // A group's row count is not stored, so probe for it.
        let is_large =
            self.files.removes_ranges_cheaply() && self.collect_rows(&range, many, |_, _| Ok(()))?.len() == many;
        let removed = self.sweep_rows(range, is_large, limit)?;
        if removed < limit {
            self.forget_garbage(&Garbage::Group(version, group));
        }
        Ok(removed.max(1))
    }

    /// Deletes row by row: a deleted range must never be written again, but XSETID can bring trimmed IDs back into use.
    fn sweep_trimmed(&mut self, version: u64, last: StreamId, resume: Vec<u8>, limit: usize) -> StorageResult<usize> {
        let garbage = Garbage::Trimmed(version, last);
        for mut range in rows_up_to(version, last) {
            range.start = range.start.max(resume.clone());
            let rows = self.collect_rows(&range, limit, |_, _| Ok(()))?;
            let (removed, Some((end, ()))) = (rows.len(), rows.last()) else { continue };
            self.note_garbage(garbage, after_row(end));
            rows.into_iter().for_each(|(row, ())| self.overlay.remove(row));
            return Ok(removed);
        }
        self.forget_garbage(&garbage);
        Ok(1)
    }

    /// Scans the keys of a flushed database and marks their collections as garbage. A B+ tree deletes each key as it is
    /// scanned. An LSM tree deletes them all as a range at the end, so each step continues at the row key `resume`.
    fn sweep_database(&mut self, physical: Physical, resume: Vec<u8>, limit: usize) -> StorageResult<usize> {
        let mut range = RowRange::with_prefix(key_prefix(physical));
        let whole = range.clone();
        if !resume.is_empty() {
            range.start = resume;
        }
        let order = self.order;
        let in_ranges = self.files.removes_ranges_cheaply();
        let rows = self.collect_rows(&range, limit, |row, value| {
            let meta = Meta::decode(value)?;
            let key = meta.key(key_part(order, row)?).to_vec();
            Ok((key, Known::of(&meta)?))
        })?;
        let walked = rows.len();
        let mut last = Vec::new();
        for (row, (key, known)) in rows {
            if let Some((version, len)) = known.collection {
                self.note_garbage(Garbage::Collection(version), len.to_be_bytes().to_vec());
                self.note_field_garbage(known.times);
            }
            if !in_ranges {
                if let Some(at) = known.expires_at {
                    self.overlay.remove(expiry_row(physical, at, &key));
                }
                if let Some(due) = known.times.and_then(|times| times.due()) {
                    self.overlay.remove(field_due_row(physical, due, &key));
                }
                if order == KeyOrder::Bytes {
                    self.overlay.remove(slot_row(physical, slot_of(&key), &key));
                }
                self.overlay.remove(row);
            } else {
                last = row;
            }
        }
        let garbage = Garbage::Database(physical);
        if walked == limit {
            let resume = if in_ranges { after_row(&last) } else { Vec::new() };
            self.note_garbage(garbage, resume);
        } else {
            if in_ranges {
                self.overlay.remove_range(whole);
                self.overlay.remove_range(RowRange::with_prefix(expiry_prefix(physical)));
                self.overlay.remove_range(RowRange::with_prefix(field_due_prefix(physical)));
            }
            self.forget_garbage(&garbage);
        }
        Ok(walked.max(1))
    }
}
