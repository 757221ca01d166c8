"""Sets have one order in all processes that run a cluster's commands."""

import asyncio
import json
import stat
import sys
from contextlib import ExitStack

import pytest

from raftlog import Archive, BlockingClient, Client, LocalCluster
from raftlog.archive import ArchiveError
from raftlog.util.process import hash_seed
from tests.integration.processes.rota import Rota
from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import (
    TIMEOUT,
    process,
    program_output,
    raftlog,
    run_program,
    running_node,
    succeed,
)

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.new_interpreters]

SPEC = "tests.integration.processes.rota:Rota"
NAMES = [f"person {number}" for number in range(30)]
PUBLIC = {"PYTHONHASHSEED": "42"}


def order_under(seed):
    program = f"import json; print(json.dumps(list(set({NAMES}))))"
    return json.loads(program_output([sys.executable, "-c", program], env={"PYTHONHASHSEED": str(seed)}))


def until_equal(addresses):
    wait_until(
        lambda: (
            raftlog("status", *addresses).code == 0 and raftlog("compare", "--node", addresses[0]).code == 0
        )
    )


def test_nodes_agree_on_a_secret_seed_and_keep_it_through_crashes_a_join_and_a_restore(tmp_path):
    def start(stack, name, *flags):
        node = running_node(tmp_path / name, "--machine", SPEC, *flags, environ=PUBLIC)
        return stack.enter_context(node)

    def count_restarts(nodes):
        return sum("restarts with the cluster" in line for node in nodes for line in node.lines)

    names = "n1", "n2", "n3"
    with ExitStack() as stack:
        nodes = [start(stack, name) for name in names]
        addresses = [node.event("listening")["address"] for node in nodes]
        succeed("init", *addresses)
        assert all(node["serving"] for node in json.loads(succeed("status", "--json", *addresses))["nodes"])
        with BlockingClient(addresses, deadline=TIMEOUT) as client:
            order = client.call(Rota.plan, NAMES)
            assert client.call(Rota.inherited) == []
        until_equal(addresses)  # at the ports that the nodes picked before they restarted
        [seed] = {hash_seed.read(tmp_path / name) for name in names}
        assert order == order_under(seed) != order_under(42)
        assert stat.S_IMODE((tmp_path / "n1" / hash_seed.FILE).stat().st_mode) == 0o600
        assert count_restarts(nodes) == 2
        assert not any("fenced" in line or "differ" in line for node in nodes for line in node.lines)
        assert str(seed) not in repr([node.lines for node in nodes]) + succeed("status", "--json", *addresses)

    # All nodes were killed. One has lost its copy of the seed, and a fourth node joins.
    (tmp_path / "n3" / hash_seed.FILE).unlink()
    with ExitStack() as stack:
        nodes = [
            start(stack, name, "--listen", address) for name, address in zip(names, addresses, strict=True)
        ]
        nodes.append(start(stack, "n4", "--join", addresses[0]))
        addresses.append(nodes[3].event("listening")["address"])
        for node in nodes[2:]:
            node.event("restarts with the cluster")
        until_equal(addresses)
        assert count_restarts(nodes) == 2
        succeed("backup", *addresses, "--to", tmp_path / "backup")

    succeed("restore", tmp_path / "backup", "--data-dir", tmp_path / "restored")
    assert hash_seed.read(tmp_path / "restored") == seed
    assert str(seed) not in succeed("backup", "verify", tmp_path / "backup", "--json")
    with ExitStack() as stack:
        succeed("init", address := start(stack, "restored").event("listening")["address"])
        with BlockingClient([address], deadline=TIMEOUT) as client:
            assert client.call(Rota.plan, NAMES) == order
            assert client.call(Rota.all) == [order, order]


def test_machine_add_waits_for_the_restarts_that_the_first_class_of_a_user_causes(tmp_path):
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(running_node(tmp_path / name, environ=PUBLIC)) for name in ("n1", "n2", "n3")
        ]
        addresses = [node.event("listening")["address"] for node in nodes]
        succeed("init", *addresses)
        succeed("machine", "add", SPEC, "--node", addresses[0], "--timeout", str(TIMEOUT))
        starts = [sum('"listening"' in line for line in node.lines) for node in nodes]
    assert sorted(starts) == [1, 2, 2]


async def test_an_archive_is_read_under_the_seed_of_its_cluster(tmp_path):
    place = tmp_path / "archive"
    async with LocalCluster(tmp_path / "cluster", machine=SPEC) as cluster:
        await cluster.until_serving()
        async with Client(cluster.addresses, deadline=TIMEOUT) as client:
            plans = []
            for count in (30, 20):
                plans.append(await client.call(Rota.plan, NAMES[:count]))
                await asyncio.to_thread(succeed, "archive", *cluster.addresses, "--to", place, "--once")
    assert not any("restarts with" in cluster.log_of(node).read_text() for node in cluster.members)
    await asyncio.to_thread(check_archive, place, plans, tmp_path / "restored")


def check_archive(place, plans, restored):
    # This process has another seed, and cannot restart.
    archive = Archive(place)
    *_, last = commands = list(archive.commands("1h ago", "latest", method="plan", answers=True))
    assert [each.answer for each in commands] == plans
    with archive.at("latest", Rota) as past:
        assert past.state.plans == past.call(Rota.all) == plans
    with archive.at(f"before {last.id}", Rota) as past:
        assert past.state.plans == plans[:1]
    assert not archive.replay(Rota, "1h ago").count

    class Local(Rota):
        name = Rota.name

    with pytest.raises(ArchiveError, match="PYTHONHASHSEED"), archive.at("latest", Local):
        pass

    # The command line restarts, except in a program that has passed it arguments.
    for flags in (), ("--archived-code",):
        assert json.loads(process("at", "latest", "--in", place, *flags, "call", "all").out) == plans
        assert json.loads(succeed("at", "latest", "--in", place, *flags, "call", "all")) == plans
    assert process("restore", place, "--at", "latest", "--data-dir", restored).code == 0
    with running_node(restored, "--machine", SPEC) as node:
        succeed("init", address := node.event("listening")["address"])
        with BlockingClient([address], deadline=TIMEOUT) as client:
            assert client.call(Rota.plan, NAMES) == plans[0]
            assert client.call(Rota.all) == [*plans, plans[0]]


@pytest.mark.parametrize("flags", [(), ("-E",), ("-I",), ("-bR", "-W", "default")])
def test_a_node_starts_with_the_seed_in_its_directory_whatever_the_flags_of_python(tmp_path, flags):
    (tmp_path / "seeded.py").write_text(
        "import sys\nprint(hash('text'), sys.flags.bytes_warning, sys.warnoptions)"
    )
    hash_seed.write(tmp_path, 1234)
    serve = "-m", "raftlog", "serve", "--data-dir", tmp_path, "--machine", "seeded:Missing"
    done = run_program([sys.executable, *flags, *serve], cwd=tmp_path)
    plain = [flag.replace("R", "") for flag in flags if flag not in ("-E", "-I")]
    assert done.stdout == program_output(
        [sys.executable, *plain, tmp_path / "seeded.py"], env={"PYTHONHASHSEED": "1234"}
    )


def test_a_seed_that_a_program_sets_after_its_start_does_not_count():
    show = "from raftlog.util.process import hash_seed; print(hash_seed.current())"
    for setup, expected in ("", 77), ("import os; os.environ['PYTHONHASHSEED'] = '78'; ", 0):
        output = program_output([sys.executable, "-c", setup + show], cwd=ROOT, env={"PYTHONHASHSEED": "77"})
        assert int(output) == expected
