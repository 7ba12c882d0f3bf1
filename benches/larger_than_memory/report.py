"""Writes what run.py measured as a page, RESULTS.md."""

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


def write(measured: dict, folder: Path):
    """Writes the page."""
    machine, options = measured["machine"], measured["options"]
    first = next(iter(measured["sizes"].values()))
    settings = (f"- {engine}: " + ", ".join(f"`{name} {value}`" for name, value in found["settings"].items()) for engine, found in first.items())
    lines = [
        "# A data set larger than memory",
        "",
        f"Written by `make bench-large ARGS=\"{' '.join(measured['arguments'])}\"` for build {measured['build']}, beside Kvrocks {measured['peer_version']}.",
        "",
        f"Measured {machine['date']} on {machine['cores']} cores ({machine['cpu']}), Linux {machine['kernel']}. "
        f"Values cannot be compressed. Memory of the server: {next(iter(first.values()))['limit']}. "
        f"{options.clients} clients run on the same cores, choose keys at random over all, and check every reply. A flood comes from a client in C with "
        f"{measured['flood_clients']} connections; if it is skewed, a hundredth of the keys get 56 % of its requests. To as many processes the disk gave {measured['disk_reads']:,.0f} random reads of 4 KiB a second. "
        f"Before the run, the machine's load average was {measured['load']:.1f}.",
        "",
        f"The load runs once, and the overwrite {options.overwrites} times before the other parts. Other rates and latencies are medians of {options.rounds} rounds of {options.seconds:g} s, and a pipeline's latency "
        "is that of all its requests. CPU time and bytes are per request, and include the log and the compactions until the server is idle. "
        "The hot client reads one key that is in memory, at the same time. A range is KEYRANGE on `btree`, and SCAN with MGET on Kvrocks. "
        "Kvrocks does not sync its log, and leaves expired keys to later compactions. These settings are not the defaults:",
        "",
        *settings,
    ]
    for (keys, value_bytes), engines in measured["sizes"].items():
        lines += ["", f"## {keys * value_bytes / (1 << 30):.3g} GiB in values of {value_bytes:,} bytes", "", *size_lines(engines)]
    (folder / "RESULTS.md").write_text("\n".join(lines) + "\n")
