//! SCAN in the order of slots, where slots can migrate.
//!
//! A step asks in rounds. Each round concerns a *window* of slots behind the cursor, and asks all their owners at once. The
//! windows grow until the step has its keys, so a few rounds cross any number of ranges.

use super::all_keys::AllKeys;
use crate::cluster::router::{Args, Router};
use crate::command::CommandSpec;
use crate::command::slot_walk::{END, Step, beginning_of, cursor_at, next_position, span_of};
use crate::resp::{Reply, ReplyReader};
use crate::server::replies::LateReply;
use crate::storage::placement::{Position, position, slot_at};
use crate::types::number::parse_u64;
use crate::types::{SLOT_COUNT, Slot, SlotSet};

/// A window has at most so many times the slots of those before it.
const GROWTH_MAX: usize = 8;
/// A window takes up to so many slots more, if no other shard has to be asked for them.
const FREE_SLOTS_MAX: usize = 512;

/// The keys that a step has found, as elements of a reply.
#[derive(Default)]
struct Found {
    bytes: Vec<u8>,
    count: usize,
}

impl AllKeys {
    /// One step of a walk through some slots.
    pub(super) async fn scan(&self, spec: &'static CommandSpec, args: &[&[u8]], mut slots: SlotSet) -> LateReply {
        let (router, protocol) = (self.server.router(), self.options.protocol);
        let Step { mut from, count, may_use_prefix } = match Step::parse(args) {
            Ok(step) => step,
            Err(error) => return LateReply::error(&error.to_string(), protocol),
        };
        if (1..END).contains(&from) && !slots.contains(slot_at(from)) {
            // A client that asks every node has come to a shard here, and another node leads it now.
            slots.insert_all(&router.slots_at(router.position_of(slot_at(from))));
        }
        let (mut found, mut walked) = (Found::default(), 0);
        let mut width = if may_use_prefix { usize::from(SLOT_COUNT) } else { 1 };
        from = next_within(&slots, from);
        while from < END && found.count < count {
            let window = window(&router, &slots, slot_at(from), width);
            let end = span_of(&window).end;
            walked += window.len();
            let cursor = if may_use_prefix { 0 } else { cursor_at(from) };
            let (cursor, left) = (cursor.to_string(), (count - found.count).to_string());
            let mut args = Args::from_slice(args);
            args[1] = cursor.as_bytes();
            // The last COUNT holds.
            args.extend([b"COUNT".as_slice(), left.as_bytes()]);
            let until = match found.add(self.parts(spec, &args, window).await, end) {
                Ok(until) => until,
                Err(bytes) => return LateReply { bytes, is_error: true },
            };
            from = next_within(&slots, until);
            if until < end {
                // A shard has visited as many keys as were asked for, whether they match or not.
                break;
            }
            let needed = count.saturating_sub(found.count).saturating_mul(walked).checked_div(found.count);
            width = needed.unwrap_or(usize::MAX).clamp(walked.div_ceil(2), walked * GROWTH_MAX);
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.array(2);
        reply.bulk_display(cursor_at(from));
        reply.array(found.count);
        reply.raw(&found.bytes);
        out.into()
    }
}

impl Found {
    /// Adds the keys of a window that ends at `end`, as far as all parts have come. Answers that position, or a part's error.
    fn add(&mut self, parts: Vec<(SlotSet, Vec<u8>)>, end: Position) -> Result<Position, Vec<u8>> {
        let (mut until, mut readers) = (end, Vec::new());
        for (_, reply) in &parts {
            let mut reader = ReplyReader::new(reply);
            if reader.error().is_some() {
                return Err(reply.clone());
            }
            reader.array();
            until = until.min(next_position(parse_u64(reader.bulk()).unwrap_or(0)));
            readers.push(reader);
        }
        for mut reader in readers {
            for _ in 0..reader.array() {
                let key = reader.raw();
                // The others come with the next step.
                if until == end || position(ReplyReader::new(key).bulk()) < until {
                    self.bytes.extend_from_slice(key);
                    self.count += 1;
                }
            }
        }
        Ok(until)
    }
}

/// The slots of a set from one on.
fn slots_from(slots: &SlotSet, first: Slot) -> impl Iterator<Item = Slot> {
    (first.0..SLOT_COUNT).map(Slot).filter(|&slot| slots.contains(slot))
}

/// The first position from this one on that is in one of the slots.
fn next_within(slots: &SlotSet, from: Position) -> Position {
    slots_from(slots, slot_at(from)).next().map_or(END, |slot| beginning_of(slot).max(from))
}

/// The next `width` slots, and those behind them that the last one's shard has too.
fn window(router: &Router, slots: &SlotSet, first: Slot, width: usize) -> SlotSet {
    let mut rest = slots_from(slots, first);
    let mut owner = 0;
    let mut window: SlotSet = rest.by_ref().take(width).inspect(|&slot| owner = router.position_of(slot)).collect();
    window.extend(rest.take_while(|&slot| router.position_of(slot) == owner).take(FREE_SLOTS_MAX));
    window
}
