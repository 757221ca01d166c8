"""Runs the example of "Side effects" in docs/events.md."""

import smtplib
import socket
import sys
from pathlib import Path

import pytest

from raftlog import CheckFailed, Machine, command
from raftlog.checks.determinism import check_machine
from raftlog.machine.calls import encode_call
from tests.docs.pages import blocks
from tests.support.processes import run_program

SIMULATED = """
import pytest

import orders
from orders import Orders


@pytest.mark.simulate(machine=Orders, seeds=5)
async def test_in_simulation(cluster, monkeypatch):
    sent = {}

    async def send_mail(to, key):
        sent[key] = to

    monkeypatch.setattr(orders, "send_mail", send_mail)
    client = cluster.client()
    await client.call(Orders.order, "ada@example.org")
    cluster.crash("leader")
    await client.call(Orders.order, "bob@example.org")
    await cluster.check()
    assert list(sent.values()) == ["ada@example.org", "bob@example.org"]
    assert await client.call(Orders.mail_count) == 2
"""
"""The page's test as a simulation, in which `monkeypatch` alone replaces the outside call."""


class Hasty(Machine):
    @command
    def order(self, port: int) -> None:
        server = smtplib.SMTP("127.0.0.1", port, local_hostname="shop", timeout=1)
        server.sendmail("shop@example.org", "ann@example.org", "We have your order.")


def test_a_command_that_sends_mail_fails_the_check_before_it_connects() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        with pytest.raises(CheckFailed) as failed:
            check_machine(Hasty, [encode_call(Hasty.order, port)])
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()
    assert f"Hasty.order({port}) (command 0): Hasty.order (" in str(failed.value)
    assert "uses smtplib.SMTP" in str(failed.value)


@pytest.mark.real
@pytest.mark.slow
def test_the_example_passes_its_own_tests(tmp_path: Path) -> None:
    for source in blocks("events#side-effects", "python"):
        (tmp_path / source.split()[1]).write_text(source)
    (tmp_path / "test_simulated.py").write_text(SIMULATED)
    command = [sys.executable, "-m", "pytest", "-q", "--simulate-seeds=1", "--basetemp", tmp_path / "temp"]
    result = run_program(command, cwd=tmp_path)
    assert "2 passed" in result.stdout, result.stdout + result.stderr
