"""`make bench` computes the right statistics, writes truthful pages, and times commands that find their data."""

import re
import subprocess
import sys
from statistics import median
from xml.etree import ElementTree

import peers
import pytest
from harness import ROOT, kvorum_binary

sys.path.append(str(ROOT / "benches"))
from compare import commands, loads, pages, paired, pairs, results, waitaof, workload
from compare.comparisons import HEADLINES
from compare.contenders import Bench, Contender, field_of
from compare.results import HASH, REDIS, REDIS_AOF, VALKEY, VALKEY_AOF, Case, Origin, Run, Section
from compare.targets import targets


def origin(build="abc1234"):
    return Origin(build, "2026-01-02", "2 cores", ["Valkey 9.1.0"], 1_000_000, 6, 1.0, 0.02)


def case(command, pipeline, ours, p99_ms=1.0):
    """Redis is the faster peer, at 100 requests a second."""
    rates = {VALKEY: 80, REDIS: 100, VALKEY_AOF: 50, REDIS_AOF: 40}
    runs = {name: [Run(rate, 1.0, 5.0)] * len(ours) for name, rate in rates.items()}
    return Case(command, pipeline, 1000, runs | {HASH: [Run(rate, p99_ms, 4.0) for rate in ours]})


@pytest.fixture
def measured():
    cases = [
        case("GET", 1, [110] * 6),
        case("GET", 16, [150] * 6),
        case("SET", 1, [90, 95, 99, 101, 105, 110], p99_ms=2.0),
        case("SET", 16, [70] * 6),
    ]
    memory = {
        HASH: {results.RESIDENT: 120.0, results.EMPTY: 25.0},
        VALKEY: {results.RESIDENT: 150.0, results.EMPTY: 9.0},
    }
    return {"hash": Section(origin(), cases), "memory": Section(origin("def5678"), table=memory)}


@pytest.mark.parametrize(
    ("count", "low", "high", "confidence"),
    [(1, 1, 1, 0), (3, 1, 3, 0.75), (6, 1, 6, 0.96875), (9, 2, 8, 0.9609), (15, 4, 12, 0.9648), (100, 40, 61, 0.9648)],
)
def test_the_interval_is_that_of_the_sign_test(count, low, high, confidence):
    found = paired.estimate(range(count, 0, -1))
    assert found == pytest.approx(((count + 1) / 2, low, high, confidence), abs=1e-4)


def test_pairing_cancels_drift():
    theirs = [100, 50, 200, 80, 400, 30]
    assert paired.ratio([rate * 1.1 for rate in theirs], theirs)[:3] == pytest.approx((1.1, 1.1, 1.1))
    with pytest.raises(ValueError):
        paired.ratio([1, 2], [1])


def test_five_percent_takes_a_narrow_interval_and_enough_rounds():
    assert paired.estimate([0.96, 1, 1, 1, 1, 1.04]).is_precise
    assert not paired.estimate([0.94, 1, 1, 1, 1, 1.04]).is_precise
    assert not paired.estimate([0.96, 1, 1, 1, 1, 1.06]).is_precise
    assert not paired.estimate([1, 1, 1]).is_precise
    assert not paired.estimate([2, 2, 2]).excludes(1)


def test_a_combined_figure_has_combined_bounds():
    figures = [paired.Estimate(1, 0.9, 3, 0.96), paired.Estimate(2, 0.5, 2.1, 0.75), paired.Estimate(4, 3, 5, 0.96)]
    assert paired.combine(min, figures) == (1, 0.5, 2.1, 0.75)
    assert paired.combine(median, figures) == (2, 0.9, 3, 0.75)


def test_targets_are_met_missed_or_not_measured(measured):
    found = [(target.value, target.state, target.where) for target in targets(measured) if target.value is not None]
    assert found == [
        (0.7, "**missed**", "SET, pipeline 16"),
        (1.1, "**missed**", ""),
        (2.0, "**missed**", "SET, pipeline 1"),
        (2.2, "met", ""),
        (0.8, "met", ""),
        (25.0, "**missed**", ""),
    ]
    assert {target.state for target in targets({})} == {"not measured"}
    del measured["hash"].cases[3]
    assert targets(measured)[0].state == "met, not significant"


def test_a_figure_without_a_target_has_no_verdict():
    measured = {"cluster-plain": Section(origin(), [case("SET", 1, [40] * 6)])}
    with_target, without = pages.results_page(measured).split("### Without a target")
    assert "of SET, pipeline 1 |" not in with_target
    assert "of SET, pipeline 1 | 0.50 | 0.50 to 0.50 |\n" in without


def test_a_section_replaces_only_itself(measured, tmp_path):
    path = tmp_path / "results.json"
    for name, section in measured.items():
        results.merge(path, name, section)
    assert results.load(path) == measured
    newer = Section(origin("0000000"), [case("GET", 1, [1.5, 2])])
    results.merge(path, "hash", newer)
    assert results.load(path) == measured | {"hash": newer}


def test_the_pages_show_losses_and_origins(measured):
    files = pages.all_files(measured, ROOT)
    readme = files[ROOT / "README.md"]
    assert "without persistence |  | 1.05 | 1.10 | 1 of 4 | 0.70 (SET, pipeline of 16) |" in files[ROOT / "docs/reference/performance.md"]
    assert "without persistence | 1.05 | 0.70 |" in readme
    assert "take 120 MB of resident memory; Valkey needs 150 MB" in readme
    page = files[ROOT / pages.FOLDER / "RESULTS.md"]
    assert "| SET | 1 | Redis | 100 / 100 | **1.00** | 0.90 to 1.10 | no | 4.00 / 5.00 | 2.00 / 1.00 | 1,000 |" in page
    assert "build abc1234" in page and "build def5678" in page
    assert "`disk`" in page.split("## Not measured")[1]
    summary = files[ROOT / "docs/reference/performance.md"]
    assert [summary.count(text) for text in ("build abc1234", "build def5678", "measured ratios")] == [1, 1, 1]


def test_the_defaults_stand_beside_their_targets():
    def sides(name, *runs):
        servers = (HASH, VALKEY_AOF, REDIS_AOF)
        return Case(name, 1, 1000, {server: [run] * 6 for server, run in zip(servers, runs, strict=False)})

    slow, usual, cheap = Run(50, 9, 20, 4), Run(100, 3, 10, 2), Run(90, 3, 5, 2)
    cases = [sides(pair.case_name(goal), Run(150, 2, 8, 1), usual) for pair in pairs.DEFAULTS for goal in pair.goals]
    cases += [sides("GET, size 5", cheap, usual, slow), sides("SORT, size 5", slow, usual, cheap)]
    files = pages.all_files({"defaults": Section(origin(), cases)}, ROOT)
    summary, readme = files[ROOT / "docs/reference/performance.md"], files[ROOT / "README.md"]
    for row in (
        "SET, one client | **1.50** | 1.50 to 1.50 | ≥ 1.2: met | 150 / 100 | 8.00 / 10.0 | 1.00 / 2.00 |",
        "SET, pipelines | **1.50** | 1.50 to 1.50 | ≥ 2.2: **missed** |",
        "20,000 a second | **0.50** | 0.50 to 0.50 | ≤ 0.75: met |",
        "the worst command: SORT, size 5 | **0.25** | 0.25 to 0.25 | ≥ 0.7: **missed** |",
    ):
        assert row in summary
    assert "| GET, size 5 | **2.00** |" in files[ROOT / pages.FOLDER / "RESULTS.md"]
    assert readme.index("`appendfsync always`: SET") < readme.index("nine GETs") < readme.index("without persistence:")
    assert "median latency" not in readme


def test_links_lead_to_files_and_plots_are_xml(measured):
    files = pages.all_files(measured, ROOT)
    for path, text in files.items():
        if path.suffix == ".svg":
            dots = ElementTree.fromstring(text).findall("{*}circle")
            assert len(dots) == len(HEADLINES[path.stem].rows(measured)) == 4
            continue
        for link in re.findall(r"\]\(([^)#:]+)[)#]", text):
            target = (path.parent / link).resolve()
            assert target in files or target.exists(), f"{path} links to {link}"
    assert sorted(path.name for path in files if path.suffix == ".svg") == ["everysec.svg", "hash.svg"]


def test_a_block_replaces_only_what_is_between_its_markers():
    page = "before\n<!-- make bench: a -->\nold\n<!-- end: a -->\nafter\n"
    written = pages.with_block(page, "a", [r"new \1"])
    assert written == "before\n<!-- make bench: a -->\n\nnew \\1\n\n<!-- end: a -->\nafter\n"
    assert pages.with_block(written, "a", [r"new \1"]) == written
    assert pages.with_block(page, "a", []) == page
    with pytest.raises(pages.MissingMarker, match="make bench: b"):
        pages.with_block(page, "b", ["new"])


def test_the_committed_pages_follow_from_the_committed_results():
    for path, text in pages.all_files(results.load(ROOT / pages.FOLDER / "results.json"), ROOT).items():
        assert path.read_text() == text, f"{path} is stale: run `make bench ARGS=--pages-only`"


@pytest.mark.peer
def test_kvrocks_is_unavailable_without_micromamba(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    with pytest.raises(peers.Unavailable, match="put kvrocks or micromamba on the PATH"):
        peers.program("kvrocks")


@pytest.mark.peer
def test_gets_and_pops_find_their_data(server, monkeypatch):
    node = server()
    contender = Contender(HASH, [node], tags=["{a}", "{b}"])
    for route in contender.routes():
        workload.fill_strings(route, 500)
    assert min(workload.run(contender, "GET", 16, 3200, 1000)[:3]) > 0
    assert [field_of(node, "stats", name) for name in ("keyspace_hits", "keyspace_misses")] == ["3200", "0"]

    contender = Contender(HASH, [node])
    for pop in ("LPOP", "SPOP", "ZPOPMIN"):
        workload.run(contender, pop, 16, 3200, 1000)
    assert node.call("DBSIZE") == 1000
    monkeypatch.setattr(workload, "additions", lambda *_: [])
    with pytest.raises(workload.Failed, match="left 0 elements"):
        workload.run(contender, "LPOP", 16, 3200, 1000)


@pytest.mark.peer
def test_the_load_counts_whole_replies_and_fails_on_wrong_ones(server):
    node = server()
    contender = Contender(HASH, [node])
    node.call("SET", "long", b"-\r\n" * 100_000)
    nested = loads.request("MGET long absent long")
    for load in (loads.Load([nested], 3, 4), loads.Load([nested], 2, arrivals_per_s=200)):
        node.call("CONFIG", "RESETSTAT")
        line = [str(loads.program()), *map(str, (node.port, *load[1:3], 0.1, 1, load.arrivals_per_s))]
        counted = subprocess.check_output(line, input=nested, timeout=120).split()[0].decode()
        assert field_of(node, "commandstats", "cmdstat_mget").startswith(f"calls={counted},")
    for wrong, reply in (("GET absent", "\\$-1"), ("LLEN long", "-WRONGTYPE")):
        with pytest.raises(workload.Failed, match=f"unexpected reply: {reply}"):
            loads.run(contender, loads.Load([loads.request(wrong)]), 0.01, 1)


@pytest.mark.peer
def test_the_defaults_and_two_builds_can_be_measured(tmp_path, monkeypatch):
    monkeypatch.setattr(commands, "SIZES", (40,))
    monkeypatch.setattr(Contender, "settle", lambda _: None)
    bench = Bench(1000, 1, 0.01, [1], directory=str(tmp_path), before=kvorum_binary())
    chosen = [pairs.DEFAULTS[1], pairs.BUILDS[-1]]
    measured = {"any": Section(origin(), pairs.measure(chosen, bench) + commands.measure(bench))}
    rows = pages.paired(measured, "any", chosen)
    assert len(rows) == 4 and rows[0].theirs.p50_ms >= pairs.SLOW_SYNC_MS <= rows[0].ours.p50_ms
    assert len(pages.command_costs(measured, "any")) == len(commands.COMMANDS)


@pytest.mark.peer
@pytest.mark.parametrize("write", [waitaof.set_then_wait, waitaof.set_and_wait_pipelined])
def test_every_set_waits_for_a_replica(write, tmp_path, monkeypatch):
    bench = Bench(1000, 1, 0.1, [1], directory=str(tmp_path))
    with bench.stack:
        valkey = bench.replicated_valkey()
        primary, *replicas = valkey.servers
        waitaof.run(valkey, write, 4, bench.seconds)
        sets, waits = (field_of(primary, "commandstats", f"cmdstat_{name}").split(",")[0] for name in ("set", "waitaof"))
        assert sets == waits != ""

        for replica in replicas:
            replica.freeze()
        monkeypatch.setattr(waitaof, "REPLY_WITHIN_S", 1)
        with pytest.raises(workload.Failed, match="does not answer"):
            waitaof.run(valkey, write, 1, bench.seconds)
        primary.call("CONFIG", "SET", "appendonly", "no")
        with pytest.raises(workload.Failed, match="unexpected reply"):
            waitaof.run(valkey, write, 1, bench.seconds)
