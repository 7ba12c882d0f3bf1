"""Every build replays the logs and restores the backups of earlier releases. `corpus.py` wrote them."""

import pytest
from backups import kvorum
from corpus import (
    ACCOUNTS,
    KEY_FILE,
    SCRIPTS_LEVEL,
    SETTINGS,
    VARIANTS,
    YEAR_9999_MS,
    fixture,
    open_server,
    replay,
    search_state,
    state,
    unpack,
)
from corpus_search import NODE_SETTINGS, TAG_PREFIXES, slots
from harness import ENGINES

# The variants that each released level has.
CORPORA = {
    1: ENGINES,
    2: ENGINES,
    3: ENGINES,
    4: (*ENGINES, "mixed"),
    5: (*ENGINES, "mixed", "shards"),
    6: VARIANTS,
    7: VARIANTS,
    8: VARIANTS,
}
ARCHIVED_LEVELS = [level for level, variants in CORPORA.items() if "shards" in variants]
SEARCH_LEVELS = [level for level, variants in CORPORA.items() if "search" in variants]


def assert_same_state(found, expected):
    for position, (ours, theirs) in enumerate(zip(found["trace"], expected["trace"], strict=False)):
        assert ours == theirs, f"result {position} differs: a change of a command needs a new feature level"
    assert len(found["trace"]) == len(expected["trace"]), "the number of results differs"
    assert found["digest"] == expected["digest"], "the digest differs"
    assert found.get("answers") == expected.get("answers"), "a reply differs"


@pytest.mark.parametrize(("level", "variant"), [(level, variant) for level in CORPORA for variant in CORPORA[level]])
def test_replay_gives_the_released_state(tmp_path, level, variant):
    expected = unpack(fixture(level, variant), tmp_path)
    assert_same_state(replay(tmp_path, variant), expected)


def test_the_first_users_and_functions_are_kept(tmp_path):
    unpack(fixture(SCRIPTS_LEVEL, "hash"), tmp_path)
    with open_server(tmp_path / "data", "hash") as server:
        assert server.call("FCALL", "call", 0, "ECHO", "library") == b"library"
        assert server.call("AUTH", "reader", "secret") == "OK"


@pytest.mark.parametrize(("mark", "target_engine"), [("log", "btree"), ("image", "lsm"), ("unsettled", "hash")])
@pytest.mark.parametrize("level", ARCHIVED_LEVELS)
def test_restore_gives_the_released_state(tmp_path, server, level, mark, target_engine):
    expected, target = unpack(fixture(level, "shards"), tmp_path), server(SETTINGS, target_engine)
    kvorum("restore", (tmp_path / "archive").as_uri(), "--mark", mark, "--restore-users", "--node", target.address, "--work-dir", tmp_path)
    assert_same_state(state(target), expected["marks"][mark])
    assert target.call("FCALL", "call", 0, "ECHO", "library") == b"library"
    if mark == "log":
        assert target.call("AUTH", "reader", "secret") == "OK"
    else:
        assert target.call("PEXPIRETIME", ACCOUNTS[0]) == YEAR_9999_MS


@pytest.mark.parametrize("level", ARCHIVED_LEVELS)
def test_a_released_archive_verifies(tmp_path, level):
    unpack(fixture(level, "shards"), tmp_path)
    assert "images match" in kvorum("backup", "verify", (tmp_path / "archive").as_uri(), "--replay", "--work-dir", tmp_path)


@pytest.mark.parametrize(("mark", "target_engine"), [("log", "btree"), ("image", "hash")])
@pytest.mark.parametrize("level", SEARCH_LEVELS)
def test_an_encrypted_archive_restores_only_with_its_key(tmp_path, server, level, mark, target_engine):
    expected = unpack(fixture(level, "search"), tmp_path)
    target = server(SETTINGS | {"shards": 3, "hash-tag-prefixes": TAG_PREFIXES}, target_engine)
    archive, key = ((tmp_path / "archive").as_uri(), "--work-dir", tmp_path), ("--encryption-key-file", tmp_path / KEY_FILE)
    restore = ("restore", *archive, "--mark", mark, "--node", target.address)
    assert "is encrypted" in kvorum(*restore, code=1)
    kvorum(*restore, *key)
    assert_same_state(search_state(target), expected["marks"][mark])
    assert "images match" in kvorum("backup", "verify", *archive, "--replay", *key)


@pytest.mark.parametrize("level", SEARCH_LEVELS)
def test_a_released_directory_needs_its_prefix_rules(tmp_path, level):
    unpack(fixture(level, "search"), tmp_path)
    node = open_server(tmp_path / "data", "search")
    del node.settings["hash-tag-prefixes"]
    with pytest.raises(RuntimeError) as refusal, node:
        pass
    assert f'were stored with "{TAG_PREFIXES}"' in str(refusal.value)


@pytest.mark.parametrize("level", SEARCH_LEVELS)
def test_prefix_rules_give_the_released_slots(tmp_path, cluster, level):
    node = cluster(nodes=1, replicas=1, settings=NODE_SETTINGS).nodes[0]
    assert slots(node) == unpack(fixture(level, "search"), tmp_path)["slots"]


def test_a_replay_that_differs_is_noticed(tmp_path):
    expected = unpack(fixture(4, "hash"), tmp_path)
    with open_server(tmp_path / "data", "hash") as server:
        found = state(server)
        server.call("SET", "not in the corpus", 1)
        with_another_key = state(server)
    assert_same_state(found, expected)

    *earlier, last = expected["trace"]
    with pytest.raises(AssertionError, match=f"result {len(earlier)} differs"):
        assert_same_state(found, {**expected, "trace": [*earlier, f"{last} altered"]})
    for trace in (earlier, [*earlier, last, last]):
        with pytest.raises(AssertionError, match="the number of results differs"):
            assert_same_state(found, {**expected, "trace": trace})
    with pytest.raises(AssertionError, match="the digest differs"):
        assert_same_state(with_another_key, expected)
