"""Runs the examples of "Several state machines" in docs/state-machines.md on real nodes."""

import asyncio
import json

import pytest

from raftlog import BlockingClient, CallUnknown, Client
from raftlog.cli.exit_codes import Exit
from statemachines.kv import KeyValue
from tests.docs.reader import follow
from tests.integration.groups.machines import Spinning
from tests.support.processes import initialise_cluster, raftlog, running_node

pytestmark = [pytest.mark.real, pytest.mark.slow]


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    flags = [f"--machine={each}" for each in ("kv", "locks", "cache=kv")]
    with running_node(tmp_path_factory.mktemp("several") / "n1", *flags) as node:
        address = str(node.event("listening")["address"])
        initialise_cluster(node)
        yield address


def test_a_reader_gets_what_the_page_promises(tmp_path):
    assert follow("docs/state-machines.md", tmp_path, ["several-state-machines"]) == 2


def test_a_machine_is_called_removed_and_added_again(address):
    def run(words):
        return raftlog(*words.split(), "--node", address)

    with BlockingClient([address]) as client:
        client.call(KeyValue.put, "k", b"in kv")
        client.machine("cache").call(KeyValue.put, "k", b"in cache")
    assert [run("kv get k").out, run("kv get k --machine cache").out] == ["in kv", "in cache"]
    assert run("machine remove cache").code == Exit.USAGE
    assert "first state machine" in run("machine remove kv --yes").error
    assert "nothing was changed" in run("machine add nowhere:Shop").error
    assert run("machine remove cache --yes").code == run("machine add cache=kv").code == Exit.OK
    listed = json.loads(run("machine list --json").out)["machines"]
    assert [(each["name"], each["group"]) for each in listed] == [("kv", 0), ("locks", 1), ("cache", 3)]
    assert run("kv count --machine cache").out.strip() == "0"


def test_machines_whose_commands_never_end_hold_up_no_other(address):
    for name in "abc":
        added = raftlog("machine", "add", f"{name}={Spinning.__module__}:Spinning", "--node", address)
        assert added.code == Exit.OK, added

    async def call():
        async with Client([address], deadline=2) as brief, Client([address], deadline=60) as patient:
            for name in "ab":
                # This opens the session, so that the next command is sent at once.
                assert await brief.machine(name).options(deadline=60).call(Spinning.add) == 1
                with pytest.raises(CallUnknown):
                    await brief.machine(name).call(Spinning.spin)
            return [await patient.machine("c").call(Spinning.add) for _ in range(3)]

    assert asyncio.run(call()) == [1, 2, 3]
