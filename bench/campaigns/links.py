"""Tests change data capture end to end: copies a table through a topic while it is written and leaders are killed.

    python -m bench.campaigns.links [ROWS [KILLS]]

Three nodes run on this host, with their files under /var/tmp. The run fails unless the copy equals the source.
"""

import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import cycle, islice, zip_longest
from pathlib import Path
from random import Random

import click

from bench.harness.command import command
from jepsen_like.real.raft_cluster import RaftCluster, raft_cluster
from jepsen_like.real.system import HostFailed
from raftlog import BlockingClient, CallError
from statemachines.sql import Blob, Sql, Statement, Value
from statemachines.topics import Topics
from statemachines.topics.link_state import FillLink, LinkStatus, TableLink
from statemachines.topics.links.table_sink import Offsets
from statemachines.topics.links.worker import decode_cursor
from statemachines.topics.messages import Part

MACHINES = ("sql", "topics", "copy=sql")
_SECONDS = 1800.0
_TABLE = "create table orders (id integer primary key, item text, price real, count integer, token blob)"
_INSERT = """
    with recursive n(i) as (select ?1 union all select i + 1 from n where i + 1 < ?2)
    insert into orders select i, 'item ' || (i * 7919 % 1000), i / 7.0, 0, cast(i as blob) from n
"""
_WRITES = (
    "update orders set count = count + 1 where id between ?1 and ?1 + 20",
    "delete from orders where id = ?1",
    "insert or replace into orders values (?1, 'new', 1.5, 0, randomblob(4))",
    "update or replace orders set id = -id where id = ?1",
    "insert into orders (item) values ('appended ' || ?1)",
)
_LARGE_UPDATE = "update orders set price = price * 1.1 where id % 10 = 0"


def follow_and_replay(
    cluster: RaftCluster, rows: int, kills: int, say: Callable[[str], None] = print
) -> None:
    """Copy a table of `rows` rows through two links while killing `kills` leaders, and compare the copy with the
    source.

    Raises:
        AssertionError: the copy differs, or a link failed.
    """
    with cluster.client(deadline=_SECONDS) as client:
        source, copy = client.machine("sql"), client.machine("copy")
        source.call(Sql.execute, [Statement(_TABLE)])
        for first in range(0, rows, 50_000):
            source.call(Sql.execute, [Statement(_INSERT, [first, min(first + 50_000, rows)])])
        began = time.monotonic()
        client.call(Topics.add_link, TableLink(name="out", topic="orders", machine="sql", table="orders"), 4)
        fill = FillLink(name="in", topic="orders", machine="copy", table="orders", refused="no", create=True)
        client.call(Topics.add_link, fill)
        with writing(cluster, rows) as written:
            for number, machine in enumerate(islice(cycle(("topics", "sql", "copy")), kills)):
                due = rows * number // kills
                _wait_for(client, "out", lambda status, due=due: status.delivered > due)  # type: ignore[misc]
                if number == kills // 2:
                    source.call(Sql.execute, [Statement(_LARGE_UPDATE)])
                leader = _retry(partial(cluster.leader, machine))
                say(f"killed the leader of {machine}, {cluster.kill(leader)[0]}")
                _retry(partial(cluster.leader, machine))
                _retry(cluster.heal)
            _wait_for(client, "out", lambda status: status.state == "running")
            say(f"the snapshot of {rows:,} rows was in the topic after {time.monotonic() - began:.0f} s")
        wait_until_copied(client)
        status = _wait_for(client, "out", lambda status: status.state == "running" and not status.lag)
        seconds = time.monotonic() - began
        say(
            f"{status.delivered:,} rows and changes ({len(written):,} writes) were copied after {seconds:.0f} s"
        )
        say(f"both tables have the same {compare(source, copy):,} rows")
        assert not any(link.status.refused or link.status.warning for link in client.call(Topics.links))


@contextmanager
def writing(cluster: RaftCluster, rows: int) -> Iterator[list[str]]:
    """Modify the table from a background thread, and yield the growing list of executed statements."""
    done, written, random = threading.Event(), list[str](), Random(0)

    def write() -> None:
        with cluster.client(machine="sql", deadline=60) as client:
            while not done.wait(0.005):
                statement = Statement(random.choice(_WRITES), [random.randrange(rows)])
                with suppress(CallError):
                    client.call(Sql.execute, [statement])
                    written.append(statement.sql)

    with ThreadPoolExecutor(1) as threads:
        writer = threads.submit(write)
        try:
            yield written
        finally:
            done.set()
        writer.result()


def wait_until_copied(client: BlockingClient) -> None:
    """Insert a marker row, and wait until the copy has that row and every earlier change."""
    mark = f"mark {time.monotonic_ns()}"
    insert = Statement("insert into orders (item) values (?)", [mark])
    id = client.machine("sql").call(Sql.execute, [insert])[0].last_id
    find = [Statement("select 1 from orders where id = ? and item = ?", [id, mark])]
    _wait_for(
        client,
        "in",
        lambda status: status.delivered > 0 and bool(client.machine("copy").call(Sql.select, find)[0].rows),
    )
    # Partitions are copied independently, so the marker proves nothing about the other partitions. Wait for their
    # ends too.
    topic = [Part("orders", at, 0, 0) for at in range(client.call(Topics.topics, ["orders"])[0].partitions)]
    ends = {
        at: partition.end for at, partition in enumerate(client.call(Topics.read, topic, 0)) if partition.end
    }
    position = [Statement("select cursor from raftlog_link_sinks")]

    def has_all(_: LinkStatus) -> bool:
        ((cursor,),) = client.machine("copy").call(Sql.select, position)[0].rows
        return isinstance(cursor, Blob) and decode_cursor(Offsets, cursor.data).next == ends

    _wait_for(client, "in", has_all)


def compare(source: BlockingClient, copy: BlockingClient) -> int:
    """Assert that both tables have the same rows, and return the row count."""
    count = 0
    for source_row, copied_row in zip_longest(_rows(source), _rows(copy)):
        assert repr(source_row) == repr(copied_row), f"the table has {source_row}, and the copy {copied_row}"
        count += 1
    return count


def _rows(client: BlockingClient) -> Iterator[list[Value]]:
    select, last = (
        "select id, item, price, count, token from orders where id > ? order by id limit 20000",
        -(1 << 63),
    )
    while rows := client.call(Sql.select, [Statement(select, [last])])[0].rows:
        yield from rows
        last = int(str(rows[-1][0]))


def _wait_for(client: BlockingClient, name: str, holds: Callable[[LinkStatus], bool]) -> LinkStatus:
    end = time.monotonic() + _SECONDS
    while not holds(
        status := next(state.status for state in client.call(Topics.links) if state.link.name == name)
    ):
        assert status.state != "failed", status.error
        assert time.monotonic() < end, status
        time.sleep(0.2)
    return status


def _retry[T](wait: Callable[[], T]) -> T:
    """Call `wait`, and retry on `HostFailed`: on a busy host, log replay can outlast the cluster's timeout."""
    for _ in range(20):
        with suppress(HostFailed):
            return wait()
    return wait()


@command()
@click.argument("rows", type=click.IntRange(1), default=1_000_000)
@click.argument("kills", type=click.IntRange(0), default=6)
def main(rows: int, kills: int) -> None:
    """Copy a table of ROWS rows through a topic while leaders are killed KILLS times."""
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as directory,
        raft_cluster(Path(directory), machine=MACHINES) as cluster,
    ):
        follow_and_replay(cluster, rows, kills, lambda text: print(text, flush=True))


if __name__ == "__main__":
    main()
