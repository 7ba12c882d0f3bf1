"""Writes what run.py measured as a page, RESULTS.md."""

import json
from pathlib import Path
from statistics import median

PEER = "kvrocks"
BEFORE = "-before"
PARTS = {
    "load": "load, in order, pipelines of 100",
    "overwrite": "overwrite of every key, pipelines of 100",
    "get": "GET",
    "keyrange": "100 keys in order, with values",
    "set": "SET",
    "mixed": "nine GETs to a SET",
    "setbit": "SETBIT in 100 million bits, pipeline 16",
    "flood-get": "flood of GET",
    "flood-get-pipelined": "flood of GET, pipeline 16",
    "flood-get-skewed": "flood of GET, pipeline 16, skewed",
    "flood-set": "flood of SET",
    "flood-set-pipelined": "flood of SET, pipeline 16",
    "flood-set-skewed": "flood of SET, pipeline 16, skewed",
    "flood-ttl": "flood of SET of new keys for 2 s, pipeline 16",
}
# These write each key once, however long that takes.
WHOLE_PARTS = ("load", "overwrite")
MIB = 1 << 20
INTRODUCTION = f"""# A data set larger than memory

Written by `make bench-large`. Values cannot be compressed. The clients run on the server's cores, choose keys at random over all, and check
every reply. A flood comes from a client in C; if it is skewed, a hundredth of the keys get 56 % of its requests. `lsm{BEFORE}` is the last
release.

The load and the overwrites come first. Other rates and latencies are medians of the rounds, and a pipeline's latency is that of all its
requests. CPU time and bytes are per request, and include the log and the compactions until the server is idle. The hot client reads one key
that is in memory, at the same time. A range is KEYRANGE on `btree`, and SCAN with MGET on Kvrocks. Kvrocks does not sync its log, and leaves
expired keys to later compactions."""


def size_lines(engines: dict) -> list:
    """The tables of one size of the data."""
    lines = [
        "| what | engine | requests/s | ÷ Kvrocks | p99 ms | hot client's p99 ms | server CPU µs | read from disk | written to disk |",
        "|---|---|--:|--:|--:|--:|--:|--:|--:|",
    ]
    ratios = {engine: [] for engine in engines}
    for part, title in PARTS.items():
        peer = engines.get(PEER, {"parts": {}})["parts"].get(part)
        for engine, found in engines.items():
            if values := found["parts"].get(part):
                ratio = ""
                if peer and engine != PEER:
                    ratios[engine].append(values["rate"] / peer["rate"])
                    ratio = f"{ratios[engine][-1]:.2f}"
                p99 = f"{values['p99_ms']:.1f}" if "p99_ms" in values else ""
                lines.append(
                    f"| {title} | {engine} | {values['rate']:,.0f} | {ratio} | {p99} | {values['hot_p99_ms']:.1f} | {values['cpu_us']:.0f} | "
                    f"{values['read_bytes'] / 1024:.1f} KiB | {values['written_bytes'] / 1024:.1f} KiB |"
                )
                title = ""
    lines += [
        "",
        "| engine | median ÷ Kvrocks | files after the load | files at the end | most memory that is no file's page | restart after a kill "
        "| killed for memory |",
        "|---|--:|--:|--:|--:|--:|--:|",
    ]
    for engine, values in engines.items():
        ratio = f"{median(ratios[engine]):.2f}" if ratios[engine] else ""
        sizes = [f"{values[name] // MIB:,} MiB" for name in ("loaded_disk", "engine_disk", "anonymous")]
        lines.append(f"| {engine} | {ratio} | {' | '.join(sizes)} | {values['restart_s']:.1f} s | {values['kills']} times |")
    return lines


def method_lines(size: dict) -> list[str]:
    """What differs between the sizes."""
    machine, engines = size["machine"], size["engines"]
    settings = (f"- {engine}: " + ", ".join(f"`{name} {value}`" for name, value in found["settings"].items()) for engine, found in engines.items())
    return [
        f"## {size['keys'] * size['value_bytes'] / (1 << 30):.3g} GiB in {size['limit_mib']:,} MiB, values of {size['value_bytes']:,} bytes",
        "",
        f"Build {size['build']} and Kvrocks {size['peer_version']}, measured {machine['date']} on {machine['cores']} cores ({machine['cpu']}), "
        f"Linux {machine['kernel']}. Memory of the server: {next(iter(engines.values()))['limit']}. The disk gave {size['disk_reads']:,.0f} "
        f"random reads of 4 KiB a second. {size['clients']} clients, or {size['flood_clients']} in a flood; {size['overwrites']} overwrites; "
        f"{size['rounds']} rounds of {size['seconds']:g} s. Settings that are not the defaults:",
        "",
        *settings,
        "",
    ]


def identity(size: dict) -> tuple[int, int, int]:
    return size["value_bytes"], size["keys"], size["limit_mib"]


def add(size: dict, folder: Path) -> None:
    """Keeps the results of one size in results.json, and writes the page from that file."""
    kept = folder / "results.json"
    earlier = json.loads(kept.read_text()) if kept.exists() else []
    sizes = sorted({identity(each): each for each in [*earlier, size]}.values(), key=identity)
    kept.write_text("[\n" + ",\n".join(map(json.dumps, sizes)) + "\n]\n")
    lines = [INTRODUCTION]
    for each in sizes:
        lines += ["", *method_lines(each), *size_lines(each["engines"])]
    (folder / "RESULTS.md").write_text("\n".join(lines) + "\n")
