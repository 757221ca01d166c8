"""The pauses between the attempts of a transaction."""

from contextlib import nullcontext

from raftlog.util.worker.fork import run_in_fork
from statemachines.sql.dbapi import retry
from statemachines.sql.dbapi.errors import Conflict


def test_forked_workers_pause_differently(monkeypatch):
    pauses = []
    monkeypatch.setattr(retry.time, "sleep", pauses.append)

    def conflict_twice(_):
        if len(pauses) < 2:
            raise Conflict("another transaction was first")
        return pauses

    def work():
        return retry.run_transaction(nullcontext, conflict_twice)

    first, second = (run_in_fork(work, list[float], 60) for _ in range(2))
    assert len({*first, *second}) == 4
