"""A client of one `Sql` in this process, as `statemachines.sql.dbapi` uses it."""

import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Any

from raftlog import Context, Kind, encode_call
from raftlog.extend import AnswerBeside, AnswerLater, decode_result
from statemachines.sql import Sql, dbapi
from statemachines.sql.transactions.write_lock import LEASE_WAIT_SECONDS


class LocalClient:
    """Commands get indexes as in a log. `replicas` apply the same commands, and get no queries."""

    def __init__(self, folder: Path | None = None, replicas: int = 0, machine: type[Sql] = Sql) -> None:
        self.machine = machine()
        if folder is not None:
            self.machine.use_scratch_folder(folder)
        self.replicas = [machine() for _ in range(replicas)]
        self._index = itertools.count(1)
        self._level: dict[str, int] = {}
        self.commands = self.queries = 0
        self.before_query: Callable[[int], object] = lambda number: None

    def use_level(self, level: int) -> None:
        self._level = {"level": level}
        self.call(Sql.execute, [])  # dry runs have the level of the last command

    def options(self, **_: Any) -> "LocalClient":
        return self

    def call(self, method: Any, *args: Any) -> Any:
        body = encode_call(method, *args)
        if method.call.is_query:
            self.queries += 1
            self.before_query(self.queries)
            try:
                result = self.machine.query(body)
            except AnswerBeside as beside:
                result = beside.work()
            except AnswerLater as later:
                if later.seconds != LEASE_WAIT_SECONDS:
                    raise
                later.on_timeout()  # no write is in flight here
                return LocalClient.call(self, method, *args)
        else:
            self.commands += 1
            index = next(self._index)
            results = [
                each.apply(body, Context(index=index, log_time=index, **self._level))
                for each in (self.machine, *self.replicas)
            ]
            result = results[0]
            assert results.count(result) == len(results), "the replicas answer alike"
        assert result.kind in (Kind.OK, Kind.ERROR), result
        return decode_result(method, result)


def connect(client: LocalClient, **options: Any) -> dbapi.Connection:
    return dbapi.Connection(client, **options)
