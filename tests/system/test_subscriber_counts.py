"""A node has the other nodes' subscriber counts before it serves, and their transfer disconnects no subscriber."""

import pytest
from clusters import assert_counted
from harness import wait_until
from traffic import Traffic

pytestmark = pytest.mark.heavy


def test_a_restarted_node_counts_subscribers_at_once(cluster):
    steady, restarted, third = cluster().nodes
    with steady.client() as channel, third.client() as pattern:
        channel.call("SUBSCRIBE", "news")
        pattern.call("PSUBSCRIBE", "n*")
        for end in (restarted.stop, restarted.kill, restarted.stop):
            end()
            # A starting node skips a peer that is silent for two seconds, and PUBLISH one that lags for a second.
            assert_counted(restarted.start, lambda: restarted.call("PUBLISH", "news", "m"), 2, patience_s=1)


@pytest.mark.quiet  # A starting node skips a peer that is silent for two seconds.
@pytest.mark.parametrize("fault", ["kill", "freeze"])
def test_a_node_starts_without_the_counts_of_a_lost_one(cluster, fault):
    steady, restarted, lost = cluster().nodes
    with steady.client() as subscriber:
        subscriber.call("SUBSCRIBE", "news")
        restarted.stop()
        getattr(lost, fault)()
        assert restarted.start().call("PUBLISH", "news", "m") == 1


@pytest.mark.parametrize("settings", [{}, {"max-feature-level": 8}], ids=["newest level", "level 8"])
def test_more_counts_than_a_queue_holds_disconnect_nobody(cluster, settings):
    full, restarted, _ = cluster(settings=settings).nodes
    names = [b"%03d" % number + b"x" * 100_000 for number in range(360)]
    with full.client() as gateway:
        for name in names:
            gateway.call("SUBSCRIBE", name)
        restarted.kill()
        with restarted.start().client() as subscriber, Traffic([full], lambda *_: ("PUBLISH", "news", "m"), 0.005):
            subscriber.call("SUBSCRIBE", "news")
            for name in (names[0], names[-1]):
                wait_until("the counts", lambda name=name: restarted.call("PUBLISH", name, "m") == 1)
            assert full.call("PUBLISH", "news", "last") <= 1
            while subscriber.read()[2] != b"last":
                pass
    assert "have missed messages" not in full.log_tail(1000)
