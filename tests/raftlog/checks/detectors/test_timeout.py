"""A call that exceeds its time limit always ends with `CommandTimeout`."""

import sqlite3
from contextlib import closing, nullcontext, suppress

import pytest

from raftlog.checks.detectors.timeout import CommandTimeout, run_limited


def spin():
    while True:
        pass


@pytest.mark.parametrize("handling", [nullcontext(), suppress(sqlite3.Error)], ids=["replaced", "swallowed"])
def test_an_interruption_inside_a_callback_of_sqlite_is_a_timeout(handling):
    def work():
        with closing(sqlite3.connect(":memory:")) as database, handling:
            database.create_function("spin", 0, spin)
            database.execute("select spin()")

    with pytest.raises(CommandTimeout, match="had not ended"):
        run_limited(work, 0.01)
