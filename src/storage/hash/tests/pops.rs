//! Pops from sets and sorted sets, from a size that enables prefetching down to empty.

use super::*;
use crate::storage::collections::pop_random_by_name;
use crate::storage::hash::paged::FLAT_MAX;
use crate::storage::{ScoreRule, SetEngine, ZsetEngine};

fn members() -> Vec<Vec<u8>> {
    (0..FLAT_MAX + 100).map(|number| format!("member {number:05}").into_bytes()).collect()
}

#[test]
fn a_pop_by_position_takes_what_a_draw_and_a_removal_by_name_take() {
    let (mut direct, mut by_name, members) = (engine(), engine(), members());
    direct.put_object(at("set"), Object::Set(members.clone()), None).unwrap();
    by_name.put_object(at("set"), Object::Set(members.clone()), None).unwrap();
    for seed in 0..=members.len() as u64 {
        if seed.is_multiple_of(16) {
            direct.prefetch_random_pops(at("set"), (seed..).map(Rng::new));
        }
        let (mut popped, mut expected) = (Vec::new(), Vec::new());
        let found = direct.set_pop(at("set"), &mut Rng::new(seed), NOW, &mut |it| popped.push(it.to_vec()));
        pop_random_by_name(&mut by_name, at("set"), &mut Rng::new(seed), NOW, &mut |it| expected.push(it.to_vec()))
            .unwrap();
        assert_eq!((found.unwrap(), popped), (seed < members.len() as u64, expected));
        assert_eq!(direct.usage().memory_bytes, by_name.usage().memory_bytes);
    }
    assert_eq!(direct.len(DB), 0);
}

#[test]
fn ranks_are_removed_in_order_from_anywhere() {
    let (mut engine, mut rng, members) = (engine(), Rng::new(4), members());
    // Few distinct scores, so that the members with one score span several leaves.
    let mut model: Vec<(&[u8], f64)> = members.iter().map(|it| (&it[..], rng.below(20) as f64)).collect();
    engine.zset_add(at("zset"), &model, ScoreRule::default(), NOW).unwrap();
    model.sort_by_key(|&(member, score)| (score as u64, member));
    while !model.is_empty() {
        let (count, reverse) = (model.len().min(1 + rng.below(40) as usize), rng.below(2) == 0);
        let last_start = model.len() - count;
        let start = [0, last_start, rng.below(last_start as u64 + 1) as usize][rng.below(3) as usize];
        engine.prefetch_ranked_pops(at("zset"), count, reverse);
        let (ranks, mut removed) = (start as u64..(start + count) as u64, Vec::new());
        engine.zset_remove_range(at("zset"), ranks, reverse, NOW, &mut |it, _| removed.push(it.to_vec())).unwrap();
        if reverse {
            removed.reverse();
        }
        assert!(model.drain(start..start + count).map(|(member, _)| member).eq(&removed));
    }
    assert_eq!(engine.len(DB), 0);
}
