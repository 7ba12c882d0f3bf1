"""Under `ulimit -v`, a large write that may not fit is refused instead of ending the process."""

import pytest
from harness import ReplyError

LIMITED = ["prlimit", f"--as={1536 << 20}"]
FEW_THREADS = {"io-threads": 2}
REFUSAL = r"OOM .*ulimit -v"


@pytest.mark.heavy
def test_a_document_stops_growing_in_time(server):
    node, length = server(FEW_THREADS, prefix=LIMITED), 0
    node.call("JSON.SET", "document", "$", '""')
    with pytest.raises(ReplyError, match=REFUSAL):
        while True:
            length = node.call("JSON.STRAPPEND", "document", '"' + "x" * 20_000_000 + '"')
    assert node.call("SET", "small", 1) == "OK"
    node.kill()
    assert node.start().call("JSON.STRLEN", "document") == length > 0


def test_a_large_offset_is_refused(server):
    node = server(FEW_THREADS, prefix=LIMITED)
    with pytest.raises(ReplyError, match=REFUSAL):
        for number in range(4):
            node.call("SETRANGE", number, 536_000_000, "x")
    assert node.call("SET", "small", 1) == "OK"


def test_copies_and_appends_are_refused(server):
    node = server(FEW_THREADS, prefix=LIMITED)
    node.call("SETRANGE", "large", 100_000_000, "x")
    with pytest.raises(ReplyError, match=REFUSAL):
        for number in range(20):
            node.call("COPY", "large", number)
            node.call("APPEND", number, "y")
    assert node.call("BITFIELD", "small", "SET", "u32", 0, 4_000_000_000, "GET", "u8", 4_000_000_000) == [0, 0]
