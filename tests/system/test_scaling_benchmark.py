"""`make bench-scaling` derives growth from the busiest node, and accepts no error reply."""

import sys
from contextlib import ExitStack
from xml.etree import ElementTree

import pytest
from harness import ROOT

sys.path.append(str(ROOT / "benches"))
from compare.contenders import Contender
from compare.workload import Failed
from scaling.clusters import CONTROL, EARLIER, KVORUM
from scaling.growth import Results
from scaling.loads import CLIENTS_PER_NODE, LOADS, PIPELINE, Clients
from scaling.measure import Usage
from scaling.page import page
from scaling.plot import plot


def rounds(**cpu_us):
    """Six rounds of every load, of which one is disturbed."""
    clusters = {"ours": KVORUM, "control": CONTROL, "earlier": EARLIER}
    return {
        (clusters[name], load.name): [Usage([it * noise / 1e6 for it in nodes], [0.5, 2, -0.01]) for noise in (9, 1, 1, 1, 1, 1)]
        for name, nodes in cpu_us.items()
        for load in LOADS
        if load.is_cluster_client or name != "control"
    }


def test_growth_follows_the_busiest_node_and_is_corrected_for_drift():
    # The machine is half as fast at twelve nodes.
    three = rounds(ours=[10, 2, 2], control=[4, 4, 4], earlier=[8, 2, 2])
    results = Results({3: three, 12: rounds(ours=[8] + [1] * 11, control=[2] * 12)})
    text = page(results, "")
    assert "| cluster client: SET | 2.50 | 4.00 | at least 3.8 | **missed** |" in text
    assert "| plain client: SET | 2.50 |  | at least 2.2 | met |" in text
    assert "| plain client: SET |  | 100,000 | 125,000 | 0.80 | 0.80 to 0.80 | **missed** |" in text
    assert "| plain client: SET | 0.5; 0.5 | 2; 2 | 0; 0 |" in text
    assert len(ElementTree.fromstring(plot(results)).findall("{*}polyline")) == sum(bool(load.target) for load in LOADS) + 3


def test_an_error_reply_fails_a_wave(server):
    node = server()
    with ExitStack() as stack:
        clients = Clients(stack, Contender(KVORUM, [node]), LOADS[-1])
        assert clients.send_wave() == CLIENTS_PER_NODE * PIPELINE
        node.call("ACL", "SETUSER", "default", "-set")
        with pytest.raises(Failed, match="NOPERM"):
            clients.send_wave()
