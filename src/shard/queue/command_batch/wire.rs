//! The encoding of a batch that is forwarded to another node.

use super::{CommandBatch, Op, is_heavy};
use crate::codec::{DecodeError, Reader, push_sized, push_varint};
use crate::command::{Handler, find, slot_of_only_key};
use crate::shard::events::watch::WatchId;
use crate::shard::log_entry::{Record, Records};
use crate::types::Db;

impl CommandBatch {
    /// Encodes the batch for another node. `cluster::forwarding` describes the format.
    pub fn encode(&self, out: &mut Vec<u8>) {
        push_varint(out, self.ops.len() as u64);
        for op in &self.ops {
            match op {
                Op::Transaction { commands } => {
                    let kind = if self.condition.is_some() { 3 } else { 2 };
                    out.push(kind);
                    push_varint(out, u64::from(*commands));
                    if let Some(watch) = self.condition {
                        out.extend_from_slice(&watch.origin.to_le_bytes());
                        out.extend_from_slice(&watch.number.to_le_bytes());
                    }
                }
                Op::Write { .. } => out.push(0),
                Op::Read { db, .. } => {
                    out.push(1);
                    push_varint(out, u64::from(db.0));
                }
            }
        }
        push_sized(out, &self.log);
        push_sized(out, &self.local);
    }

    /// Decodes the output of [`encode`](Self::encode). Checks that every command exists, is a read or write as
    /// declared, and has a valid number of arguments.
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const PREALLOCATED_OPS_MAX: u64 = 256;
        let commands = reader.varint()?;
        let mut batch = CommandBatch::default();
        let room = commands.min(PREALLOCATED_OPS_MAX) as usize;
        let mut databases = Vec::with_capacity(room);
        batch.ops.reserve(room);
        // The commands still expected in the current transaction, and the start and length of each transaction.
        let (mut lacking, mut transactions) = (0, Vec::new());
        for _ in 0..commands {
            let kind = reader.u8()?;
            if kind < 2 {
                lacking -= i64::from(lacking > 0);
            }
            match kind {
                0 => databases.push(None),
                1 => {
                    let db =
                        u16::try_from(reader.varint()?).map_err(|_| reader.error("database number out of range"))?;
                    databases.push(Some(Db(db)));
                }
                2 | 3 if lacking > 0 => return Err(reader.error("nested transaction")),
                2 | 3 => {
                    let length = reader.varint()?;
                    if length >= commands {
                        return Err(reader.error("transaction is longer than its batch"));
                    }
                    lacking = i64::try_from(length).map_err(|_| reader.error("transaction size out of range"))?;
                    transactions.push((databases.len(), length as usize));
                    if kind == 3 {
                        if commands != length + 1 {
                            return Err(reader.error("conditional transaction is not alone in its batch"));
                        }
                        batch.condition = Some(WatchId { origin: reader.u64()?, number: reader.u64()? });
                    }
                }
                _ => return Err(reader.error("unknown command type")),
            }
        }
        if lacking > 0 {
            return Err(reader.error("transaction has fewer commands than announced"));
        }
        let (log, local) = (super::Writes::of(reader.sized()?), reader.sized()?.to_vec());
        let mut transactions = transactions.into_iter().peekable();
        {
            let (mut writes, mut reads) = (Records::over(&log), Records::over(&local));
            let mut args = Vec::new();
            for (index, db) in databases.into_iter().enumerate() {
                while let Some((_, length)) = transactions.next_if(|&(begin, _)| begin == index) {
                    batch.push_transaction(length);
                }
                let records = if db.is_some() { &mut reads } else { &mut writes };
                let record = records.next(&mut args).map_err(|_| reader.error("a damaged command"))?;
                let (Some(Record::Command { .. }), Some(name)) = (record, args.first()) else {
                    return Err(reader.error("fewer commands than announced"));
                };
                let spec = find(name).ok_or_else(|| reader.error("an unknown command"))?.for_shard(&args).in_block();
                if !spec.arity.accepts(args.len()) {
                    return Err(reader.error("a command with a wrong number of arguments"));
                }
                batch.ops.push(match (db, spec.handler) {
                    (None, Handler::Write(_)) => Op::Write { spec },
                    (Some(db), Handler::Read(_)) => Op::Read { spec, db },
                    _ => return Err(reader.error("command does not match its declared type")),
                });
                if !log.is_empty()
                    && let Some(slot) = slot_of_only_key(spec, &args)
                {
                    batch.note_slot(slot);
                }
                batch.hold_source(spec, &args);
                batch.heavy += usize::from(db.is_some() || is_heavy(spec, args.len()));
            }
            transactions.for_each(|(_, length)| batch.push_transaction(length));
            let left = |records: &mut Records<'_>| !matches!(records.next(&mut Vec::new()), Ok(None));
            if left(&mut writes) || left(&mut reads) {
                return Err(reader.error("more commands than announced"));
            }
        }
        (batch.log, batch.local) = (log, local);
        Ok(batch)
    }
}
