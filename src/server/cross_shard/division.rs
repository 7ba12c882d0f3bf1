//! Splits requests that need no dry run (trial) into one part for each shard, and merges the parts' replies.

use std::collections::BTreeSet;

use crate::cluster::node::merge::{Merge, Part, merge};
use crate::cluster::node::router::split_by_key;
use crate::command::{CommandSpec, Flags, Shards, keys_of};
use crate::ordered::{IntoTree, VecMap};
use crate::resp::{Protocol, Reply};
use crate::shard::locks::Operation;
use crate::shard::{Request, Step, adds_elements};
use crate::types::slot::slot_of;
use crate::types::{ShardId, Slot, SlotSet};

/// The replies of each shard, one for each of its operations. If they were lost, the shard's entry is missing or empty.
pub(super) type ShardReplies = VecMap<ShardId, Vec<Vec<u8>>>;

/// Returns whether each shard can execute its part of a command independently.
pub(super) fn is_divisible(spec: &CommandSpec, arg_count: usize, key_count: usize) -> bool {
    match spec.shards {
        _ if spec.is_message() => true,
        Shards::ByKey { .. } => key_count > 0 && !spec.lacks_a_value(arg_count),
        Shards::One => key_count == 1 && !spec.reaches_undeclared_keys() && !spec.flags.has(Flags::SCRIPT),
        // SWAPDB needs a trial: while keyspaces change, some shards may reject it and others not.
        Shards::All(_) => spec.is_write() && !spec.is_swap(),
        Shards::InTurn | Shards::AnyOne => false,
    }
}

struct Divided {
    /// The shard of each part, and its position among that shard's operations.
    parts: Vec<(ShardId, usize)>,
    /// For each key, the index of its part.
    routes: Vec<u16>,
    /// `None` if the reply needs no merging.
    how: Option<Merge>,
    /// The reply is always OK, so it is known without the shards' replies.
    is_always_ok: bool,
}

pub(super) struct Assembly {
    commands: Vec<Divided>,
    is_transaction: bool,
}

/// The operations of each shard, in the order of the requests.
#[derive(Default)]
pub(super) struct Division {
    pub(super) operations: VecMap<ShardId, Vec<Operation>>,
    /// The PUBLISH and SPUBLISH commands, which the driver sends itself.
    pub(super) messages: Vec<Step>,
}

impl Division {
    /// Adds a request whose commands are all [divisible](is_divisible).
    pub(super) fn add(&mut self, request: &Request, shard_of: &impl Fn(Slot) -> ShardId) -> Assembly {
        let commands = Vec::from_iter(request.steps.iter().map(|step| self.add_command(step, shard_of)));
        let pushes = request.steps.iter().zip(&commands).filter(|(step, _)| adds_elements(step.spec));
        for (shard, _) in pushes.flat_map(|(_, command)| &command.parts) {
            let operations = self.operations.entry(*shard).or_default();
            if operations.last() != Some(&Operation::EndRequest) {
                operations.push(Operation::EndRequest);
            }
        }
        Assembly { commands, is_transaction: request.is_transaction }
    }

    fn add_command(&mut self, step: &Step, shard_of: &impl Fn(Slot) -> ShardId) -> Divided {
        let (args, name) = (step.borrowed(), step.spec.name.as_bytes());
        let (mut parts, mut routes) = (Vec::<(ShardId, Vec<Vec<u8>>)>::new(), Vec::new());
        let how = if let Shards::ByKey { width, combine } = step.spec.shards {
            let (split, of_keys) = split_by_key(name, args[1..].chunks(width), shard_of);
            parts
                .extend(split.into_iter().map(|(shard, args)| (shard, args.into_iter().map(<[u8]>::to_vec).collect())));
            routes = of_keys.into_vec();
            Some(Merge::of(combine, &args))
        } else if step.spec.is_message() {
            self.messages.push(Step { args: step.args.clone(), ..*step });
            None
        } else if step.spec.is_about_all_keys() {
            let shards: BTreeSet<ShardId> = SlotSet::all().iter().map(shard_of).into_set();
            parts.extend(shards.into_iter().map(|shard| (shard, step.args.clone())));
            // The first shard's reply stands for all.
            None
        } else {
            let keys = keys_of(step.spec, &args).unwrap_or_default();
            let slot = keys.first().map_or(Slot(0), |&(at, _)| slot_of(args[at]));
            parts.push((shard_of(slot), step.args.clone()));
            None
        };
        let is_always_ok = how == Some(Merge::Ok) || (step.spec.name == "SET" && args.len() == 3);
        let place = |(shard, args): (ShardId, Vec<Vec<u8>>)| {
            let operations = self.operations.entry(shard).or_default();
            operations.push(Operation::Command { db: step.db, args });
            (shard, operations.len() - 1)
        };
        let parts: Vec<(ShardId, usize)> = parts.into_iter().map(place).collect();
        Divided { how: how.filter(|_| parts.len() > 1), parts, routes, is_always_ok }
    }
}

impl Assembly {
    pub(super) fn needs_replies(&self) -> bool {
        !self.commands.iter().all(|command| command.is_always_ok || command.parts.is_empty())
    }

    /// Returns the request's reply, or `None` if a shard's reply that it needs was lost.
    pub(super) fn reply(&self, replies: &ShardReplies, protocol: Protocol) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        if self.is_transaction {
            Reply::new(&mut out, protocol).array(self.commands.len());
        }
        for command in &self.commands {
            let mut parts: Vec<Part<'_>> = Vec::with_capacity(command.parts.len());
            for (number, (shard, position)) in (0..).zip(&command.parts) {
                match replies.get(shard).and_then(|replies| replies.get(*position)) {
                    Some(reply) => parts.push((number, reply.as_slice())),
                    None if command.is_always_ok => parts.push((number, b"+OK\r\n".as_slice())),
                    None => return None,
                }
            }
            if let Some(how) = command.how {
                merge(how, &command.routes, &parts, protocol, &mut out);
            } else {
                out.extend_from_slice(parts.first().map_or(b":0\r\n", |part| part.1));
            }
        }
        Some(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::find;
    use crate::types::Db;

    const OF_A: ShardId = ShardId(1);
    const OTHER: ShardId = ShardId(2);

    fn step(command: &str) -> Step {
        let args: Vec<Vec<u8>> = command.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        Step { spec: find(&args[0]).unwrap(), db: Db(0), args }
    }

    fn add(division: &mut Division, commands: &[&str]) -> Assembly {
        let steps = commands.iter().map(|command| step(command)).collect();
        let request = Request { steps, is_transaction: commands.len() > 1 };
        division.add(&request, &|slot| if slot == slot_of(b"a") { OF_A } else { OTHER })
    }

    fn reply(assembly: &Assembly, of_a: &[&str], of_other: &[&str]) -> Option<String> {
        let bytes = |replies: &[&str]| replies.iter().map(|reply| reply.as_bytes().to_vec()).collect::<Vec<_>>();
        let replies = ShardReplies::from([(OF_A, bytes(of_a)), (OTHER, bytes(of_other))]);
        assembly.reply(&replies, Protocol::Resp2).map(|reply| String::from_utf8(reply).unwrap())
    }

    #[test]
    fn commands_that_combine_keys_need_a_trial() {
        let divides = |command: &str| {
            let step = step(command);
            let keys = keys_of(step.spec, &step.borrowed()).unwrap_or_default();
            is_divisible(step.spec, step.args.len(), keys.len())
        };
        for command in ["GET a", "SPOP a", "MSET a 1 b 2", "DEL a b", "MGET a", "BLPOP a 0"] {
            assert!(divides(command), "{command}");
        }
        for command in ["MOVE a 1", "COPY a b", "RENAME a a", "MSET a 1 b", "SORT a BY w*", "EVAL x 1 a", "DBSIZE"] {
            assert!(!divides(command), "{command}");
        }
    }

    #[test]
    fn each_request_gets_the_replies_of_its_own_parts() {
        let mut division = Division::default();
        let block = add(&mut division, &["INCR b", "MGET b a c"]);
        let delete = add(&mut division, &["DEL a b"]);
        let commands = |all: &[&str]| -> Vec<Operation> {
            all.iter().map(|command| Operation::Command { db: Db(0), args: step(command).args }).collect()
        };
        assert_eq!(division.operations[&OF_A], commands(&["MGET a", "DEL a"]));
        assert_eq!(division.operations[&OTHER], commands(&["INCR b", "MGET b c", "DEL b"]));
        let of_a = ["*1\r\n$1\r\nA\r\n", ":1\r\n"];
        let of_other = [":7\r\n", "*2\r\n$1\r\n7\r\n$-1\r\n", ":1\r\n"];
        assert_eq!(reply(&block, &of_a, &of_other).unwrap(), "*2\r\n:7\r\n*3\r\n$1\r\n7\r\n$1\r\nA\r\n$-1\r\n");
        assert_eq!(reply(&delete, &of_a, &of_other).unwrap(), ":2\r\n");
    }

    #[test]
    fn only_replies_that_are_certain_replace_lost_ones() {
        let lost = |commands: &[&str]| reply(&add(&mut Division::default(), commands), &[], &[":1\r\n"]);
        assert_eq!(reply(&add(&mut Division::default(), &["MSET a 1 b 2"]), &[], &[]).unwrap(), "+OK\r\n");
        assert_eq!(lost(&["SET a 1", "INCR b"]).unwrap(), "*2\r\n+OK\r\n:1\r\n");
        assert_eq!(lost(&["SET a 1 NX", "INCR b"]), None);
        assert_eq!(lost(&["DEL a b"]), None);
    }
}
