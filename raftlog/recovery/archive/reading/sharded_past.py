"""`ShardedPast`: all shards of a state machine at a past moment."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import NoReturn, Self, TypeVar

from raftlog.core.topology import owner_of_key
from raftlog.machine.call_errors import CallFailed
from raftlog.machine.event import Position
from raftlog.machine.result import Refusal, Result
from raftlog.machine.routing.sharding import call_in, merge_results, shard_of
from raftlog.machine.shard_key import NotShardable
from raftlog.machine.state_machine import StateMachine
from raftlog.recovery.archive.errors import ArchiveError
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.reading.history import MachineHistory, name_one_shard
from raftlog.recovery.archive.reading.past import Past

M = TypeVar("M", bound=StateMachine)


class ShardedPast(Past[M]):
    """A `Past` that routes each query as a client does, and rebuilds a shard when a query first needs the shard.

    There is no single state or log, so `state`, `position` and `go_to` raise ArchiveError.
    """

    def __init__(
        self,
        shards: Sequence[MachineHistory],
        moment: Moment,
        open_at: Callable[[MachineHistory, Position], Past[M]],
    ) -> None:
        self.history = shards[0]
        self._shards = shards
        self._moment = moment
        self._open_at = open_at
        self.opened: dict[int, Past[M]] = {}
        """The shards that queries have read so far."""
        self.on_rebuilt: Callable[[], None] = lambda: None
        """Called after a query has rebuilt a shard, such as to remove a progress bar."""

    def __enter__(self) -> Self:
        return self

    def close(self) -> None:
        while self.opened:
            self.opened.popitem()[1].close()

    @property
    def _replay(self) -> NoReturn:  # type: ignore[override]
        raise ArchiveError(name_one_shard(self._shards, "each has its own state"))

    @cached_property
    def machine_class(self) -> type[StateMachine]:
        # A gap in one shard must not fail the queries of other shards.
        for shard in range(len(self._shards) - 1):
            with suppress(ArchiveError):
                return self._unopened(shard).machine_class
        return self._unopened(len(self._shards) - 1).machine_class

    @property
    def log_time(self) -> int:
        return max(shard.time_at(shard.locate(self._moment)) for shard in self._shards)

    def read(self, body: bytes) -> Result:
        try:
            call = call_in(self.machine_class, body)
            shard = self._route(partial(shard_of, call, body))
        except NotShardable as error:
            raise CallFailed("the query", Refusal(str(error))) from None
        if shard is not None:
            return self._shard(shard).read(body)
        if call.merge is None:
            raise CallFailed(call.where, Refusal(name_one_shard(self._shards, "this query has no shard key")))
        return merge_results(
            call, body, [self._shard(shard).read(body) for shard in range(len(self._shards))]
        )

    def _route(self, shard_among: Callable[[int], int | None]) -> int | None:
        """Return the position in `_shards` of a query's shard."""
        places = [shard.place for shard in self._shards]
        owner = owner_of_key(places, shard_among)
        return None if owner is None else places.index(owner)

    def _shard(self, shard: int) -> Past[M]:
        if shard not in self.opened:
            self.opened[shard] = self._unopened(shard).__enter__()
            self.on_rebuilt()
        return self.opened[shard]

    def _unopened(self, shard: int) -> Past[M]:
        return self._open_at(self._shards[shard], self._shards[shard].locate(self._moment))
