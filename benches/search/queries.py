"""Loads vectors into each contender, and measures the recall and cost of queries."""

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from statistics import median
from typing import Any, NamedTuple

import numpy as np
from harness import ReplyError, Server

from compare.contenders import cpu_seconds
from compare.workload import Failed

K = 10
LINKS, EF_CONSTRUCTION = 16, 200
WITHIN_S = 1800


class Measured(NamedTuple):
    recall: float
    cpu_us: float
    p99_ms: float


class Searcher(NamedTuple):
    """Finds the numbers of the K nearest vectors."""

    search: Callable[[np.ndarray], Iterable[int]]
    cpu_seconds: Callable[[], float]


@dataclass
class Data:
    vectors: np.ndarray
    topics: np.ndarray
    queries: np.ndarray

    def bounds(self, allowed: np.ndarray | None = None) -> np.ndarray:
        """For each query, the similarity of the Kth nearest vector. Some glosses repeat, so ties count as hits."""
        similarities = self.queries @ (self.vectors if allowed is None else self.vectors[allowed]).T
        return np.partition(similarities, -K, axis=1)[:, -K] - 1e-5

    def measure(self, searcher: Searcher, bounds: np.ndarray, allowed: np.ndarray | None = None) -> Measured:
        """Asks as many queries as there are bounds."""
        results, times, before = [], [], searcher.cpu_seconds()
        for query in self.queries[: len(bounds)]:
            begun = time.perf_counter()
            results.append(list(set(searcher.search(query))))
            times.append(time.perf_counter() - begun)
        cpu_us = (searcher.cpu_seconds() - before) * 1e6 / len(bounds)
        if any(len(found) != K or not (allowed is None or allowed[found].all()) for found in results):
            raise Failed(f"a query did not find {K} vectors that match its filter")
        hits = [self.vectors[found] @ query >= bound for found, query, bound in zip(results, self.queries, bounds, strict=False)]
        return Measured(float(np.mean(hits)), cpu_us, float(np.percentile(times, 99)) * 1000)

    def compare(self, searchers: dict[Any, Searcher], bounds: np.ndarray, rounds: int) -> dict[Any, Measured]:
        """Medians of rounds in which the searchers take turns."""
        runs = [{name: self.measure(each, bounds) for name, each in searchers.items()} for _ in range(rounds)]
        return {name: Measured(*map(median, zip(*(run[name] for run in runs), strict=True))) for name in searchers}

    def write(self, server: Server, numbers: range) -> None:
        feed(server, (("HSET", n, "v", self.vectors[n].tobytes(), "n", n % 1000, "topic", int(self.topics[n])) for n in numbers))


def feed(server: Server, commands: Iterable[Sequence[object]]) -> None:
    commands = iter(commands)
    with server.client(WITHIN_S) as client:
        while batch := list(islice(commands, 500)):
            if errors := [reply for reply in client.pipeline(batch) if isinstance(reply, ReplyError)]:
                raise Failed(str(errors[0]))


def create(server: Server, index: str, algorithm: str, *fields: str) -> None:
    """Documents have numbers as keys, so that other keys are in no index."""
    vector = ["v", "VECTOR", algorithm, 6, "TYPE", "FLOAT32", "DIM", 384, "DISTANCE_METRIC", "COSINE"]
    server.call("FT.CREATE", index, "PREFIX", 10, *range(10), "SCHEMA", *vector, *fields)


def figure(server: Server, index: str, name: str) -> float:
    described = server.call("FT.INFO", index)
    return float(described[described.index(name) + 1])


def wait_linked(server: Server, index: str = "graph") -> None:
    deadline = time.monotonic() + WITHIN_S
    while figure(server, index, "indexing") or figure(server, index, "unlinked_vectors"):
        if time.monotonic() > deadline:
            raise Failed("the graph is not finished")
        time.sleep(0.1)


def knn(server: Server, index: str = "graph", only: str = "*", candidates: int = 10) -> Searcher:
    client = server.client()
    words = ["FT.SEARCH", index, f"{only}=>[KNN {K} @v $q EF_RUNTIME {candidates}]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "q"]
    return Searcher(lambda query: map(int, client.call(*words, query.tobytes())[1:]), lambda: cpu_seconds(server))


def vsim(server: Server, candidates: int, *options: str) -> Searcher:
    client, words = server.client(), ["COUNT", K, "EF", candidates, *options]
    return Searcher(lambda query: map(int, client.call("VSIM", "set", "FP32", query.tobytes(), *words)), lambda: cpu_seconds(server))


def in_faiss(index: Any, parameters: Any = None) -> Searcher:
    return Searcher(lambda query: index.search(query[None], K, params=parameters)[1][0].tolist(), time.thread_time)
