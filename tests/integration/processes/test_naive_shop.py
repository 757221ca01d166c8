"""A class that uses clocks, randomness and sets keeps one state on hosts in different time zones."""

import json
import os
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftlog import BlockingClient
from tests.integration.processes import naive_shop
from tests.integration.processes.naive_shop import Shop
from tests.support import ROOT
from tests.support.polling import wait_until
from tests.support.processes import TIMEOUT, process, raftlog, running_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.new_interpreters]

ZONES = {
    "n1": "Asia/Tokyo",
    "n2": "America/Lima",
    "n3": "Asia/Kolkata",
    "n4": "Pacific/Auckland",
    "new": "UTC",
}
ITEMS = [f"Item {number}" for number in range(20)]


def test_the_state_survives_crashes_a_join_a_deployment_and_a_restore(tmp_path):
    def start(stack, name, *flags):
        environ = {"TZ": ZONES[name], "PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
        return stack.enter_context(
            running_node(tmp_path / name, "--machine", "shop:Shop", *flags, environ=environ)
        )

    def place_and_compare(addresses, fee):
        with BlockingClient(addresses, deadline=TIMEOUT) as client:
            placed.extend(client.call(Shop.place, ITEMS) for _ in range(3))
            wait_until(lambda: all(order.shipped_at for order in client.call(Shop.recent)))
        assert placed[-1].fee == fee
        for address in addresses:
            with BlockingClient([address], deadline=TIMEOUT) as client:
                assert [
                    order.model_copy(update={"shipped_at": None}) for order in client.call(Shop.recent)
                ] == placed
        until_equal(addresses)

    def until_equal(addresses):
        wait_until(
            lambda: raftlog("status", *addresses).code == 0 == raftlog("compare", "--node", addresses[0]).code
        )

    placed, source, archive = [], Path(naive_shop.__file__).read_text(), tmp_path / "archive"
    (tmp_path / "shop.py").write_text(source)
    with ExitStack() as stack:
        nodes = {name: start(stack, name) for name in ("n1", "n2", "n3")}
        addresses = {name: node.event("listening")["address"] for name, node in nodes.items()}
        succeed("init", *addresses.values())
        place_and_compare([*addresses.values()], fee=1)

    with ExitStack() as stack:  # all nodes were killed
        nodes = {name: start(stack, name, "--listen", address) for name, address in addresses.items()}
        nodes["n4"] = start(stack, "n4", "--join", addresses["n1"])
        addresses["n4"] = nodes["n4"].event("listening")["address"]
        nodes["n4"].event("restarts with the cluster")
        until_equal([*addresses.values()])
        place_and_compare([*addresses.values()], fee=1)
        succeed("archive", *addresses.values(), "--to", archive, "--once")

        approved = source.replace("@command\n", "@command(revision=2)\n")
        (tmp_path / "shop.py").write_text(approved.replace("FEE = 1", "FEE = 20"))
        for name, node in nodes.items():
            node.process.kill()  # so that the old code must replay
            node.end()
            start(stack, name, "--listen", addresses[name]).event("listening")
        until_equal([*addresses.values()])
        place_and_compare([*addresses.values()], fee=20)
        succeed("archive", *addresses.values(), "--to", archive, "--once")

    read = json.loads(process("at", "latest", "--in", archive, "--archived-code", "call", "recent").out)
    assert [(order["token"], order["items"]) for order in read] == [
        (order.token, order.items) for order in placed
    ]
    assert (
        process("restore", archive, "--at", "latest", "--data-dir", tmp_path / "new", "--archived-code").code
        == 0
    )
    with ExitStack() as stack:
        succeed("init", address := start(stack, "new").event("listening")["address"])
        with BlockingClient([address], deadline=TIMEOUT) as client:
            placed.append(client.call(Shop.place, ITEMS))
            assert [
                order.model_copy(update={"shipped_at": None}) for order in client.call(Shop.recent)
            ] == placed
    assert len({order.token for order in placed}) == len({order.id for order in placed}) == 10
