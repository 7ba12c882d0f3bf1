//! Chooses how a command is executed, and executes commands whose parts do not depend on each other.

use smallvec::SmallVec;

use super::parts::Part;
use super::{Command, TrialExecutor, is_error};
use crate::cluster::node::merge::{Merge, merge};
use crate::command::{Combine, Databases, Handler, MultiKey, Shards, keys_of};
use crate::ordered::IntoTree;
use crate::resp::{Protocol, Reply, ReplyReader};
use crate::server::cross_shard::access::Stop;
use crate::types::slot::slot_of;

pub(super) enum Plan {
    Direct(Direct),
    /// LMOVE, RPOPLPUSH and their blocking forms.
    MoveElement,
    /// SMOVE.
    MoveMember,
    /// A pop from the first of several keys that exists.
    PopFirst,
    ReadGroup,
    /// JSON.MSET.
    SetDocuments,
    /// The handler runs on copies of the values.
    Whole,
    /// The handler rejects the arguments before reading a key.
    Malformed,
    AllKeys,
    Message,
}

/// A command whose parts are known before any of them has run.
pub(super) struct Direct {
    parts: Vec<Part>,
    join: Join,
}

/// How the replies of parts are combined. The first error among them is the whole reply.
#[derive(Clone, Copy)]
enum Join {
    Single,
    Merged(Merge),
    Streams,
}

/// Returns the indexes of a command's keys in its arguments; empty if the number of keys is invalid.
pub(super) fn key_positions((spec, _, args): Command<'_>) -> Vec<usize> {
    keys_of(spec, args).unwrap_or_default().iter().map(|&(at, _)| at).collect()
}

impl Direct {
    /// Splits an XREAD or XREADGROUP by stream. Returns `None` if its arguments are invalid.
    pub(super) fn by_stream(command: Command<'_>) -> Option<Self> {
        let ((spec, db, args), keys) = (command, key_positions(command));
        let first = *keys.first()?;
        if first + 2 * keys.len() != args.len() || !spec.arity.accepts(first + 2) {
            return None;
        }
        let part = |&at: &usize| {
            let narrowed = [&args[..first], &[args[at], args[at + keys.len()]]].concat();
            Part::of_key(db, &narrowed, args[at], spec.is_write())
        };
        Some(Self { parts: keys.iter().map(part).collect(), join: Join::Streams })
    }

    fn one(part: Part) -> Self {
        Self { parts: vec![part], join: Join::Single }
    }
}

impl Join {
    fn write(self, replies: &[Vec<u8>], protocol: Protocol, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, protocol);
        if let Some(error) = replies.iter().find(|part| is_error(part)) {
            return reply.raw(error);
        }
        match self {
            Self::Single => reply.raw(&replies[0]),
            Self::Merged(how) => {
                merge(how, &[], &Vec::from_iter(replies.iter().map(|part| (0, part.as_slice()))), protocol, out);
            }
            Self::Streams => {
                let found: Vec<_> = replies.iter().filter(|part| !ReplyReader::new(part).is_nil()).collect();
                match (found.len(), protocol) {
                    (0, _) => reply.null_array(),
                    (count, Protocol::Resp2) => reply.array(count),
                    (count, Protocol::Resp3) => reply.map(count),
                }
                found.into_iter().for_each(|part| reply.raw(elements(part)));
            }
        }
    }
}

/// Strips the header of an array or a map.
fn elements(reply: &[u8]) -> &[u8] {
    let mut reader = ReplyReader::new(reply);
    reader.array();
    reader.rest()
}

impl TrialExecutor {
    pub(super) fn plan(&self, command: Command<'_>) -> Plan {
        let (spec, db, args) = command;
        if spec.is_about_all_keys() {
            return Plan::AllKeys;
        }
        if spec.is_message() {
            return Plan::Message;
        }
        if spec.lacks_a_value(args.len()) {
            return Plan::Malformed;
        }
        let positions = keys_of(spec, args).unwrap_or_default();
        let keys: SmallVec<[&[u8]; 4]> = positions.iter().map(|&(at, _)| args[at]).collect();
        let Some(&first) = keys.first() else { return Plan::Whole };
        if let Databases::Destination(of) = spec.databases {
            return if of(db, self.shared.databases, args).is_ok() {
                self.plan_combination(command, &keys)
            } else {
                Plan::Malformed
            };
        }
        if spec.key_patterns(args).next().is_some() {
            return Plan::Whole;
        }
        let is_write = matches!(spec.handler, Handler::Write(_));
        if keys.iter().all(|&key| key == first) {
            return Plan::Direct(Direct::one(Part::of_key(db, args, first, is_write)));
        }
        let slot = slot_of(first);
        let shard = self.access.shard_of(slot);
        if !is_write && keys.iter().all(|key| self.access.shard_of(slot_of(key)) == shard) {
            return Plan::Direct(Direct::one(Part::read_at(slot, db, args, &keys)));
        }
        if let Shards::ByKey { width, combine } = spec.shards {
            // Use one part per key, so that WATCH can tell which keys have changed.
            let part = |&(at, _): &(usize, _)| {
                Part::of_key(db, &[&args[..1], &args[at..at + width]].concat(), args[at], is_write)
            };
            // The parts are already in the order of the keys.
            let join =
                Join::Merged(if combine == Combine::Values { Merge::Concatenated } else { Merge::of(combine, args) });
            return Plan::Direct(Direct { parts: positions.iter().map(part).collect(), join });
        }
        match spec.multi_key {
            MultiKey::MoveElement => Plan::MoveElement,
            MultiKey::MoveMember => Plan::MoveMember,
            MultiKey::PopFirst => Plan::PopFirst,
            MultiKey::ReadStreams if is_write => Plan::ReadGroup,
            MultiKey::ReadStreams => Direct::by_stream(command).map_or(Plan::Malformed, Plan::Direct),
            MultiKey::GetDocuments => {
                let part = |&key| Part::read(db, &[args[0], key, args[args.len() - 1]]);
                Plan::Direct(Direct { parts: keys.iter().map(part).collect(), join: Join::Merged(Merge::Concatenated) })
            }
            MultiKey::SetDocuments if args.len() % 3 == 1 && self.may_set_key_by_key(&keys) => Plan::SetDocuments,
            _ => self.plan_combination(command, &keys),
        }
    }

    /// Returns whether a JSON.MSET can be split by key. It checks every path against the documents as they were before
    /// the command, so no key may be in two parts.
    fn may_set_key_by_key(&self, keys: &[&[u8]]) -> bool {
        !self.access.hints.copies_documents && keys.chunk_by(|one, next| one == next).count() == keys.into_set().len()
    }

    /// Plans a command that reads some keys to write others. It runs unchanged at its shard if all its keys share a
    /// shard and an engine. Otherwise it runs here, on copies.
    fn plan_combination(&self, command @ (spec, db, args): Command<'_>, keys: &[&[u8]]) -> Plan {
        let shard_of = |key| self.access.shard_of(slot_of(key));
        let is_together =
            keys.iter().all(|key| shard_of(key) == shard_of(keys[0])) && !self.server.spans_engines(spec, db, args);
        if is_together {
            Plan::Direct(Direct::one(Part::combination(command, self.shared.databases)))
        } else {
            Plan::Whole
        }
    }

    pub(super) async fn run_one(&mut self, Direct { parts, join }: Direct) -> Result<Vec<u8>, Stop> {
        let (mut replies, mut out) = (self.execute(parts, true).await?, Vec::new());
        match join {
            Join::Single => out = replies.swap_remove(0),
            _ => join.write(&replies, self.client.protocol(), &mut out),
        }
        Ok(out)
    }

    /// Executes commands in one round trip, and appends their replies.
    pub(super) async fn run_direct(&mut self, commands: Vec<Direct>, out: &mut Vec<u8>) -> Result<(), Stop> {
        let (mut all, mut joins) = (Vec::new(), Vec::with_capacity(commands.len()));
        for Direct { parts, join } in commands {
            joins.push((parts.len(), join));
            all.extend(parts);
        }
        let replies = self.execute(all, true).await?;
        let mut rest = replies.as_slice();
        for (count, join) in joins {
            let (own, behind) = rest.split_at(count);
            join.write(own, self.client.protocol(), out);
            rest = behind;
        }
        Ok(())
    }
}
