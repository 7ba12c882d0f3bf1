//! Planner tests with nodes that have limited memory and disk.

use super::*;

const MIB: u64 = 1 << 20;
const IN_MEMORY: DataSize =
    DataSize { hash_bytes: 100 * MIB, lsm_bytes: 0, btree_bytes: 0, compression_saved_bytes: 0 };
const IN_BTREE: DataSize = DataSize { hash_bytes: 0, btree_bytes: 100 * MIB, ..IN_MEMORY };
const COMPRESSED: DataSize =
    DataSize { hash_bytes: 0, lsm_bytes: 10 * MIB, compression_saved_bytes: 200 * MIB, ..IN_MEMORY };

/// Returns a cluster whose nodes have 1,000 MiB each of memory and disk, of which `free_mib` is free.
fn limited(nodes: u64, shards: u32, data: DataSize, free_mib: (u64, u64)) -> View {
    let mut view = cluster(nodes, shards, 0);
    view.shards.values_mut().for_each(|shard| shard.data = data);
    (0..nodes).for_each(|number| set_free(&mut view, number, free_mib));
    view
}

fn set_free(view: &mut View, number: u64, (memory_mib, disk_mib): (u64, u64)) {
    view.nodes.get_mut(&NodeId(number)).unwrap().room = Room {
        free: Space { memory_bytes: memory_mib * MIB, disk_bytes: disk_mib * MIB },
        limit: Space { memory_bytes: 1000 * MIB, disk_bytes: 1000 * MIB },
        ..Room::default()
    };
}

#[test]
fn a_repair_takes_what_fits_and_names_the_rest() {
    // Each survivor lacks two of the lost node's six replicas.
    for (data, free_mib, repaired) in [
        (IN_MEMORY, (150, 900), 0),
        (IN_MEMORY, (200, 900), 3),
        (IN_MEMORY, (300, 900), 6),
        (IN_MEMORY, (900, 300), 3),
        (IN_BTREE, (100, 240), 0),
        (IN_BTREE, (100, 500), 6),
        (COMPRESSED, (100, 300), 3),
    ] {
        let mut view = limited(4, 8, data, free_mib);
        evacuate(&mut view, 0, Reason::Lost);
        let plan = plan_moves(&view);
        let unmet = unmet_moves(&view, &plan);
        assert_eq!((plan.len(), unmet.len()), (repaired, 6 - repaired), "{data:?} with {free_mib:?} MiB free");
        assert!(unmet.iter().all(|it| it.planned.reason == Reason::Lost && !it.needed.fits_in(it.spare)));
    }
}

#[test]
fn a_repair_avoids_the_emptiest_node_if_it_has_no_room() {
    let mut view = limited(4, 4, IN_MEMORY, (900, 900));
    add_node(&mut view, 4, 0);
    set_free(&mut view, 4, (100, 900));
    evacuate(&mut view, 0, Reason::Lost);
    settle(&mut view, 2);
    assert_eq!((held(&view, 0), held(&view, 4)), (0, 0));
}

#[test]
fn the_last_room_goes_to_the_shard_with_the_fewest_healthy_replicas() {
    let mut view = limited(4, 8, IN_MEMORY, (200, 900));
    evacuate(&mut view, 0, Reason::Lost);
    let waiting = unmet_moves(&view, &plan_moves(&view))[0].planned.shard;
    view.shards.get_mut(&waiting).unwrap().healthy = 2;
    assert_eq!(plan_moves(&view)[0].shard, waiting);
}

#[test]
fn a_small_new_node_leaves_room_for_clients_and_planned_migrations() {
    let mut view = limited(3, 8, IN_MEMORY, (100, 900));
    add_node(&mut view, 3, 0);
    set_free(&mut view, 3, (400, 900));
    let plan = plan_moves(&view);
    assert_eq!((plan.len(), unmet_moves(&view, &plan).len()), (2, 4));
    view.nodes.get_mut(&NodeId(3)).unwrap().room.growth.memory_bytes = 100 * MIB;
    assert_eq!(plan_moves(&view).len(), 1);
}

#[test]
fn a_successor_without_room_is_waited_for() {
    let mut view = limited(3, 2, IN_MEMORY, (900, 900));
    add_node(&mut view, 3, 0);
    set_free(&mut view, 3, (200, 900));
    evacuate(&mut view, 0, Reason::Leaving);
    view.nodes.get_mut(&NodeId(0)).unwrap().successor = Some(NodeId(3));
    let plan = plan_moves(&view);
    assert_eq!((plan.len(), unmet_moves(&view, &plan).len()), (1, 1));
}

#[test]
fn a_nearly_full_node_is_replaced_by_an_equal_one() {
    for (free_mib, repaired) in [(105, 1), (102, 0)] {
        let mut view = limited(3, 1, IN_MEMORY, (3, 900));
        add_node(&mut view, 3, 0);
        set_free(&mut view, 3, (free_mib, 900));
        evacuate(&mut view, 0, Reason::Lost);
        assert_eq!(plan_moves(&view).len(), repaired, "{free_mib} MiB free");
    }
}

#[test]
fn a_cache_evicts_only_for_what_is_needed_and_fits_nowhere() {
    let mut view = limited(4, 4, IN_MEMORY, (0, 900));
    add_node(&mut view, 4, 0);
    set_free(&mut view, 4, (0, 900));
    view.nodes.values_mut().for_each(|node| node.room.cache_intake_bytes = 1000 * MIB);
    assert_eq!(plan_moves(&view), [], "the balance evicts nothing");
    assert!(place_shards(view.clone(), &[ShardId(5)]).is_some());
    evacuate(&mut view, 0, Reason::Lost);
    assert_eq!(plan_moves(&view).len(), 3);
    set_free(&mut view, 4, (500, 900));
    assert!(plan_moves(&view).iter().all(|planned| planned.to == Some(NodeId(4))));
}

#[test]
fn new_shards_are_placed_if_the_result_fits() {
    let are_placed = |data, free_mib, count| {
        let new: Vec<ShardId> = (5..).map(ShardId).take(count).collect();
        place_shards(limited(3, 4, data, free_mib), &new).is_some()
    };
    assert!(are_placed(IN_MEMORY, (50, 100), 4), "the old shards shrink by as much");
    assert!(!are_placed(IN_MEMORY, (50, 100), 11), "empty replicas take memory");
    assert!(!are_placed(IN_BTREE, (50, 200), 4), "a B+ tree's file does not shrink");
    assert!(are_placed(IN_BTREE, (50, 260), 4));
}

#[test]
fn a_new_shard_avoids_a_node_that_could_not_hold_its_share() {
    let mut view = limited(3, 3, IN_MEMORY, (500, 900));
    add_node(&mut view, 3, 0);
    set_free(&mut view, 3, (60, 900));
    assert!(!place_shards(view, &[ShardId(4)]).unwrap()[&ShardId(4)].contains(&NodeId(3)));
}
