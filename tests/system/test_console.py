"""The web console over HTTP: who is served, logins, permissions, and the content of the panels."""

import http.client
import json
import re
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import HOST, free_port, info, wait_until

PANELS = {"status", "load", "hot_keys", "backup", "node", "slow_log", "indexes"}


def fetch(node, path, method="GET", body=None, **headers):
    connection = http.client.HTTPConnection(HOST, node.settings["http-port"], timeout=30)
    try:
        connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
        response = connection.getresponse()
        return response.status, response.headers, response.read().decode()
    finally:
        connection.close()


def state(node, token=None, **headers):
    code, _, body = fetch(node, "/console/api/state", **headers, **({"Authorization": f"Bearer {token}"} if token else {}))
    return code, json.loads(body)


def log_in(node, user, password):
    login = json.dumps({"user": user, "password": password})
    code, _, body = fetch(node, "/console/api/login", "POST", login, Content_Type="application/json")
    return code, json.loads(body).get("token")


def state_for(node, *rules):
    node.call("ACL", "SETUSER", "viewer", "reset", "on", ">word", *rules)
    code, panels = state(node, log_in(node, "viewer", "word")[1])
    assert code == 200
    return panels


@pytest.fixture
def node(server):
    return server({"http-port": free_port(), "slowlog-log-slower-than": 0})


def test_the_page_has_a_strict_policy_and_leaves_other_paths_alone(node):
    code, headers, page = fetch(node, "/console/")
    assert code == 200 and "<main" in page
    assert "default-src 'none'" in headers["Content-Security-Policy"] and "unsafe" not in headers["Content-Security-Policy"]
    assert fetch(node, "/", Accept="text/html")[1]["Location"] == fetch(node, "/console")[1]["Location"] == "console/"
    assert [fetch(node, path)[0] for path in ("/", "/console/none", "/console/api/login", "/healthz")] == [404, 404, 405, 200]
    assert fetch(node, "/console/api/state", "POST")[0] == 405


def test_the_console_can_be_disabled(server):
    node = server({"http-port": free_port(), "http-console": "no"})
    assert [fetch(node, path)[0] for path in ("/console/", "/console/api/state", "/metrics")] == [404, 404, 200]


def test_a_login_is_required_and_ends_when_its_user_changes(node):
    with node.client() as admin:
        assert state(node)[0] == 200
        admin.call("CONFIG", "SET", "requirepass", "secret")
        assert state(node) == (401, {"error": "Log in to continue."})
        assert state(node, "made.1.up")[0] == 401
        assert state(node, log_in(node, "default", "secret")[1])[1]["about"]["user"] == "default"
        assert fetch(node, "/metrics")[0] == 200

        for change in (["SETUSER", "a:é", "resetpass", ">new"], ["SETUSER", "a:é", "off"], ["DELUSER", "a:é"]):
            admin.call("ACL", "SETUSER", "a:é", "reset", "on", ">pä ss", "+info")
            token = log_in(node, "a:é", "pä ss")[1]
            assert "history" in state(node, token)[1]["node"]
            admin.call("ACL", "SETUSER", "a:é", "-info")
            assert state(node, token)[1]["node"] == {"denied": "INFO"}
            admin.call("ACL", *change)
            assert state(node, token)[0] == 401, change


def test_failed_logins_are_counted_and_malformed_ones_are_refused(node):
    node.call("ACL", "SETUSER", "disabled", "off", ">word")
    node.call("ACL", "SETUSER", "enabled", "on", ">word")
    attempts = [("disabled", "word"), ("enabled", "guessed"), ("unknown", "word")]
    assert [log_in(node, *attempt) for attempt in attempts] == [(401, None)] * 3
    right = json.dumps({"user": "enabled", "password": "word"})
    for body, kind in [(right, "text/plain"), ("[]", "application/json"), (right + " " * 17_000, "application/json")]:
        assert fetch(node, "/console/api/login", "POST", body, Content_Type=kind)[0] == 400
    with node.client() as client:
        assert info(client, "stats")["acl_access_denied_auth"] == "3"
        entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in client.call("ACL", "LOG")]
    assert [(it[b"reason"], it[b"username"]) for it in entries] == [(b"auth", user) for user in (b"(redacted)", b"enabled", b"disabled")]
    assert "guessed" not in str(entries) + node.log_path.read_text()


def test_a_host_name_needs_a_password(node):
    assert [state(node, Host=host)[0] for host in ("localhost:1", "[::1]", "console.test")] == [200, 200, 403]
    node.call("CONFIG", "SET", "requirepass", "secret")
    assert state(node, log_in(node, "default", "secret")[1], Host="console.test")[0] == 200


@pytest.mark.parametrize(("mode", "code"), [("auto", 403), ("yes", 200)])
def test_a_server_without_a_plain_port_and_without_a_password_is_not_exposed(server, mode, code):
    node = server({"http-port": free_port(), "port": 0, "unixsocket": "socket", "http-console": mode}, start=False)
    node.launch()
    wait_until("the server is ready", lambda: fetch(node, "/readyz")[0] == 200)
    assert state(node)[0] == code


def test_each_panel_needs_its_command(node):
    for rules, allowed in [
        ([], set()),
        (["+info"], {"status", "node"}),
        (["+slowlog|get"], {"slow_log"}),
        (["+cluster|slot-stats"], {"load"}),
        (["+backup|status"], {"backup"}),
        (["+ft._list"], {"indexes"}),
        (["+keyspace|hot", "~app:*"], set()),
        (["+keyspace|hot", "%R~*"], {"hot_keys"}),
        (["+@all", "~*"], PANELS),
    ]:
        panels = state_for(node, *rules)
        assert {name for name in PANELS if list(panels[name]) != ["denied"]} == allowed, rules


def test_slow_commands_follow_key_patterns_and_stay_text(node):
    with node.client() as client:
        client.call("CLIENT", "SETNAME", "<b>")
        client.call("SET", "app:<script>é\n\\".encode() + b"\xff", "visible")
        client.call("SET", "other", "private")
        client.call("MSET", "app:1", "private", "other", "private")
        client.call("DEL", *["app:private"] * 40, "other")
        client.call("SET", "app:" + "private" * 30, "private")
        client.call("KEYS", "private*")
    log = state_for(node, "+slowlog|get", "~app:*", "%W~other")["slow_log"]
    assert "private" not in json.dumps(log)
    entries = [entry for entry in log["entries"][::-1] if entry["client_name"] == "<b>" and entry["args"][0] != "CLIENT"]
    assert entries[0]["args"] == ["SET", r"app:<script>é\n\\\xff", "visible"]
    assert [(it["args"], it["hidden"]) for it in entries[1:]] == [([name], True) for name in ("SET", "MSET", "DEL", "SET", "KEYS")]
    assert ["SET", "other", "private"] in [it["args"] for it in state_for(node, "+slowlog|get", "%R~*")["slow_log"]["entries"]]
    assert "visible" not in json.dumps(state_for(node, "+slowlog|get", "~*", "db=1")["slow_log"])


def sampled(node, key):
    """The state, once it has seen the load of a key."""

    def look():
        with node.client() as client:
            client.pipeline([("GET", key)] * 200)
        panels = state(node)[1]
        return panels["hot_keys"].get("keys") and any(panels["load"]["commands_per_second"] or []) and panels

    panels = wait_until("the key is sampled", look)
    hottest, rates = panels["hot_keys"]["keys"][0], panels["load"]["commands_per_second"]
    assert (hottest["key"], hottest["slot"] // panels["load"]["cell_slots"]) == (key, rates.index(max(rates)))
    return panels


def test_a_standalone_server_shows_its_load_and_its_problems(node):
    node.call("SET", "<script>", "value")
    status = sampled(node, "<script>")["status"]
    assert status["healthy"] and sum(shard["keys"] for shard in status["shards"]) == 1
    node.call("CONFIG", "SET", "maxmemory", 1)
    problems = wait_until("it is degraded", lambda: state(node)[1]["status"]["problems"])
    assert "maxmemory" in problems[0]


def test_an_interrupted_restore_is_not_healthy(node):
    node.call("RESTORING", "BEGIN", "a backup")
    status = state(node)[1]["status"]
    assert not status["healthy"] and "kvorum restore" in status["problems"][0]


def test_a_node_outside_a_cluster_shows_what_it_waits_for(server):
    silent = f"{HOST}:{free_port()}"
    node = server({"http-port": free_port(), "cluster-enabled": "yes", "cluster-port": free_port(), "cluster-peers": silent})
    wait_until("the peer is named", lambda: silent in str(state(node)[1]["status"].get("problems")))


def test_every_node_shows_the_cluster_and_waits_for_none(cluster):
    made = cluster(shards=2, settings={"cluster-balance-half-life": 3000}, start=False)
    for node in made.nodes:
        node.settings["http-port"] = free_port()
    made.start().wait_healthy()
    for node in made.nodes:
        assert len(sampled(node, "hot")["status"]["nodes"]) == 3
    asked, _, frozen = made.nodes
    assert state_for(asked, "+info")["status"] == {"denied": "CLUSTER STATUS"}

    frozen.process.send_signal(signal.SIGSTOP)
    wait_until("the node is missed", lambda: frozen.address in str(state(asked)[1]["status"].get("problems")))
    with ThreadPoolExecutor(20) as pool:
        viewers = [pool.submit(state, asked) for _ in range(20)]
        assert fetch(asked, "/healthz")[0] == 200
        assert {viewer.result()[0] for viewer in viewers} == {200}


def test_requests_across_shards_have_times_and_waits(sharded):
    node, keys = sharded[-1], [f"key:{number}" for number in range(16)]
    with node.client() as client:
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        for _ in range(10):
            client.call("MSET", *(word for key in keys for word in (key, 1)))
            client.call("MGET", *keys)
    assert any(it[3][0] == b"MSET" and it[6][it[6].index(b"transaction") + 1] > 0 for it in node.call("SLOWLOG", "WAITS", -1))
    assert b"wait-transaction" in node.call("LATENCY", "HISTOGRAM", "WAITS")

    def total(command, field):
        lines = [line for each in set(sharded) for line in each.call("INFO", "commandstats").decode().split()]
        return sum(int(re.search(f"[:,]{field}=(\\d+)", line)[1]) for line in lines if line.startswith(f"cmdstat_{command}:"))

    for command in ("mset", "mget"):
        wait_until(f"{command} is counted and timed", lambda it=command: total(it, "calls") == 10 and total(it, "usec") > 0)


def test_the_status_has_the_present_rate_of_each_node(cluster):
    asked, busy, _ = cluster(settings={"cluster-balance": "off"}).nodes
    with asked.client() as admin, busy.client() as client:

        def rate(requests):
            client.pipeline([("PING",)] * requests)
            return {it["address"]: it["commands_per_second"] for it in json.loads(admin.call("CLUSTER", "STATUS", "JSON"))["nodes"]}[busy.address]

        wait_until("the load is seen", lambda: rate(200))
        wait_until("its end is seen", lambda: rate(0) == 0)
