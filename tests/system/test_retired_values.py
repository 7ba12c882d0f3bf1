"""Values that earlier releases accepted are refused, with the reason."""

import pytest
from harness import ReplyError

RETIRED = [
    ("cross-shard-transactions", "no", "always atomic"),
    ("cluster-data-scope", "auto", "remove the setting"),
    ("cluster-use-member-ports", "auto", "remove the setting"),
]


@pytest.mark.parametrize(("name", "value", "words"), [*RETIRED, ("max-feature-level", 7, "0.8.0")])
def test_a_retired_value_stops_the_start(server, name, value, words):
    with pytest.raises(RuntimeError) as refusal:
        server({name: value})
    assert words in str(refusal.value) and name in str(refusal.value)


@pytest.mark.parametrize("in_cluster", [False, True], ids=["server", "cluster"])
def test_config_set_refuses_a_retired_value(server, cluster, in_cluster):
    settings = {"cross-shard-transactions": "yes"}
    node = cluster(nodes=1, replicas=1, settings=settings).nodes[0] if in_cluster else server(settings)
    for name, value, words in RETIRED:
        with pytest.raises(ReplyError, match=words):
            node.call("CONFIG", "SET", name, value)
    assert node.call("CONFIG", "SET", "cross-shard-transactions", "yes") == "OK"
    assert [node.call("CONFIG", "GET", name)[1] for name, *_ in RETIRED] == [b"yes", b"cluster", b"yes"]
