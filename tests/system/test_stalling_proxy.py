"""The proxy of the fault rounds treats the bytes of a stalled connection as TCP does."""

import socket
import struct
from contextlib import ExitStack, closing
from types import SimpleNamespace

import pytest
from harness import HOST, wait_until
from network import HEADER_BYTES, LENGTH_BYTES, Network

# An empty frame, and one with no proof, a cluster and the node number 0.
GREETING = bytes(LENGTH_BYTES + HEADER_BYTES + 1 + 16 + 8)


@pytest.mark.parametrize(
    ("resets", "despite_reset", "delivered"), [(False, False, b"one two"), (True, False, b""), (True, True, b"one two")]
)
def test_held_bytes_arrive_after_those_of_a_new_connection(resets, despite_reset, delivered):
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server((HOST, 0)))
        nodes = [SimpleNamespace(settings={"cluster-port": listener.getsockname()[1]}) for _ in range(2)]
        network = stack.enter_context(closing(Network(nodes)))
        network.names[0] = 0

        def connect():
            sender = stack.enter_context(socket.create_connection((HOST, network.port(1))))
            sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sender.sendall(GREETING)
            receiver = stack.enter_context(listener.accept()[0])
            assert receiver.recv(len(GREETING), socket.MSG_WAITALL) == GREETING
            return sender, receiver

        sender, receiver = connect()
        network.stall(network.links(nodes[0]), despite_reset)
        sender.sendall(b"one")
        wait_until("the proxy holds bytes", lambda: network.held_back)
        sender.sendall(b" two")
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
        sender.close()

        network.resume()
        connect()
        with pytest.raises(BlockingIOError):
            receiver.recv(1, socket.MSG_DONTWAIT)
        network.heal()
        assert receiver.recv(100, socket.MSG_WAITALL) == delivered
