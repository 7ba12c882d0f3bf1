"""valkey-glide as a cluster client. Usage: cluster PORT…; prints lines of JSON."""

import json
import sys

from glide_sync import ClusterScanCursor, GlideClusterClient, GlideClusterClientConfiguration, NodeAddress, ReadFrom

for read_from in (ReadFrom.PRIMARY, ReadFrom.PREFER_REPLICA):
    seeds = [NodeAddress("127.0.0.1", int(sys.argv[2]))]
    client = GlideClusterClient.create(
        GlideClusterClientConfiguration(seeds, read_from=read_from, request_timeout=30_000)
    )
    for number in range(30):
        client.set(f"key:{number}", "glide")
        assert client.get(f"key:{number}") == b"glide"
    cursor, keys = ClusterScanCursor(), []
    while not cursor.is_finished():
        cursor, some = client.scan(cursor, count=1000)
        keys += [key.decode() for key in some]
    print(json.dumps({"count": client.dbsize(), "keys": keys}), flush=True)
    client.close()
