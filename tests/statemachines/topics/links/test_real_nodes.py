"""Links on real nodes: their commands, events, metrics, killed leaders, and a backup taken under load."""

import asyncio
import json
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest

from bench.campaigns.links import MACHINES, follow_and_replay
from raftlog import BlockingClient
from raftlog.admin.local_cluster import LocalCluster
from raftlog.cli.exit_codes import Exit
from raftlog.client.cluster_file import reserve_ports
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.links.messages import Message, decode_batch, encode_batch
from statemachines.topics.messages import Part
from statemachines.topics.partitions.isolation import committed_batches
from tests.statemachines.topics.links.in_process_cluster import replayed
from tests.statemachines.topics.links.real_nodes import listed, run
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, raftlog, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]


def records(client, topic):
    found = []
    while (read := client.call(Topics.read, [Part(topic, 0, len(found), 1 << 20)], 1 << 20)[0]).records:
        found += [
            each.message
            for data, batch, _ in committed_batches(read)
            for each in decode_batch(0, data, batch)
        ]
    return found


@pytest.mark.accept
@pytest.mark.raft_cluster(machine=list(MACHINES))
def test_a_table_that_is_written_while_leaders_are_killed_is_replayed(raft_cluster):
    follow_and_replay(raft_cluster, rows=6000, kills=2)
    raft_cluster.check()


@pytest.mark.raft_cluster(machine=["kv", "topics"])
def test_events_arrive_once_although_the_leader_is_killed(raft_cluster):
    with raft_cluster.client(deadline=TIMEOUT) as client:
        client.call(KeyValue.put, "0", b"v")
        run(raft_cluster, "topics", "follow", "kv")
        for number in range(1, 40):
            client.call(KeyValue.put, str(number), b"x" * 900_000 if number == 30 else b"v")
            if number == 20:
                raft_cluster.kill("leader:topics")
        wait_until(lambda: len(records(client, "kv.events")) >= 40)
        found = records(client, "kv.events")
        run(raft_cluster, "topics", "follow", "kv", "--topic", "typed", "--schemas")
        client.call(KeyValue.put, "last", b"v")
        wait_until(lambda: records(client, "typed"))
        key, value = map(json.loads, records(client, "typed")[-1][:2])
    assert (key["schema"], value["schema"]["name"]) == ({"type": "string"}, "kv.Changed")
    assert [int(each.key) for each in found] == list(range(40))
    assert (json.loads(found[0].value)["value"], dict(found[0].headers)[b"type"]) == ("dg==", b"Changed")
    assert [at for at, each in enumerate(found) if b"unavailable" in dict(each.headers)] == [30]


@pytest.mark.raft_cluster(machine=["sql", "topics", "locks"], nodes=1)
def test_a_link_that_cannot_begin_leaves_nothing_behind(raft_cluster, tmp_path):
    def error(words):
        done = raftlog("topics", *words.split(), "--node", raft_cluster.addresses[0], "--timeout", TIMEOUT)
        assert done.code in (Exit.FAILED, Exit.USAGE), done
        return done.error

    (tmp_path / "bad.json").write_text('{"type": 5}')
    run(raft_cluster, "sql", "create table t (a); create table u (a)")
    (link,) = run(raft_cluster, "topics", "follow", "sql", "--table", "t")
    assert (link["name"], link["topic"], link["error"]) == ("sql.t", "sql.t", "")
    for words, reason in [
        ("follow sql --table nothing", "no table nothing"),
        ("follow nobody --table t", "no state machine 'nobody'"),
        ("follow sql", "emits no events"),
        ("follow locks --table t", "has no tables"),
        ("follow locks --event Sold", "emits no Sold"),
        ("fill sql --table v --topic sql.t", "--create"),
        (f"fill sql --table u --topic sql.t --schema {tmp_path / 'bad.json'}", "invalid JSON Schema"),
        ("unlink nothing", "no connector 'nothing'"),
        ("--dir somewhere links", "after the command"),
    ]:
        assert reason in error(words)
    with raft_cluster.client() as client:
        assert [each.name for each in client.call(Topics.topics)] == ["sql.t"]
    assert (
        "table t of sql  topic sql.t" in raftlog("topics", "links", "--node", raft_cluster.addresses[0]).out
    )
    run(raft_cluster, "topics", "unlink", "sql.t")
    assert run(raft_cluster, "topics", "links") == []


class Load:
    """Changes the table `t` of `sql`, and produces numbers to the topic `numbers`."""

    def __init__(self):
        self.numbers = count()

    def write(self, client):
        number = next(self.numbers)
        upsert = "insert into t values (?1 % 50, ?1) on conflict do update set n = ?1; "
        client.call(
            Sql.execute,
            [Statement(upsert, [number]), Statement("delete from t where id = ? % 50", [7 * number])],
        )
        client.call(Topics.append, "numbers", 0, encode_batch([Message(None, b'{"n": %d}' % number, 1)]))


async def on_cluster(directory, work, **options):
    front_end, http = reserve_ports(2)
    flags = ("--http", f"127.0.0.1:{http}")
    async with LocalCluster(directory, nodes=1, front_end_port=front_end, flags=flags, **options) as cluster:
        await cluster.until_serving()
        with BlockingClient(cluster.addresses, deadline=TIMEOUT) as client:
            await asyncio.to_thread(work, cluster, client, f"http://127.0.0.1:{http}/metrics")


@pytest.mark.parametrize("machines", [("sql", "topics"), ("topics", "sql")], ids="-then-".join)
def test_a_backup_under_load_loses_and_repeats_nothing(machines, tmp_path):
    load, backup = Load(), tmp_path / "backup"

    def back_up(cluster, client, _):
        run(
            cluster,
            "sql",
            "create table t (id integer primary key, n); create table numbers (n check (n % 3))",
        )
        client.call(Topics.create, "numbers", 1, {})
        run(cluster, "topics", "follow", "sql", "--table", "t")
        run(cluster, "topics", "fill", "sql", "--table", "numbers", "--topic", "numbers")
        done = threading.Event()

        def write():
            while not done.is_set():
                load.write(client)

        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(write)
            try:
                wait_until(lambda: all(each["delivered"] > 20 for each in run(cluster, "topics", "links")))
                assert raftlog("backup", cluster.addresses[0], "--to", backup).code == 0
            finally:
                done.set()
            writer.result()

    def check(cluster, client, metrics):
        def select(sql):
            return client.call(Sql.select, [Statement(sql)])[0].rows

        def table_by_topic():
            changes = [
                (json.loads(each.key), each.value and json.loads(each.value))
                for each in records(client, "sql.t")
            ]
            return sorted(list(each.values()) for each in replayed(changes).values())

        for _ in range(20):
            load.write(client)
        wait_until(lambda: table_by_topic() == select("select * from t"))
        produced = [json.loads(each.value)["n"] for each in records(client, "numbers")]
        wait_until(lambda: {n for (n,) in select("select n from numbers")} >= {n for n in produced if n % 3})
        assert select("select n from numbers group by n having count(*) > 1") == []
        refused = [n for n in produced if not n % 3]
        wait_until(lambda: len(records(client, "numbers.refused")) >= len(refused))
        assert [json.loads(each.value)["n"] for each in records(client, "numbers.refused")] == refused
        assert not listed(cluster, "sql.t")["warning"]
        wait_until(lambda: 'raftlog_link_lag{link="sql.t"} 0.0' in read_text(metrics))

    asyncio.run(on_cluster(tmp_path / "old", back_up, machine=machines))
    succeed("restore", backup, "--dir", tmp_path / "new", "--nodes", "1", "--machine", machines[0])
    asyncio.run(on_cluster(tmp_path / "new", check))


def read_text(url):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT) as answer:
        return answer.read().decode()
