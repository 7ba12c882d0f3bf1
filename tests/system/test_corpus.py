"""Every build replays the logs of earlier releases as those releases executed them. `corpus.py` wrote them."""

import json
import shutil

import pytest
from corpus import FIXTURES, VARIANTS, open_server, replay, state

RELEASED_LEVELS = (4,)


def assert_same_state(found, expected):
    for position, (ours, theirs) in enumerate(zip(found["trace"], expected["trace"], strict=False)):
        assert ours == theirs, f"result {position} differs: a change of a command needs a new feature level"
    assert len(found["trace"]) == len(expected["trace"]), "the number of results differs"
    assert found["digest"] == expected["digest"], "the digest differs"


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("level", RELEASED_LEVELS)
def test_replay_gives_the_released_state(tmp_path, level, variant):
    assert_same_state(*replay(FIXTURES / f"corpus-level{level}-{variant}.tar.xz", tmp_path))


def test_a_replay_that_differs_is_noticed(tmp_path):
    shutil.unpack_archive(FIXTURES / f"corpus-level{RELEASED_LEVELS[0]}-hash.tar.xz", tmp_path)
    expected = json.loads((tmp_path / "expected.json").read_text())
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
