"""A command's result does not depend on when its transaction forgets rows."""

import pytest

from raftlog import Machine, Table, TableLimitExceeded, command
from raftlog.machine.atomic import limits


def error_of_large_change(*, keeps_garbage: bool) -> str:
    garbage = []  # stands for a reference cycle that one replica has not collected yet

    class Lists(Machine):
        rows: Table[int, list[int]]

        @command
        def extend_all(self) -> None:
            garbage.extend(row for row in self.rows.values() if keeps_garbage)
            for key, row in reversed(self.rows.items()):
                row += range(key)

    machine = Lists()
    machine.rows.update({key: [] for key in range(100)})
    with pytest.raises(TableLimitExceeded) as caught:
        machine.extend_all()
    return str(caught.value)


def test_the_limit_error_does_not_depend_on_garbage_collection(monkeypatch) -> None:
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 10_000)
    assert error_of_large_change(keeps_garbage=True) == error_of_large_change(keeps_garbage=False)
