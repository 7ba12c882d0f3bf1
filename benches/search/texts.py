#!/usr/bin/env python3
"""Measures full-text search at two sizes beside SQLite's FTS5 and tantivy, and prints a page."""

import argparse
import random
import sqlite3
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import median, quantiles

HERE = Path(__file__).resolve().parent
sys.path[:1] = [str(HERE.parent), str(HERE.parents[1] / "scripts")]
import tantivy
from builds import build_name
from harness import Server, cache_dir, machine

from compare.contenders import Bench, field_of
from compare.results import HASH
from compare.workload import WITHIN_S, Failed
from search.embeddings import glosses

GLOSSES_PER_TEXT = 8
TEXTS_PER_USER = 10
# For kvorum, FTS5 and tantivy. FTS5 has no numbers, so its query is always limited to a range of row IDs.
QUERIES = {
    "tag and range": ("@user:{u7} @time:[0 +inf]", "user:u7", "user:u7 AND time:[0 TO *]"),
    "tag and phrase": ('@user:{u7} "united states"', 'user:u7 "united states"', 'user:u7 AND "united states"'),
    "two words": ("river bridge", "river bridge", "river AND bridge"),
    "common word": ("small", "small", "small"),
}
Documents = Iterable[tuple[int, str, str]]


def documents(sentences: list[str], numbers: range) -> Documents:
    rng = random.Random(numbers.start)
    return [(it, f"u{it // TEXTS_PER_USER}", ". ".join(rng.choices(sentences, k=GLOSSES_PER_TEXT))) for it in numbers]


def seconds(work: Callable[[], object]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def query_figures(search: Callable[[str], int], dialect: int) -> dict[str, float]:
    if search(QUERIES["tag and range"][dialect]) != TEXTS_PER_USER:
        raise Failed("a contender finds the wrong number of documents")
    return {f"{name}, ms": 1000 * median(seconds(partial(search, it[dialect])) for _ in range(15)) for name, it in QUERIES.items()}


def megabytes(directory: Path) -> float:
    return sum(file.stat().st_size for file in directory.iterdir()) / 1e6


def of_fts5(directory: Path, texts: Documents) -> dict[str, float]:
    database, begun = sqlite3.connect(directory / "fts5"), time.process_time()
    with database:
        database.execute("CREATE VIRTUAL TABLE t USING fts5(user, body, content='', tokenize='porter unicode61')")
        database.executemany("INSERT INTO t(rowid, user, body) VALUES (?, ?, ?)", texts)
    built = {"indexing, CPU s": time.process_time() - begun, "index, MB": megabytes(directory)}
    select = "SELECT rowid FROM t WHERE t MATCH ? AND rowid >= 0 ORDER BY rank LIMIT 10"
    return built | query_figures(lambda query: len(database.execute(select, [query]).fetchall()), 1)


def of_tantivy(directory: Path, texts: Documents) -> dict[str, float]:
    schema = tantivy.SchemaBuilder().add_text_field("body", tokenizer_name="en_stem").add_text_field("user", tokenizer_name="raw")
    index = tantivy.Index(schema.add_integer_field("time", indexed=True, fast=True).build(), str(directory))
    writer, begun = index.writer(num_threads=1), time.process_time()
    for number, user, body in texts:
        writer.add_document(tantivy.Document(time=number, user=user, body=body))
    writer.commit()
    writer.wait_merging_threads()
    built = {"indexing, CPU s": time.process_time() - begun, "index, MB": megabytes(directory)}
    index.reload()
    return built | query_figures(lambda query: len(index.searcher().search(index.parse_query(query, ["body"])).hits), 2)


def store(server: Server, texts: Documents) -> None:
    commands = (("HSET", f"d:{number}", "time", number, "user", user, "body", body) for number, user, body in texts)
    with server.client(WITHIN_S) as client:
        while batch := list(islice(commands, 500)):
            if set(client.pipeline(batch)) != {3}:
                raise Failed("a document was not stored")


def of_kvorum(bench: Bench, texts: Documents, more: Documents) -> dict[str, float]:
    def wait_built() -> None:
        while server.call("FT.INFO", "i")[41]:
            time.sleep(0.05)

    [server] = (contender := bench.standalone(HASH)).servers
    store(server, texts)
    contender.settle()
    begun = contender.cpu_seconds()
    server.call("FT.CREATE", "i", "SCHEMA", "body", "TEXT", "user", "TAG", "time", "NUMERIC")
    wait_built()
    figures = {"indexing, CPU s": contender.cpu_seconds() - begun, "index, MB": int(field_of(server, "search", "search_memory_bytes")) / 1e6}
    server.stop()
    restart_s = seconds(server.start) + seconds(wait_built)
    with server.client() as client, ThreadPoolExecutor(1) as pool:

        def search(query: str) -> int:
            return int(client.call("FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", 2)[0])

        figures |= query_figures(search, 0)
        loading, waits = pool.submit(store, server, more), list[float]()
        while not loading.done() or len(waits) < 2:
            waits.append(1000 * seconds(partial(search, QUERIES["tag and range"][0])))
            time.sleep(0.01)
        loading.result()
    return figures | {"p99 during a load, ms": quantiles(waits, n=100, method="inclusive")[-1], "restart, s": restart_s}


def table(bench: Bench, sentences: list[str], size: int) -> Iterator[str]:
    texts, more, rounds = documents(sentences, range(size)), documents(sentences, range(size, size + 20_000)), []
    for _ in range(bench.rounds):
        with bench.stack:
            peers = [measure(Path(bench.new_directory(bench.stack)), texts) for measure in (of_fts5, of_tantivy)]
            rounds.append([of_kvorum(bench, texts, more), *peers])
    yield f"\n| {size:,} texts | kvorum | FTS5 | tantivy |\n|---|--:|--:|--:|"
    for name in rounds[0][0]:
        cells = (f"{median(it[name] for it in runs):,.2f}" if name in runs[0] else "" for runs in zip(*rounds, strict=True))
        yield f"| {name} | {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--texts", type=int, nargs="+", default=[50_000, 500_000])
    parser.add_argument("--rounds", type=int, default=3)
    options, sentences = parser.parse_args(), [gloss for gloss, _ in glosses()]
    print("# Full-text search benchmarks\n")
    print(f"Written by `make bench-search` for build {build_name()} on " + "{date}, on {cores} cores of {cpu}.\n".format(**machine()))
    print(f"A text is {GLOSSES_PER_TEXT} glosses of Princeton's WordNet 3.0, about 100 words, with a number and a tag of {TEXTS_PER_USER} texts.")
    print(f"SQLite {sqlite3.sqlite_version} and tantivy run in the client, index stop words too, and keep their indexes in files.")
    print("kvorum's index is in memory, and its size is the server's estimate. Its queries include a round trip. Each query returns its")
    print(f"best ten matches. The p99 is that of the first query, and a restart ends when search answers. Medians of {options.rounds} rounds.")
    for size in options.texts:
        print(*table(Bench(size, options.rounds, 0, [1], directory=str(cache_dir())), sentences, size), sep="\n", flush=True)


if __name__ == "__main__":
    main()
