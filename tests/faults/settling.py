"""Narrows the unknown outcomes of a history to the times that the guarantees allow."""


def fence(operation, at_ns):
    """The operation has taken effect by then, or never will."""
    operation.update(returned_ns=at_ns, outcome={"fenced": operation["outcome"]["unknown"]})


def settle_by_reads(operations, unknown):
    """After `ERR outcome unknown`, the first answer about the key settles the write, whichever node gives it."""
    answered = {}
    for operation in operations:
        if "replied" in operation["outcome"]:
            answered.setdefault(operation["key"], []).append(operation)
    for write in unknown:
        later = [it["returned_ns"] for it in answered.get(write["key"], ()) if it["invoked_ns"] > write["returned_ns"]]
        if later:
            fence(write, min(later))


def settle_timeouts(operations, node, since_ns, until_ns):
    """A node that could send nothing in this time must not make up for it after its clients have left."""
    timed_out = [it for it in operations if it["node"] == node.address and it["outcome"].get("unknown") == "timed out"]
    timed_out = [it for it in timed_out if since_ns < it["invoked_ns"] and it["returned_ns"] < until_ns]
    assert timed_out, "no client of the isolated node has timed out"
    for operation in timed_out:
        fence(operation, until_ns)
