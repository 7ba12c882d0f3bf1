"""What was measured, by section, and the file that keeps it between runs."""

import json
import re
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import NamedTuple

VALKEY, REDIS, KVROCKS = "Valkey", "Redis", "Kvrocks"
VALKEY_AOF, REDIS_AOF = "Valkey with AOF", "Redis with AOF"
HASH, LSM, BTREE = "kvorum hash", "kvorum lsm", "kvorum btree"
SHARDED, CLUSTER = "kvorum hash, 8 shards", "kvorum, three nodes"

# The rows and columns that targets refer to.
RESIDENT, EMPTY, PER_KEY = "resident MB", "resident MB when empty", "resident bytes per key"
IDLE_CPU, MANY_SHARDS = "CPU, % of a core", "kvorum hash, 256 shards"
SMALL_LIMIT, STORED = "kvorum hash, `maxmemory 10mb`", "% of 10,000 keys stored"

# Figures by row and column. A column's name includes its unit.
Table = dict[str, dict[str, float]]


class Run(NamedTuple):
    """One run of a load against one contender."""

    rate: float
    p99_ms: float
    cpu_us: float
    # Only `load.c` reports it.
    p50_ms: float = 0


@dataclass
class Case:
    """A command at one pipeline depth. Each contender has one run for each round, in order."""

    command: str
    pipeline: int
    requests: int
    runs: dict[str, list[Run]]


@dataclass
class Origin:
    """Where a section's figures come from."""

    build: str
    date: str
    machine: str
    peers: list[str]
    keys: int
    rounds: int
    seconds: float
    # What other processes used meanwhile, in cores.
    other_load: float


@dataclass
class Section:
    """The part of the results that one run replaces."""

    origin: Origin
    cases: list[Case] = field(default_factory=list)
    table: Table = field(default_factory=dict)


Results = dict[str, Section]


def load(path: Path) -> Results:
    results: Results = {}
    for name, stored in (json.loads(path.read_text()) if path.exists() else {}).items():
        cases = [Case(**case) for case in stored["cases"]]
        for case in cases:
            case.runs = {server: [Run(*run) for run in runs] for server, runs in case.runs.items()}
        results[name] = Section(Origin(**stored["origin"]), cases, stored["table"])
    return results


def merge(path: Path, name: str, section: Section) -> None:
    """Replaces one section in the file, and keeps the others."""
    results = load(path) | {name: section}
    text = json.dumps({name: asdict(section) for name, section in results.items()}, indent=1)
    # One line for all runs of a contender.
    text = re.sub(r"\[\s+\[[\d\s.,\[\]]+\]", lambda runs: "".join(runs[0].split()), text)
    unfinished = path.with_suffix(".new")
    unfinished.write_text(text + "\n")
    unfinished.replace(path)
