"""Every build replays the logs of earlier releases as those releases executed them. `corpus.py` wrote them."""

import pytest
from corpus import FIXTURES, VARIANTS, replay

RELEASED_LEVELS = (4,)


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.parametrize("level", RELEASED_LEVELS)
def test_replay_gives_the_released_state(tmp_path, level, variant):
    found, expected = replay(FIXTURES / f"corpus-level{level}-{variant}.tar.xz", tmp_path)
    for position, (ours, theirs) in enumerate(zip(found["trace"], expected["trace"], strict=False)):
        assert ours == theirs, f"result {position} differs: a change of a command needs a new feature level"
    assert len(found["trace"]) == len(expected["trace"])
    assert found["digest"] == expected["digest"]
