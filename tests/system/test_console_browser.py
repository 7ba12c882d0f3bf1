"""The web console in headless Chromium. Screenshots are kept in `console/` of the cache directory."""

import random
import threading
from contextlib import contextmanager, suppress

import pytest
from browser import Browser, is_installed
from harness import HOST, Disconnected, cache_dir, free_port, wait_until

pytestmark = pytest.mark.slow

MARKUP = "<script>document.body.remove()</script>"


@pytest.fixture
def browser(tmp_path):
    if not is_installed():
        pytest.skip("needs chromium and chromedriver")
    made = Browser(tmp_path / "profile")
    try:
        made.emulate()
        yield made
        assert made.errors() == []
    finally:
        made.close()


def visit(browser, node):
    browser.call("/url", {"url": f"http://{HOST}:{node.settings['http-port']}/"})


def keep(browser, name):
    (cache_dir() / "console").mkdir(exist_ok=True)
    browser.screenshot(cache_dir() / "console" / f"{name}.png")


@contextmanager
def traffic(node):
    """Reads and writes of many keys, and many reads of one."""
    stop, rng = threading.Event(), random.Random(1)

    def send():
        with suppress(OSError, Disconnected), node.client() as client:
            while not stop.wait(0.05):
                keys = [f"user:{rng.randrange(5000)}" for _ in range(20)]
                client.pipeline([("SET", key, "x" * 200) for key in keys] + [("GET", "<script>")] * 5)

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def test_a_cluster_that_is_healthy_reshards_and_loses_nodes(cluster, browser):
    made = cluster(shards=4, settings={"cluster-balance-half-life": 6000}, start=False)
    for node in made.nodes:
        node.settings["http-port"] = free_port()
    made.start().wait_healthy()
    asked, _, victim = made.nodes
    with asked.client() as client:
        # Enough data for the resharding to last at the lowest rate limit.
        for number in range(200):
            client.call("SET", f"page:{number}", random.Random(number).randbytes(20_000))
    visit(browser, asked)
    with traffic(asked):
        browser.wait_for("#verdict", "Healthy")
        browser.wait_for("#hot-keys", "<script>")
        browser.wait_for("#load", "Busiest")
        wait_until("the throughput is drawn", lambda: browser.text("#throughput .legend")[:1] in set("123456789"))
        assert all(node.address in browser.text("#nodes") for node in made.nodes)
        keep(browser, "healthy")

        asked.call("CONFIG", "SET", "snapshot-bytes-per-second", "64kb")
        asked.call("CLUSTER", "RESHARD", 6)
        browser.wait_for("#jobs", "slots have yet to migrate")
        browser.wait_for("#load", "to migrate")
        assert browser.evaluate("document.querySelectorAll('#shards tbody tr').length") == 6
        keep(browser, "resharding")

    victim.kill()
    browser.wait_for("#verdict", "does not answer")
    assert "Degraded" in browser.text("#verdict") and "2 of 3" in browser.text("#verdict")
    browser.emulate(scheme="dark")
    keep(browser, "node-down")
    browser.emulate(width=390)
    wait_until("the page fits a phone", lambda: browser.evaluate("document.documentElement.scrollWidth <= innerWidth"))
    keep(browser, "narrow")

    browser.emulate()
    asked.kill()
    browser.wait_for("#notice", "The node does not answer. This is its state of")
    keep(browser, "unreachable")
    asked.start()
    wait_until("the page recovers", lambda: not browser.text("#notice"))


def test_a_login_and_names_that_look_like_markup(server, browser, tmp_path):
    node = server({"http-port": free_port(), "slowlog-log-slower-than": 0, "backup-url": f"file://{tmp_path}/archive"})
    with node.client() as client:
        client.call("CLIENT", "SETNAME", "<img/src=x>")
        client.call("SET", MARKUP, b"\xff\x00")
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000_000, "requirepass", "secret")
        visit(browser, node)
        browser.wait_for("#login", "Log in")
        browser.type("[name=password]", "wrong\n")
        browser.wait_for("#login-error", "Wrong user name or password")
        keep(browser, "login")
        browser.type("[name=password]", "secret\n")
        browser.wait_for("#slow-log", rf"SET {MARKUP} \xff\x00")
        assert "<img/src=x>" in browser.text("#slow-log")
        assert browser.evaluate("document.querySelectorAll('main script, main img').length") == 0
        browser.wait_for("#backup", "Newest restorable point")
        browser.emulate(scheme="dark")
        keep(browser, "standalone")

        browser.click("#session")
        browser.wait_for("#login", "Log in")
        browser.type("[name=password]", "secret\n")
        browser.wait_for("#verdict", "Standalone")
        client.call("CONFIG", "SET", "requirepass", "changed")
        browser.wait_for("#login-error", "no longer valid")
        assert MARKUP not in browser.evaluate("document.body.textContent")


def test_the_verdict_mentions_failing_backups(server, browser, tmp_path):
    (tmp_path / "file").touch()
    visit(browser, server({"http-port": free_port(), "backup-url": f"file://{tmp_path}/file/archive"}))
    browser.wait_for("#backup", "failing")
    assert "Backups: " in browser.text("#verdict")
    keep(browser, "backups-failing")
