#!/usr/bin/env python3
"""Measures search on real embeddings beside Redis's VSIM, faiss and Kvrocks. Writes RESULTS.md and recall.svg."""

import argparse
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from threading import Event

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
import faiss
import numpy as np
from builds import build_name
from harness import Server, cache_dir, machine
from matplotlib import pyplot

from compare.contenders import Bench, Contender, cpu_seconds, field_of
from compare.results import HASH, KVROCKS, REDIS, Run
from compare.workload import Failed, timed
from search import embeddings
from search.queries import EF_CONSTRUCTION, LINKS, Data, Measured, create, feed, figure, in_faiss, knn, vsim, wait_linked

QUERIES, SCANNED_QUERIES = 1000, 200
CANDIDATES = (16, 32, 48, 96, 192, 384)
# kvorum uses at least so many.
DEFAULT = 48
COLUMNS = "recall | CPU µs | p99 ms |\n|---|--:|--:|--:|"
RATES = "requests/s | CPU µs | p99 ms |\n|---|--:|--:|--:|"


def row(name: str, it: Measured) -> str:
    return f"| {name} | {it.recall:.3f} | {it.cpu_us:,.0f} | {it.p99_ms:.2f} |"


def medians(runs: list[Run]) -> Run:
    return Run(*map(median, zip(*runs, strict=True)))


def rate_row(name: str, it: Run) -> str:
    return f"| {name} | {it.rate:,.0f} | {it.cpu_us:.1f} | {it.p99_ms:.2f} |"


def allocated(server: Server) -> int:
    Contender("", [server]).settle()
    time.sleep(1)
    return int(field_of(server, "memory", "allocator_allocated"))


def plot(curves: dict[str, list[Measured]], file: Path) -> None:
    pyplot.rcParams["svg.fonttype"] = "none"
    drawing, axes = pyplot.subplots(figsize=(7, 4), layout="constrained")
    for (name, points), marker in zip(curves.items(), "os^vD", strict=True):
        axes.plot([it.recall for it in points], [1e6 / it.cpu_us for it in points], marker=marker, label=name)
    axes.set(xlabel="recall at 10", ylabel="queries per CPU second", ylim=0)
    axes.grid(alpha=0.3)
    axes.legend()
    drawing.savefig(file, metadata={"Date": None, "Creator": None})


class Vectors:
    """The sections share one graph, and run in order."""

    def __init__(self, bench: Bench, data: Data, output: Path) -> None:
        self.bench, self.data, self.output, self.bounds = bench, data, output, data.bounds()
        self.own, self.cluster = bench.standalone(HASH), bench.cluster(4, nodes=1)
        self.server, self.sharded = self.own.servers[0], self.cluster.nodes[0]
        [self.redis] = bench.standalone(REDIS).servers
        self.graph = faiss.IndexHNSWFlat(embeddings.DIMENSIONS, LINKS, faiss.METRIC_INNER_PRODUCT)
        self.graph.hnsw.efConstruction = EF_CONSTRUCTION

    def build(self) -> Iterator[str]:
        def index(server: Server) -> float:
            create(server, "graph", "HNSW", "n", "NUMERIC", "topic", "TAG")
            wait_linked(server)
            return cpu_seconds(server)

        def fill_redis() -> float:
            options = ["NOQUANT", "M", LINKS, "EF", EF_CONSTRUCTION]
            feed(self.redis, (("VADD", "set", "FP32", it.tobytes(), n, *options) for n, it in enumerate(self.data.vectors)))
            return cpu_seconds(self.redis)

        def fill_faiss() -> float:
            faiss.omp_set_num_threads(1)
            before = time.thread_time()
            self.graph.add(self.data.vectors)
            return time.thread_time() - before

        for server in self.server, self.sharded:
            self.data.write(server, range(self.bench.keys))
        jobs: list[Callable[[], float]] = [fill_redis, fill_faiss, lambda: index(self.server), lambda: index(self.sharded)]
        with ThreadPoolExecutor(2) as pool:
            of_redis, of_faiss, own, _ = pool.map(lambda job: job(), jobs)
        self.server.stop()
        begun = time.monotonic()
        wait_linked(self.server.start())
        took = time.monotonic() - begun
        yield "## Building\n"
        yield f"Loading and linking took {own:.0f} s of CPU time in kvorum, {of_redis:.0f} s in Redis and {of_faiss:.0f} s in faiss."
        yield f"After a clean stop, a restart took {took:.1f} s until all vectors were linked: **{took / own:.2f}** of that time (target: at most 0.1)."
        yield "All figures below for one shard were taken after that restart."

    def speed(self) -> Iterator[str]:
        searchers = {}
        for count in CANDIDATES:
            searchers["VSIM", count] = vsim(self.redis, count)
            searchers["VSIM NOTHREAD", count] = vsim(self.redis, count, "NOTHREAD")
            searchers["faiss", count] = in_faiss(self.graph, faiss.SearchParametersHNSW(efSearch=count))
            if count >= DEFAULT:
                searchers["kvorum", count] = knn(self.server, candidates=count)
                searchers["kvorum, 4 shards", count] = knn(self.sharded, candidates=count)
        curves: dict[str, list[Measured]] = {}
        yield f"## Recall and speed\n\n![Queries per CPU second against recall](recall.svg)\n\n| contender: candidates | {COLUMNS}"
        for (name, count), it in sorted(self.data.compare(searchers, self.bounds, self.bench.rounds).items()):
            curves.setdefault(name, []).append(it)
            yield row(f"{name}: {count}", it)
        plot(curves, self.output / "recall.svg")
        yield f"\nkvorum's default is {DEFAULT} candidates (target: a recall of 0.95). Its queries per CPU second there, divided by"
        yield "each peer's at equal recall, which is interpolated:\n"
        yield "| | VSIM | VSIM NOTHREAD | target | faiss |\n|---|--:|--:|--:|--:|"
        for name, target in ("kvorum", 1.0), ("kvorum, 4 shards", 0.4):
            own, peers = curves[name][0], [np.array(curves[peer]) for peer in ("VSIM", "VSIM NOTHREAD", "faiss")]
            ratios = [np.exp(np.interp(own.recall, it[:, 0], np.log(it[:, 1]), np.nan, np.nan)) / own.cpu_us for it in peers]
            yield f"| {name} | **{ratios[0]:.2f}** | **{ratios[1]:.2f}** | {target} | {ratios[2]:.2f} |"

    def flat(self) -> Iterator[str]:
        create(self.server, "flat", "FLAT")
        wait_linked(self.server, "flat")
        searchers = {"kvorum": knn(self.server, "flat"), "faiss": in_faiss(self.graph.storage)}
        found = self.data.compare(searchers, self.bounds[:SCANNED_QUERIES], self.bench.rounds)
        self.server.call("FT.DROPINDEX", "flat")
        if found["kvorum"].recall < 1:
            raise Failed("FLAT has missed a neighbour")
        yield f"## FLAT\n\n| contender | {COLUMNS}"
        yield from (row(*pair) for pair in found.items())
        yield f"\nkvorum's queries per CPU second are **{found['faiss'].cpu_us / found['kvorum'].cpu_us:.2f}** of faiss's (target: 0.8)."

    def changes(self) -> Iterator[str]:
        data, count, rng = self.data, self.bench.keys, np.random.default_rng(1)
        yield "## Filters and changes\n\nOne round with the defaults. The target is a recall at most 0.02 below the unfiltered one."
        yield "Numbers are independent of the vectors, and topics are not. In a turnover every key gets another vector with"
        yield f"a little noise, a twentieth of the keys at a time.\n\n| case | {COLUMNS}"
        yield row("no filter", data.measure(knn(self.server), self.bounds))
        filters = {f"@n:[0 ({end}]": np.arange(count) % 1000 < end for end in (1, 10, 100, 250, 500)}
        filters |= {f"@topic:{{{'|'.join(map(str, it))}}}": np.isin(data.topics, it) for it in ([5], [0, 5, 6, 18, 20])}
        for only, allowed in filters.items():
            found = data.measure(knn(self.server, only=f"({only})"), data.bounds(allowed), allowed)
            yield row(f"filter on {'topics' if 'topic' in only else 'a number'}, {allowed.mean():.1%} match", found)
        with ThreadPoolExecutor() as pool:
            resharding, runs = pool.submit(self.cluster.cli, "shards", 5, "--node", self.sharded.address), list[Measured]()
            while not runs or not resharding.done():
                runs.append(data.measure(knn(self.sharded), self.bounds))
            resharding.result()
        self.sharded.kill()
        yield row("while four shards become five (the round with the lowest recall)", min(runs))
        fresh = allocated(self.server)
        for _ in range(3):
            noisy = rng.permutation(data.vectors) + rng.standard_normal(data.vectors.shape, np.float32) / 1000
            data.vectors = noisy / np.linalg.norm(noisy, axis=1, keepdims=True)
            for first in range(20):
                data.write(self.server, range(first, count, 20))
                wait_linked(self.server)
        self.own.settle()
        yield row("after three turnovers", data.measure(knn(self.server), data.bounds()))
        used = allocated(self.server)
        self.server.call("FT.DROPINDEX", "graph")
        without, size = allocated(self.server), data.vectors[0].nbytes
        yield f"\nBy the allocator's count, the index took {size:,} + **{(fresh - without) / count - size:.0f}** bytes for each vector with its"
        yield f"number and tag (target: + 300), and **{(used - without) / (fresh - without):.2f}** times as much after the turnovers (target: 1.15)."

    def writes(self) -> Iterator[str]:
        def query(done: Event) -> None:
            searcher = knn(self.server)
            while not done.wait(0.05):
                searcher.search(self.data.queries[0])

        runs: dict[str, list[Run]] = {"no index": [], "beside linking and queries": []}
        for _ in range(self.bench.rounds):
            runs["no index"].append(timed(self.own, "SET", 1, 100_000, 100_000))
            create(self.server, "graph", "HNSW")
            knn(self.server).search(self.data.queries[0])
            with ThreadPoolExecutor() as pool:
                querying = pool.submit(query, done := Event())
                try:
                    runs["beside linking and queries"].append(timed(self.own, "SET", 1, 100_000, 100_000))
                finally:
                    done.set()
                querying.result()
            if not figure(self.server, "graph", "unlinked_vectors"):
                raise Failed("the linking ended before the writes; use more vectors")
            self.server.call("FT.DROPINDEX", "graph")
            self.own.settle()
        alone, beside = map(medians, runs.values())
        yield "## Other writes\n\nFifty clients send SET. The queries are 50 ms apart, and scan the vectors that are not linked yet.\n"
        yield "| case | requests/s | p99 ms |\n|---|--:|--:|"
        yield from (f"| {name} | {it.rate:,.0f} | {it.p99_ms:.2f} |" for name, it in zip(runs, (alone, beside), strict=True))
        yield f"\nThe p99 is **{beside.p99_ms / alone.p99_ms:.2f}** times as high (target: at most 1.5)."


def tags(bench: Bench) -> Iterator[str]:
    values, contenders = bench.keys // 2, [bench.standalone(HASH), bench.standalone(KVROCKS)]
    chosen = np.random.default_rng(1).permutation(np.arange(5 * bench.keys) % values).reshape(-1, 5)
    for contender in contenders:
        [server] = contender.servers
        server.call("FT.CREATE", "tags", "ON", "HASH", "PREFIX", 1, "d:", "SCHEMA", "t", "TAG")
        feed(server, (("HSET", f"d:{n}", "t", ",".join(f"t{it:012}" for it in own)) for n, own in enumerate(chosen)))
        reply = server.call("FT.SEARCH", "tags", f"@t:{{t{0:012}}}")
        if sum(b"t%012d" % 0 in fields[1] for fields in reply[2::2]) != (chosen == 0).any(axis=1).sum():
            raise Failed(f"{contender.name} finds the wrong number of documents")
        contender.settle()
    request = "FT.SEARCH tags @t:{t__rand_int__}"
    rounds = [[timed(each, "FT.SEARCH", 1, 20_000, values, request) for each in contenders] for _ in range(bench.rounds)]
    own, peer = (medians(list(runs)) for runs in zip(*rounds, strict=True))
    [server] = contenders[0].servers
    full = allocated(server)
    server.call("FT.DROPINDEX", "tags")
    without = allocated(server)
    feed(server, (("FT.CREATE", n, "PREFIX", 1, f"none:{n}:", "SCHEMA", "t", "TAG") for n in range(1000)))
    empty = (allocated(server) - without) / 1000
    yield f"## Tags\n\nEach document has five tags. Fifty clients ask for the ten documents of a tag.\n\n| contender | {RATES}"
    yield from (rate_row("kvorum", own), rate_row("Kvrocks", peer))
    yield f"\nkvorum's rate is **{own.rate / peer.rate:.2f}** times that of Kvrocks (target: 2). The index takes"
    yield f"**{(full - without) / bench.keys:.0f}** bytes for each document (target: 400), and an empty one **{empty / 1024:.1f}** KiB (target: 8)."


def page(bench: Bench, output: Path) -> Iterator[str]:
    vectors, topics = embeddings.load(cache_dir(), bench.keys + QUERIES)
    run = Vectors(bench, Data(vectors[QUERIES:], topics[QUERIES:], vectors[:QUERIES]), output)
    yield "# Search benchmarks\n"
    yield f"Written by `make bench-search` for build {build_name()} on " + "{date}, on {cores} cores of {cpu}.\n".format(**machine())
    yield f"The data are {bench.keys:,} glosses of Princeton's WordNet 3.0, embedded by all-MiniLM-L6-v2 in 384 dimensions."
    yield f"{QUERIES:,} other glosses are the queries, which one client asks one at a time. Recall is that of the 10 nearest."
    yield f"All graphs have M {LINKS}, {EF_CONSTRUCTION} candidates during the build, and no quantization. CPU time is that of all server"
    yield f"threads; faiss runs in the client, without a network. Speeds are medians of {bench.rounds} rounds, in which the contenders take turns."
    for section in run.build(), run.speed(), run.flat(), run.changes(), run.writes(), tags(bench):
        yield ""
        yield from section
    yield f"\nThe peers were {', '.join(sorted(bench.peers))} and faiss {faiss.__version__}."


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--vectors", type=int, default=100_000, help="from 10,000 to 116,000 (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--output", type=Path, default=HERE, help="the directory for the page and the plot")
    options = parser.parse_args()
    if not 10_000 <= options.vectors <= 116_000 or options.rounds < 1:
        parser.error("--vectors or --rounds is out of range")
    faiss.omp_set_num_threads(1)
    bench, lines = Bench(options.vectors, options.rounds, 0, [1], directory=str(cache_dir())), []
    with bench.stack:
        for line in page(bench, options.output):
            print(line, flush=True)
            lines.append(line)
    (options.output / "RESULTS.md").write_text("\n".join(lines) + "\n")


if __name__ == "__main__":
    main()
