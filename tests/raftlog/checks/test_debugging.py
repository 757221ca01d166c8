"""`print`, `logging` and `breakpoint()` in a command act once, in `check_machine` and in simulations."""

import logging
import os
import pty
import sys
from pprint import pprint

import pytest

from jepsen_like import SimulationFailed, simulate
from raftlog import CheckFailed, Machine, check_machine, command, encode_call
from raftlog.checks.debugging import TERMINAL_VARIABLE
from tests.support.processes import run_program

QUICK = {"span": "2s", "faults": (), "clients": 1, "another_process": False, "slow": None}


class Chatty(Machine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1
        print("printed", self.count)  # noqa: T201
        pprint({"count": self.count}, sys.stderr)  # noqa: T203
        logging.getLogger("chatty").warning("logged %d", self.count)


class Fragile(Machine):
    count: int = 0

    @command
    def add(self) -> None:
        self.count += 1
        print("printed", self.count)  # noqa: T201
        assert self.count < 3


class Stopping(Machine):
    @command
    def stop(self, amount: int) -> None:
        breakpoint()


def numbers(output):
    return [int(line.split()[1]) for line in output.splitlines() if line.startswith("printed")]


async def add(client, random):
    await client.call(Chatty.add)


@pytest.mark.medium
def test_check_machine_shows_each_command_once(capsys, caplog):
    streams = sys.stdout, sys.stderr, sys.breakpointhook
    check_machine(Chatty, [encode_call(Chatty.add)] * 3, hash_seeds=(1,))
    output = capsys.readouterr().out
    assert numbers(output) == [1, 2, 3]
    assert output.count("{'count': 2}") == 1
    assert caplog.messages == ["logged 1", "logged 2", "logged 3"]
    assert (sys.stdout, sys.stderr, sys.breakpointhook) == streams


@pytest.mark.medium
def test_of_generated_commands_only_the_shrunk_log_is_shown(capsys):
    with pytest.raises(CheckFailed):
        check_machine(Fragile, hash_seeds=())
    assert numbers(capsys.readouterr().out) == [1, 2, 3]


@pytest.mark.medium
@pytest.mark.parametrize("workers", [1, 2])
def test_simulate_shows_one_run(capsys, workers):
    report = simulate(Chatty, add, seeds=2, workers=workers, **QUICK)
    output = capsys.readouterr().out
    assert output.startswith("--- what the state machine printed under seed 0")
    assert numbers(output) == list(range(1, report.runs[0].acknowledged + 1))


@pytest.mark.medium
def test_simulate_shows_the_failed_run(capsys):
    with pytest.raises(SimulationFailed, match="AssertionError"):
        simulate(Fragile, add, seeds=2, **QUICK)
    assert numbers(capsys.readouterr().out) == [1, 2, 3]


@pytest.mark.medium
@pytest.mark.simulate(machine=Chatty, seeds=2, another_process=False, slow=None)
async def test_a_scenario_prints_at_once_under_its_first_seed(cluster, capsys, caplog):
    caplog.clear()
    client = cluster.client()
    await client.call(Chatty.add)
    await (await cluster.kill()).end()
    print("printed 0")  # noqa: T201
    await client.call(Chatty.add)
    await cluster.check()
    assert numbers(capsys.readouterr().out) == ([0] if cluster.seed else [1, 0, 2])
    assert caplog.messages == ["logged 1", "logged 2"]


@pytest.mark.medium
def test_without_a_terminal_a_breakpoint_is_skipped(monkeypatch):
    monkeypatch.delenv(TERMINAL_VARIABLE, raising=False)
    monkeypatch.setattr(sys, "stdin", None)
    with pytest.warns(RuntimeWarning, match=r"skipped breakpoint\(\) at .*test_debugging.py:\d+, ") as caught:
        check_machine(Stopping, [encode_call(Stopping.stop, 1)] * 2, hash_seeds=(1,))
    assert len(caught) == 1


IN_A_TERMINAL = """
import pytest
from raftlog import Machine, check_machine, command, encode_call


class Stopping(Machine):
    @command
    def stop(self, amount: int) -> None:
        breakpoint()


@pytest.mark.simulate(machine=Stopping, seeds=2, another_process=False, slow=None)
async def test_simulated(cluster):
    await cluster.client().call(Stopping.stop, 20)


def test_checked():
    check_machine(Stopping, [encode_call(Stopping.stop, 30)], hash_seeds=())


def test_left():
    check_machine(Stopping, [encode_call(Stopping.stop, 40)], hash_seeds=())
"""


@pytest.mark.slow
@pytest.mark.new_interpreters
def test_in_a_terminal_the_debugger_opens_once_in_the_command(tmp_path):
    (tmp_path / "test_it.py").write_text(IN_A_TERMINAL)
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, b"p amount + 1, __import__('time').time() > 0\nc\n" * 2 + b"q\n" + b"\x04" * 9)
        output = run_program(
            [sys.executable, "-m", "pytest", "-Werror", "-pno:asyncio"], cwd=tmp_path, stdin=terminal
        ).stdout
    finally:
        os.close(keyboard)
        os.close(terminal)
    assert output.count("PDB set_trace") == 3, output
    assert "(21, True)" in output
    assert "(31, True)" in output
    assert "Quitting debugger" in output
    assert "2 passed" in output
    assert "failed" not in output
