"""A server tells its operator when a test hook changes its behaviour."""

import pytest
from clusters import status, wait_healthy
from harness import Client, ReplyError, debug_binary, info, kvorum_binary, wait_until

DEBUG = {"enable-debug-command": "yes"}


def planted(node):
    with Client(node.port) as client:
        return info(client, "server")["planted_bugs"]


def test_the_release_build_plants_no_bug(server):
    if kvorum_binary() == str(debug_binary()):
        pytest.skip("KVORUM_BIN names the debug build")
    node = server(DEBUG)
    for bug in (["TAKE-EARLY"], ["READ-WITHOUT-LEASE"], ["PANIC", "key"]):
        with pytest.raises(ReplyError, match="debug assertions"):
            node.call("DEBUG", "PLANT", *bug)
    assert (planted(node), node.call("SET", "key", 1)) == ("", "OK")


@pytest.mark.usefixtures("debug_build")
def test_info_lists_planted_bugs_until_a_restart(server):
    node = server(DEBUG)
    for wrong in (["NO-SUCH-BUG"], ["PANIC"]):
        with pytest.raises(ReplyError, match="syntax"):
            node.call("DEBUG", "PLANT", *wrong)
    assert planted(node) == ""

    node.call("DEBUG", "PLANT", "take-early")
    node.call("DEBUG", "PLANT", "PANIC", "key")
    assert planted(node) == "PANIC,TAKE-EARLY"

    node.kill()
    node.start()
    assert planted(node) == ""


@pytest.mark.usefixtures("debug_build")
def test_status_names_the_planted_bugs_of_another_node(cluster):
    asked, faulty, _ = cluster(settings=DEBUG).nodes
    wait_healthy(asked)
    assert "DEBUG PLANT" not in str(status(asked))

    faulty.call("DEBUG", "PLANT", "UNSYNCED-PREPARE")
    note = f"{faulty.port} has bugs from DEBUG PLANT (UNSYNCED-PREPARE)"
    wait_until("the status names the bug", lambda: note in str(status(asked)))


def test_a_held_feature_level_is_logged(server):
    assert "max-feature-level" not in server().log_path.read_text()
    assert "max-feature-level holds this server at level 8" in server({"max-feature-level": 8}).log_path.read_text()
