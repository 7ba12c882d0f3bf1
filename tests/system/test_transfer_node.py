"""How `kvorum import` and `kvorum export` choose their server."""

import pytest
from backups import kvorum
from harness import HOST


@pytest.mark.parametrize("way", ["variable", "node", "port", "host-and-port"])
def test_flags_win_over_the_variable(server, tmp_path, way):
    chosen, other, file = server(), server(), tmp_path / "dump.rdb"
    flags = {
        "variable": [],
        "node": ["--node", chosen.address],
        "port": ["--port", chosen.port],
        "host-and-port": ["--host", HOST, "--port", chosen.port],
    }[way]
    environment = {"KVORUM_NODE": other.address if flags else chosen.address}
    # A binary that ignores the variable would connect to the default port.
    for command in ("export", "import"):
        assert "KVORUM_NODE" in kvorum(command, "--help")
    chosen.call("SET", "key", "chosen")
    other.call("SET", "key", "other")

    kvorum("export", file, *flags, environment=environment)
    chosen.call("FLUSHALL")
    kvorum("import", file, "--replace", *flags, environment=environment)

    assert chosen.call("GET", "key") == b"chosen"
    assert other.call("GET", "key") == b"other"
