"""The programs in `examples/orders` and `examples/rebuilt_table`, as their pages run them."""

import subprocess
import sys

import pytest

from tests.cli.running import ROOT, TIMEOUT
from tests.statemachines.topics.links.real import listed, run, until

pytestmark = [
    pytest.mark.real,
    pytest.mark.slow,
    pytest.mark.raft_cluster(machine=["sql", "topics"], nodes=1),
]


def python(script, *arguments):
    """The rows that an example prints."""
    command = [sys.executable, ROOT / "examples" / script, *map(str, arguments)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stderr
    return [line.split("\t") for line in done.stdout.splitlines()]


def select(cluster, sql):
    return [list(map(str, row)) for row in run(cluster, "sql", sql)[0]["rows"]]


def test_orders_feed_an_index_and_a_warehouse(raft_cluster, tmp_path):
    (address,), (broker,) = raft_cluster.addresses, raft_cluster.front_ends
    python("orders/shop.py", address, 20)
    run(raft_cluster, "topics", "follow", "sql", "--table", "orders")
    until(lambda: listed(raft_cluster, "sql.orders")["delivered"] == 18)
    for delivered in (18 + 48, 18 + 2 * 48):  # 30 orders, of which 15 are paid and 3 cancelled
        python("orders/shop.py", address, 30)
        until(lambda due=delivered: listed(raft_cluster, "sql.orders")["delivered"] == due)
        found = python("orders/search.py", broker, tmp_path / "index.db", "tea", "paid")
        paid = "from orders where state = 'paid'"
        assert found == select(raft_cluster, f"select id, customer, item, state {paid} and item like '%tea%'")
        totals = python("orders/warehouse.py", broker, tmp_path / "warehouse")
        assert totals == select(raft_cluster, f"select customer, sum(cents) {paid} group by 1")
    count = f"import pyarrow.parquet as pq; print(pq.read_table({str(tmp_path / 'warehouse')!r}).num_rows)"
    assert int(subprocess.check_output([sys.executable, "-c", count])) == delivered


def test_a_lost_table_is_rebuilt_in_a_file_and_in_the_cluster(raft_cluster, tmp_path):
    def stock(file, *changes):
        return python("rebuilt_table/stock.py", raft_cluster.front_ends[0], tmp_path / file, *changes)

    stock("here.db", "tea=+5", "cake=+2", "milk=+1")
    stock("here.db", "tea=-1", "milk=-1")
    (tmp_path / "here.db").unlink()
    assert stock("elsewhere.db", "cake=+1") == [["cake", "3"], ["tea", "4"]]
    run(raft_cluster, "topics", "fill", "sql", "--table", "stock", "--topic", "stock", "--create")
    until(lambda: listed(raft_cluster, "stock-to-sql.stock")["delivered"] == 6)
    assert select(raft_cluster, "select * from stock order by item") == [["cake", "3"], ["tea", "4"]]
