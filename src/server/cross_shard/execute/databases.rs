//! Commands on whole databases, in a run that has locked all slots. They see the run's uncommitted writes.
//!
//! A cursor is a `Position` in the SCAN order, which depends only on a key's name. So every shard, and a SCAN outside a
//! transaction, can resume from it.

use super::parts::{Part, checked, kind_of};
use super::read_ahead::{ReadAhead, Walked};
use super::{Command, TrialExecutor, encoded, failed, is_error};
use crate::cluster::node::merge::{Merge, merge};
use crate::command::prefix_walk::slot_of_cursor;
use crate::command::slot_walk::{Place, Step, step_start};
use crate::command::{Replacement, ScanOptions};
use crate::level::Level;
use crate::ordered::ColdSort;
use crate::resp::{Reply, ReplyReader};
use crate::server::cross_shard::access::Stop;
use crate::server::cross_shard::refusal::Refusal;
use crate::shard::locks::Operation;
use crate::storage::ScanCursor;
use crate::storage::placement::{Position, position};
use crate::types::glob::Pattern;
use crate::types::number::parse_u64;
use crate::types::rng::Rng;
use crate::types::{Db, SLOT_COUNT, Slot};

const RANDOM_STEP_KEYS: usize = 32;

fn position_of(place: Place) -> Position {
    match place {
        Place::Position(position) => position,
        // The order within a slot is specific to the engine, so restart the slot.
        Place::Hash(_) => position_of(Place::before(place.slot())),
    }
}

fn read_keys(mut reader: ReplyReader<'_>) -> impl Iterator<Item = Vec<u8>> {
    (0..reader.array()).map(move |_| reader.bulk().to_vec())
}

fn write_keys(keys: &[Vec<u8>], reply: &mut Reply<'_>) {
    reply.array(keys.len());
    keys.iter().for_each(|key| reply.bulk(key));
}

impl TrialExecutor {
    pub(super) async fn run_on_all_keys(&mut self, command: Command<'_>) -> Result<Vec<u8>, Stop> {
        let ((spec, db, args), protocol) = (command, self.client.protocol());
        if spec.is_swap() && self.declared.is_some() {
            return Ok(encoded(protocol, |reply| reply.error("ERR SWAPDB is not allowed in cluster mode")));
        }
        let without_keys = self.reply_without_keys(command)?;
        // Key range commands always fail on the empty store, which has no ordered engine.
        if is_error(&without_keys) && !spec.is_key_range() {
            return Ok(without_keys);
        }
        self.check_deadline()?;
        // The overlay doubles the cost of a write and few runs need it, so it is enabled on demand, by a rerun.
        let lacks_overlay =
            !self.results.writes.is_empty() && !std::mem::replace(&mut self.access.hints.needs_overlay, true);
        self.access.need_all_slots()?;
        if lacks_overlay {
            return Err(Stop::Retry);
        }
        if spec.name == "SCAN" {
            return self.scan(db, args).await;
        }
        self.update_overlay(0, None).await?;
        match spec.name {
            "KEYS" => self.keys(db, args).await,
            "DBSIZE" => {
                let stored: u64 = self.key_counts(db).await?.iter().sum();
                let count = stored.saturating_add_signed(self.overlay.gain(db).unwrap_or(0));
                Ok(encoded(protocol, |reply| reply.integer(count.cast_signed())))
            }
            "RANDOMKEY" => {
                let key = self.random_key(db).await?;
                Ok(key.map_or(without_keys, |key| encoded(protocol, |reply| reply.bulk(&key))))
            }
            "KEYCOUNT" => self.merged(command, Merge::Sum).await,
            "KEYRANGE" => self.merged(command, Merge::range(args)).await,
            name => match Replacement::of(command, self.shared.databases) {
                Some(replacement) => self.replace_databases(command, &replacement).await,
                None if spec.is_swap() => Ok(without_keys),
                None => Err(failed(format_args!("{name} is not allowed in a script or a transaction across shards"))),
            },
        }
    }

    async fn merged(&mut self, (_, db, args): Command<'_>, how: Merge) -> Result<Vec<u8>, Stop> {
        let (replies, mut reply) = (self.ask_all(db, args).await?, Vec::new());
        let parts = Vec::from_iter(replies.iter().map(|part| (0, part.as_slice())));
        merge(how, &[], &parts, self.client.protocol(), &mut reply);
        Ok(reply)
    }

    /// Dry-runs a flush or a swap on every shard, and adds the unchanged command to each shard's writes.
    async fn replace_databases(&mut self, (_, db, args): Command<'_>, what: &Replacement) -> Result<Vec<u8>, Stop> {
        // Clear `declared`, so that `ask_all` reaches all shards even for a client that sees only this node's shards.
        let declared = self.declared.take();
        let mut replies = self.ask_all(db, args).await?;
        self.declared = declared;
        if !replies.iter().all(|reply| is_error(reply)) {
            // While keyspaces are changing, a swap may be rejected by only some shards.
            replies.iter().try_for_each(|reply| checked(reply).map(drop))?;
            let operation = Operation::Command { db, args: args.iter().map(|arg| arg.to_vec()).collect() };
            self.results.writes.extend(self.access.shards().into_iter().map(|(_, slot)| (slot, operation.clone())));
            self.overlay.replace(what);
            self.read_ahead = None;
            self.has_replaced_databases = true;
        }
        Ok(replies.swap_remove(0))
    }

    async fn update_overlay(&mut self, from: Position, stop: Option<Position>) -> Result<(), Stop> {
        let stale = self.overlay.take_stale(from, stop);
        let probes: Vec<Part> = stale.iter().map(|(db, key)| Part::type_of(*db, key)).collect();
        let replies = self.probe(probes).await?;
        for (key, reply) in stale.into_iter().zip(replies) {
            self.overlay.set_current_kind(key, kind_of(&reply)?);
        }
        Ok(())
    }

    /// Sends a keyless command to all shards that the client sees, and returns their replies in a fixed order.
    async fn ask_all(&mut self, db: Db, args: &[&[u8]]) -> Result<Vec<Vec<u8>>, Stop> {
        let mut shards = self.access.shards();
        if self.declared.is_some() {
            let own = self.access.own_shards();
            shards.retain(|(shard, _)| own.contains(shard));
        }
        shards.cold_sort();
        let parts: Vec<Part> = shards.into_iter().map(|(_, slot)| Part::read_at(slot, db, args, &[])).collect();
        self.probe(parts).await
    }

    async fn key_counts(&mut self, db: Db) -> Result<Vec<u64>, Stop> {
        let replies = self.ask_all(db, &[b"DBSIZE"]).await?;
        replies.iter().map(|reply| checked(reply).map(|mut reader| reader.integer().unsigned_abs())).collect()
    }

    async fn keys(&mut self, db: Db, args: &[&[u8]]) -> Result<Vec<u8>, Stop> {
        let replies = self.ask_all(db, args).await?;
        let (mut keys, pattern) = (Vec::new(), Pattern::new(args[1], false));
        for reply in &replies {
            keys.extend(read_keys(checked(reply)?).filter(|key| !self.overlay.hides(db, key)));
        }
        let added = self.overlay.added_from(db, 0).filter(|(_, key, _)| pattern.matches(key));
        keys.extend(added.map(|(_, key, _)| key.to_vec()));
        Ok(encoded(self.client.protocol(), |reply| write_keys(&keys, reply)))
    }

    async fn scan(&mut self, db: Db, args: &[&[u8]]) -> Result<Vec<u8>, Stop> {
        let Step { from, count, .. } =
            Step::parse(args).map_err(|error| Stop::Failed(Refusal::Other(error.to_string())))?;
        // On a single shard, a SCAN outside a transaction may also have returned a hash engine cursor.
        let cursor = parse_u64(args[1]).filter(|&it| Place::of(it).is_none() && slot_of_cursor(it).is_none());
        let cursor = cursor.filter(|_| !self.server.may_migrate_slots());
        let from = from.map(|from| cursor.map_or(from, |it| Place::Hash(ScanCursor(it))));
        let (keys, next) = match from {
            Some(from) => self.walk(db, position_of(from), count, &args[2..]).await?,
            None => (Vec::new(), None),
        };
        Ok(encoded(self.client.protocol(), |reply| {
            reply.array(2);
            reply.bulk_display(next.map_or(0, |next| Place::Position(next).client_cursor(Level::in_force())));
            write_keys(&keys, reply);
        }))
    }

    /// Runs one SCAN step over the stored keys, without the overlay.
    async fn walk_stored(&mut self, db: Db, from: Position, wanted: usize, options: &[&[u8]]) -> Result<Walked, Stop> {
        let ScanOptions { pattern_text, kind, .. } = ScanOptions::after_cursor(options).map_err(failed)?;
        let filter = (db, [pattern_text, kind].map(|text| text.map(<[u8]>::to_vec)));
        let count = match self.read_ahead.as_ref().filter(|it| it.filter == filter) {
            Some(ahead) if ahead.covers(from) => return Ok(ahead.step(from, wanted)),
            Some(ahead) => ahead.count_for(from, wanted),
            None => wanted,
        };
        let (cursor, count_text) = (Place::Position(from).cursor().to_string(), count.to_string());
        let mut args = vec![b"SCAN".as_slice(), cursor.as_bytes()];
        args.extend_from_slice(options);
        args.extend([b"COUNT".as_slice(), count_text.as_bytes()]);
        let replies = self.ask_all(db, &args).await?;
        let (mut keys, mut stops) = (Vec::new(), Vec::new());
        for reply in &replies {
            let mut reader = checked(reply)?;
            reader.array();
            stops.extend(parse_u64(reader.bulk()).and_then(Place::of).map(position_of));
            keys.extend(read_keys(reader));
        }
        let ahead = ReadAhead::new(filter, from, count, (keys, stops.into_iter().min()));
        Ok(self.read_ahead.insert(ahead).step(from, wanted))
    }

    /// Runs one SCAN step that includes the run's writes. The stores and the overlay yield about `count` keys each, and
    /// only the keys before the earliest of their cursors are returned.
    async fn walk(&mut self, db: Db, from: Position, count: usize, options: &[&[u8]]) -> Result<Walked, Stop> {
        let (mut keys, stop) = self.walk_stored(db, from, count, options).await?;
        self.update_overlay(from, stop).await?;
        keys.retain(|key| !self.overlay.hides(db, key));
        let mut stops = Vec::from_iter(stop);
        let (filter, mut last) = (ScanOptions::after_cursor(options).map_err(failed)?, None);
        for (visited, (at, key, kind)) in self.overlay.added_from(db, from).enumerate() {
            let at = step_start(at, Level::in_force());
            if visited >= count && last != Some(at) {
                stops.push(at);
                break;
            }
            last = Some(at);
            if filter.passes(key, kind) {
                keys.push(key.to_vec());
            }
        }
        let stop = stops.into_iter().min();
        keys.retain(|key| stop.is_none_or(|stop| position(key) < stop));
        Ok((keys, stop))
    }

    async fn random_key(&mut self, db: Db) -> Result<Option<Vec<u8>>, Stop> {
        let mut rng = Rng::new(self.seeds.next_u64());
        if self.overlay.gain(db).is_none() {
            // Choose a shard with a probability proportional to its key count.
            let counts = self.key_counts(db).await?;
            let replies = self.ask_all(db, &[b"RANDOMKEY"]).await?;
            let (mut chosen, mut total) = (None, 0);
            for (count, reply) in counts.into_iter().zip(&replies) {
                let mut reader = checked(reply)?;
                if count > 0 && !reader.is_nil() {
                    total += count;
                    if rng.below(total) < count {
                        chosen = Some(reader.bulk().to_vec());
                    }
                }
            }
            return Ok(chosen);
        }
        let start = Place::before(Slot(rng.below(u64::from(SLOT_COUNT)) as u16));
        for beginning in [position_of(start), 0] {
            let mut next = Some(beginning);
            while let Some(from) = next {
                let (mut keys, stop) = self.walk(db, from, RANDOM_STEP_KEYS, &[]).await?;
                if !keys.is_empty() {
                    let chosen = rng.below(keys.len() as u64) as usize;
                    return Ok(Some(keys.swap_remove(chosen)));
                }
                next = stop;
            }
        }
        Ok(None)
    }
}
