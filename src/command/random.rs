//! Random selection for HRANDFIELD, SRANDMEMBER, ZRANDMEMBER and SPOP.

use std::ops::Range;

use super::context::ReadContext;
use super::error::{CommandError, CommandResult, NOT_INTEGER, SYNTAX, not_between};
use super::gathered::Gathered;
use super::items::{ItemValue, Items, Pairs, VisitItem};
use crate::resp::Reply;
use crate::storage::StorageResult;
use crate::types::number::parse_i64;
use crate::types::rng::Rng;

/// If the collection has at least this many times the requested items, drawing one at a time and discarding duplicates
/// is cheaper than a full scan.
const DRAW_MIN_RATIO: u64 = 3;
/// Distinct items are always selected by a full scan in collections up to this size.
const WALK_MAX_ITEMS: u64 = 128;
/// Limits the draws per requested item before falling back to a scan. This is ample even for slightly biased draws, but
/// an engine that indexes items by a 32-bit hash never draws some of the items if many of them collide.
const DRAWS_PER_ITEM_MAX: u64 = 64;

/// The maximum number of draws that one scan serves.
const DRAWS_PER_SCAN_MAX: u64 = 1 << 21;
/// If `draws_slowly` is true, scanning this many items is cheaper than one draw.
const STEPS_PER_DRAW: u64 = 16;

/// The count argument. A positive count requests distinct items, and a negative count allows repeats.
#[derive(Clone, Copy)]
pub(super) struct Count {
    items: i64,
    with_values: bool,
}

impl Count {
    /// Parses `[count [word]]`, where `word` is WITHVALUES or WITHSCORES. `None` without a count.
    pub(super) fn parse(args: &[&[u8]], word: Option<&str>) -> Result<Option<Self>, CommandError> {
        const RANGE: CommandError = CommandError::Static("ERR value is out of range");
        let Some((count, rest)) = args.split_first() else { return Ok(None) };
        if word.is_none() && !rest.is_empty() {
            return Err(SYNTAX);
        }
        let items = parse_i64(count).ok_or(NOT_INTEGER)?;
        if items == i64::MIN {
            return Err(not_between(-i64::MAX, i64::MAX));
        }
        let with_values = match (rest, word) {
            ([], _) => false,
            ([arg], Some(word)) if arg.eq_ignore_ascii_case(word.as_bytes()) => true,
            _ => return Err(SYNTAX),
        };
        let limit = i64::MAX / 2;
        if with_values && !(-limit..=limit).contains(&items) {
            return Err(RANGE);
        }
        Ok(Some(Self { items, with_values }))
    }
}

pub(super) fn reply_random(
    ctx: &ReadContext<'_>,
    items: Option<&dyn Items>,
    count: Option<Count>,
    reply: &mut Reply<'_>,
) -> CommandResult {
    let items = match items {
        Some(items) if items.count()? > 0 => items,
        _ => {
            match count {
                None => reply.null(),
                Some(_) => reply.array(0),
            }
            return Ok(());
        }
    };
    let Some(Count { items: wanted, with_values }) = count else {
        ctx.with_rng(|rng| {
            items.draw(rng, &mut |name, _| {
                reply.bulk(name);
                false
            })
        })?;
        return Ok(());
    };
    let mut out = Pairs { reply, with_values, level: ctx.level };
    if wanted < 0 {
        return repeated(ctx, items, wanted.unsigned_abs(), &mut out);
    }
    let wanted = wanted.unsigned_abs().min(items.count()?);
    out.begin(wanted as usize);
    ctx.with_rng(|rng| {
        distinct(items, wanted, rng, &mut |name, companion| {
            out.push(name, companion);
            true
        })
    })?;
    Ok(())
}

/// Replies with `count` draws, allowing repeats. The reply is limited to `proto-max-bulk-len`, because a client could
/// otherwise request more than fits in memory.
fn repeated(ctx: &ReadContext<'_>, items: &dyn Items, count: u64, out: &mut Pairs<'_, '_>) -> CommandResult {
    const TOO_LONG: CommandError = CommandError::Static("ERR reply exceeds maximum allowed size (proto-max-bulk-len)");
    /// The size of an empty bulk string in RESP.
    const ITEM_MIN_BYTES: u64 = 6;
    let room = ctx.shared.bulk_max_bytes.unsigned_abs();
    if count > room / ITEM_MIN_BYTES {
        return Err(TOO_LONG);
    }
    let end = out.reply.len().saturating_add(usize::try_from(room).unwrap_or(usize::MAX));
    let with_values = out.with_values;
    out.begin(count as usize);
    let mut push = |name: &[u8], companion: ItemValue<'_>| {
        out.push(name, companion);
        out.reply.len() <= end && !out.reply.is_cut()
    };
    let mut going = true;
    let mut left = count;
    while left > 0 && going {
        let together = left.min(DRAWS_PER_SCAN_MAX);
        if items.draws_slowly() && items.count()? / STEPS_PER_DRAW <= together {
            let drawn = ctx.with_rng(|rng| draw_by_scanning(items, together as usize, with_values, room, rng))?;
            let Some(drawn) = drawn else { return Err(TOO_LONG) };
            going = drawn.each(&mut push);
        } else {
            for _ in 0..together {
                ctx.with_rng(|rng| {
                    items.draw(rng, &mut |name, companion| {
                        going = push(name, companion);
                        false
                    })
                })?;
                if !going {
                    break;
                }
            }
        }
        left -= together;
    }
    if out.reply.len() > end { Err(TOO_LONG) } else { Ok(()) }
}

/// The results of a series of draws, which may repeat items.
#[derive(Default)]
struct Drawn {
    /// The names and values of the drawn items, each stored once.
    texts: Vec<u8>,
    items: Vec<DrawnItem>,
    /// For each draw, its index in `items`.
    draws: Vec<u32>,
}

/// The ranges of an item's name and value in `Drawn::texts`.
struct DrawnItem {
    name: Range<usize>,
    value: Option<Range<usize>>,
    score: Option<f64>,
}

impl Drawn {
    fn keep(&mut self, text: &[u8]) -> Range<usize> {
        let start = self.texts.len();
        self.texts.extend_from_slice(text);
        start..self.texts.len()
    }

    /// Visits the item of each draw. Returns false if `visit` stopped early.
    fn each(&self, visit: &mut VisitItem<'_>) -> bool {
        self.draws.iter().all(|&index| {
            let DrawnItem { name, value, score } = &self.items[index as usize];
            let companion = match (value, score) {
                (Some(value), _) => ItemValue::Value(&self.texts[value.clone()]),
                (None, Some(score)) => ItemValue::Score(*score),
                (None, None) => ItemValue::None,
            };
            visit(&self.texts[name.clone()], companion)
        })
    }
}

/// Makes `draws` draws, allowing repeats, in one scan of a non-empty collection. Returns `None` if the drawn names and
/// values exceed `room` bytes. Values are copied only if `with_values` is set.
fn draw_by_scanning(
    items: &dyn Items,
    draws: usize,
    with_values: bool,
    room: u64,
    rng: &mut Rng,
) -> StorageResult<Option<Drawn>> {
    let count = items.count()?;
    // Pick an item position for each draw, and sort the draws into scan order.
    let mut places: Vec<(u64, u32)> = (0..draws as u32).map(|draw| (rng.below(count), draw)).collect();
    places.sort_unstable_by_key(|&(place, _)| place);
    let mut drawn = Drawn { draws: vec![0; draws], ..Drawn::default() };
    let mut ahead = places.as_slice();
    let mut place = 0;
    items.each(&mut |name, companion| {
        let here = ahead.iter().take_while(|&&(wanted, _)| wanted == place).count();
        place += 1;
        if here == 0 {
            return true;
        }
        let (name, mut value, mut score) = (drawn.keep(name), None, None);
        match companion {
            ItemValue::Value(text) if with_values => value = Some(drawn.keep(text)),
            ItemValue::Score(number) => score = Some(number),
            _ => {}
        }
        for &(_, draw) in &ahead[..here] {
            drawn.draws[draw as usize] = drawn.items.len() as u32;
        }
        drawn.items.push(DrawnItem { name, value, score });
        ahead = &ahead[here..];
        !ahead.is_empty() && drawn.texts.len() as u64 <= room
    })?;
    Ok((drawn.texts.len() as u64 <= room).then_some(drawn))
}

/// Visits `wanted` distinct random items. The collection must have at least that many.
pub(super) fn distinct(items: &dyn Items, wanted: u64, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
    if wanted == 0 {
        return Ok(());
    }
    let count = items.count()?;
    if count <= WALK_MAX_ITEMS || wanted > count / DRAW_MIN_RATIO {
        // Selection sampling (Knuth, The Art of Computer Programming 2, 3.4.2, algorithm S).
        let (mut missing, mut left) = (wanted, count);
        return items.each(&mut |name, companion| {
            if rng.below(left) < missing {
                visit(name, companion);
                missing -= 1;
            }
            left -= 1;
            missing > 0
        });
    }
    let mut seen = Gathered::with_capacity(wanted as usize);
    let mut note = |name: &[u8], companion: ItemValue<'_>| {
        if seen.add(name) {
            visit(name, companion);
        }
        (seen.len() as u64) < wanted
    };
    for _ in 0..wanted.saturating_mul(DRAWS_PER_ITEM_MAX) {
        let mut lacks = true;
        items.draw(rng, &mut |name, companion| {
            lacks = note(name, companion);
            false
        })?;
        if !lacks {
            return Ok(());
        }
    }
    items.each(&mut note)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::ScanCursor;
    use std::collections::BTreeSet;

    /// A collection of `count` numbers whose `draw` only returns the first `drawn` of them.
    struct Uneven {
        count: u64,
        drawn: u64,
    }

    impl Items for Uneven {
        fn count(&self) -> StorageResult<u64> {
            Ok(self.count)
        }

        fn each(&self, visit: &mut VisitItem<'_>) -> StorageResult<()> {
            (0..self.count).all(|number| visit(&number.to_be_bytes(), ItemValue::None));
            Ok(())
        }

        fn draw(&self, rng: &mut Rng, visit: &mut VisitItem<'_>) -> StorageResult<()> {
            visit(&rng.below(self.drawn).to_be_bytes(), ItemValue::None);
            Ok(())
        }

        fn draws_slowly(&self) -> bool {
            true
        }

        fn step(&self, _: ScanCursor, _: usize, _: &mut VisitItem<'_>) -> StorageResult<ScanCursor> {
            Ok(ScanCursor::START)
        }
    }

    #[test]
    fn a_walk_draws_every_item_alike() {
        let (count, draws) = (10, 20_000);
        let items = Uneven { count, drawn: 1 };
        let drawn = draw_by_scanning(&items, draws, false, u64::MAX, &mut Rng::new(3)).unwrap().expect("there is room");
        let mut seen = Vec::new();
        assert!(drawn.each(&mut |name, _| {
            seen.push(u64::from_be_bytes(name.try_into().unwrap()));
            true
        }));
        assert_eq!(seen.len(), draws);
        for number in 0..count {
            let times = seen.iter().filter(|&&item| item == number).count();
            assert!((1700..2300).contains(&times), "{number} was drawn {times} times");
        }
        // The draws must not be in collection order.
        let rises = seen.windows(2).filter(|pair| pair[0] < pair[1]).count();
        assert!((8000..10_000).contains(&rises), "{rises}");
        assert!(draw_by_scanning(&items, draws, false, 40, &mut Rng::new(3)).unwrap().is_none());
    }

    #[test]
    fn as_many_different_items_are_found_as_are_wanted() {
        for (count, drawn) in [(1, 1), (100, 100), (1000, 1000), (1000, 3)] {
            for wanted in [0, 1, count / 10, count / 2, count] {
                let (mut seen, mut visits) = (BTreeSet::new(), 0);
                distinct(&Uneven { count, drawn }, wanted, &mut Rng::new(wanted), &mut |name, _| {
                    seen.insert(name.to_vec());
                    visits += 1;
                    true
                })
                .unwrap();
                assert_eq!((seen.len() as u64, visits), (wanted, wanted), "{wanted} of {count}");
            }
        }
    }
}
