"""INFO keyspace estimates the average TTL."""

import pytest
from harness import info


@pytest.mark.parametrize("shards", [1, 4])
def test_average_ttl(server, engine, shards):
    with server({"shards": shards}, engine).client() as client:

        def average_s():
            return int(info(client, "keyspace")["db0"].split("avg_ttl=")[1]) / 1000

        client.pipeline([("SET", key, 1) for key in range(2000)])
        assert average_s() == 0
        client.pipeline([("EXPIRE", 1, 10_000), ("EXPIRE", 2, 30_000)])
        assert 19_000 < average_s() <= 20_000
        client.pipeline([("EXPIRE", key, 1000 + key * 100) for key in range(2000)])
        assert 60_000 < average_s() < 140_000
