//! Tests that a response acknowledges only its own request, never a later one.

use super::*;

/// Proposes an entry that reaches both followers, then delays their responses and all later requests. Returns the
/// leader, the followers, the time of the cut, and the proposal's outcome.
async fn cut_off_with_responses_in_flight(
    cluster: &Cluster,
) -> (u64, [u64; 2], Instant, oneshot::Receiver<Result<LogIndex, ProposeError>>) {
    let leader = cluster.leader().await;
    let followers = cluster.followers(leader);
    let before = propose(cluster.group(leader), 1).await.expect("applied");
    followers.iter().for_each(|follower| cluster.hold(leader, *follower, false, true));
    let outcome = propose_later(cluster.group(leader), 2).await;
    eventually("both have the entry", || {
        followers.iter().all(|follower| cluster.group(*follower).status().last_log_index > Some(before.0))
    })
    .await;
    followers.iter().for_each(|follower| cluster.hold(leader, *follower, true, true));
    (leader, [followers[0], followers[1]], Instant::now(), outcome)
}

/// Releases one follower's response, so that the leader commits and sends a commit notice, which is delayed. Then
/// releases the other follower's response, which belongs to the earlier request.
async fn answers_arrive(
    cluster: &Cluster,
    leader: u64,
    followers: [u64; 2],
    outcome: oneshot::Receiver<Result<LogIndex, ProposeError>>,
) {
    cluster.hold(leader, followers[0], true, false);
    outcome.await.expect("an outcome").expect("applied");
    tokio::time::sleep(Duration::from_millis(20)).await;
    cluster.hold(leader, followers[1], true, false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_lease_rests_on_requests_that_arrived() {
    let cluster = Cluster::three().await;
    let (leader, followers, cut, outcome) = cut_off_with_responses_in_flight(&cluster).await;
    tokio::time::sleep(Duration::from_millis(400).saturating_sub(cut.elapsed())).await;
    answers_arrive(&cluster, leader, followers, outcome).await;
    // The followers have received nothing since the cut, so their promises expire at most 600 ms after it.
    tokio::time::sleep(Duration::from_millis(640).saturating_sub(cut.elapsed())).await;
    assert!(!cluster.group(leader).read_gate(), "another may lead now");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_index_is_confirmed_by_answers_to_what_was_sent_after_the_question() {
    let cluster = Cluster::three().await;
    let (leader, followers, _, outcome) = cut_off_with_responses_in_flight(&cluster).await;
    let asking = Arc::clone(cluster.group(leader));
    let mut asked = tokio::spawn(async move { asking.read_index(None).await });
    tokio::time::sleep(Duration::from_millis(20)).await;
    answers_arrive(&cluster, leader, followers, outcome).await;
    let early = tokio::time::timeout(Duration::from_millis(200), &mut asked).await;
    assert!(!matches!(early, Ok(Ok(Ok(_)))), "nobody has heard the question: {early:?}");
    followers.iter().for_each(|follower| cluster.hold(leader, *follower, false, false));
    cluster.group(cluster.leader().await).read_index(None).await.expect("confirmed");
}
