"""Finds a short cycle in a graph of dependencies, in linear time."""

from collections import deque

# For each node, its successors with the reason for each edge.
Graph = list[dict[int, str]]
# Each costs one search of the graph.
STARTS_TRIED = 8


def some_cycle(graph: Graph) -> list[int]:
    """The nodes of any cycle, or none."""
    finished: set[int] = set()
    for root in range(len(graph)):
        path, on_path = [(root, iter(graph[root]))], {root}
        while path:
            node, successors = path[-1]
            successor = next((it for it in successors if it not in finished), None)
            if successor is None:
                path.pop()
                on_path.remove(node)
                finished.add(node)
            elif successor in on_path:
                nodes = [it for it, _ in path]
                return nodes[nodes.index(successor) :]
            else:
                path.append((successor, iter(graph[successor])))
                on_path.add(successor)
    return []


def shortest_through(graph: Graph, start: int, counted: int) -> list[int]:
    """The cycle through `start` that has the fewest nodes below `counted`, as those nodes. There must be one."""
    before: dict[int, int] = {}
    queue = deque([start])
    while start not in before:
        node = queue.popleft()
        for successor in graph[node]:
            if successor not in before:
                before[successor] = node
                (queue.append if successor < counted else queue.appendleft)(successor)
    cycle = [before[start]]
    while cycle[-1] != start:
        cycle.append(before[cycle[-1]])
    return [node for node in reversed(cycle) if node < counted]


def short_cycle(graph: Graph, counted: int) -> list[int]:
    """A short cycle, or none. Nodes from `counted` on only connect others, and are left out."""
    cycle = [node for node in some_cycle(graph) if node < counted]
    # Edges mostly lead to later nodes, so the fault is likely at one that leads back.
    edges = sorted(zip(cycle, cycle[1:] + cycle[:1], strict=True), key=lambda edge: edge[1] - edge[0])
    return min((shortest_through(graph, start, counted) for start, _ in edges[:STARTS_TRIED]), key=len, default=[])
