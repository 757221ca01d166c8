"""`Audit` replays the log of a simulated run, and reports commands that could make replicas differ."""

import inspect
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any

import pytest

from raftlog import CheckFailed, Context, Machine, check_machine, command, encode_call, query
from raftlog.checks.audit import Audit
from raftlog.checks.replay import StateHashes
from raftlog.checks.subprocess_replay import ReplayProcess
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.state_machine import SESSIONS
from statemachines.counter import Counter
from tests.raftlog.checks import careless as m
from tests.raftlog.checks.bypassing_machines import BYPASSING, UNDONE, Untidy
from tests.support.logs import Log, open_session, sessionless

ADD = encode_call(Counter.add, 1)


def audit_message(machine: type[Machine], *entries: Sequence[bytes], **options: Any) -> str:
    """What the audit says of a machine after these commands."""
    log = Log()
    for bodies in entries:
        log.entry(*map(sessionless, bodies))
    defect = Audit(machine, **options).run(log.entries)
    return "" if defect is None else f"{defect.kind}: {defect.problem}"


def test_commands_are_named_by_their_place_in_the_log() -> None:
    assert audit_message(Counter, [ADD, ADD], [ADD]) == ""
    message = audit_message(
        m.Buggy, [encode_call(m.Buggy.divide, 1)], [encode_call(m.Buggy.divide, by) for by in (2, 0)]
    )
    assert message.startswith("fault: Buggy.divide(0) (entry 2, command 1) raised ZeroDivisionError: ")


class Tiring(Machine):
    """Behaves differently after 20 calls, of which its snapshots know nothing."""

    def __init__(self) -> None:
        self.calls = 0

    @command
    def work(self) -> bool:
        self.calls += 1
        return self.calls > 20

    def capture(self) -> object:
        return None

    def write(self, view: Any) -> Iterator[bytes]:
        yield b"-"

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        list(chunks)


def test_a_lossy_snapshot_is_found_among_repeated_entries() -> None:
    message = audit_message(Tiring, *[[encode_call(Tiring.work)]] * 30)
    assert message.startswith("restore: Tiring.work() (entry 21, command 0) returns True, but False")


def test_a_violated_invariant_is_reported_with_the_command() -> None:
    message = audit_message(
        Counter, [ADD] * 3, [ADD] * 2, invariant=lambda each: "" if each.value <= 3 else "four"
    )
    assert message == "invariant: after Counter.add(1) (entry 2, command 0): four"


def test_answers_that_differ_from_those_of_the_nodes_are_reported() -> None:
    message = audit_message(Counter, [ADD], live={1: 1234})
    assert message.startswith(
        "determinism: the nodes of the run returned different results than the same log does now"
    )


def test_a_nondeterministic_command_is_not_reported_as_a_snapshot_bug() -> None:
    m.Alternates.calls.clear()
    message = audit_message(m.Alternates, [encode_call(m.Alternates.call)])
    assert message.startswith("determinism: Alternates.call() (entry 1, command 0) returns 1, but 0"), message
    assert "on another replica with the same state: Alternates.call (careless.py, line " in message


class Departures(Machine):
    count: int = 0

    def session_ended(self, session: int, context: Context) -> None:
        self.count += 1

    @command(errors=[m.Refused])
    def reject(self) -> None:
        raise m.Refused

    @query
    def read(self) -> int:
        return self.count


@pytest.mark.parametrize("queries", [[], [encode_call(Departures.read)]], ids=["command", "query"])
def test_a_change_by_the_end_of_a_session_is_not_blamed_on_the_next_call(queries) -> None:
    log, applier = Log(), Applier(Departures)
    close = sessionless(encode_call(Sessions.close, open_session(log, applier)), machine=SESSIONS)
    applier.apply(log.entry(close))
    log.entry(sessionless(encode_call(Departures.reject)))
    assert applier.machine.count == 1
    assert Audit(Departures, queries=queries).run(log.entries) is None


def test_a_large_state_is_hashed_less_and_less_often() -> None:
    class Large(Machine):
        text: str = "x" * (4 << 20)

    hashes, machine = StateHashes(), Large()
    hashed = sum(hashes.due() and bool(hashes.hash(machine)) for _ in range(2_000))
    assert 16 <= hashed < 200
    assert hashes.every > 8


@pytest.fixture(scope="module")
def processes() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.medium
def test_the_other_process_keeps_nothing_from_an_earlier_log(processes: ExitStack) -> None:
    log = [Log().entry(sessionless(encode_call(m.Shared.add, "a")))]
    other = processes.enter_context(ReplayProcess(m.Shared))
    first, second = (other.replay(log).steps[0] for _ in range(2))
    assert first.result == second.result


@pytest.mark.slow
def test_a_slow_command_is_named(processes: ExitStack) -> None:
    log = Log()
    for amount in (10, 500_000, 20):
        log.entry(sessionless(encode_call(m.Laborious.add, amount)))
    audit, other = Audit(m.Laborious), processes.enter_context(ReplayProcess(m.Laborious))
    assert audit.run(log.entries) is None
    assert other.compare(log.entries, audit) is None
    defect = other.compare(log.entries, audit, slow=5_000)
    assert defect.problem.startswith("Laborious.add(500000) (entry 2, command 0) took "), defect


@pytest.mark.parametrize("machine", UNDONE)
def test_changes_that_are_undone_are_no_defects(machine) -> None:
    commands = [encode_call(Untidy.reject), encode_call(Untidy.crash)]
    check_machine(machine, commands, queries=[encode_call(Untidy.best, 1)], faults=True, hash_seeds=())


@pytest.mark.parametrize("machine", BYPASSING)
@pytest.mark.parametrize("method, error", [("reject", "Rejected"), ("crash", "ZeroDivisionError")])
def test_a_write_past_the_barrier_is_found_in_a_failing_command(machine, method, error) -> None:
    with pytest.raises(CheckFailed, match=f"changed the state and then raised {error}.*cannot undo a write"):
        check_machine(machine, [encode_call(getattr(machine, method))], faults=True, hash_seeds=())


@pytest.mark.parametrize("machine", BYPASSING)
def test_a_write_past_the_barrier_is_found_in_a_query_with_its_line(machine) -> None:
    line = inspect.getsourcelines(machine._change)[1] + 2
    with pytest.raises(
        CheckFailed, match=rf"best is a query and changed .* line {line}\): raftlog cannot undo"
    ):
        check_machine(machine, [], queries=[encode_call(machine.best, 1)], hash_seeds=())
