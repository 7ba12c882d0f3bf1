"""Certificates and keys as OpenSSL's commands make them, and the log of failed handshakes."""

import shutil
import socket
import ssl
import subprocess
from pathlib import Path

import pytest
from clusters import codes, status, wait_for_problem, wait_healthy
from harness import HOST, Client, Disconnected, ReplyError, free_port, info, kvorum_binary, wait_until

NEW = "req -x509 -nodes -days 2 -newkey ec -pkeyopt ec_paramgen_curve"
BOM = b"\xef\xbb\xbf"


def openssl(line: str):
    subprocess.run(["openssl", *line.split()], check=True, capture_output=True, timeout=60)


def certify(name: str, more="", curve="P-256", common_name=None):
    openssl(f"{NEW}:{curve} -keyout {name}.key -out {name}.pem -subj /CN={common_name or name} {more}")


@pytest.fixture(autouse=True)
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    certify("self")


def tls(certificate="self.pem", key="self.key", ca="self.pem") -> dict:
    files = {"tls-cert-file": certificate, "tls-key-file": key, "tls-ca-cert-file": ca}
    return {"tls-port": free_port(), **{setting: Path(file).resolve() for setting, file in files.items()}}


def admits(node, name, version=ssl.TLSVersion.TLSv1_3, ca="self.pem") -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.maximum_version = False, version
    context.load_verify_locations(ca)
    if name:
        context.load_cert_chain(f"{name}.pem", f"{name}.key")
    with Client(node.settings["tls-port"]) as client:
        try:
            client.socket = context.wrap_socket(client.socket)
            return client.call("PING") == "PONG"
        except (ssl.SSLError, ConnectionError, Disconnected):
            return False


def kvorum(*args, name="self", ca="self.pem"):
    command = [kvorum_binary(), *map(str, args), "--cacert", ca, "--cert", f"{name}.pem", "--key", f"{name}.key"]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def test_one_self_signed_certificate_serves_clients_the_bus_and_the_cli(server):
    clustered = {"cluster-enabled": "yes", "tls-cluster": "yes", "cluster-secret": "s" * 32}
    nodes = [server({**tls(), **clustered, "cluster-port": free_port()}) for _ in range(2)]
    assert admits(nodes[0], "self") and admits(nodes[0], "self", ssl.TLSVersion.TLSv1_2)
    addresses = ",".join(f"{HOST}:{node.settings['tls-port']}" for node in nodes)
    created = kvorum("cluster", "create", "--nodes", addresses, "--shards", 1)
    assert created.returncode == 0 and "redis-cli --tls --cacert" in created.stdout, created
    plain = [kvorum_binary(), "cluster", "status", "--node", addresses.partition(",")[0]]
    assert "pass --tls" in subprocess.run(plain, capture_output=True, text=True, timeout=120, check=False).stderr
    wait_until("a replicated write", lambda: nodes[0].call("SET", "k", "v"))
    assert wait_until("a read", lambda: nodes[1].call("GET", "k")) == b"v"


def test_each_cause_of_a_failed_handshake_is_logged_once(server):
    certify("twin", common_name="self")
    certify("sub-ca", "-CA self.pem -CAkey self.key")
    certify("signer", "-addext keyUsage=keyCertSign")
    certify("for-servers", "-addext extendedKeyUsage=serverAuth")
    certify("untrusted", "-addext basicConstraints=CA:FALSE -CA twin.pem -CAkey twin.key")
    Path("ca.pem").write_text("".join(Path(f"{name}.pem").read_text() for name in ("self", "signer", "for-servers")))
    node = server(tls(ca="ca.pem"))
    names = [None, None, "twin", "sub-ca", "signer", "for-servers", "untrusted"]
    assert not any(admits(node, name) for name in names)
    assert not admits(node, "self", ca="signer.pem")
    for _ in range(20):
        with socket.create_connection((HOST, node.settings["tls-port"]), 30) as plain:
            plain.sendall(b"*1\r\n$4\r\nPING\r\n")
            plain.recv(100)
    with node.client() as client:
        wait_until("all are counted", lambda: info(client, "tls")["tls_failed_handshakes"] == str(len(names) + 21))
    causes = "no certificate", "marked as a CA", "key usage", "not signed by", "does not accept", "does not speak TLS"
    wait_until("all are logged", lambda: all(cause in node.log_tail(200) for cause in causes))
    lines = [line for line in node.log_tail(200).splitlines() if "TLS handshake failed" in line]
    assert [sum(cause in line for line in lines) for cause in causes] == [1] * len(causes), lines
    assert admits(node, "self")


def test_a_listed_certificate_that_is_no_ca_cannot_issue_others(server):
    Path("bare.cnf").write_text("[req]\ndistinguished_name=name\n[name]\n")
    leaf = "-config bare.cnf -addext basicConstraints=critical,CA:FALSE"
    certify("alice", leaf)
    certify("admin", f"{leaf} -CA alice.pem -CAkey alice.key")
    certify("bob", f"{leaf} -CA self.pem -CAkey self.key")
    Path("both.pem").write_text(Path("alice.pem").read_text() + Path("self.pem").read_text())
    for ca, expected in ("alice.pem", [True, False, False]), ("both.pem", [True, False, True]):
        node = server(tls(ca=ca))
        assert [admits(node, name) for name in ("alice", "admin", "bob")] == expected


def test_the_cli_checks_the_names_of_a_self_signed_certificate(server):
    certify("named", "-addext subjectAltName=DNS:db.example")
    certify("twin", "-addext subjectAltName=DNS:db.example", common_name="named")
    export = "export", "out.rdb", "--port", server(tls("named.pem", "named.key")).settings["tls-port"]
    assert "another host name" in kvorum(*export, ca="named.pem").stderr
    assert "TLS handshake failed" in kvorum(*export, "--sni", "db.example", ca="twin.pem").stderr
    assert kvorum(*export, "--sni", "db.example", ca="named.pem").returncode == 0


def test_byte_order_marks_and_trusted_certificates(server):
    certify("rejected")
    certify("for-mail")
    openssl("x509 -in self.pem -trustout -addtrust clientAuth -addtrust serverAuth -setalias own -out 1.pem")
    openssl("x509 -in rejected.pem -trustout -addreject clientAuth -out 2.pem")
    openssl("x509 -in for-mail.pem -trustout -addtrust emailProtection -out 3.pem")
    for target, sources in {"ca.pem": ["2.pem", "3.pem", "1.pem"], "bom.pem": ["1.pem"], "bom.key": ["self.key"]}.items():
        Path(target).write_bytes(b"".join(BOM + Path(name).read_bytes().replace(b"\n", b"\r\n") for name in sources))
    node = server(tls("bom.pem", "bom.key", "ca.pem"))
    assert [admits(node, name) for name in ("self", "rejected", "for-mail")] == [True, False, False]
    assert kvorum("export", "out.rdb", "--port", node.settings["tls-port"], name="bom", ca="ca.pem").returncode == 0


def test_files_that_cannot_be_used_are_refused_with_the_cause(server):
    certify("p521", curve="P-521")
    certify("other")
    openssl("pkey -in self.key -aes128 -passout pass:word -out pkcs8.key")
    openssl("pkey -in self.key -aes128 -traditional -passout pass:word -out legacy.key")
    openssl("x509 -in self.pem -outform DER -out self.der")
    Path("utf16.pem").write_text(Path("self.pem").read_text(), encoding="utf-16")
    Path("cut.pem").write_text(Path("self.pem").read_text()[:200])
    shutil.copy(Path(__file__).parent.parent / "fixtures" / "certificate-v1.pem", "v1.pem")
    for certificate, key, cause in [
        ("p521.pem", "p521.key", "p521.key: keys on the curve P-521"),
        ("self.pem", "pkcs8.key", "pkcs8.key: encrypted"),
        ("self.pem", "legacy.key", "legacy.key: encrypted"),
        ("self.pem", "other.key", "their public keys differ"),
        ("self.pem", "self.pem", "no private key"),
        ("self.der", "self.key", "self.der: the file contains no certificate in PEM format"),
        ("utf16.pem", "self.key", "utf16.pem: the file contains no certificate in PEM format"),
        ("cut.pem", "self.key", "truncated"),
        ("v1.pem", "self.key", "v1.pem: X.509 version 1"),
    ]:
        command = server(tls(certificate, key), start=False).command()
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 1 and cause in done.stderr, done


def issue_for_nodes(ca="self", usage="serverAuth,clientAuth", days=30):
    Path("extensions").write_text(f"subjectAltName=IP:{HOST}\nextendedKeyUsage={usage}\n")
    openssl("req -nodes -newkey ed25519 -subj /CN=node -keyout node.key -out node.csr")
    openssl(f"x509 -req -in node.csr -CA {ca}.pem -CAkey {ca}.key -days {days} -extfile extensions -out node.pem")


@pytest.mark.heavy
def test_a_renewed_certificate_is_verified_as_peers_would(cluster):
    certify("other")
    issue_for_nodes()
    node, restarted, _ = cluster(settings=tls("node.pem", "node.key") | {"tls-port": 0, "tls-cluster": "yes"}).nodes
    for flaw, cause in [({"ca": "other"}, "not signed"), ({"days": -1}, "expired"), ({"usage": "serverAuth"}, "clientAuth")]:
        issue_for_nodes(**flaw)
        wait_for_problem(node, "certificate-unusable", "after a restart", cause)
        assert not status(node)["may_reboot"]
        with pytest.raises(ReplyError, match=cause):
            node.call("CONFIG", "SET", "tls-cert-file", node.settings["tls-cert-file"])
    assert "clientAuth" in subprocess.check_output([*node.command(), "--check"], text=True, timeout=60)
    restarted.stop()
    wait_for_problem(restarted.start(), "certificate-unusable", "new TLS connections fail")
    wait_for_problem(node, "certificate-unusable", restarted.address, "new TLS connections fail")
    issue_for_nodes(days=2)
    restarted.call("CONFIG", "SET", "tls-cert-file", node.settings["tls-cert-file"])
    wait_healthy(node)
    wait_for_problem(node, "certificate-expiring", restarted.address)


def test_an_expired_certificate_does_not_replace_that_of_the_client_port(server):
    node = server(tls())
    issue_for_nodes(days=-1)
    with pytest.raises(ReplyError, match="expired"):
        node.call("CONFIG", "SET", "tls-cert-file", Path("node.pem").resolve(), "tls-key-file", Path("node.key").resolve())
    assert admits(node, "self")


@pytest.mark.heavy
def test_a_certificate_without_the_name_of_its_node_is_reported(cluster):
    made = cluster(start=False)
    certify("neighbour", "-addext subjectAltName=DNS:localhost")
    certify("unrelated", "-addext subjectAltName=DNS:db.example")
    certify("own", f"-addext subjectAltName=IP:{HOST}")
    node, neighbour, third = made.nodes
    node.settings |= tls("own.pem", "own.key")
    for each in made.nodes:
        each.start()
    made.cli("create", "--nodes", f"{node.address},localhost:{neighbour.port},{third.address}")
    wait_until("no problem", lambda: not codes(third) - {"certificate-expiring"})

    def install(name):
        node.call("CONFIG", "SET", "tls-cert-file", Path(f"{name}.pem").resolve(), "tls-key-file", Path(f"{name}.key").resolve())

    install("unrelated")
    wait_for_problem(third, "certificate-name", node.address, f"does not name {HOST}")
    wait_healthy(third)
    install("neighbour")
    wait_for_problem(third, "certificate-unusable", node.address, f"is for localhost, not for {HOST}")


def test_migrate_uses_tls_if_the_cluster_does(server):
    certify("other")
    settings = {"tls-cluster": "yes", "cluster-secret": "s" * 32}
    source, target, foreign = server(tls() | settings), server(tls()), server(tls("other.pem", "other.key"))
    source.call("SET", "key", "value")
    with socket.create_server((HOST, 0)) as listener, source.client() as client:
        listener.settimeout(60)
        client.send(Client.encode(("MIGRATE", HOST, listener.getsockname()[1], "key", 0, 60_000, "AUTH", "hidden")))
        with listener.accept()[0] as peer:
            assert peer.recv(1) == b"\x16", "a TLS handshake begins with this byte"
        assert "must accept TLS" in str(client.read())
    with pytest.raises(ReplyError, match="must accept TLS"):
        source.call("MIGRATE", HOST, foreign.settings["tls-port"], "key", 0, 60_000)
    assert source.call("MIGRATE", HOST, target.settings["tls-port"], "key", 0, 60_000) == "OK"
    assert target.call("GET", "key") == b"value"
