"""Writes the results page and its plots, and the generated blocks of the README and the performance page."""

import re
import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path
from statistics import median

from compare import commands
from compare.comparisons import COMPARISONS, HEADLINES, Row
from compare.paired import Estimate
from compare.pairs import BUILDS, DEFAULTS, STANDALONE
from compare.plot import plot
from compare.results import HASH, RESIDENT, VALKEY, Origin, Results, Section, Table
from compare.sections import PUBLISHED, SECTIONS
from compare.targets import ELSEWHERE, Paired, command_costs, paired, targets

FOLDER = "benches/compare"
WORKLOAD = "redis-benchmark with 50 clients and 64-byte values, on the same machine as the servers"
SUMMARIZED = (*HEADLINES.values(), COMPARISONS["sharded"])
# The README's rows.
IN_PLAIN_WORDS = {
    "hash": "one server with `appendfsync everysec`, against Redis or Valkey without persistence",
    "lsm": "one server with the LSM engine and data that fits in memory, against Kvrocks",
    "plain": "three nodes, against Valkey with two asynchronous replicas",
    "sharded": "the same with eight shards, where scripts and pipelines cross shards",
}
# The performance page's names for the commands that redis-benchmark does not name.
COMMANDS_IN_WORDS = {
    "SET_ONE_CLIENT": "SET from one client",
    "MGET_10": "MGET of ten keys",
    "MSET_2": "MSET of two keys",
    "SCRIPT_2": "a script on two keys",
}
MEMORY_SECTIONS = ("memory", "memory-disk")
COMMAND_COSTS = (
    "The peers are Valkey and Redis, and all servers have `appendfsync everysec`. The size is the number of elements in a "
    f"value, or of keys. A long string has {commands.BYTES_PER_ELEMENT} times as many bytes. One client sends pipelines of "
    f"{commands.PIPELINE}. A run lasts {commands.SHARE:.0%} of the time above, and background work after it is not counted."
)
SIGNIFICANCE = (
    '"Not significant" means that the 95 % confidence interval includes the target, or that there were fewer than the '
    "six rounds that such an interval needs."
)


class MissingMarker(ValueError):
    """A page has no place for a generated block."""


def paragraph(text: str) -> str:
    return textwrap.fill(text, 130, break_long_words=False, break_on_hyphens=False)


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (heads, *rows)]
    return "\n".join([lines[0], "|---|" + "--:|" * (len(heads) - 1), *lines[1:]])


def number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def interval(figure: Estimate) -> str:
    return f"{figure.low:.2f} to {figure.high:.2f}"


def provenance(name: str, section: Section) -> str:
    origin = section.origin
    peers = f", against {', '.join(origin.peers)}" if origin.peers else ""
    rounds = f"Medians of {origin.rounds} rounds" if SECTIONS[name].has_rounds else "One measurement"
    if section.cases:
        rounds = f"{origin.rounds} paired rounds of about {origin.seconds:g} s per server, with {origin.keys:,} keys"
    return paragraph(
        f'`make bench ARGS="--only {name}"`: build {origin.build}{peers}, on {origin.date}. {rounds}. '
        f"Machine: {origin.machine}; other processes used {origin.other_load:.0%} of a core."
    )


def precision(rows: list[Row]) -> str:
    precise = sum(row.rate.is_precise for row in rows)
    return (
        f"The intervals have {rows[0].rate.confidence:.0%} confidence. {precise} of {len(rows)} ratios are precise enough "
        "to tell a difference of 5 %."
    )


def comparison_table(rows: list[Row]) -> str:
    heads = [
        "command",
        "pipeline",
        "peer",
        "requests/s",
        "ratio",
        "interval",
        "tells 5 %",
        "CPU µs",
        "p99 ms",
        "requests",
    ]
    lines = (
        [
            row.command,
            str(row.pipeline),
            row.peer,
            f"{row.ours.rate:,.0f} / {row.theirs.rate:,.0f}",
            f"**{row.rate.value:.2f}**",
            interval(row.rate),
            "yes" if row.rate.is_precise else "no",
            f"{number(row.ours.cpu_us)} / {number(row.theirs.cpu_us)}",
            f"{number(row.ours.p99_ms)} / {number(row.theirs.p99_ms)}",
            f"{row.requests:,}",
        ]
        for row in rows
    )
    return table(heads, lines)


def figures_table(figures: Table) -> str:
    columns = list(next(iter(figures.values())))
    return table(
        ["server", *columns], ([name, *(number(row[each]) for each in columns)] for name, row in figures.items())
    )


def paired_table(rows: list[Paired]) -> str:
    lines = []
    for target, ours, theirs in rows:
        assert isinstance(target.figure, Estimate)
        sign = "≤" if target.is_upper else "≥"
        limit = "" if target.limit is None else f"{sign} {target.limit:g}: {target.state}"
        sides = [(run.rate, run.cpu_us, run.p50_ms, run.p99_ms) for run in (ours, theirs)]
        figures = [f"{number(one)} / {number(other)}" for one, other in zip(*sides, strict=True)]
        lines.append([target.what, f"**{target.figure.value:.2f}**", interval(target.figure), limit, *figures])
    return table(["measurement", "ratio", "interval", "target", "requests/s", "CPU µs", "p50 ms", "p99 ms"], lines)


def paired_parts(results: Results, name: str) -> list[str]:
    """The table of the defaults or of two builds, and nothing for other sections."""
    if not (rows := paired(results, name, [*DEFAULTS, *BUILDS])):
        return []
    if costs := command_costs(results, name):
        worst, ours, theirs = costs[0]
        what = f"the cheaper peer's CPU ÷ kvorum's, for the worst command: {worst.what}"
        rows.append(Paired(worst._replace(what=what), ours, theirs))
    return [paired_table(rows)]


def section_parts(results: Results, name: str) -> list[str]:
    section, kind = results[name], SECTIONS[name]
    parts = [f"## {kind.title}", paragraph(kind.text), provenance(name, section), *paired_parts(results, name)]
    if costs := command_costs(results, name):
        parts += ["### Ratio: the cheaper peer's CPU ÷ kvorum's", paragraph(COMMAND_COSTS), paired_table(costs)]
    for key, comparison in COMPARISONS.items():
        if comparison.section == name and (rows := comparison.rows(results)):
            parts.append(f"### Ratio: {comparison.title}")
            if key in HEADLINES:
                parts.append(f"![{comparison.title.replace('`', '')}]({key}.svg)")
            parts += [precision(rows), comparison_table(rows)]
    return parts + ([figures_table(section.table)] if section.table else [])


def target_parts(results: Results) -> list[str]:
    rows, others = [], []
    for target in targets(results):
        figure = "" if target.value is None else number(target.value) + (f" ({target.where})" if target.where else "")
        spread = interval(target.figure) if isinstance(target.figure, Estimate) else ""
        if target.limit is not None:
            limit = f"{'at most' if target.is_upper else 'at least'} {target.limit:g}"
            rows.append([target.what, limit, figure, spread, target.state])
        elif figure:
            others.append([target.what, figure, spread])
    heads = ["measurement", "target", "result", "interval", "state"]
    parts = [table(heads, rows), paragraph(SIGNIFICANCE), paragraph(ELSEWHERE)]
    return parts + (["### Without a target", table(["measurement", "result", "interval"], others)] if others else [])


def summary_parts(results: Results) -> list[str]:
    """The median of each comparison, beside its worst case."""
    lines, origins = [], list[Origin]()
    for comparison in SUMMARIZED:
        if rows := comparison.rows(results):
            by_depth = [[row.rate.value for row in rows if row.pipeline == depth] for depth in (1, 16)]
            worst, losses = min(rows, key=lambda row: row.rate.value), sum(row.rate.value < 1 for row in rows)
            depth = f", pipeline of {worst.pipeline}" if worst.pipeline > 1 else ""
            lowest = f"{worst.rate.value:.2f} ({COMMANDS_IN_WORDS.get(worst.command, worst.command)}{depth})"
            one_client = [row.rate.value for row in rows if row.command == "SET_ONE_CLIENT"]
            cells = [f"{median(ratios):.2f}" if ratios else "" for ratios in (one_client, *by_depth)]
            lines.append([comparison.title, *cells, f"{losses} of {len(rows)}", lowest])
            origins.append(results[comparison.section].origin)
    if not lines:
        return []

    def distinct(values: Iterable[object]) -> str:
        return ", ".join(dict.fromkeys(map(str, values)))

    text = (
        f'Medians over the commands of {WORKLOAD}. Above 1, kvorum is faster; "Valkey or Redis" is the faster of the two. '
        f"A standalone kvorum has `appendfsync everysec`. Peers: {distinct(peer for each in origins for peer in each.peers)}. "
        f"At least {min(each.rounds for each in origins)} paired rounds on {distinct(each.machine for each in origins)}. "
        f"A round takes as little as {min(each.seconds for each in origins):g} s per server, and leaves out the "
        "compactions and snapshots that follow it."
    )
    heads = ["requests per second", "SET, one client", "no pipeline", "pipeline of 16", "slower in", "lowest"]
    return [table(heads, lines), paragraph(text)]


def results_page(results: Results) -> str:
    introduction = (
        f"Written by `make bench`; do not edit. The usual load is {WORKLOAD}. Cells with two figures show kvorum's / the "
        "peer's. A ratio is the median of the rounds' ratios, CPU time is per request, and `requests` is the size of "
        "one run. See the [method](README.md)."
    )
    parts = ["# kvorum beside Valkey, Redis and Kvrocks", paragraph(introduction), "## Targets", *target_parts(results)]
    for name in filter(results.__contains__, SECTIONS):
        parts += section_parts(results, name)
    if missing := [f"`{name}`" for name in PUBLISHED if name not in results]:
        parts += ["## Not measured", paragraph(f"These sections have no results: {', '.join(missing)}.")]
    return "\n\n".join(parts) + "\n"


def with_block(page: str, name: str, parts: list[str]) -> str:
    """Replaces what is between a block's markers. A block for which nothing was measured stays as it is."""
    begin, end = f"<!-- make bench: {name} -->", f"<!-- end: {name} -->"
    found = re.search(f"{re.escape(begin)}.*?{re.escape(end)}", page, re.S)
    if found is None:
        raise MissingMarker(f"the markers {begin} and {end} are missing")
    return page[: found.start()] + "\n\n".join([begin, *parts, end]) + page[found.end() :] if parts else page


def build_parts(results: Results) -> list[str]:
    """The builds behind the performance page, and the resolution of its ratios."""
    shown = [comparison.section for comparison in SUMMARIZED] + list(MEMORY_SECTIONS)
    builds = dict.fromkeys(results[name].origin.build for name in shown if name in results)
    text = f"The figures below are from build {' and build '.join(builds)}."
    if rows := [row for comparison in SUMMARIZED for row in comparison.rows(results)]:
        precise = sum(row.rate.is_precise for row in rows)
        text += f" Of the {len(rows)} measured ratios, {precise or 'none'} can resolve a difference of 5 %."
    return [paragraph(text)] if builds else []


def performance_page(page: str, results: Results) -> str:
    memory = {server: row for name in MEMORY_SECTIONS if name in results for server, row in results[name].table.items()}
    page = with_block(page, "build", build_parts(results))
    if defaults := paired_parts(results, "defaults"):
        defaults += [paragraph(SECTIONS["defaults"].text), provenance("defaults", results["defaults"])]
    page = with_block(page, "defaults", defaults)
    page = with_block(page, "throughput", summary_parts(results))
    return with_block(page, "memory", [figures_table(memory)] if memory else [])


def headline_parts(results: Results) -> list[str]:
    lines, machines = [], dict[str, None]()
    for key, words in IN_PLAIN_WORDS.items():
        if ratios := [row.rate.value for row in COMPARISONS[key].rows(results)]:
            lines.append([words, f"{median(ratios):.2f}", f"{min(ratios):.2f}"])
            machines[results[COMPARISONS[key].section].origin.machine] = None
    text = f"Above 1, kvorum is faster. The load is {WORKLOAD}, with and without pipelines. Machine: {'; '.join(machines)}."
    return [table(["kvorum's requests per second", "typical command", "worst command"], lines), paragraph(text)] if lines else []


def default_parts(results: Results) -> list[str]:
    rates = [target for target, _, _ in paired(results, "defaults", STANDALONE) if not target.is_upper]
    if not rates:
        return []
    text = (
        "Above 1, kvorum is faster. By default it syncs every write before the reply, as Valkey does with `appendfsync "
        "always`. The 1 ms syncs are simulated. Pipelines are those of 50 clients, with 16 requests each. The client shares "
        f"the machine: {results['defaults'].origin.machine}."
    )
    lines = ([each.what, f"{each.value:.2f}"] for each in rates)
    return [table(["requests per second on one server", "ratio"], lines), paragraph(text)]


def readme(page: str, results: Results) -> str:
    memory = []
    if "memory" in results:
        ours, theirs = (results["memory"].table[name][RESIDENT] for name in (HASH, VALKEY))
        memory = [f"A million 64-byte strings take {ours:.0f} MB of resident memory; Valkey needs {theirs:.0f} MB."]
    page = with_block(page, "defaults", default_parts(results))
    return with_block(with_block(page, "throughput", headline_parts(results)), "memory", memory)


def own_files(results: Results) -> dict[str, str]:
    """The results page and the plots, by name. Without results, the page that exists is kept."""
    if not results:
        return {}
    rows = {key: comparison.rows(results) for key, comparison in HEADLINES.items()}
    plots = {f"{key}.svg": plot(HEADLINES[key].title, its) for key, its in rows.items() if its}
    return {"RESULTS.md": results_page(results), **plots}


def all_files(results: Results, root: Path) -> dict[Path, str]:
    """Everything in the repository that follows from the results."""
    files = {root / FOLDER / name: text for name, text in own_files(results).items()}
    for path, write in ((root / "README.md", readme), (root / "docs/reference/performance.md", performance_page)):
        try:
            files[path] = write(path.read_text(), results)
        except MissingMarker as error:
            raise MissingMarker(f"{path}: {error}") from error
    return files
