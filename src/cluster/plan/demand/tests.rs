use super::*;

/// Returns a round in which three nodes get this many requests per second, none redirected. The first node leads.
fn demand(shards: usize, requests: [f64; 3]) -> Demand {
    let node = |(number, plain)| {
        (
            NodeId(number),
            NodeDemand { requests: plain, plain, remote: plain, leads: number == 0, ..NodeDemand::default() },
        )
    };
    let nodes = (0..).zip(requests).map(node).collect();
    Demand { half_lives: 0.25, nodes, shards, is_by_site: false }
}

fn with_first(mut demand: Demand, change: impl FnOnce(&mut NodeDemand)) -> Demand {
    demand.nodes.entry(NodeId(0)).and_modify(change);
    demand
}

/// Runs each demand for `rounds` rounds, and returns the client node after each.
fn client_nodes<const N: usize>(rounds: usize, demands: [Demand; N]) -> [Option<u64>; N] {
    let (mut planner, mut now) = (DemandPlanner::default(), None);
    demands.map(|demand| {
        (0..rounds).for_each(|_| now = planner.client_node(&demand, now));
        now.map(|node| node.0)
    })
}

#[test]
fn leaders_follow_most_requests_and_stay_through_small_changes() {
    let rates = [[700., 300., 0.], [900., 100., 0.], [700., 300., 0.], [0., 9., 0.], [0., 900., 0.], [500., 500., 0.]];
    assert_eq!(client_nodes(2, rates.map(|it| demand(8, it))), [None, Some(0), Some(0), Some(0), Some(1), None]);
    assert_eq!(client_nodes(40, [demand(8, [900., 0., 0.]), demand(8, [0.; 3])]), [Some(0), None]);
    let bursts = [[900., 0., 0.], [0., 900., 0.], [900., 0., 0.], [0., 900., 0.]];
    assert_eq!(client_nodes(1, bursts.map(|it| demand(8, it))), [None; 4]);
}

#[test]
fn clients_that_follow_the_leaders_attract_none() {
    let busy = || demand(8, [900., 0., 0.]);
    let demands = [with_first(busy(), |it| it.remote = 0.), with_first(busy(), |it| it.plain = 0.)];
    assert_eq!(client_nodes(9, demands), [None; 2]);
}

#[test]
fn leaders_do_not_return_to_the_load_that_has_saturated_a_node() {
    let busy = || demand(8, [900., 0., 0.]);
    let demands = [busy(), with_first(busy(), |it| it.cpu = 0.9), busy(), demand(8, [500., 0., 0.])];
    assert_eq!(client_nodes(99, demands), [Some(0), None, None, Some(0)]);
}

#[test]
fn a_site_attracts_the_leaders_with_few_requests_and_keeps_them_while_idle() {
    let by_site = |rates| demand(8, rates).by_site(|node| NodeId(node.0.max(1)));
    let demands = [demand(8, [5., 5., 1.]), by_site([5., 5., 1.]), by_site([0.; 3]), by_site([5., 0., 5.])];
    assert_eq!(client_nodes(99, demands), [None, Some(1), Some(1), None]);
}
