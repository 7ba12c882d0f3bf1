"""Decides whether a history of appends and reads is strictly serializable.

The final lists give the order of the writes to each key, and so every dependency. A transaction of unknown outcome took
effect if one of its elements is there, at any time after it began. Time is linear in the history, but for one sort.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence

from harness import Violation

from .graph import Graph, short_cycle
from .history import Append, Outcome, Read, Transaction, ending

Lists = Mapping[str, tuple[int, ...]]


def anomaly(name: str, *witness: object) -> Violation:
    return Violation("\n    ".join([name, *map(str, witness)]))


def check(history: Sequence[Transaction], final: Lists) -> None:
    """Raises a `Violation` with a witness. `final` has the lists as one transaction read them after all others."""
    writers = find_writers(history, final)
    places = {(key, element): place for key in final for place, element in enumerate(final[key])}
    graph: Graph = [{} for _ in history]

    def depend(first: int, second: int, reason: str) -> None:
        if first != second:
            graph[first].setdefault(second, reason)

    for key, numbers in writers.items():
        for first, second in zip(numbers, numbers[1:], strict=False):
            depend(first, second, f"appended to {key} before")
    positions = {id(transaction): number for number, transaction in enumerate(history)}
    for number, transaction in enumerate(history):
        if transaction.previous:
            depend(positions[id(transaction.previous)], number, "was sent on its connection before")
        check_whole(transaction, places)
        for key, length in check_steps(transaction, final, places):
            numbers = writers.get(key, [])
            if length > 0:
                depend(numbers[length - 1], number, f"was seen in {key} by")
            if length < len(numbers):
                depend(number, numbers[length], f"read {key} without the element of")
    add_real_time(graph, history)
    if cycle := short_cycle(graph, len(history)):
        lines = []
        for first, second in zip(cycle, cycle[1:] + cycle[:1], strict=True):
            lines += [
                f"T{first}: {history[first]}",
                f"  {graph[first].get(second, 'ended before the start of')} T{second}",
            ]
        raise anomaly(f"cycle of {len(cycle)} transactions", *lines)


def find_writers(history: Sequence[Transaction], final: Lists) -> dict[str, list[int]]:
    """The number of the transaction that appended each element of each list."""
    appended = {
        (step.key, step.element): number
        for number, transaction in enumerate(history)
        for step in transaction.steps
        if isinstance(step, Append)
    }
    for key, elements in final.items():
        seen = set()
        for element in elements:
            if (key, element) not in appended:
                raise anomaly(f"invented element: nobody appended {element} to {key}")
            writer = history[appended[key, element]]
            if writer.outcome is Outcome.NOT_EXECUTED:
                raise anomaly(f"aborted write: {key} has {element}", writer)
            if element in seen:
                raise anomaly(f"doubled write: {key} has {element} twice", writer)
            seen.add(element)
    return {key: [appended[key, element] for element in elements] for key, elements in final.items()}


def check_whole(transaction: Transaction, places: Mapping[tuple[str, int], int]) -> None:
    """All elements of a transaction are there, or none is and it was not acknowledged."""
    appends = [step for step in transaction.steps if isinstance(step, Append)]
    missing = [step for step in appends if (step.key, step.element) not in places]
    if 0 < len(missing) < len(appends):
        raise anomaly(f"partial write: {missing[0].key} lacks {missing[0].element}", transaction)
    if missing and transaction.outcome is Outcome.DONE:
        raise anomaly(f"lost write: {missing[0].key} lacks {missing[0].element}", transaction)


def check_steps(transaction: Transaction, final: Lists, places: Mapping[tuple[str, int], int]) -> list[tuple[str, int]]:
    """Checks replies against the final lists and earlier steps. Returns the key and length of each read."""
    reads = []
    last_appended: dict[str, int] = {}
    longest_read: dict[str, int] = {}
    for step in transaction.steps:
        appended = last_appended.get(step.key, -1)
        if isinstance(step, Append) and (place := places.get((step.key, step.element))) is not None:
            if place < appended or place < longest_read.get(step.key, 0):
                raise anomaly(f"steps out of order: {step} took effect before an earlier step", transaction)
            if step.length not in (None, place + 1):
                raise anomaly(f"wrong length: {step} answered {step.length}, and is number {place + 1}", transaction)
            last_appended[step.key] = place
        elif isinstance(step, Read) and step.elements is not None and transaction.outcome is Outcome.DONE:
            length = len(step.elements)
            if step.elements != (kept := final.get(step.key, ())[:length]):
                raise anomaly(f"dirty read: {step}, but the list begins with {ending(kept)}", transaction)
            if length <= appended:
                raise anomaly(f"own write not seen: {step}", transaction)
            longest_read[step.key] = max(length, longest_read.get(step.key, 0))
            reads.append((step.key, length))
    return reads


def add_real_time(graph: Graph, history: Sequence[Transaction]) -> None:
    """Orders transactions that do not overlap. A chain of nodes, one for each reply, keeps the edges linear in number."""
    ends = sorted((it.ended, number) for number, it in enumerate(history) if it.outcome is Outcome.DONE)
    times, first = [time for time, _ in ends], len(graph)
    for _, number in ends:
        graph[number][len(graph)] = ""
        if len(graph) > first:
            graph[-1][len(graph)] = ""
        graph.append({})
    for number, transaction in enumerate(history):
        if earlier := bisect_left(times, transaction.begun):
            graph[first + earlier - 1][number] = ""
