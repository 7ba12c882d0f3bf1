//! Tests of replicas restored from an older copy, and of `Screen`, which blocks peers until they are admitted.

use super::anew::founded;
use super::*;
use crate::crash_image::copy_dir;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kept_copy_from_when_it_was_alone_does_not_elect_itself() {
    let mut cluster = founded(1, 3).await;
    let (own, copy) = (cluster.path(1, ""), cluster.dir.path().join("copy"));
    copy_dir(&own, &copy);
    cluster.grow(2).await;
    cluster.stop(1).await;
    cluster.between(1, 2, Wire::Cut);
    fs::remove_dir_all(&own).expect("removed");
    copy_dir(&copy, &own);
    let (dir, promise) = (cluster.path(1, "group"), rebuild::promise(&cluster.nodes[&2].log, GROUP));
    crate::raft::restored::mark(&dir).expect("marked");
    cluster.with_log(1, async |log| crate::raft::restored::raise_vote(log, GROUP, promise).await).await;
    crate::raft::restored::keep(&dir, true).await.expect("kept");
    cluster.open(1, USUAL).await;
    cluster.wait_for_their_leader(&[1], 2).await;
    eventually("the marker is gone", || !dir.join("OUTDATED").exists()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_passes_a_closed_screen_in_either_direction() {
    let cluster = founded(1, 2).await;
    let mut numbers = vec![0];
    for (node, peer) in [(1, 2), (2, 1)] {
        let screen = Screen::of(&cluster.nodes[&node].bus);
        screen.close();
        propose(cluster.group(1), node).await.expect("applied");
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(cluster.nodes[&2].machine.numbers(), numbers);
        screen.admit(NodeId(peer));
        numbers.push(node);
        cluster.agree_on(&numbers).await;
    }
}
