//! Multi-key commands that need only a few elements of their values.
//!
//! Single-key commands produce the effects and their events. For moves and XREADGROUP, the command's own handler first
//! runs on *stand-ins*, tiny values of the keys' types, so that it reports errors in its usual order.

use super::parts::{Part, kind_of};
use super::plan::{Direct, key_positions};
use super::whole::Ran;
use super::{Command, TrialExecutor, failed, is_error};
use crate::command::streams::consumer_group;
use crate::command::{KeySpec, find, move_ends};
use crate::resp::ReplyReader;
use crate::server::cross_shard::access::Stop;
use crate::storage::{Address, Kind, ListEnd, Object};

impl TrialExecutor {
    /// Executes LMOVE or one of its variants between two keys.
    pub(super) async fn move_element(&mut self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        let (_, db, args) = command;
        let (source, destination) = (args[1], args[2]);
        let Ok((from, to)) = move_ends(args) else { return self.reply_without_keys(command) };
        let (index, pop) = if from == ListEnd::Head { ("0", "LPOP") } else { ("-1", "RPOP") };
        let push = if to == ListEnd::Head { "LPUSH" } else { "RPUSH" };
        let look = Part::read(db, &[b"LINDEX", source, index.as_bytes()]);
        let (ran, element) = self.try_move(command, look, Object::List(vec![Vec::new()])).await?;
        if ran.changed_keys().is_empty() {
            return Ok(ran.reply);
        }
        // Redis emits the event for the push first.
        let push = Part::write(db, &[push.as_bytes(), destination, ReplyReader::new(&element).bulk()]);
        self.complete_move(vec![push, Part::write(db, &[pop.as_bytes(), source])]).await?;
        Ok(element)
    }

    pub(super) async fn move_member(&mut self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        let (_, db, args) = command;
        let (source, destination, member) = (args[1], args[2], args[3]);
        let look = Part::read(db, &[b"SISMEMBER", source, member]);
        let (ran, is_member) = self.try_move(command, look, Object::Set(vec![member.to_vec()])).await?;
        if ran.changed_keys().is_empty() {
            return Ok(ran.reply);
        }
        if ReplyReader::new(&is_member).integer() == 1 {
            let (remove, add) =
                (Part::write(db, &[b"SREM", source, member]), Part::write(db, &[b"SADD", destination, member]));
            self.complete_move(vec![remove, add]).await?;
        }
        Ok(is_member)
    }

    /// Dry-runs an LMOVE-like command or SMOVE on a scratch store. There, each existing key holds `stand_in` if the
    /// real key has that type, and an empty string otherwise. Also returns the reply to `look`, a read of the real
    /// source.
    async fn try_move(&mut self, command: Command<'_>, look: Part, stand_in: Object) -> Result<(Ran, Vec<u8>), Stop> {
        let (_, db, args) = command;
        let mut replies =
            self.probe_or_predict(vec![Part::type_of(db, args[1]), Part::type_of(db, args[2]), look]).await?;
        let mut scratch = self.scratch();
        for (key, reply) in args[1..3].iter().zip(&replies) {
            let Some(kind) = kind_of(reply)? else { continue };
            let object = if kind == stand_in.kind() { stand_in.clone() } else { Object::String(Vec::new()) };
            scratch.put(Address::new(db, key), object, None).map_err(failed)?;
        }
        let (ran, looked) = (self.run_on(&mut scratch, command)?, replies.swap_remove(2));
        // The probes can disagree if the source is not locked, or if their replies were predicted.
        if !ran.changed_keys().is_empty() && (is_error(&looked) || ReplyReader::new(&looked).is_nil()) {
            return Err(Stop::Retry);
        }
        Ok((ran, looked))
    }

    /// Executes a move's removal and insertion. Either can fail only after a wrong prediction, or if an unlocked key
    /// has changed since `try_move`.
    async fn complete_move(&mut self, halves: Vec<Part>) -> Result<(), Stop> {
        let replies = self.execute(halves, true).await?;
        if replies.iter().any(|reply| is_error(reply)) { Err(Stop::Retry) } else { Ok(()) }
    }

    /// Executes a pop over several keys as the same command with only the first key that exists.
    pub(super) async fn pop_first(&mut self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        let (spec, db, args) = command;
        let without_keys = self.reply_without_keys(command)?;
        if is_error(&without_keys) {
            return Ok(without_keys);
        }
        let keys = key_positions(command);
        let probes: Vec<Part> = keys.iter().map(|&at| Part::type_of(db, args[at])).collect();
        let kinds = self.probe(probes).await?;
        let mut found: Option<&[u8]> = None;
        for (&at, reply) in keys.iter().zip(&kinds) {
            if kind_of(reply)?.is_some() {
                found = Some(args[at]);
                break;
            }
        }
        let Some(key) = found else { return Ok(without_keys) };
        let mut narrowed = [&args[..keys[0]], &[key], &args[keys[0] + keys.len()..]].concat();
        if matches!(spec.keys, [KeySpec::Counted { .. }]) {
            narrowed[keys[0] - 1] = b"1";
        }
        Ok(self.execute(vec![Part::of_key(db, &narrowed, key, true)], true).await?.swap_remove(0))
    }

    /// Executes JSON.MSET key by key. A failure must change nothing, so after an error the run is repeated on copies.
    pub(super) async fn set_documents(&mut self, (_, db, args): Command<'_>) -> Result<Vec<u8>, Stop> {
        let triples = args[1..].as_chunks::<3>().0.chunk_by(|one, next| one[0] == next[0]);
        let parts = triples.map(|of_key| Part::write(db, &[&args[..1], of_key.as_flattened()].concat())).collect();
        let mut replies = self.execute(parts, true).await?;
        self.access.hints.copies_documents = replies.iter().any(|reply| is_error(reply));
        if self.access.hints.copies_documents { Err(Stop::Retry) } else { Ok(replies.swap_remove(0)) }
    }

    /// Executes XREADGROUP, which checks all its streams before it changes any.
    pub(super) async fn read_group(&mut self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        let (_, db, args) = command;
        let keys = key_positions(command);
        let (Some(direct), Some(group)) = (Direct::by_stream(command), &consumer_group(args)) else {
            return self.reply_without_keys(command);
        };
        let mut probes = Vec::with_capacity(2 * keys.len());
        for &at in &keys {
            probes.push(Part::type_of(db, args[at]));
            probes.push(Part::read(db, &[b"XPENDING", args[at], group, b"-", b"+", b"1"]));
        }
        let replies = self.probe(probes).await?;
        let mut out = self.check_groups(command, group, &keys, &replies)?;
        if !is_error(&out) {
            out.clear();
            self.run_direct(vec![direct], &mut out).await?;
        }
        Ok(out)
    }

    /// Returns XREADGROUP's reply on empty dummy values. `replies` has the replies to TYPE and XPENDING for each key.
    fn check_groups(
        &self,
        command: Command<'_>,
        group: &[u8],
        keys: &[usize],
        replies: &[Vec<u8>],
    ) -> Result<Vec<u8>, Stop> {
        let (_, db, args) = command;
        let (mut scratch, xgroup) = (self.scratch(), find(b"XGROUP").expect("it is in the table"));
        for (&at, replies) in keys.iter().zip(replies.chunks(2)) {
            match kind_of(&replies[0])? {
                Some(Kind::Stream) if !is_error(&replies[1]) => {
                    let create: [&[u8]; 6] = [b"XGROUP", b"CREATE", args[at], group, b"0", b"MKSTREAM"];
                    self.run_on(&mut scratch, (xgroup, db, &create))?;
                }
                // A stream without the group gives the same error as a missing key.
                Some(Kind::Stream) | None => {}
                Some(_) => scratch.put(Address::new(db, args[at]), Object::String(Vec::new()), None).map_err(failed)?,
            }
        }
        Ok(self.run_on(&mut scratch, command)?.reply)
    }
}
