"""Writes what run.py measured as a page, RESULTS.md."""

from pathlib import Path
from statistics import median

PEER = "kvrocks"
PARTS = {
    "load": "load, in order, pipelines of 100",
    "get": "GET, all keys alike",
    "flood": "GET, redis-benchmark",
    "flood-pipelined": "GET, redis-benchmark, pipeline 16",
    "keyrange": "100 keys in order, with values",
    "set": "SET, all keys alike",
    "overwrite": "SET, pipeline 16",
    "mixed": "nine GETs to a SET",
    "ttl": "SET of new keys for 2 s, pipeline 16",
    "setbit": "SETBIT in 100 million bits, pipeline 16",
}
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
        f"Written by `make bench-large` for build {measured['build']}, beside Kvrocks {measured['peer_version']}.",
        "",
        f"Measured {machine['date']} on {machine['cores']} cores ({machine['cpu']}), Linux {machine['kernel']}. "
        f"Values have {measured['value_bytes']} bytes and cannot be compressed. Memory of the server: {next(iter(first.values()))['limit']}. "
        f"{options.clients} clients run on the same cores, choose keys at random over all, and check every reply. redis-benchmark has "
        f"{measured['flood_clients']} connections. To as many processes the disk gave {measured['disk_reads']:,.0f} random reads of 4 KiB a second. "
        f"Before the run, the machine's load average was {measured['load']:.1f}.",
        "",
        f"The load runs once. Other rates and latencies are medians of {options.rounds} rounds of {options.seconds:g} s, and a pipeline's latency "
        "is that of all its requests. CPU time and bytes are per request, and include the log and the compactions until the server is idle. "
        "The hot client reads one key that is in memory, at the same time. A range is KEYRANGE on `btree`, and SCAN with MGET on Kvrocks. "
        "Kvrocks does not sync its log, and leaves expired keys to later compactions. These settings are not the defaults:",
        "",
        *settings,
    ]
    for keys, engines in measured["sizes"].items():
        lines += ["", f"## {keys * measured['value_bytes'] / (1 << 30):g} GiB of values", "", *size_lines(engines)]
    (folder / "RESULTS.md").write_text("\n".join(lines) + "\n")
