"""The sections that time commands on several contenders in alternating rounds."""

from collections.abc import Sequence
from statistics import median

from harness import leader_ports, wait_until

from compare import workload
from compare.contenders import NODES, Bench, Contender, tag_for_each_leader
from compare.results import BTREE, HASH, KVROCKS, LSM, REDIS, REDIS_AOF, SHARDED, VALKEY, VALKEY_AOF, Case, Run, Table

OTHER_COMMANDS = ("LRANGE_300", "LRANGE_500", "LRANGE_600", "PING_INLINE", "PING_MBULK")
MAIN_COMMANDS = tuple(name for name in workload.COMMANDS if name not in (*OTHER_COMMANDS, *workload.CLUSTER_COMMANDS))
FEW_COMMANDS = ("GET", "SET", "MSET", "HSET", "INCR")
THREE, NINE, NINE_LOADED = "3 nodes, 50 clients", "9 nodes, 50 clients", "9 nodes, 150 clients"


def size(bench: Bench, contenders: list[Contender], command: str, pipeline: int) -> int:
    """The requests for which the average contender needs `bench.seconds`. All get the same, so their data stays alike.

    The warm-up grows in steps, because the cost of some commands rises with the size of the collection.
    """
    step = workload.CLIENTS * pipeline
    least = requests = max(2, 1000 // step) * step
    while True:
        runs = [workload.run(contender, command, pipeline, requests, bench.keys) for contender in contenders]
        growth = bench.seconds * len(runs) / sum(requests / run.rate for run in runs)
        requests = max(least, round(requests * min(growth, 5) / step) * step)
        if growth <= 5:
            return requests


def compare(bench: Bench, contenders: list[Contender], commands: Sequence[str]) -> list[Case]:
    commands = [command for command in commands if bench.commands is None or command in bench.commands]
    for contender in contenders if commands else []:
        for route in contender.routes():
            workload.fill_strings(route, bench.keys // len(contender.tags))
        contender.settle()
    cases = []
    for command in commands:
        for pipeline in bench.pipelines[: 1 if command in workload.CLUSTER_COMMANDS else None]:
            requests = size(bench, contenders, command, pipeline)
            runs: dict[str, list[Run]] = {contender.name: [] for contender in contenders}
            for number in range(bench.rounds):
                for contender in reversed(contenders) if number % 2 else contenders:
                    runs[contender.name].append(workload.run(contender, command, pipeline, requests, bench.keys))
            cases.append(Case(command, pipeline, requests, runs))
            rates = (f"{name} {median(run.rate for run in its):,.0f}" for name, its in runs.items())
            print(f"  {command}, pipeline {pipeline}: {'; '.join(rates)}", flush=True)
    return cases


def in_memory(bench: Bench) -> list[Case]:
    # kvorum runs in the middle, close in time to each of its peers.
    return compare(bench, list(map(bench.standalone, (VALKEY_AOF, VALKEY, HASH, REDIS, REDIS_AOF))), MAIN_COMMANDS)


def on_disk(bench: Bench) -> list[Case]:
    return compare(bench, list(map(bench.standalone, (LSM, KVROCKS, BTREE))), MAIN_COMMANDS)


def no_log(bench: Bench) -> list[Case]:
    contenders = [bench.standalone(name, {"appendonly": "no", "save": ""}) for name in (VALKEY, HASH, REDIS)]
    return compare(bench, contenders, FEW_COMMANDS)


def families(bench: Bench) -> list[Case]:
    return compare(bench, list(map(bench.standalone, (VALKEY, HASH, REDIS, LSM, BTREE))), OTHER_COMMANDS)


def plain_client(bench: Bench) -> list[Case]:
    default, sharded = Contender(HASH, bench.cluster("auto").nodes), Contender(SHARDED, bench.cluster(8).nodes)

    def leaders_have_followed() -> bool:
        for each in (default, sharded):
            workload.timed(each, "GET", 1, 5000, bench.keys)
        firsts = (default.servers[0], sharded.servers[0])
        return all(port == node.port for node in firsts for _, _, port in leader_ports(node))

    wait_until("the leaders are where the clients are", leaders_have_followed, 120)
    return compare(bench, [default, bench.replicated_valkey(), sharded], ("GET", "SET", *workload.CLUSTER_COMMANDS))


def cluster_aware_client(bench: Bench) -> list[Case]:
    nodes, valkey = bench.cluster(NODES).nodes, bench.replicated_valkey()
    valkey.tags = tag_for_each_leader(nodes[0])
    return compare(bench, [Contender(HASH, nodes, valkey.tags, is_cluster_aware=True), valkey], ("GET", "SET"))


def more_nodes(bench: Bench) -> Table:
    three, nine = (bench.cluster(count, count).nodes for count in (NODES, 3 * NODES))
    shapes = ((THREE, three, 1), (NINE, nine, 1), (NINE_LOADED, nine, 3))
    contenders = [Contender(name, nodes, tag_for_each_leader(nodes[0]), True, load) for name, nodes, load in shapes]
    cases = compare(bench, contenders, ("GET", "SET"))
    return {
        name: {f"{case.command}, pipeline {case.pipeline}": median(run.cpu_us for run in case.runs[name]) for case in cases}
        for name, _, _ in shapes
    }
