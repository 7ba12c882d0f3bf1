"""Each way to install gives a working server outside the checkout. `make test-packages` runs the slow tests too."""

import hashlib
import os
import re
import shlex
import shutil
import socket
import subprocess
import tarfile

import pytest
from harness import ENGINES, ROOT, Server, cache_dir, kvorum_binary

UNIT = ROOT / "configs/package/kvorum.service"
DROP_IN = ROOT / "configs/package/redis-server.conf"
# The directives of each package's redis-server.service that the drop-in's are merged with.
REDIS_UNITS = {
    "debian": [
        "SystemCallFilter=@system-service",
        "SystemCallFilter=~@privileged @resources",
        "NoExecPaths=/",
        "ExecPaths=/usr/bin/redis-server /usr/lib /lib",
    ],
    "redis": [],
}


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def need(*programs):
    for program in programs:
        if not shutil.which(program):
            pytest.skip(f"needs {program}")


def assert_keeps_a_key(node):
    with node:
        assert node.call("SET", "key", "value") == "OK"
    with node:
        assert node.call("GET", "key") == b"value"
        assert node.stop() == 0


def server_of(program, directory):
    node = Server("kvorum", directory)
    node.program = str(program)
    return node


def test_bash_completes_subcommands_and_settings():
    def complete(*words):
        script = f"""source <({shlex.quote(kvorum_binary())} completions bash)
            COMP_WORDS=({shlex.join(words)}); COMP_CWORD={len(words) - 1}
            _kvorum kvorum {words[-1]} {words[-2]}; echo "${{COMPREPLY[@]}}" """
        return run("bash", "-c", script).split()

    assert complete("kvorum", "clu") == ["cluster"]
    assert complete("kvorum", "cluster", "add-") == ["add-node"]
    assert complete("kvorum", "server", "--appendfs") == ["--appendfsync"]


def test_man_pages_cover_subcommands_and_hide_the_environment(tmp_path):
    run(kvorum_binary(), "man", tmp_path / "new", env={**os.environ, "KVORUM_CLUSTER_SECRET": "hunter2"})
    pages = {page.name: page.read_text() for page in (tmp_path / "new").iterdir()}
    assert {"kvorum.1", "kvorum-server.1", "kvorum-cluster-status.1"} <= pages.keys()
    assert "appendfsync" in pages["kvorum-server.1"]
    assert not any("hunter2" in text for text in pages.values())

    refused = subprocess.run([kvorum_binary(), "man", tmp_path / "new/kvorum.1"], capture_output=True, text=True, check=False)
    assert refused.returncode == 1
    assert "cannot write man pages to" in refused.stderr


def system_calls(names):
    """Expands systemd's groups of system calls."""
    for name in names:
        if name.startswith("@"):
            lines = run("systemd-analyze", "syscall-filter", name).splitlines()[1:]
            yield from system_calls(line.strip() for line in lines if line.strip() and "#" not in line)
        else:
            yield name


def redis_service(directory, package, with_drop_in=True):
    """The words of each setting of a package's service, as systemd merges them."""
    unit = directory / "merged.service"
    (drop_ins := directory / "merged.service.d").mkdir(parents=True)
    unit.write_text("\n".join(["[Service]", "Type=notify", "ExecStart=/usr/bin/redis-server", *REDIS_UNITS[package], ""]))
    if with_drop_in:
        shutil.copy(DROP_IN, drop_ins)
    # At this log level it prints the unit. Its exit status also depends on whether the server is installed.
    command, environment = ["systemd-analyze", "verify", "--man=no", unit], os.environ | {"SYSTEMD_LOG_LEVEL": "debug"}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=60)
    settings = {}
    for name, value in re.findall(r"(?m)^\s+([\w ]+): (.*)", done.stdout):
        settings.setdefault(name, []).extend(value.split())
    assert settings.get("Unit Load State") == ["loaded"], done.stderr[-2000:]
    return settings


@pytest.mark.parametrize("package", REDIS_UNITS)
@pytest.mark.peer
def test_the_drop_in_runs_kvorum_with_debians_filter(tmp_path, package):
    need("systemd-analyze")
    debian, merged = redis_service(tmp_path / "before", "debian", with_drop_in=False), redis_service(tmp_path / "after", package)
    assert merged["Command Line"][:3] == ["/usr/bin/kvorum", "server", "/etc/redis/redis.conf"]
    assert "/usr/bin/kvorum" in merged["ExecPaths"]
    assert "NoExecPaths" not in merged or "/usr/lib" in merged["ExecPaths"]
    assert {call for call in merged["SystemCallFilter"] if "chown" not in call} == {*debian["SystemCallFilter"], "mincore"}
    assert merged["SystemCallErrorNumber"] == ["EPERM"]


@pytest.mark.heavy
def test_the_unit_allows_what_the_server_does(tmp_path):
    need("systemd-analyze", "strace")
    allowed = set(system_calls(re.search(r"(?m)^SystemCallFilter=(.*)", UNIT.read_text())[1].split()))
    allowed_by_drop_in = set(redis_service(tmp_path / "unit", "redis")["SystemCallFilter"])
    for engine in ENGINES:
        trace = tmp_path / f"{engine}.trace"
        node = Server("kvorum", tmp_path / engine, {"backup-url": f"file://{tmp_path}/{engine}-backup"}, engine)
        (tmp_path / f"{engine}-backup").mkdir()
        node.prefix = ["strace", "-f", "-A", "-o", trace]
        for _ in range(2):
            with node, node.client() as client:
                client.pipeline([(name, f"key:{number}", "x" * 2000) for name in ("APPEND", "GETSET") for number in range(500)])
                client.call("FUNCTION", "LOAD", "REPLACE", "#!lua name=l\nredis.register_function('f', function() return 1 end)")
                assert client.call("FCALL", "f", 0) == 1
                assert client.call("SAVE") == "OK"
                client.call("INFO", "everything")
                client.send(client.encode(["SHUTDOWN"]))
                assert node.process.wait(60) == 0
        calls = trace.read_text(errors="replace")
        used = set(re.findall(r"(?m)^\d+ +(\w+)\(", calls))
        assert "fdatasync" in used
        # Many versions of systemd and strace do not know this call, and the server does without it.
        used -= {"cachestat", "syscall_0x1c3"}
        assert used - allowed == set()
        assert used - allowed_by_drop_in == set()
        assert not re.search(r"PROT_WRITE\|PROT_EXEC|mprotect\(.*PROT_EXEC", calls), "MemoryDenyWriteExecute"
        assert set(re.findall(r"socket(?:pair)?\((\w+)", calls)) <= {"AF_INET", "AF_INET6", "AF_UNIX"}


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    output = tmp_path_factory.mktemp("dist")
    run(ROOT / "scripts/dist", kvorum_binary(), output, env={**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "none"})
    return output


@pytest.mark.heavy
def test_the_tarball(dist, tmp_path):
    (tarball,) = dist.glob("*.tar.gz")
    assert f"{hashlib.sha256(tarball.read_bytes()).hexdigest()}  {tarball.name}" in (dist / "SHA256SUMS").read_text()
    run("tar", "-xf", tarball, "-C", tmp_path, "--strip-components=1")
    assert ".symtab" not in run("readelf", "--sections", tmp_path / "bin/kvorum")
    assert "ExecStart=/usr/local/bin/kvorum " in (tmp_path / "lib/systemd/system/kvorum.service").read_text()
    assert {"alerts.yml", "dashboard.json"} <= {file.name for file in (tmp_path / "share/kvorum").iterdir()}
    licenses = (tmp_path / "share/doc/kvorum/THIRD-PARTY").read_text()
    assert all(name in licenses for name in ("OpenLDAP", "Jason Evans", "LevelDB", "PUC-Rio"))
    assert_keeps_a_key(server_of(tmp_path / "bin/kvorum", tmp_path / "data"))


@pytest.fixture
def in_overlay(tmp_path):
    """A command prefix under which changes to the system's directories go to the test's own."""
    script = ["mount -t tmpfs none /run"]
    for name in ("etc", "usr", "var", "lib"):
        if not os.path.islink(f"/{name}"):
            upper, work = tmp_path / "upper" / name, tmp_path / "work" / name
            upper.mkdir(parents=True)
            work.mkdir(parents=True)
            script.append(f"mount -t overlay -o lowerdir=/{name},upperdir={upper},workdir={work} none /{name}")
    prefix = ["unshare", "--mount", "sh", "-ec", "; ".join([*script, 'exec "$@"']), "sh"]
    if (tried := subprocess.run([*prefix, "true"], capture_output=True, text=True, check=False)).returncode != 0:
        pytest.skip(f"cannot mount overlays: {tried.stderr.strip()}")
    return prefix


@pytest.mark.root
def test_the_debian_package(dist, in_overlay, tmp_path, monkeypatch):
    need("dpkg", "systemd-analyze", "setpriv")
    (deb,) = dist.glob("*.deb")
    assert "systemctl enable --now kvorum" in run(*in_overlay, "dpkg", "--install", deb)
    assert run(*in_overlay, "stat", "-c", "%U %a", "/etc/kvorum/kvorum.toml", "/var/lib/kvorum") == "kvorum 600\nkvorum 700\n"
    run(*in_overlay, "systemd-analyze", "verify", "--man=no", "kvorum.service")
    run(*in_overlay, "systemd-analyze", "security", "--offline=yes", "--threshold=20", "kvorum.service")

    node = Server("kvorum", tmp_path / "log")
    start = shlex.split(re.search(r"(?m)^ExecStart=(.*)", UNIT.read_text())[1])
    as_user = ["env", "--chdir=/var/lib/kvorum", "setpriv", "--reuid=kvorum", "--regid=kvorum", "--init-groups", "--no-new-privs"]
    node.command = lambda: [*in_overlay, *as_user, *start, "--port", str(node.port)]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
        supervisor.bind(f"\0kvorum-test-{node.port}")
        supervisor.settimeout(60)
        monkeypatch.setenv("NOTIFY_SOCKET", f"@kvorum-test-{node.port}")
        with node:
            while b"READY=1" not in supervisor.recv(4096):
                pass
            node.call("CONFIG", "SET", "maxmemory", "123456789")
            assert node.call("CONFIG", "REWRITE") == "OK"
        monkeypatch.delenv("NOTIFY_SOCKET")
    assert_keeps_a_key(node)

    assert "systemctl restart kvorum" in run(*in_overlay, "dpkg", "--install", deb)
    with node:
        assert node.call("CONFIG", "GET", "maxmemory") == [b"maxmemory", b"123456789"]
    run(*in_overlay, "dpkg", "--purge", "kvorum")
    run(*in_overlay, "test", "!", "-e", "/usr/bin/kvorum", "-a", "-e", "/var/lib/kvorum/VERSION")


def cargo_install(tmp_path, *source):
    """Builds without optimisation, which takes a third of the time, and installs into the test's directory."""
    environment = {**os.environ, "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0", "CARGO_TARGET_DIR": str(cache_dir() / "install-target")}
    run("cargo", "install", "--locked", "--root", tmp_path, *source, cwd=tmp_path, env=environment)
    return server_of(tmp_path / "bin/kvorum", tmp_path / "data")


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_cargo_install_from_git(tmp_path):
    """Installs the last commit, not the working tree."""
    assert_keeps_a_key(cargo_install(tmp_path, "--git", ROOT.as_uri(), "kvorum"))


@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_the_crate(tmp_path):
    run("cargo", "package", "--allow-dirty", "--no-verify", "--target-dir", tmp_path, cwd=ROOT)
    (crate,) = tmp_path.glob("package/*.crate")
    with tarfile.open(crate) as archive:
        assert not any("/tests/fixtures/" in name for name in archive.getnames())
    run("tar", "-xf", crate, "-C", tmp_path)
    assert_keeps_a_key(cargo_install(tmp_path, "--path", tmp_path / crate.stem))
