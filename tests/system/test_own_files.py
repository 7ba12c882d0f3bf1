"""A server's own files in `dir` neither stop its start nor are overlooked."""

import pytest
from backups import kvorum


@pytest.mark.parametrize("rule", ["+cluster", "-cluster"])
def test_a_server_restarts_after_an_export_into_its_directory(server, rule):
    node = server()
    node.call("ACL", "SETUSER", "default", rule)
    node.call("SET", "key", "exported")
    kvorum("export", node.directory / "dump.rdb", "--node", node.address)
    node.call("SET", "key", "newer")
    node.stop()
    assert node.start().call("GET", "key") == b"newer"


def test_an_own_export_is_loaded_on_request(server):
    node = server()
    node.call("SET", "key", "good")
    kvorum("export", node.directory / "dump.rdb", "--node", node.address)
    node.call("SET", "key", "bad")
    node.stop()
    node.settings["changed-redis-files"] = "load"
    assert node.start().call("GET", "key") == b"good"


def test_the_export_of_another_server_is_loaded_only_on_request(server):
    node, other = server(), server()
    node.call("SET", "key", "own")
    other.call("SET", "key", "other")
    kvorum("export", node.directory / "dump.rdb", "--node", other.address)
    node.stop()
    with pytest.raises(RuntimeError, match="new or has changed"):
        node.start()
    node.settings["changed-redis-files"] = "load"
    assert node.start().call("GET", "key") == b"other"


def test_flags_do_not_start_empty_beside_the_data_of_a_redis_conf(server, tmp_path):
    (config := tmp_path / "redis.conf").write_text("bind 127.0.0.1\ndbfilename app.rdb\n")
    node = server({"config": config})
    node.call("SET", "key", "kept")
    node.stop()
    with pytest.raises(RuntimeError, match="another dbfilename"):
        server(directory=node.directory)
    assert server({"dbfilename": "app.rdb"}, directory=node.directory).call("GET", "key") == b"kept"
