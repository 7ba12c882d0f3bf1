//! Decodes the commands of a batch from their records.

use super::{CommandBatch, Op};
use crate::command::{Access, CommandSpec, Group, keys_of};
use crate::shard::log_entry::{Record, Records};
use crate::types::Db;

pub(crate) struct Step {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) db: Db,
    pub(crate) args: Vec<Vec<u8>>,
}

impl Step {
    pub(crate) fn borrowed(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }
}

/// A single command or a MULTI block, which has one reply.
pub struct Request {
    pub(crate) steps: Vec<Step>,
    pub(crate) is_transaction: bool,
}

impl CommandBatch {
    /// Returns the commands if the batch is exactly one write or one MULTI block.
    pub(crate) fn alone(&self) -> Option<Vec<Step>> {
        match self.ops[..] {
            [Op::Write { .. }] => {}
            [Op::Transaction { commands }, ..] if commands as usize + 1 == self.ops.len() => {}
            _ => return None,
        }
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let mut steps = Vec::with_capacity(self.ops.len());
        let mut args = Vec::new();
        for op in &self.ops {
            let (spec, records) = match *op {
                Op::Transaction { .. } => continue,
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { return None };
            steps.push(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() });
        }
        Some(steps)
    }

    pub(crate) fn requests(&self) -> Vec<Request> {
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let (mut requests, mut args, mut left) = (Vec::with_capacity(self.len()), Vec::new(), 0u32);
        for op in &self.ops {
            let (spec, records) = match *op {
                Op::Transaction { commands } => {
                    requests.push(Request { steps: Vec::new(), is_transaction: true });
                    left = commands;
                    continue;
                }
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { break };
            let step = Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() };
            match requests.last_mut().filter(|_| left > 0) {
                Some(transaction) => transaction.steps.push(step),
                None => requests.push(Request { steps: vec![step], is_transaction: false }),
            }
            left = left.saturating_sub(1);
        }
        requests
    }

    /// Appends each request to one of `batches`. `targets` yields that batch's index for each request.
    pub(crate) fn distribute(&self, mut targets: impl Iterator<Item = usize>, batches: &mut [Self]) {
        let (mut log, mut local) = (Records::over(&self.log), Records::over(&self.local));
        let (mut args, mut target, mut left_in_block) = (Vec::new(), 0, 0u32);
        for (index, op) in self.ops.iter().enumerate() {
            match left_in_block {
                0 => target = targets.next().expect("every request has a target"),
                _ => left_in_block -= 1,
            }
            let batch = &mut batches[target];
            let (spec, records) = match *op {
                Op::Transaction { commands } => {
                    batch.push_transaction(commands as usize);
                    left_in_block = commands;
                    continue;
                }
                Op::Write { spec } => (spec, &mut log),
                Op::Read { spec, .. } => (spec, &mut local),
            };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { break };
            batch.push(spec, db, &args);
            if let Some(&slot) = self.slots.get(index) {
                batch.note_slot(slot);
            }
        }
    }

    /// Returns a batch of the requests that follow the last one that writes.
    pub(crate) fn trailing_reads(&self) -> Self {
        let mut reads = Self { scope: self.scope.clone(), ..Self::default() };
        for Request { steps, is_transaction } in self.requests().into_iter().skip(Op::up_to_last_write(&self.ops).1) {
            if is_transaction {
                reads.push_transaction(steps.len());
            }
            steps.iter().for_each(|step| reads.push_read(step.spec, step.db, &step.borrowed()));
        }
        reads
    }

    pub(crate) fn in_transactions(&self) -> Vec<Step> {
        let transactions = self.requests().into_iter().filter(|request| request.is_transaction);
        transactions.flat_map(|request| request.steps).collect()
    }

    /// Returns the command if the batch is exactly one command outside a MULTI block.
    pub(crate) fn single(&self) -> Option<Step> {
        let [op] = self.ops[..] else { return None };
        let (spec, records) = match op {
            Op::Write { spec } => (spec, &self.log[..]),
            Op::Read { spec, .. } => (spec, &self.local[..]),
            Op::Transaction { .. } => return None,
        };
        let mut args = Vec::new();
        match Records::over(records).next(&mut args) {
            Ok(Some(Record::Command { db })) => {
                Some(Step { spec, db, args: args.iter().map(|arg| arg.to_vec()).collect() })
            }
            _ => None,
        }
    }

    /// Returns the keys to which the batch's list and sorted set commands may add elements, in order.
    pub(in crate::shard) fn pushes(&self) -> Vec<(Db, Vec<u8>)> {
        let (mut records, mut args, mut pushes) = (Records::over(&self.log), Vec::new(), Vec::new());
        for op in &self.ops {
            let Op::Write { spec } = op else { continue };
            let Ok(Some(Record::Command { db })) = records.next(&mut args) else { break };
            if !matches!(spec.group, Group::List | Group::SortedSet | Group::Geo) {
                continue;
            }
            for (at, access) in keys_of(spec, &args).unwrap_or_default() {
                if !matches!(access, Access::Take | Access::Remove | Access::Delete | Access::Read | Access::ReadMeta) {
                    pushes.push((db, args[at].to_vec()));
                }
            }
        }
        pushes
    }
}
