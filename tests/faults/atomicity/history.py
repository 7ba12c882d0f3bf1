"""Transactions that append to lists and read them, as their clients saw them, and their export for Elle."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum


class Outcome(Enum):
    """What a client knows of a request. The values are Elle's."""

    DONE = "ok"
    NOT_EXECUTED = "fail"
    UNKNOWN = "info"


@dataclass(frozen=True)
class Append:
    """An element that is appended to this key only once. `length` is the reply, if there was one."""

    key: str
    element: int
    length: int | None = None

    def __str__(self) -> str:
        return f"append {self.key} {self.element}"


@dataclass(frozen=True)
class Read:
    """A read of a whole list. `elements` is the reply, if there was one."""

    key: str
    elements: tuple[int, ...] | None = None

    def __str__(self) -> str:
        return f"read {self.key} {'?' if self.elements is None else ending(self.elements)}"


Step = Append | Read


@dataclass(frozen=True)
class Transaction:
    """Steps that must take effect together. Times are seconds of one clock."""

    steps: Sequence[Step]
    begun: float
    ended: float
    outcome: Outcome = Outcome.DONE
    way: str = "transaction"
    # The request before it in its pipeline, if both were answered.
    previous: "Transaction | None" = None

    def __str__(self) -> str:
        steps = "; ".join(map(str, self.steps))
        return f"{self.way} from {self.begun:.4f} to {self.ended:.4f}, {self.outcome.value}: {steps}"


def ending(elements: Sequence[int]) -> str:
    """A list, shortened to its end."""
    left_out = f"({len(elements) - 4} more) " if len(elements) > 4 else ""
    return f"[{left_out}{' '.join(map(str, elements[-4:]))}]"


def to_elle(history: Sequence[Transaction]) -> str:
    """EDN for Elle's model `list-append`, an event on each line. Each transaction is a process of its own."""
    keys: dict[str, int] = {}

    def micro_operation(step: Step, has_reply: bool) -> str:
        key = keys.setdefault(step.key, len(keys))
        if isinstance(step, Append):
            return f"[:append {key} {step.element}]"
        if has_reply and step.elements is not None:
            return f"[:r {key} [{' '.join(map(str, step.elements))}]]"
        return f"[:r {key} nil]"

    events = [(it.begun, False, process) for process, it in enumerate(history)]
    events += [(it.ended, True, process) for process, it in enumerate(history)]
    lines = []
    for index, (time, is_end, process) in enumerate(sorted(events)):
        kind = history[process].outcome.value if is_end else "invoke"
        value = " ".join(micro_operation(step, kind == "ok") for step in history[process].steps)
        lines.append(
            f"{{:index {index} :time {round(time * 1e9)} :process {process} :type :{kind} :f :txn :value [{value}]}}\n"
        )
    return "".join(lines)
