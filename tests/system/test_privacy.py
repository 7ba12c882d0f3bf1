"""Secrets and data stay private, and text from outside cannot forge lines or control a terminal."""

import json
import re
import socket
import stat
import subprocess
import urllib.request
from pathlib import Path

import pytest
from harness import HOST, ROOT, ReplyError, free_port, kvorum_binary, start_process, wait_until

OPEN_UMASK = ["sh", "-c", 'umask 0 && exec "$@"', "sh"]
HOSTILE = "x\x1b[2J\x07\r\nforged\x9b"
CONTROL = re.compile("[\x00-\x09\x0b-\x1f\x7f-\x9f]")


def kvorum(*args):
    command = [*OPEN_UMASK, kvorum_binary(), *map(str, args)]
    done = subprocess.run(command, capture_output=True, timeout=60, check=False)
    return done.returncode, (done.stdout + done.stderr).decode()


def mode(path):
    return stat.S_IMODE(path.stat().st_mode)


def assert_plain(text):
    assert not CONTROL.search(text) and "\nforged" not in text, text


def test_new_files_are_private_whatever_the_umask(server, engine, tmp_path):
    root = tmp_path / "written"
    root.mkdir()
    node = server({"dir": root / "a/data", "logfile": root / "log.txt"}, engine, prefix=OPEN_UMASK)
    node.call("SET", "key", "value")
    node.call("SAVE")
    assert kvorum("export", root / "export.rdb", "--port", node.port)[0] == 0
    node.stop()
    assert [path for path in root.rglob("*") if mode(path) & 0o077] == []


@pytest.mark.parametrize("group", [None, pytest.param(12345, marks=pytest.mark.root)])
def test_rewritten_files_keep_their_mode_and_group(server, tmp_path, group):
    config, users, export = files = [tmp_path / name for name in ("kvorum.toml", "users.acl", "export.rdb")]
    for file in files:
        file.touch()
    node = server({"config": config, "aclfile": users})
    node.call("SAVE")
    files.append(node.directory / "dump.rdb")
    for file in files:
        file.chmod(0o640)
        if group:
            subprocess.run(["chgrp", str(group), file], check=True)
    before = [file.stat() for file in files]
    for command in ("CONFIG REWRITE", "ACL SAVE", "SAVE"):
        node.call(*command.split())
    assert kvorum("export", export, "--force", "--port", node.port)[0] == 0
    for file, old in zip(files, before, strict=True):
        assert (mode(file), file.stat().st_gid) == (0o640, old.st_gid) and file.stat().st_ino != old.st_ino, file


def test_the_server_hides_its_secrets_from_the_process_list(server):
    flags = {"requirepass": "hidden-1", "masterauth": "hidden-2", "masteruser": "hidden-3", "users": "user u on >hidden-4"}
    node = server({**flags, "cluster-secret": "hidden-5-of-sixteen-characters"}, start=False)
    node.launch()
    wait_until("the start", lambda: "Ready to accept" in node.log_tail())
    arguments = Path(f"/proc/{node.process.pid}/cmdline").read_text()
    assert "hidden" not in arguments + node.log_tail() and f"--port\0{node.port}\0" in arguments
    with node.client() as client:
        assert client.pipeline([("AUTH", "hidden-1"), ("CONFIG", "GET", "masterauth")]) == ["OK", [b"masterauth", b"hidden-2"]]


@pytest.mark.parametrize(
    "line",
    ["cluster status --password hidden --node {host}:{port}", "export out.rdb --password=hidden --host {host} --port {port}"],
)
def test_the_cli_hides_its_password_and_escapes_errors(line, tmp_path):
    with socket.create_server((HOST, 0)) as listener:
        listener.settimeout(60)
        command = [kvorum_binary(), *line.format(host=HOST, port=listener.getsockname()[1]).split()]
        cli = start_process(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        with listener.accept()[0] as peer:
            assert b"hidden" in peer.recv(4096)
            arguments = Path(f"/proc/{cli.pid}/cmdline").read_text()
            peer.sendall(b"-ERR \x1b[2J\runknown command 'AUTH', with args beginning with: 'hidden' \r\n")
            output = cli.communicate(timeout=60)[0].decode()
    assert "hidden" not in arguments + output and "unknown command" in output
    assert_plain(output)


@pytest.mark.parametrize(
    "args",
    [
        ["server", "--requirepass", "two", "hidden"],
        ["server", "--requirepass two hidden"],
        ["server", "--requirepass 'hidden"],
        ["server", "--cluster-secret", "hidden"],
        ["cluster", "status", "--password", "--hidden"],
    ],
)
def test_usage_errors_quote_no_secret(args):
    code, output = kvorum(*args)
    assert code == 2 and "hidden" not in output, output


def test_logs_info_and_metrics_escape_what_clients_send(server):
    port = free_port()
    node = server({"enable-debug-command": "yes", "http-port": port, "http-bind": HOST})
    with node.client() as client:
        client.call("DEBUG", "LOG", HOSTILE)
        with pytest.raises(ReplyError):
            client.call("EVAL", "return redis.error_reply('\\27[2J\\7 oops')", 0)
        client.pipeline([("ACL", "SETUSER", "u\x1b[2J", "on", "nopass", "+@all"), ("AUTH", "u\x1b[2J", "any")])
        texts = [client.call("INFO", "errorstats").decode().replace("\r\n", "\n"), client.call("CLIENT", "LIST").decode()]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://{HOST}:{port}/metrics", timeout=60) as page:
        assert_plain(page.read().decode())
    for text in [*texts, node.log_path.read_bytes().decode()]:
        assert_plain(text)
        assert r"\x1b[2J" in text


def test_cluster_status_escapes_zones(cluster):
    node = cluster(nodes=1, replicas=1, settings={"zone": HOSTILE}).nodes[0]
    wait_until("the zone is known", lambda: "forged" in kvorum("cluster", "status", "--node", node.address)[1])
    text, as_json = (kvorum("cluster", "status", "--node", node.address, *more)[1] for more in ([], ["--json"]))
    assert_plain(text + as_json)
    assert json.loads(as_json)["nodes"][0]["zone"] == HOSTILE


@pytest.mark.parametrize("name", ["kvorum.toml", "redis.conf"])
@pytest.mark.parametrize("secret", [("masterauth", "hidden"), ("users", "user app on >hidden"), None])
def test_a_rewrite_with_a_secret_is_private(server, tmp_path, name, secret):
    (config := tmp_path / name).write_text("bind 127.0.0.1\n" if name == "redis.conf" else "")
    config.chmod(0o644)
    server({"config": config, **dict([secret] if secret else [])}).call("CONFIG", "REWRITE")
    assert (mode(config), "hidden" in config.read_text()) == ((0o600, True) if secret else (0o644, False))


def test_saved_users_are_private(server, tmp_path):
    (users := tmp_path / "users.acl").write_text("user app on >hidden\n")
    users.chmod(0o664)
    server({"aclfile": users}).call("ACL", "SAVE")
    assert mode(users) == 0o600


def test_a_password_in_place_of_the_user_is_not_logged(server):
    node = server()
    with node.client() as client:
        client.call("CONFIG", "SET", "requirepass", "hidden", "slowlog-log-slower-than", 0)
        client.pipeline([("AUTH", "hidden", ""), ("AUTH", "default:hidden", "x"), ("HELLO", 2, "AUTH", "hidden", "hidden")])
        shown = str(client.pipeline([("ACL", "LOG"), ("SLOWLOG", "GET", 100)])) + node.log_path.read_text()
    assert "hidden" not in shown and shown.count('event=login outcome=failed user="(redacted)"') == 3


@pytest.mark.parametrize(
    ("environment", "settings", "reply"),
    [([], {}, "DENIED"), (["KVORUM_PASSWORD=hidden"], {}, "NOAUTH"), ([], {"protected-mode": "no"}, "PONG")],
)
@pytest.mark.root
def test_the_image_needs_a_password_or_an_opt_out(server, environment, settings, reply):
    """The server and its client share a private network namespace, whose loopback device has a second address."""
    address = "192.0.2.1"
    prefix = ["unshare", "--net", "sh", "-c", f'ip link set lo up && ip address add {address}/32 dev lo && exec "$@"', "sh"]
    if subprocess.run([*prefix, "true"], check=False).returncode != 0:
        pytest.skip("cannot create a network namespace")
    node = server({"defaults": ROOT / "configs/container.toml", **settings}, prefix=[*prefix, "env", *environment], start=False)
    node.launch()
    wait_until("the start", lambda: "Ready to accept" in node.log_tail())
    ping = f"exec 3<>/dev/tcp/{address}/{node.port} && echo PING >&3; head -n 1 <&3"
    client = ["nsenter", f"--net=/proc/{node.process.pid}/ns/net", "bash", "-c", ping]
    line = subprocess.run(client, capture_output=True, text=True, timeout=60, check=False).stdout
    assert line[1:].startswith(reply)
    assert reply != "DENIED" or ("KVORUM_PASSWORD" in line and "--protected-mode no" in line)
