"""Writes the results as Markdown."""

from compare.pages import SIGNIFICANCE, interval, number, paragraph, table
from compare.paired import ratio
from compare.targets import Target

from scaling.clusters import CONTROL, EARLIER, KVORUM
from scaling.growth import Results
from scaling.loads import LOADS, PIPELINE, TARGET_SIZES, Load
from scaling.measure import COUNTERS

PLOT = "growth.svg"


def growth_row(results: Results, load: Load) -> list[str]:
    growth = results.growth(KVORUM, load.name)
    control = results.growth(CONTROL, load.name)[results.sizes[-1]] if load.is_cluster_client else None
    verdict = ["", ""]
    if load.target:
        verdict = [f"at least {load.target:g}", Target(load.name, False, load.target, growth.get(TARGET_SIZES[-1])).state]
    return [load.name, *(number(growth[size]) for size in results.sizes[1:]), number(control) if control else "", *verdict]


def growth_parts(results: Results) -> list[str]:
    first, *larger = results.sizes
    heads = ["load", *(f"{size} nodes" for size in larger), f"{CONTROL}, {larger[-1]} nodes", f"target, {TARGET_SIZES[-1]} nodes", "state"]
    ideal = ["ideal", *(number(size / first) for size in [*larger, larger[-1]]), "", ""]
    drifts = " and ".join(f"{results.drift(size):.2f} at {size} nodes" for size in larger)
    text = (
        f"Each ceiling is divided by that of {first} nodes, and multiplied by the machine's drift: {drifts}. The drift is "
        f"taken from {CONTROL}, so that column is near the ideal by construction, and its spread shows the noise."
    )
    rows = [ideal, *(growth_row(results, load) for load in LOADS)]
    return ["## Growth", f"![Growth of the ceiling with the nodes]({PLOT})", paragraph(text), table(heads, rows)]


def ceiling_parts(results: Results) -> list[str]:
    size = results.sizes[0]
    clusters = [name for name in (CONTROL, KVORUM, EARLIER) if results.has(name, LOADS[0].name)]
    heads, rows, text = ["load", *clusters], [], "Requests per second at which the busiest node would fill one core."
    for load in LOADS:
        ceilings = (number(results.usage(it, load.name, size).ceiling) if results.has(it, load.name) else "" for it in clusters)
        rows.append([load.name, *ceilings])
    if EARLIER in clusters:
        heads += ["ratio", "interval", "at least 1"]
        text += f" The ratio is the median of the rounds' ratios of {KVORUM} to the {EARLIER}. {SIGNIFICANCE}"
        for load, row in zip(LOADS, rows, strict=True):
            change = ratio(*([each.ceiling for each in results.by_size[size][it, load.name]] for it in (KVORUM, EARLIER)))
            row += [number(change.value), interval(change), Target(load.name, False, 1, change).state]
    return [f"## Ceilings on {size} nodes", paragraph(text), table(heads, rows)]


def count_parts(results: Results) -> list[str]:
    rows = []
    for load in LOADS:
        by_counter = zip(*(results.usage(KVORUM, load.name, size).counts for size in results.sizes), strict=True)
        # Subtracting the idle cluster's counts can leave a little less than nothing.
        rows.append([load.name, *("; ".join(f"{max(0, round(it, 3)):.3g}" for it in counts) for counts in by_counter)])
    text = f"kvorum on {'; '.join(map(str, results.sizes))} nodes. A log entry counts once for all its replicas."
    return ["## Counts per request", text, table(["load", *COUNTERS], rows)]


def page(results: Results, origin: str) -> str:
    introduction = (
        "All nodes shared one core, so these are projections from CPU time: a *ceiling* is the rate at which the busiest node "
        f"would fill a core of its own. A pipeline counts as {PIPELINE} requests. See the [method](README.md)."
    )
    parts = ["# Throughput and the number of nodes", paragraph(origin), paragraph(introduction)]
    return "\n\n".join(parts + growth_parts(results) + ceiling_parts(results) + count_parts(results)) + "\n"
