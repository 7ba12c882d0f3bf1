//! SCAN in slot order.
//!
//! One SCAN call, a *step*, works in rounds. Each round covers a *window* of slots after the cursor, and queries all
//! their owners concurrently. The windows grow until the step has enough keys, so a few rounds can cross any number of
//! slot ranges. A step in [key order](crate::command::prefix_walk) has a single window of all slots.

use super::all_keys::AllKeys;
use crate::cluster::node::router::{Args, Router};
use crate::command::prefix_walk::{BOUND, cursor_at, slot_of_cursor};
use crate::command::slot_walk::{Place, Step};
use crate::command::{CommandSpec, ScanOptions};
use crate::level::Level;
use crate::resp::{Reply, ReplyReader};
use crate::server::replies::LateReply;
use crate::types::number::parse_u64;
use crate::types::slot::slot_of;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

/// Before it is extended, a window is at most this many times as large as all earlier windows together.
const GROWTH_MAX: usize = 8;
/// A window is extended by up to this many slots if that involves no further shard.
const FREE_SLOTS_MAX: usize = 512;
/// A step in key order requests at least this many keys from each shard, unless COUNT is lower.
const SHARE_MIN: usize = 16;
/// A cursor that starts a scan in slot order, whereas `0` may start one in key order. A shard that can scan in key
/// order and has few keys with the prefix still returns them all in one step.
const RESTART: &[u8] = b"1";

/// The start of the next step.
enum Stop {
    Place(Place),
    Key(Vec<u8>),
}

/// The keys that a step has found, encoded as RESP array elements.
#[derive(Default)]
struct Found {
    bytes: Vec<u8>,
    count: usize,
}

impl AllKeys {
    /// Executes one SCAN call on `slots`.
    pub(super) async fn scan(&self, spec: &'static CommandSpec, args: &[&[u8]], mut slots: SlotSet) -> LateReply {
        let (router, protocol) = (self.server.router(), self.options.protocol);
        let Step { from, count, may_use_prefix } = match Step::parse(args) {
            Ok(step) => step,
            Err(error) => return LateReply::error(&error.to_string(), protocol),
        };
        let prefix = ScanOptions::after_cursor(&args[2..]).map(|options| options.prefix).unwrap_or_default();
        let key_slot = parse_u64(args[1]).and_then(slot_of_cursor).filter(|_| !prefix.is_empty());
        let resumed = key_slot.or(from.filter(|&from| from != Place::before(Slot(0))).map(Place::slot));
        if let Some(slot) = resumed.filter(|&slot| !slots.contains(slot)) {
            // A client that scans node by node began this shard here, before its leader changed. Finish the shard.
            slots.insert_all(&router.slots_at(router.position_of(slot)));
        }
        // A step in key order, or one that restarts in slot order, sends the same cursor to all shards.
        let common = match key_slot {
            Some(slot) => match Found::default().add(&self.parts(spec, args, SlotSet::range(slot, slot)).await) {
                Ok(Some(Stop::Key(key))) => Some([BOUND, &key].concat()),
                Ok(_) => Some(RESTART.to_vec()),
                Err(bytes) => return LateReply { bytes, is_error: true },
            },
            None if !may_use_prefix => None,
            // Use key order only for all slots or for a single shard. Otherwise a client that scans node by node would
            // miss the rest of any shard whose leader changes during the scan.
            None if slots.is_all() || is_one_shard(&router, &slots) => Some(b"0".to_vec()),
            None => Some(RESTART.to_vec()),
        };
        // In key order, the keys of all shards are interleaved, unless the prefix has a hash tag.
        let is_spread = key_slot.is_some_and(|slot| slot != slot_of(&prefix)) && slots.is_all();
        let count = if is_spread { count.div_ceil(router.len().max(1)).max(count.min(SHARE_MIN)) } else { count };
        let (mut found, mut walked, mut stop) = (Found::default(), 0, None);
        let mut width = if common.is_some() { usize::from(SLOT_COUNT) } else { 1 };
        let mut next = from.and_then(|from| from.within(&slots));
        while let Some(from) = next.filter(|_| found.count < count) {
            let (window, behind) = window(&router, &slots, from.slot(), width);
            walked += window.len();
            let (cursor, left) = (from.cursor().to_string(), (count - found.count).to_string());
            let mut args = Args::from_slice(args);
            args[1] = common.as_deref().unwrap_or(cursor.as_bytes());
            // The last COUNT wins.
            args.extend([b"COUNT".as_slice(), left.as_bytes()]);
            stop = match found.add(&self.parts(spec, &args, window).await) {
                Ok(stop) => stop,
                Err(bytes) => return LateReply { bytes, is_error: true },
            };
            if stop.is_some() {
                // A shard has visited COUNT keys, whether or not they match.
                break;
            }
            next = behind.map(Place::before);
            let needed = count.saturating_sub(found.count).saturating_mul(walked).checked_div(found.count);
            width = needed.unwrap_or(usize::MAX).clamp(walked.div_ceil(2), walked * GROWTH_MAX);
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.array(2);
        reply.bulk_display(match stop.or(next.map(Stop::Place)) {
            Some(Stop::Place(place)) => place.client_cursor(Level::in_force()),
            Some(Stop::Key(key)) => cursor_at(&key),
            None => 0,
        });
        reply.array(found.count);
        reply.raw(&found.bytes);
        out.into()
    }
}

impl Found {
    /// Adds a window's keys up to the earliest point at which a part stopped. Returns that point, or an error reply.
    fn add(&mut self, parts: &[(SlotSet, Vec<u8>)]) -> Result<Option<Stop>, Vec<u8>> {
        let (mut places, mut bounds, mut readers) = (Vec::new(), Vec::new(), Vec::new());
        for (_, reply) in parts {
            let mut reader = ReplyReader::new(reply);
            if reader.error().is_some() {
                return Err(reply.clone());
            }
            reader.array();
            let cursor = reader.bulk();
            places.extend(parse_u64(cursor).and_then(Place::of));
            bounds.extend(cursor.strip_prefix(BOUND));
            readers.push(reader);
        }
        // The scopes are disjoint, so the slot alone identifies the earliest stop.
        let (place, bound) = (places.into_iter().min_by_key(|place| place.slot()), bounds.into_iter().max());
        if place.is_some() && bound.is_some() {
            // Keys are moving between engines, so only some shards can scan in key order. Restart in slot order.
            return Ok(Some(Stop::Place(Place::before(Slot(0)))));
        }
        for mut reader in readers {
            for _ in 0..reader.array() {
                let raw = reader.raw();
                let key = ReplyReader::new(raw).bulk();
                // Keys beyond the stop are returned by the next step.
                if place.is_none_or(|place| slot_of(key) <= place.slot()) && bound.is_none_or(|bound| key > bound) {
                    self.bytes.extend_from_slice(raw);
                    self.count += 1;
                }
            }
        }
        Ok(place.map(Stop::Place).or(bound.map(|key| Stop::Key(key.to_vec()))))
    }
}

fn is_one_shard(router: &Router, slots: &SlotSet) -> bool {
    slots.iter().next().is_some_and(|slot| slots.is_subset(&router.slots_at(router.position_of(slot))))
}

/// Returns the next `width` of `slots` from `first`, extended by following slots on the same shard as the last one.
/// Also returns the first slot after the window.
fn window(router: &Router, slots: &SlotSet, first: Slot, width: usize) -> (SlotSet, Option<Slot>) {
    let mut rest = (first.0..SLOT_COUNT).map(Slot).filter(|&slot| slots.contains(slot)).peekable();
    let mut owner = 0;
    let mut window: SlotSet = rest.by_ref().take(width).inspect(|&slot| owner = router.position_of(slot)).collect();
    window.extend(std::iter::from_fn(|| rest.next_if(|&slot| router.position_of(slot) == owner)).take(FREE_SLOTS_MAX));
    (window, rest.next())
}
