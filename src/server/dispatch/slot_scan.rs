//! SCAN in the order of slots.
//!
//! A step asks in rounds. Each round concerns a *window* of slots behind the cursor, and asks all their owners at once. The
//! windows grow until the step has its keys, so a few rounds cross any number of ranges.

use super::all_keys::AllKeys;
use crate::cluster::node::router::{Args, Router};
use crate::command::CommandSpec;
use crate::command::slot_walk::{Place, Step};
use crate::level::Level;
use crate::resp::{Reply, ReplyReader};
use crate::server::replies::LateReply;
use crate::types::number::parse_u64;
use crate::types::slot::slot_of;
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
        let Step { from, count, may_use_prefix } = match Step::parse(args) {
            Ok(step) => step,
            Err(error) => return LateReply::error(&error.to_string(), protocol),
        };
        if let Some(from) = from.filter(|&from| from != Place::before(Slot(0)) && !slots.contains(from.slot())) {
            // A client that asks every node has come to a shard here, and another node leads it now.
            slots.insert_all(&router.slots_at(router.position_of(from.slot())));
        }
        let (mut found, mut walked) = (Found::default(), 0);
        let has_windows = self.names_scopes(spec);
        let mut width = if may_use_prefix || !has_windows { usize::from(SLOT_COUNT) } else { 1 };
        let mut next = from.and_then(|from| from.within(&slots));
        while let Some(from) = next.filter(|_| found.count < count) {
            let (window, behind) = window(&router, &slots, from.slot(), width);
            walked += window.len();
            let cursor = if may_use_prefix && has_windows { 0 } else { from.cursor() };
            let (cursor, left) = (cursor.to_string(), (count - found.count).to_string());
            let mut args = Args::from_slice(args);
            args[1] = cursor.as_bytes();
            // The last COUNT holds.
            args.extend([b"COUNT".as_slice(), left.as_bytes()]);
            next = match found.add(&self.parts(spec, &args, window).await) {
                Ok(stop) => stop,
                Err(bytes) => return LateReply { bytes, is_error: true },
            };
            if next.is_some() {
                // A shard has visited as many keys as were asked for, whether they match or not.
                break;
            }
            next = behind.map(Place::before);
            let needed = count.saturating_sub(found.count).saturating_mul(walked).checked_div(found.count);
            width = needed.unwrap_or(usize::MAX).clamp(walked.div_ceil(2), walked * GROWTH_MAX);
        }
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, protocol);
        reply.array(2);
        reply.bulk_display(next.map_or(0, |next| next.client_cursor(Level::in_force())));
        reply.array(found.count);
        reply.raw(&found.bytes);
        out.into()
    }
}

impl Found {
    /// Adds the keys of a window up to the first place at which a part has stopped. Answers that place, or a part's error.
    fn add(&mut self, parts: &[(SlotSet, Vec<u8>)]) -> Result<Option<Place>, Vec<u8>> {
        let (mut stops, mut readers) = (Vec::new(), Vec::new());
        for (_, reply) in parts {
            let mut reader = ReplyReader::new(reply);
            if reader.error().is_some() {
                return Err(reply.clone());
            }
            reader.array();
            stops.extend(parse_u64(reader.bulk()).and_then(Place::of));
            readers.push(reader);
        }
        // Each part stops in a slot of its own.
        let stop = stops.into_iter().min_by_key(|stop| stop.slot());
        for mut reader in readers {
            for _ in 0..reader.array() {
                let key = reader.raw();
                // The others come with the next step.
                if stop.is_none_or(|stop| slot_of(ReplyReader::new(key).bulk()) <= stop.slot()) {
                    self.bytes.extend_from_slice(key);
                    self.count += 1;
                }
            }
        }
        Ok(stop)
    }
}

/// The next `width` of some slots, with those behind them that the last one's shard has too; and the slot that follows.
fn window(router: &Router, slots: &SlotSet, first: Slot, width: usize) -> (SlotSet, Option<Slot>) {
    let mut rest = (first.0..SLOT_COUNT).map(Slot).filter(|&slot| slots.contains(slot)).peekable();
    let mut owner = 0;
    let mut window: SlotSet = rest.by_ref().take(width).inspect(|&slot| owner = router.position_of(slot)).collect();
    window.extend(std::iter::from_fn(|| rest.next_if(|&slot| router.position_of(slot) == owner)).take(FREE_SLOTS_MAX));
    (window, rest.next())
}
