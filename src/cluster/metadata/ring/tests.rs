use proptest::prelude::*;

use super::*;

/// Returns a ring whose shards take turns, with `virtual_nodes` arcs each, as stored rings may.
fn ring_of(shards: u32, virtual_nodes: u16) -> Ring {
    let members = (1..=shards).map(|shard| (ShardId(shard), Member { weight: DEFAULT_WEIGHT, virtual_nodes }));
    let count = shards * u32::from(virtual_nodes);
    let token = |index: u32| Token {
        slot: narrow(u64::from(index * u32::from(SLOT_COUNT) / count)),
        shard: ShardId(index % shards + 1),
    };
    Ring::from_parts(members.collect(), (0..count).map(token).collect())
}

fn check(ring: &Ring) {
    let shares = ring.shares();
    let owned: u32 = shares.iter().map(|share| u32::from(share.slots)).sum();
    assert_eq!(owned, if shares.is_empty() { 0 } else { u32::from(SLOT_COUNT) });
    assert!(shares.iter().all(|share| share.slots > 0 && share.tokens > 0), "{shares:?}");
    assert_eq!(shares.iter().map(|share| share.shard).collect::<Vec<_>>(), ring.shards().collect::<Vec<_>>());

    let ranges = ring.ranges();
    assert!(ranges.len() <= ring.token_count());
    assert!(ranges.windows(2).all(|pair| pair[0].end.0 + 1 == pair[1].start.0 && pair[0].shard != pair[1].shard));
    for range in &ranges {
        assert!((range.start.0..=range.end.0).all(|slot| ring.owner(Slot(slot)) == Some(range.shard)));
    }
    for share in &shares {
        let own = ranges.iter().filter(|range| range.shard == share.shard);
        assert_eq!(own.map(|range| range.end.0 - range.start.0 + 1).sum::<u16>(), share.slots);
    }
    assert_eq!(Ring::decode(&ring.encode()).as_ref(), Ok(ring));
}

#[test]
fn empty_ring_owns_nothing() {
    let ring = Ring::new();
    check(&ring);
    assert_eq!(ring.owner(Slot(0)), None);
    assert_eq!(ring.ranges(), []);
    let one = ring_of(1, 64);
    assert_eq!(one.ranges(), [SlotRange { start: Slot(0), end: Slot(SLOT_COUNT - 1), shard: ShardId(1) }]);
    let all = SlotMove { start: Slot(0), end: Slot(SLOT_COUNT - 1), from: None, to: Some(ShardId(1)) };
    assert_eq!(moves(&ring, &one), [all]);
}

#[test]
fn ring_of_single_slots_is_full() {
    let member = Member { weight: 1, virtual_nodes: 1 };
    let members = (0..u32::from(SLOT_COUNT)).map(|shard| (ShardId(shard), member)).collect();
    let tokens = (0..SLOT_COUNT).map(|slot| Token { slot, shard: ShardId(u32::from(slot)) }).collect();
    let mut ring = Ring::from_parts(members, tokens);
    assert_eq!(ring.grow(&[ShardId(20_000)].into(), 1), Err(RingError::Full));
}

#[test]
fn damaged_rings_are_refused() {
    let bytes = ring_of(2, 2).encode();
    for length in 0..bytes.len() {
        assert!(matches!(Ring::decode(&bytes[..length]), Err(RingError::Damaged(_))), "{length}");
    }
    let damaged = |at: usize, value: u8| {
        let mut bytes = bytes.clone();
        bytes[at] = value;
        Ring::decode(&bytes).unwrap_err()
    };
    // Layout: the version, a count and two shards of ten bytes each, a count and four tokens of four bytes each.
    assert_eq!(damaged(0, 2), RingError::Damaged("unknown version"));
    assert_eq!(damaged(3, 9), RingError::Damaged("shards are not in ascending order"));
    assert_eq!(damaged(7, 0), RingError::Damaged("a shard without weight or virtual nodes"));
    assert_eq!(damaged(25, 1), RingError::Damaged("tokens are not in ascending order from slot 0"));
    assert_eq!(damaged(27, 2), RingError::Damaged("a token belongs to an unknown shard"));
    let mut longer = bytes.clone();
    longer.push(0);
    assert_eq!(Ring::decode(&longer), Err(RingError::Damaged("trailing bytes")));
}

#[derive(Clone, Debug)]
enum Change {
    Add { weight: u32 },
    Remove(usize),
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        4 => (1..4 * DEFAULT_WEIGHT).prop_map(|weight| Change::Add { weight }),
        2 => any::<usize>().prop_map(Change::Remove),
    ]
}

// Large rings are slow in debug mode.
const CASES: u32 = if cfg!(debug_assertions) { 8 } else { 64 };

proptest! {
    #![proptest_config(ProptestConfig::with_cases(CASES))]

    #[test]
    fn any_sequence_of_changes_keeps_a_whole_ring(
        virtual_nodes in 1u16..100,
        changes in proptest::collection::vec(change(), 1..24),
    ) {
        let mut ring = ring_of(3, virtual_nodes);
        let mut next = 4;
        for change in changes {
            let old = ring.clone();
            let shards: Vec<ShardId> = ring.shards().collect();
            let pick = |number: usize| shards.get(number % shards.len().max(1)).copied();
            match change {
                Change::Add { weight } => {
                    let shard = ShardId(next);
                    next += 1;
                    ring.grow(&[shard].into(), weight).unwrap();
                    prop_assert!(moves(&old, &ring).iter().all(|moved| moved.to == Some(shard)));
                }
                Change::Remove(number) => {
                    let Some(shard) = pick(number).filter(|_| shards.len() > 1) else { continue };
                    ring.dissolve(&[shard].into());
                    prop_assert!(moves(&old, &ring).iter().all(|moved| moved.from == Some(shard)));
                }
            }
            check(&ring);
        }
    }

    #[test]
    fn no_bytes_make_decoding_panic(mut bytes in proptest::collection::vec(any::<u8>(), 0..200), at: usize, value: u8) {
        let _ = Ring::decode(&bytes);
        if let Some(first) = bytes.first_mut() {
            *first = 1;
        }
        let _ = Ring::decode(&bytes);
        let mut whole = ring_of(3, 4).encode();
        let length = whole.len();
        whole[at % length] = value;
        if let Ok(ring) = Ring::decode(&whole) {
            check(&ring);
        }
    }
}

#[test]
fn a_new_ring_has_one_range_a_shard_and_can_grow() {
    for count in [1, 3, 8, 63, 800] {
        let mut ring = Ring::even(&(1..=count).map(ShardId).collect());
        assert!(ring.ranges().len() == count as usize && ring.max_load() <= 1.05, "{count} shards");
        ring.grow(&[ShardId(count + 1)].into(), DEFAULT_WEIGHT).unwrap();
        assert!(ring.max_load() <= 1.05, "{count} shards and one more: {}", ring.max_load());
    }
}
