"""A panic in the command of a blocked client costs only that command."""

import contextlib

import pytest
from harness import Client, Disconnected, info, wait_until

PUSH = ("LPUSH", "q", 1)


@pytest.mark.parametrize("commands", [[PUSH], [("MULTI",), PUSH, ("SET", "x", 1), ("EXEC",)]], ids=["alone", "transaction"])
@pytest.mark.usefixtures("debug_build")
def test_the_write_that_woke_it_is_kept(server, commands):
    node = server({"enable-debug-command": "yes", "appendonly": "yes", "appendfsync": "always"})
    with node.client() as client, node.client() as waiter:
        client.call("DEBUG", "PLANT", "PANIC-HALF-WAY", "bad")
        waiter.send(Client.encode(("BLPOP", "bad", "q", 0)))
        wait_until("it is blocked", lambda: info(client)["blocked_clients"] == "1")
        with contextlib.suppress(Disconnected):
            client.pipeline(commands)
    assert node.process.wait(60) == 1
    for _ in range(2):
        node.kill()
        node.start()
        assert node.call("LRANGE", "q", 0, -1) == [b"1"]
        assert node.call("MGET", "x", "half") == [b"1" if len(commands) > 1 else None, None]
