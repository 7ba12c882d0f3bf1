"""The bus between the nodes of a cluster, through proxies that can cut, stall, delay and reset it."""

import math
import random
import select
import socket
import struct
import threading
import time

from conditions import DelayLine, Uplink
from harness import HOST, Cluster, info

# What a stream waits before it sends again what was lost (RFC 6298's minimum, as Linux has it).
RETRANSMIT_S = 0.2
# How long after its held bytes the end of a stalled connection arrives, so that the receiver has time to act on them.
LINGER_S = 0.5
# Of a frame on the bus (`src/bus/frame.rs`): its header, and the length field, which does not count itself.
HEADER_BYTES, LENGTH_BYTES = 20, 4
PROOF_BYTES = 32
# Under conditions: with its default size, the proxy's buffer would take seconds of a slow link's data off the sender.
RECEIVE_BUFFER_BYTES = 128 << 10


def bus_number(name: str) -> int:
    """The number by which the bus and raft know the node with this id."""
    return int(name[:16], 16)


def dialler(sent: bytes):
    """The id of the node that dials, once it has introduced itself (`src/bus/greeting.rs`): in its second frame, behind
    its proofs and its cluster."""
    if len(sent) < LENGTH_BYTES:
        return None
    proofs_at = LENGTH_BYTES + struct.unpack_from("<I", sent)[0] + HEADER_BYTES
    if len(sent) <= proofs_at:
        return None
    node_at = proofs_at + 1 + PROOF_BYTES * sent[proofs_at] + 16
    return struct.unpack_from("<Q", sent, node_at)[0] if len(sent) >= node_at + 8 else None


class Network:
    """The bus between the nodes: a proxy before each, which knows who dials.

    If the nodes have conditions (`Server.impose`), it applies their round trips and bandwidths, which `heal` leaves in force.
    There is no delay between nodes with the same `zone`.
    """

    def __init__(self, nodes, latency_s=0.0):
        self.nodes = list(nodes)
        self.latency_s = latency_s  # in each direction, at all times
        self.names = {}  # node id of the bus -> index
        self.blocked = set()  # ordered pairs of indexes
        self.refused = set()  # (who dials, who is dialled)
        self.diallers = {}  # connection -> such a pair
        self.held_back = False  # whether a cut has ever kept anything from arriving
        self.stalled = {}  # (connection, whether from its dialler) -> when its bytes flow again
        self.despite_reset = False
        self.delay_s = 0.0
        self.loss = 0.0
        self.connections = set()
        self.lock = threading.Lock()
        # Held streams sleep on this. Hundreds of polling threads would take a core from the nodes, and prolong a stall.
        self.changed = threading.Condition()
        self.closed = False
        self.listeners = []
        self.uplinks = [Uplink(node.conditions) for node in self.nodes if getattr(node, "conditions", None)]
        assert len(self.uplinks) in (0, len(self.nodes)), "only some nodes have conditions"
        for index, node in enumerate(nodes):
            listener = socket.create_server((HOST, 0))
            self.listeners.append(listener)
            # Otherwise the node tells the others its own port, and they dial past the proxy.
            node.settings["cluster-announce-bus-port"] = self.port(index)
            threading.Thread(target=self._accept, args=(index, listener, node), daemon=True).start()

    def port(self, index: int) -> int:
        """Where a node's bus is to be dialled."""
        return self.listeners[index].getsockname()[1]

    def introduce(self, node) -> list:
        """Learns the id of a running node. Returns its id, host, port and bus port, as CLUSTER CREATE takes them."""
        described, index = node.call("CLUSTER", "DESCRIBE"), self.nodes.index(node)
        name = dict(zip(described[::2], described[1::2]))[b"id"].decode()
        self.names[bus_number(name)] = index
        return [name, HOST, node.port, self.port(index)]

    def _accept(self, index, listener, node):
        while True:
            try:
                inside, _ = listener.accept()
            except OSError:
                return
            threading.Thread(target=self._connect, args=(index, node, inside), daemon=True).start()

    def _connect(self, index, node, inside):
        if self.uplinks:
            # TCP's handshake.
            time.sleep(node.conditions.round_trip_ms / 1000)
        try:
            outside = socket.create_connection((HOST, int(node.settings["cluster-port"])), timeout=2)
            outside.settimeout(None)
        except OSError:
            inside.close()
            return
        for end in (inside, outside):
            end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.uplinks:
                end.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        pair = (inside, outside)
        with self.lock:
            self.connections.add(pair)
        who = [None]
        threading.Thread(target=self._copy, args=(inside, outside, who, index, True, pair), daemon=True).start()
        self._copy(outside, inside, who, index, False, pair)

    def _copy(self, source, sink, who, index, forward, pair):
        first, line = b"", DelayLine(sink.sendall) if self.uplinks else None
        try:
            while data := source.recv(1 << 16):
                # Both sides speak before it is known who dials; nothing but the greeting passes a cut so.
                if forward and who[0] is None:
                    first += data
                    who[0] = self.index_of_dialler(first)
                    if who[0] is not None:
                        self.diallers[pair] = (who[0], index)
                if (who[0], index) in self.refused:
                    self.held_back = True
                    break
                direction = (who[0], index) if forward else (index, who[0])
                if delay_s := self.latency_s + self.delay_s:
                    time.sleep(delay_s)
                wait_s = RETRANSMIT_S
                while random.random() < self.loss:
                    time.sleep(wait_s)
                    wait_s *= 2
                if self.stalled and not self._hold(pair, forward):
                    break
                if direction in self.blocked:
                    self.held_back = True
                    with self.changed:
                        while direction in self.blocked and not self.closed:
                            self.changed.wait()
                if line:
                    line.send(data, self._arrival(direction, len(data)))
                else:
                    sink.sendall(data)
        except OSError:
            pass
        if line:
            line.close()
        self._outlast_stall(pair, (True, False), LINGER_S)
        with self.lock:
            self.connections.discard(pair)
            self.diallers.pop(pair, None)
        for end in pair:
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            end.close()

    def index_of_dialler(self, sent: bytes):
        """None until the first bytes of a connection tell, and -1 if it is no known node."""
        node = dialler(sent)
        return None if node is None else self.names.get(node, -1)

    def _arrival(self, direction, size) -> float:
        """Waits for the sender's bandwidth. Returns when the bytes arrive."""
        known = [index for index in direction if index not in (None, -1)]
        left_at = self.uplinks[direction[0]].transmit(size) if direction[0] in known else time.monotonic()
        zones = [self.nodes[index].settings.get("zone") for index in known]
        if len(zones) == 2 and zones[0] and zones[0] == zones[1]:
            return left_at
        return left_at + max(self.nodes[index].conditions.round_trip_ms for index in known) / 2000

    def _stall_left_s(self, pair, ways) -> float:
        return max(self.stalled.get((pair, way), -math.inf) for way in ways) - time.monotonic()

    def _outlast_stall(self, pair, ways, longer_s=0.0):
        with self.changed:
            while (left_s := self._stall_left_s(pair, ways) + longer_s) > 0:
                self.changed.wait(None if math.isinf(left_s) else left_s)

    def _hold(self, pair, forward) -> bool:
        """Waits for the end of a stall. Returns whether the held bytes are delivered."""
        if self._stall_left_s(pair, [forward]) <= 0:
            return True
        self.held_back = True
        sender = select.poll()
        # A reset raises POLLHUP. An orderly close does so only once bytes reach the closed socket, which then resets.
        sender.register(pair[not forward], select.POLLHUP)
        self._outlast_stall(pair, [forward])
        return self.despite_reset or not sender.poll(0)

    def links(self, node, inward=True, outward=True) -> list:
        """The ordered pairs to and from a node."""
        index = self.nodes.index(node)
        others = [other for other in range(len(self.nodes)) if other != index]
        return [(other, index) for other in others if inward] + [(index, other) for other in others if outward]

    def stall(self, pairs, despite_reset=False):
        """Loses all packets between ordered pairs until `resume` or `heal`, after which TCP delivers the bytes late.

        Neither end learns meanwhile that the other has closed. A sender that resets its connection discards its held
        bytes. With `despite_reset` they arrive anyway, as if they had been waiting in a router or a proxy.
        """
        pairs, self.despite_reset = set(pairs), despite_reset
        for connection, ends in self.diallers.copy().items():
            for forward, direction in ((True, ends), (False, ends[::-1])):
                if direction in pairs:
                    self.stalled[connection, forward] = math.inf
        self.cut(pairs)

    def resume(self, late_s=math.inf):
        """Ends a stall for new connections. Those that were open have backed off, and follow after `late_s` or at `heal`."""
        due = time.monotonic() + late_s
        self.stalled = {stream: min(until, due) for stream, until in self.stalled.items()}
        self.cut([])

    def cut(self, pairs):
        """Holds back everything between ordered pairs."""
        with self.changed:
            self.blocked = set(pairs)
            self.changed.notify_all()

    def refuse(self, pairs):
        """Ends the connections that the first of an ordered pair dials to the second, now and from now on."""
        self.refused = set(pairs)
        self.reset(self.refused)

    def reset(self, only=None):
        """Ends all connections, or only those of these ordered pairs."""
        with self.lock:
            pairs = [pair for pair in self.connections if only is None or self.diallers.get(pair) in only]
        for pair in pairs:
            for end in pair:
                try:
                    end.shutdown(socket.SHUT_RDWR)
                except OSError:
                    pass

    def heal(self):
        """Lets everything pass at once."""
        self.resume(0)
        self.refused = set()
        self.delay_s = self.loss = 0.0

    def close(self):
        """Ends the proxies."""
        self.closed = True
        self.heal()
        for listener in self.listeners:
            # A thread that waits in accept keeps the port open until it is woken.
            try:
                listener.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass
            listener.close()
        self.reset()


def isolate(network, chance, count):
    """One node hears nobody and is heard by nobody."""
    alone = chance.randrange(count)
    network.cut((a, b) for a in range(count) for b in range(count) if (a == alone) != (b == alone))


def one_way(network, chance, count):
    """One node is not heard, or does not hear."""
    deaf = chance.randrange(count)
    pairs = [(deaf, other) for other in range(count) if other != deaf]
    network.cut(pairs if chance.random() < 0.5 else [(b, a) for a, b in pairs])


def bridge(network, chance, count):
    """Two nodes do not hear each other; another hears both."""
    a, b = chance.sample(range(count), 2)
    network.cut([(a, b), (b, a)])


def make(cluster: Cluster, network: Network):
    """Makes one cluster of nodes that know each other by their proxies."""
    words = [word for node in cluster.nodes for word in network.introduce(node.start())]
    cluster.nodes[0].call("CLUSTER", "CREATE", cluster.shards, cluster.replicas, *words, timeout_s=60)


def add_shape_options(parser):
    """The options for a cluster that looks like a real one."""
    parser.add_argument("--nodes", type=int, default=3, help="nodes of a cluster; each shard has three replicas")
    parser.add_argument("--bus-delay-ms", type=float, default=0.0, help="delay on the bus, in each direction")


def check_spread(cluster: Cluster):
    """With more nodes than replicas, some node lacks a shard. Each node is asked for its own replicas."""
    if len(cluster.nodes) > cluster.replicas:
        held = [shards_held(node) for node in cluster.nodes]
        assert any(shards != set().union(*held) for shards in held), f"every node has every shard: {held}"
        print(f"  shards by node: {[sorted(shards) for shards in held]}", flush=True)


def shards_held(node) -> set:
    """The shards of which a node has a replica."""
    with node.client() as client:
        return {int(name.removeprefix("shard")) for name, fields in info(client, "shards").items() if "role=" in fields}
