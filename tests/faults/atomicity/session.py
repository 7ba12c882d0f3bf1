"""A client's connection, which turns every failure into what it says about the request."""

from collections.abc import Sequence
from random import Random
from typing import Any

from harness import Client, Disconnected, ReplyError, Server

from .history import Outcome

Command = Sequence[object]

PATIENCE_S = 15.0
NOT_EXECUTED = (
    "CLUSTERDOWN ",
    "LOADING ",
    "TRYAGAIN ",
    "ERR the server is shutting down",
    "ERR the shard has stopped; the command was not executed",
)
UNKNOWN = "ERR outcome unknown"
# A driver that was paused gives up with nothing written, and names this limit.
TIME_LIMIT = "cross-shard-max-ms"


class UnexpectedError(AssertionError):
    """An error reply that no fault of a round excuses."""


class Failed(Exception):
    """A request that has no result."""

    def __init__(self, outcome: Outcome, cause: object) -> None:
        super().__init__(str(cause))
        self.outcome = outcome


def classify(error: str) -> Outcome:
    """What an error reply promises."""
    if error.startswith(UNKNOWN):
        return Outcome.UNKNOWN
    if error.startswith(NOT_EXECUTED) or (error.startswith("ERR ") and TIME_LIMIT in error):
        return Outcome.NOT_EXECUTED
    raise UnexpectedError(error)


class Session:
    """Connects to a random node, and to another after a failure. Methods raise `Failed` unless they succeed."""

    def __init__(self, nodes: Sequence[Server], chance: Random) -> None:
        self.nodes, self.chance = nodes, chance
        self.client: Client | None = None

    def close(self) -> None:
        if self.client:
            self.client.close()
        self.client = None

    def fail(self, outcome: Outcome, cause: object) -> Failed:
        """Closes the connection, so that no watch or late reply is left."""
        self.close()
        return Failed(outcome, cause)

    def connect(self) -> Client:
        if self.client is None:
            try:
                self.client = self.chance.choice(self.nodes).client(PATIENCE_S)
                # A node that ends loading within a pipeline might refuse MULTI and execute the rest.
                self.client.call("PING")
            except ReplyError as error:
                raise self.fail(classify(str(error)), error) from error
            except (OSError, Disconnected) as error:
                raise self.fail(Outcome.NOT_EXECUTED, error) from error
        return self.client

    def exchange(self, commands: Sequence[Command]) -> list[Any]:
        try:
            return self.connect().pipeline(commands)
        except (OSError, Disconnected) as error:
            raise self.fail(Outcome.UNKNOWN, error) from error

    def call(self, *command: object, allowed: str | None = None) -> Any:
        """The reply to one command. The error `allowed` becomes None."""
        (reply,) = self.exchange([command])
        if not isinstance(reply, ReplyError):
            return reply
        if str(reply) == allowed:
            return None
        raise self.fail(classify(str(reply)), reply)

    def watch(self, keys: Sequence[str], reads: Sequence[Command]) -> list[Any]:
        """Watches keys, and then reads. If that fails, the transaction was never sent."""
        try:
            self.call("WATCH", *keys)
            return [self.call(*read) for read in reads]
        except Failed as failure:
            raise Failed(Outcome.NOT_EXECUTED, failure) from failure

    def multi(self, commands: Sequence[Command]) -> list[Any]:
        """The replies to commands between MULTI and EXEC."""
        opened, *queued, replies = self.exchange([["MULTI"], *commands, ["EXEC"]])
        if opened != "OK":
            raise UnexpectedError(f"MULTI answered {opened}")
        refusals = [classify(str(reply)) for reply in queued if reply != "QUEUED"]
        if refusals and str(replies).startswith("EXECABORT"):
            raise self.fail(Outcome.NOT_EXECUTED, queued)
        if isinstance(replies, ReplyError):
            raise self.fail(classify(str(replies)), replies)
        if replies is None:
            raise Failed(Outcome.NOT_EXECUTED, "a watched key has changed")
        if len(replies) != len(commands) or any(isinstance(reply, ReplyError) for reply in replies):
            raise UnexpectedError(f"EXEC of {commands} answered {replies}")
        return replies
