"""Checks from outside that requests with keys on several shards are atomic and strictly serializable.

`history`, `graph` and `serial` judge histories of appends to lists. `session` and `load` run clients, whose workloads are
`appends`, `registers`, `bank` and `queues`. `stage` has the servers, and `rounds` the faults. `crowd` adds long
scripts and thousands of waiting clients to a round, and `bystanders` measures what that costs other clients.
"""

import sys

from harness import ROOT

sys.path.append(str(ROOT / "tests" / "cluster"))
