"""A configured password takes effect or stops the start, and revoked access stays revoked."""

import subprocess

import pytest
from harness import ReplyError, free_port, kvorum_binary, wait_until

SECRET = {"cluster-secret": "known-to-every-node"}
SOURCES = ["flag", "toml", "conf", "file", "environment", "users", "aclfile"]


def configure(node, source, password):
    """Gives the default user a password, in one of the ways that a configuration can."""
    path, line = node.directory.with_suffix(f".{source}"), f"user default on >{password} ~* &* +@all"
    setting, text = {
        "flag": ("requirepass", password),
        "toml": ("config", f'requirepass = "{password}"'),
        "conf": ("config", f"bind 127.0.0.1\nrequirepass {password}"),
        "file": ("requirepass-file", password),
        "environment": (None, password),
        "users": ("users", line),
        "aclfile": ("aclfile", line),
    }[source]
    if source == "environment":
        node.prefix = ["env", f"KVORUM_PASSWORD={password}"]
        path.write_text("")
        node.settings["defaults"] = path
    elif source in ("flag", "users"):
        node.settings[setting] = text
    else:
        path.write_text(text + "\n")
        node.settings[setting] = path


def writable_config(node):
    if "config" not in node.settings:
        node.settings["config"] = node.directory.with_suffix(".toml")
        node.settings["config"].write_text("")


def restart(*nodes):
    """Crashes the nodes, and waits until each answers a client. `Server.start` cannot, because it has no password."""
    for node in nodes:
        node.kill()
    for node in nodes:
        node.launch()

    def answers(node):
        assert node.alive, node.log_tail()
        with node.client() as client:
            return not str(client.pipeline([("PING",)])[0]).startswith("LOADING")

    for node in nodes:
        wait_until("the node answers", lambda node=node: answers(node))


def refusal(node):
    """Returns the log of a start that must fail."""
    node.kill()
    node.launch()
    assert node.process.wait(60) == 1
    return node.log_tail()


def call(node, password, line, user="default"):
    with node.client() as client:
        client.call("AUTH", user, password)
        return client.call(*line.split())


def accepted(node, passwords, user="default"):
    """A user without a password accepts all of `passwords`."""
    with node.client() as client:
        replies = client.pipeline([("AUTH", user, password) for password in passwords.split()])
    return " ".join(password for password, reply in zip(passwords.split(), replies, strict=True) if reply == "OK")


def wait_accepted(nodes, expected, user="default"):
    for node in nodes:
        wait_until(f"{node.address} accepts only {expected!r}", lambda node=node: accepted(node, "a b c d", user) == expected)


def wait_applied(node):
    """Restarts a node, and waits until the cluster has the changes of its configuration."""
    record = node.directory / "kvorum-users-applied"
    wait_until("the first record", record.exists)
    before = record.stat().st_ino
    restart(node)
    wait_until("a new record", lambda: record.stat().st_ino != before)


def change(node, password, line):
    wait_until(line, lambda: call(node, password, line) is not None)


def create(made, password):
    restart(*made.nodes)
    made.cli("create", "--nodes", ",".join(made.addresses()), "--shards", 1, "--user", "default", "--password", password)
    return made.nodes


@pytest.mark.parametrize("source", SOURCES)
def test_the_newest_password_is_in_force(server, source):
    node = server(start=False)
    configure(node, source, "a")
    restart(node)
    assert accepted(node, "a b c") == "a"
    call(node, "a", "CONFIG SET requirepass b")
    restart(node)
    assert accepted(node, "a b c") == "b"
    for password in "ca":
        configure(node, source, password)
        restart(node)
        assert accepted(node, "a b c") == password


@pytest.mark.parametrize("source", SOURCES)
def test_saved_users_hide_no_later_change(server, source):
    node = server(start=False)
    configure(node, source, "a")
    writable_config(node)
    restart(node)
    call(node, "a", "ACL SETUSER app on >a +ping")
    call(node, "a", "CONFIG SET requirepass b")
    call(node, "b", "ACL SAVE" if source == "aclfile" else "CONFIG REWRITE")
    call(node, "b", "ACL SETUSER default resetpass >c")
    call(node, "c", "ACL DELUSER app")
    restart(node)
    assert (accepted(node, "a b c d"), accepted(node, "a", "app")) == ("c", "")
    configure(node, source, "d")
    restart(node)
    assert accepted(node, "a b c d") == "d"


def test_a_password_edited_beside_rewritten_users_takes_effect(server):
    node = server(start=False)
    configure(node, "toml", "first")
    restart(node)
    call(node, "first", "ACL SETUSER app on >a")
    call(node, "first", "CONFIG REWRITE")
    config = node.settings["config"]
    config.write_text(config.read_text().replace("first", "second"))
    for _ in range(2):
        restart(node)
        assert (accepted(node, "first second"), accepted(node, "a", "app")) == ("second", "a")


def test_commands_and_edits_of_the_file_both_count(server, tmp_path):
    users = tmp_path / "users.acl"
    users.write_text("user gone on >a +@all\nuser off on >a\nuser cut on >a +get +set ~*\nuser dropped on >a\n")
    node = server({"aclfile": users})
    for line in "DELUSER gone", "SETUSER off off", "SETUSER cut -set", "SETUSER new on >a":
        node.call("ACL", *line.split())
    users.write_text("user gone on >a +get\nuser off on >a +get\nuser cut on >b +get +set ~*\nuser added on >a\n")
    restart(node)
    logins = {user: accepted(node, "a b", user) for user in ("gone", "off", "cut", "dropped", "new", "added")}
    assert logins == {"gone": "", "off": "", "cut": "b", "dropped": "", "new": "a", "added": "a"}
    assert node.call("ACL", "DRYRUN", "cut", "SET", "k", "v") != "OK"


def test_a_saved_grant_can_be_revoked_by_command_or_in_the_file(server, tmp_path):
    users, text = tmp_path / "users.acl", "user app on >a +get ~*\n"
    users.write_text(text)
    node = server({"aclfile": users})
    for revoke in (lambda: node.call("ACL", "SETUSER", "app", "-set")), (lambda: users.write_text(text)):
        node.call("ACL", "SETUSER", "app", "+set")
        node.call("ACL", "SAVE")
        revoke()
        restart(node)
        assert node.call("ACL", "DRYRUN", "app", "SET", "k", "v") != "OK"


def test_rules_that_were_tried_at_run_time_can_be_configured(server, tmp_path):
    (users := tmp_path / "users.acl").write_text("user app on >a ~* +@all\n")
    node = server({"aclfile": users})
    for rule in ("-@dangerous", "-@write", "+@all"):
        node.call("ACL", "SETUSER", "app", rule)
    users.write_text("user app on >a ~* +@all -@dangerous\n")
    restart(node)
    assert node.call("ACL", "DRYRUN", "app", "FLUSHALL") != "OK"


def test_rules_that_were_revoked_after_the_edit_stay_revoked(server, tmp_path):
    (users := tmp_path / "users.acl").write_text("user app on >a ~* +get\n")
    node = server({"aclfile": users})
    users.write_text("user app on >a ~* +get +set\n")
    for rule in ("+set", "+del", "-@all"):
        node.call("ACL", "SETUSER", "app", rule)
    restart(node)
    assert node.call("ACL", "DRYRUN", "app", "SET", "k", "v") != "OK"


@pytest.mark.parametrize("is_image", [False, True])
def test_the_login_of_the_tools_is_not_the_password_of_the_server(server, is_image):
    node = server(start=False)
    configure(node, "environment", "a")
    if is_image:
        node.prefix.append("KVORUM_USER=monitoring")
    else:
        del node.settings["defaults"]
    restart(node)
    call(node, "any", "ACL SETUSER default resetpass >b")
    node.prefix[1] = "KVORUM_PASSWORD=c"
    restart(node)
    assert accepted(node, "a b c") == "b"


def test_a_node_that_disables_the_default_user_does_not_serve_an_open_cluster(cluster):
    node = cluster(nodes=1, replicas=1, settings=SECRET).nodes[0]
    node.call("ACL", "SETUSER", "admin", "on", ">a", "+@all")
    wait_until("the record", (record := node.directory / "kvorum-users-applied").exists)
    node.kill()
    # An upgraded node has no record of its previous configuration.
    record.unlink()
    node.settings["users"] = "user default off\nuser admin on >a +@all"
    assert "the cluster admits anyone" in refusal(node)


def test_a_password_that_was_revoked_after_the_edit_stays_revoked(server):
    node = server(start=False)
    configure(node, "file", "a")
    restart(node)
    configure(node, "file", "b")
    call(node, "a", "CONFIG SET requirepass b")
    call(node, "b", "CONFIG SET requirepass c")
    restart(node)
    assert accepted(node, "a b c") == "c"


def test_a_revoked_password_cannot_leave_the_one_that_it_replaces_valid(server):
    node = server(start=False)
    configure(node, "file", "a")
    restart(node)
    call(node, "a", "CONFIG SET requirepass b")
    call(node, "b", "CONFIG SET requirepass a")
    configure(node, "file", "b")
    assert "a password that was revoked" in refusal(node)
    configure(node, "file", "c")
    restart(node)
    assert accepted(node, "a b c") == "c"


@pytest.mark.heavy
def test_a_node_whose_new_password_was_revoked_does_not_serve_with_the_old_one(cluster):
    first, second, _ = nodes = cluster(settings=SECRET).nodes
    configure(first, "file", "a")
    wait_applied(first)
    wait_accepted(nodes, "a")
    change(second, "a", "CONFIG SET requirepass b")
    change(second, "b", "CONFIG SET requirepass a")
    configure(first, "file", "b")
    assert "a password that was revoked" in refusal(first)
    configure(first, "file", "c")
    restart(first)
    wait_accepted(nodes, "c")


def test_only_the_configured_password_goes_with_its_setting(server):
    node = server({"requirepass": "a"}, start=False)
    restart(node)
    call(node, "a", "ACL SETUSER default nopass")
    restart(node)
    assert accepted(node, "a b") == "a"
    del node.settings["requirepass"]
    restart(node)
    assert node.call("PING") == "PONG"

    node.settings["requirepass"] = "a"
    restart(node)
    call(node, "a", "CONFIG SET requirepass b")
    del node.settings["requirepass"]
    restart(node)
    assert accepted(node, "a b") == "b"


def test_loading_a_file_without_the_default_user_keeps_its_password(server, tmp_path):
    (users := tmp_path / "users.acl").write_text("user app on >a\n")
    node = server({"aclfile": users})
    node.call("CONFIG", "SET", "requirepass", "b")
    restart(node)
    call(node, "b", "ACL LOAD")
    assert accepted(node, "a b") == "b"


def test_requirepass_protects_a_default_user_without_a_password(server):
    node = server({"requirepass": "a", "users": "user default on nopass ~* +@all"}, start=False)
    restart(node)
    assert accepted(node, "a b") == "a"


@pytest.mark.parametrize("rules", ["on >b +@all", "off"])
def test_a_password_that_would_have_no_effect_stops_the_start(server, rules):
    node = server({"requirepass": "a", "users": f"user default {rules}"}, start=False)
    assert "remove requirepass, or correct the line" in refusal(node)
    assert subprocess.run([*node.command(), "--check"], capture_output=True, timeout=60, check=False).returncode == 1


def test_a_password_file_is_not_ignored(server):
    node = server(start=False)
    configure(node, "toml", "a")
    configure(node, "file", "b")
    assert "differs from the password in 'requirepass-file'" in refusal(node)


def test_damaged_users_stop_the_start_and_deleting_them_resets_access(server):
    node = server()
    node.call("SET", "key", "value")
    node.call("ACL", "SETUSER", "default", "off", "-@all")
    stored = node.directory / "kvorum-users"
    stored.write_bytes(stored.read_bytes()[:20])
    assert "delete it to use only the configured users" in refusal(node)
    stored.unlink()
    assert node.start().call("GET", "key") == b"value"


def test_a_change_that_cannot_be_stored_is_refused(server):
    node = server()
    (stored := node.directory / "kvorum-users").unlink()
    stored.mkdir()
    with pytest.raises(ReplyError, match="cannot store the users"):
        node.call("ACL", "SETUSER", "app", "on")
    assert node.call("ACL", "USERS") == [b"default"]


@pytest.mark.parametrize("source", SOURCES)
def test_a_node_with_a_password_needs_a_cluster_secret(server, source):
    node = server({"cluster-enabled": "yes", "cluster-port": free_port()}, start=False)
    configure(node, source, "a")
    assert "needs cluster-secret or tls-cluster" in refusal(node)
    assert subprocess.run([*node.command(), "--check"], capture_output=True, timeout=60, check=False).returncode == 1


def test_a_node_with_a_stored_password_needs_its_secret(cluster):
    node = cluster(nodes=1, replicas=1, settings=SECRET).nodes[0]
    node.call("CONFIG", "SET", "requirepass", "a")
    del node.settings["cluster-secret"]
    assert "needs cluster-secret or tls-cluster" in refusal(node)


def test_a_cluster_without_a_secret_accepts_no_password(cluster):
    node = cluster(nodes=1, replicas=1).nodes[0]
    node.call("ACL", "SETUSER", "admin", "on", ">a", "+@all")
    for line in "CONFIG SET requirepass a", "ACL SETUSER default >a", "ACL SETUSER default off", "ACL SETUSER default resetkeys":
        with pytest.raises(ReplyError, match="needs cluster-secret or tls-cluster"):
            node.call(*line.split())
    assert node.call("CONFIG", "GET", "requirepass")[1] == b""
    assert node.call("SET", "key", "value") == "OK"


@pytest.mark.heavy
@pytest.mark.parametrize("source", ["file", "aclfile"])
def test_a_cluster_follows_changed_configurations_only(cluster, source):
    first, second, third = nodes = cluster(settings=SECRET).nodes
    first.call("ACL", "SETUSER", "app", "on", ">d")
    for node in nodes:
        configure(node, source, "a")
        wait_applied(node)
        wait_accepted(nodes, "a")

    for node in nodes:
        configure(node, source, "b")
    wait_applied(first)
    wait_accepted(nodes, "b")
    change(second, "b", "CONFIG SET requirepass c")
    for node in (third, first):
        wait_applied(node)
        wait_accepted(nodes, "c")

    configure(first, source, "a")
    wait_applied(first)
    wait_accepted(nodes, "a")
    wait_accepted(nodes, "d", "app")


@pytest.mark.heavy
def test_a_new_password_needs_no_majority_and_a_missing_one_opens_nothing(cluster):
    first, second, third = nodes = cluster(settings=SECRET).nodes
    first.call("ACL", "SETUSER", "app", "on")
    for node in nodes:
        wait_until("the record", (node.directory / "kvorum-users-applied").exists)
        node.kill()
    first.settings["requirepass"] = "a"
    restart(first)
    assert accepted(first, "a b") == "a"
    restart(second, third)
    wait_accepted(nodes, "a")

    del first.settings["requirepass"]
    first.settings["users"] = "user other on >b"
    wait_applied(first)
    wait_accepted(nodes, "b", "other")
    wait_accepted(nodes, "a")


@pytest.mark.heavy
@pytest.mark.parametrize("level", [8, 9])
def test_a_joining_node_gets_the_password_of_its_cluster(server, level):
    port = free_port()
    common = {**SECRET, "cluster-enabled": "yes", "cluster-peers": f"127.0.0.1:{port}", "max-feature-level": level}
    first = server({**common, "cluster-port": port, "cluster-initial-replicas": 1, "requirepass": "a"}, start=False)
    restart(first)
    change(first, "a", "SET key value")
    restart(joining := server({**common, "cluster-port": free_port()}, start=False))

    def asks_for_the_password():
        with joining.client() as client:
            reply = client.pipeline([("GET", "key")])[0]
        assert isinstance(reply, ReplyError)
        return str(reply).startswith("NOAUTH")

    wait_until("it asks for the password", asks_for_the_password)
    assert wait_until("it serves", lambda: call(joining, "a", "GET key")) == b"value"


@pytest.mark.heavy
def test_an_empty_node_neither_restores_an_old_password_nor_ignores_an_unknown_one(server):
    port = free_port()
    common = {**SECRET, "cluster-enabled": "yes", "cluster-peers": f"127.0.0.1:{port}", "requirepass": "a"}
    first = server({**common, "cluster-port": port, "cluster-initial-replicas": 1}, start=False)
    restart(first)
    change(first, "a", "SET key value")
    change(first, "a", "CONFIG SET requirepass b")
    outdated = server({**common, "cluster-port": free_port()}, start=False)
    restart(outdated)
    wait_until("it has compared its configuration", (outdated.directory / "kvorum-users-applied").exists)
    wait_accepted([first, outdated], "b")

    other = server({**common, "cluster-port": free_port(), "requirepass": "c"}, start=False)
    for _ in range(2):
        assert "that the cluster does not have" in refusal(other)
    other.settings["requirepass"] = "b"
    restart(other)
    wait_until("it has compared its configuration", (other.directory / "kvorum-users-applied").exists)
    wait_accepted([first, outdated, other], "b")


@pytest.mark.heavy
def test_the_users_are_shared_when_the_level_rises(cluster):
    nodes = create(cluster(settings={**SECRET, "requirepass": "a", "max-feature-level": 8}, start=False), "a")
    assert not any((node.directory / "cluster-users").exists() for node in nodes)
    for node in nodes:
        del node.settings["max-feature-level"]
        node.settings["requirepass"] = "b"
        restart(node)
        assert accepted(node, "a b") == "b"
    wait_until("each node has the list", lambda: all((node.directory / "cluster-users").exists() for node in nodes))
    wait_accepted(nodes, "b")


@pytest.mark.heavy
def test_a_converted_server_keeps_its_revocations(server):
    node = server({**SECRET, "cluster-port": free_port(), "requirepass": "a", "users": "user gone on >a"}, start=False)
    restart(node)
    call(node, "a", "ACL DELUSER gone")
    call(node, "a", "CONFIG SET requirepass b")
    command = [kvorum_binary(), "cluster", "create", "--nodes", node.address, "--replicas", "1", "--password", "b"]
    subprocess.run(command, check=True, capture_output=True, timeout=120)
    restart(node)
    change(node, "b", "SET key value")
    assert (accepted(node, "a b"), accepted(node, "a", "gone")) == ("b", "")
    node.settings["requirepass"] = "c"
    wait_applied(node)
    assert accepted(node, "a b c") == "c"
