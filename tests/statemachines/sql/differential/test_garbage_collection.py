"""A connection that is garbage collected in the middle of other calls behaves as in `sqlite3`.

The simulation has no threads, so this test needs a real node.
"""

import gc
import sqlite3
import sys
import threading
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path

import pytest

from statemachines.sql import Sql, dbapi

pytestmark = pytest.mark.slow

_DRIVER = str(Path(dbapi.__file__).parent)


def collect_while_connecting(connect_leaked, connect, point):
    """Leak an open transaction, free it at a point of the next `connect`, and return what a writer then sees."""
    leaked, points = [connect_leaked()], count()
    leaked[0].execute("insert into t values ('leaked')")

    def collect():
        leaked.clear()
        gc.collect()

    def profile(frame, *_):
        if frame.f_code.co_filename.startswith(_DRIVER) and next(points) == point:
            collect()

    sys.setprofile(profile)
    connection = connect()
    sys.setprofile(None)
    if leaked:
        collect()
    with closing(connection), connection:
        connection.execute("insert into t values (?)", (point,))
        return connection.execute("select * from t").fetchall()


@pytest.mark.raft_cluster(machine=Sql, nodes=1)
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_collected_connection_rolls_back_and_blocks_nobody(raft_cluster, tmp_path):
    driver = partial(dbapi.connect, raft_cluster.addresses, timeout=30)
    original = partial(sqlite3.connect, tmp_path / "original.db")
    seen = []

    def run():
        # Another spelling of the database gets another client.
        for connect_leaked, connect in (original, original), (driver, partial(driver, machine="sql")):
            with closing(connect()) as connection:
                connection.execute("create table t (n)")
            seen.append([collect_while_connecting(connect_leaked, connect, at) for at in range(0, 60, 3)])

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(120)
    assert not thread.is_alive(), "a call hangs"
    assert seen[0] == seen[1]
