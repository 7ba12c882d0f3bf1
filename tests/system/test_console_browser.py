"""The web console in headless Chromium. Screenshots are kept in `console/` of the cache directory."""

import ctypes
import random
import re
import socket
import ssl
import subprocess
import threading
from contextlib import contextmanager, suppress

import pytest
from browser import Browser, is_installed
from harness import HOST, Disconnected, cache_dir, free_port, wait_until

pytestmark = pytest.mark.slow

MARKUP = "<script>document.body.remove()</script>"
FITS = "[document.documentElement, ...document.querySelectorAll('.scroll')].every(it => it.scrollWidth <= it.clientWidth)"
# An address of the machine that is not a loopback address, in the tests' own network namespace.
OUTSIDE = "192.0.2.1"
CLONE_NEWNET = 0x40000000


@pytest.fixture
def network(request):
    """Moves a test that is marked `root` into a network namespace that has the address OUTSIDE."""
    if not request.node.get_closest_marker("root"):
        yield
        return
    libc = ctypes.CDLL(None)
    with open("/proc/thread-self/ns/net") as before:
        if libc.unshare(CLONE_NEWNET) != 0:
            pytest.skip("cannot create a network namespace")
        try:
            subprocess.run(f"ip link set lo up && ip address add {OUTSIDE}/32 dev lo", shell=True, check=True)
            yield
        finally:
            assert libc.setns(before.fileno(), CLONE_NEWNET) == 0


@pytest.fixture
def browser(tmp_path, network):
    if not is_installed():
        pytest.skip("needs chromium and chromedriver")
    made = Browser(tmp_path / "profile", OUTSIDE)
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
        assert all(row.count(f"{HOST}:") == 3 for row in browser.evaluate("[...document.querySelectorAll('#shards tbody tr')].map(it => it.innerText)"))
        keep(browser, "healthy")

        asked.call("CONFIG", "SET", "snapshot-bytes-per-second", "64kb")
        asked.call("CLUSTER", "RESHARD", 6)
        browser.wait_for("#jobs", "slots have yet to migrate")
        browser.wait_for("#load", "to migrate")
        assert browser.evaluate("document.querySelectorAll('#shards tbody tr').length") == 6
        assert browser.evaluate("parseFloat(document.querySelector('#jobs .bar > span').style.width)") < 25
        keep(browser, "resharding")
    wait_until("the rate falls with the load", lambda: re.search(r"Commands/s, cluster\s+0\s", browser.text("#verdict")))

    victim.kill()
    browser.wait_for("#verdict", "does not answer")
    assert "Degraded" in browser.text("#verdict") and "2 of 3" in browser.text("#verdict")
    browser.emulate(scheme="dark")
    keep(browser, "node-down")
    browser.emulate(width=390)
    wait_until("the page fits a phone", lambda: browser.evaluate(FITS))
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
    browser.wait_for("#verdict", "backup-failing")
    keep(browser, "backups-failing")


def refresh(browser):
    before = browser.text("#about")
    wait_until("the page is refreshed", lambda: browser.text("#about") != before)


def test_a_refresh_disturbs_nothing_and_a_phone_shows_everything(server, browser):
    node = server({"http-port": free_port()})
    node.call("ACL", "SETUSER", long_name := "user-" * 20, "on", ">word", "+@all", "~*")
    node.call("FT.CREATE", "products", "SCHEMA", "name", "TEXT")
    with node.client() as client:
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        client.pipeline([("ECHO", number) for number in range(20)] + [("DEL", *["long" * 30] * 9), ("SET", "שלום", 100), ("GET", "")])
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000_000)
    visit(browser, node)
    browser.wait_for("#slow-log", 'GET ""')
    assert re.search(r"\d{4}-\d\d-\d\d", browser.text("#slow-log"))
    left_of = "[...document.querySelectorAll('#slow-log bdi')].find(it => it.textContent == arguments[0]).getBoundingClientRect().left"
    assert browser.evaluate(left_of, "שלום") < browser.evaluate(left_of, "100")

    browser.evaluate("""(() => {
        window.long = [...document.querySelectorAll('#slow-log code')].find(it => it.textContent.includes('longlong'));
        long.focus();
        long.scrollTop = long.closest('.scroll').scrollTop = 20;
        getSelection().selectAllChildren(document.querySelector('#indexes bdi'));
    })()""")
    browser.point("#throughput svg")
    # A new row arrives above the focused one.
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
    node.call("ECHO", "newest")
    node.call("CONFIG", "SET", "slowlog-log-slower-than", 10_000_000)
    browser.wait_for("#slow-log", "newest")
    kept = "[document.activeElement === long, long.scrollTop, long.closest('.scroll').scrollTop >= 20, String(getSelection())]"
    assert browser.evaluate(kept) == [True, 20, True, "products"]
    assert re.match(r"\d\d:\d\d", browser.text("#throughput .legend"))

    with traffic(node):
        browser.wait_for("#hot-keys", "<script>")
        browser.evaluate("getSelection().selectAllChildren(document.querySelector('#hot-keys bdi'))")
        refresh(browser)
        assert browser.evaluate("String(getSelection())")
    browser.wait_for("#hot-keys", "No key is busy")

    browser.click("#session")
    browser.click("#cancel")
    browser.wait_for("#verdict", "Standalone")
    browser.click("#session")
    browser.evaluate("document.querySelector('[name=user]').value = arguments[0]", long_name)
    browser.type("[name=password]", "word\n")
    browser.wait_for("#session", "Log out")
    # A mouse that the narrower window leaves outside would undo the tap.
    browser.point("h1")
    browser.emulate(width=390)
    wait_until("the page fits a phone", lambda: browser.evaluate(FITS))
    browser.point(".cell:nth-child(2)", kind="touch")
    refresh(browser)
    assert browser.text(".caption").startswith("slots 32–63")
    keep(browser, "phone")


@contextmanager
def tls_proxy(folder, port):
    """Yields the port of a proxy that reaches the console from the address OUTSIDE."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "crt", folder / "key")

    def relay(client):
        with suppress(OSError), context.wrap_socket(client, server_side=True) as front, socket.create_connection((OUTSIDE, port)) as back:

            def upload():
                with suppress(OSError):
                    while data := front.recv(1 << 16):
                        back.sendall(data)

            threading.Thread(target=upload, daemon=True).start()
            # The server closes the connection after its response.
            front.sendall(back.makefile("rb").read())

    def accept():
        with suppress(OSError):
            while True:
                threading.Thread(target=relay, args=(listener.accept()[0],), daemon=True).start()

    with socket.create_server((OUTSIDE, 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield listener.getsockname()[1]
        listener.shutdown(socket.SHUT_RDWR)


@pytest.mark.root
def test_access_from_another_address_with_tls_alone_and_behind_a_proxy(browser, server, tmp_path):
    request = "openssl req -x509 -nodes -newkey rsa:2048 -keyout key -out crt -subj /CN=kvorum"
    subprocess.run(request.split(), cwd=tmp_path, check=True, capture_output=True, timeout=60)
    files = {"tls-cert-file": tmp_path / "crt", "tls-key-file": tmp_path / "key", "tls-ca-cert-file": tmp_path / "crt"}

    def launch(tls_only=False, **settings):
        settings = {name.replace("_", "-"): value for name, value in settings.items()}
        ports = {"port": 0, "tls-port": free_port(), **files} if tls_only else {}
        node = server({"http-port": free_port(), "http-bind": "0.0.0.0", **ports, **settings}, start=False)
        node.launch()
        wait_until("the start", lambda: "Ready to accept" in node.log_tail())
        return node.settings["http-port"]

    def log_in(url, is_warned):
        browser.call("/url", {"url": url})
        browser.wait_for("#login", "Log in")
        assert bool(browser.text("#login-plain")) == is_warned and not browser.text("#cancel")
        browser.type("[name=password]", "secret\n")
        browser.wait_for("#verdict", "Standalone")

    tls_only = launch(tls_only=True, requirepass="secret")
    for port, refusal in [(launch(), "protected mode"), (launch(protected_mode="no"), "has no password"), (tls_only, "only over TLS")]:
        browser.call("/url", {"url": f"http://{OUTSIDE}:{port}/"})
        browser.wait_for("#notice", refusal)
        assert not browser.text("main")
    log_in(f"http://{OUTSIDE}:{launch(requirepass='secret')}/", is_warned=True)
    log_in(f"http://{HOST}:{tls_only}/", is_warned=False)
    with tls_proxy(tmp_path, launch(tls_only=True, requirepass="secret", http_console="yes")) as port:
        log_in(f"https://{OUTSIDE}:{port}/", is_warned=False)
