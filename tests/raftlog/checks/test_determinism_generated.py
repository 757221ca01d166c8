"""`check_machine` without commands draws them, and shows the fewest that fail."""

import re
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog import Machine, check_machine, encode_call
from raftlog.checks import determinism
from raftlog.checks.determinism import CheckFailed, check_generated
from raftlog.checks.diagnosis import shrinker as search
from raftlog.checks.generate.logs import GeneratedLog, generate_log
from raftlog.checks.replicas import Replicas
from statemachines.bank import Bank
from statemachines.lock import Locks
from tests.raftlog.checks import buggy_machines as m
from tests.support.seeds import sampled


def fewest(machine: type[Machine], **options: Any) -> tuple[str, list[str]]:
    """The message of a failed check, and the lines of the calls in it, which fail again when they are run.

    No time limit ends the search early: a busy machine finds the same calls.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(search, "time", SimpleNamespace(monotonic=lambda: 0.0))
        with pytest.raises(CheckFailed) as failed:
            check_machine(machine, **options)
    message = str(failed.value)
    source = message.partition("the fewest calls that show it:")[2]
    names = vars(m) | {"check_machine": check_machine, "encode_call": encode_call}
    with pytest.raises(CheckFailed):
        exec(source.strip(), names)  # noqa: S102 - what users paste
    return message, re.findall(r"^ +encode_call.*$", source, re.MULTILINE)


@pytest.mark.medium
def test_a_refusal_after_a_change_shrinks_to_one_call() -> None:
    message, calls = fewest(m.Till)
    assert "changed the state and then raised Empty" in message
    assert len(calls) == 1


@pytest.mark.medium
def test_a_difference_between_hash_seeds_shows_again_when_it_is_pasted() -> None:
    message, calls = fewest(m.Sorter, hash_seeds=(1, 2))
    assert "another hash seed" in message
    assert len(calls) == 2


@pytest.mark.slow
def test_a_tie_that_the_order_of_a_set_breaks_is_found_without_long_logs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        determinism,
        "generate_log",
        lambda *given, ties=False, **_: generate_log(*given, ties=True) if ties else GeneratedLog(),
    )
    message, _ = fewest(m.Poll, hash_seeds=(1, 2))
    assert "the order of a set" in message


@pytest.mark.medium
def test_what_doubles_leaves_64_bits() -> None:
    message, calls = fewest(m.Doubling, hash_seeds=())
    assert "Doubling.fail" in message
    assert calls == []
    assert "*[encode_call(Doubling.fail)] * 64," in message


@pytest.mark.medium
def test_queries_with_arguments_are_drawn() -> None:
    message, _ = fewest(m.Visits, hash_seeds=())
    assert "Visits.count is a query and changed the state" in message


@pytest.mark.medium
def test_none_that_is_not_expected_is_a_mistake() -> None:
    message, calls = fewest(m.Jobs, hash_seeds=())
    assert "'NoneType' object has no attribute 'upper'" in message
    assert len(calls) == 1


@pytest.mark.medium
def test_commands_come_at_the_moment_of_an_expiry() -> None:
    message, calls = fewest(m.Leases, hash_seeds=(), invariant=m.one_holder)
    assert "AssertionError" in message
    assert len(calls) == 2


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine, found",
    [
        (m.Ratings, "ZeroDivisionError"),
        (m.Course, "Empty"),
        (m.Shelf, "ValueError: not enough left"),
        (m.Transfers, "what was changed before stays so"),
        (m.Offers, "changed size during iteration"),
    ],
)
def test_arguments_do_not_excuse_what_no_client_can_avoid(machine: type[Machine], found: str) -> None:
    message, calls = fewest(machine, hash_seeds=())
    assert found in message
    assert len(calls) <= 2


@pytest.mark.medium
def test_a_command_that_never_ends_for_usual_arguments_is_a_mistake() -> None:
    with Replicas(m.Nicknames, (), (), longest=0.3) as replicas:
        found = check_generated(replicas, "a")
    assert found is not None
    defect, log = found
    assert "had not ended, in Nicknames.join" in defect.problem
    assert len(log.commands) == 2


@pytest.mark.medium
def test_numbers_that_the_machine_counts_are_lowered() -> None:
    _, calls = fewest(m.Forum, hash_seeds=(), invariant=m.comments_stay)
    assert len(calls) <= 4


@pytest.mark.slow
@pytest.mark.parametrize(
    "machine", sampled([m.Parser, m.Countdown, m.Settings, m.Playlists, Bank, Locks], [m.Parser, Locks])
)
def test_machines_without_a_mistake_pass(machine: type[Machine]) -> None:
    check_machine(machine)


@pytest.mark.medium
def test_a_long_list_that_fails_is_shrunk() -> None:
    commands = [encode_call(m.Till.put, 5)] * 20 + [encode_call(m.Till.take, 500)]
    with pytest.raises(
        CheckFailed,
        match=r"(?s)command 20\).*the fewest.*check_machine\(Till, \[\n +encode_call\(T.*\n +\]\)",
    ):
        check_machine(m.Till, commands, hash_seeds=())
