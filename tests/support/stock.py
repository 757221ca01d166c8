"""`Stock`, a class on a table whose queries are watched."""

from typing import Annotated

from raftlog import ByKey, Machine, MachineError, Table, command, encode_call, query
from raftlog.machine.optional.leader_view import PATIENT_CALLER
from raftlog.machine.state_machine import MACHINE
from raftlog.node.calls.watches import LonePoller, Poll
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import (
    PROTOCOL_VERSION,
    ClientFrame,
    Query,
    encode_client_frame,
    encode_rows,
)
from raftlog.transport.client.watching import NOTHING
from tests.support.cluster import sim_loop


class NoSuchItem(MachineError):
    item: str


class Stock(Machine):
    counts: Annotated[Table[str, int], ByKey]

    @command(shard_by="item")
    def put(self, item: str, count: int | None) -> None:
        if count is None:
            del self.counts[item]
        else:
            self.counts[item] = count

    @query(shard_by="item", errors=[NoSuchItem])
    def count(self, item: str) -> int:
        if item not in self.counts:
            raise NoSuchItem(item)
        return self.counts[item]

    @query(shard_by="item")
    def share(self, item: str) -> float:
        return 1 / self.counts.get(item, 1)

    @query(shard_by="item")
    def label(self, item: str, size: int, reader: int = 0) -> str:
        return str(self.counts.get(item, 0)).ljust(size)

    @query(merge=lambda call, results: sum(results))
    def sum_of(self, items: list[str]) -> int:
        return sum(self.counts.get(item, 0) for item in items)

    @query(merge=lambda call, results: sum(results))
    def total(self, seconds: float = 0, reader: int = 0) -> int:
        """Add up all counts, which takes `seconds` of virtual time."""
        if seconds:
            sim_loop().spend(round(seconds * 1e6))
        return sum(self.counts.values())


def poll_frame(size: int, readers: range) -> bytes:
    """Return a client's frame with a first poll of `Stock.label` for each reader."""
    bodies = [encode_call(Stock.label, "tea", size, reader) for reader in readers]
    polls = [Query(LevelKind.LINEARIZABLE, MACHINE, 1, body, 0, NOTHING) for body in bodies]
    return encode_client_frame(
        ClientFrame(protocol_version=PROTOCOL_VERSION, first_call=1, queries=encode_rows(polls))
    )


def lone_poll(body: bytes, seen: int, done) -> Poll:
    return Poll(LonePoller(PATIENT_CALLER, done), 0, Query(LevelKind.LINEARIZABLE, MACHINE, 1, body), seen)
