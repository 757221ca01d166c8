"""Compares a machine with a simple model of it: both get the same random calls and must give the same answers.

The machine runs as on real nodes, behind an `Applier`: its calls are encoded, and several share an entry. One replica
applies everything, and another one is restored from its own snapshot now and then.
"""

from collections.abc import Callable
from random import Random
from typing import Any

from raftlog import Kind, Machine, Method, Result, check_machine
from raftlog.core.ids import Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import is_query
from raftlog.machine.errors import sent_values
from tests.support.logs import Log, sessionless

Draw = Callable[[Random], tuple[str, tuple[Any, ...]]]
"""A method's name and its arguments."""


class Refused(Exception):
    """What a model raises where the machine must answer with a declared error of this name and these fields."""

    def __init__(self, name: str, *fields: object) -> None:
        super().__init__(name, fields)


def compare_with_model(
    machine: type[Machine], model: Any, draw: Draw, seed: int, *, entries: int = 160, tick: Micros = 10
) -> None:
    """Draw calls and compare what the machine answers with what `model` does.

    The model's methods have the names of the machine's, and take the log time before the arguments.
    Durations are drawn as the methods get them, in milliseconds.
    Log time goes on in steps of `tick`.
    """
    random = Random(seed)
    log, replica, restored = Log(), Applier(machine), Applier(machine)
    commands: list[bytes] = []
    for _ in range(entries):
        drawn = [draw(random) for _ in range(random.randint(1, 4))]
        bodies = {
            at: getattr(machine, name).call.encode_decoded(*args) for at, (name, args) in enumerate(drawn)
        }
        writes = {at: body for at, body in bodies.items() if not is_query(getattr(machine, drawn[at][0]))}
        commands += writes.values()
        entry = log.entry(*map(sessionless, writes.values()), step=random.randint(0, 3) * tick)
        results = replica.apply(entry)
        assert restored.apply(entry) == results, (
            f"seed {seed}: a restored replica answers otherwise to {drawn}"
        )
        answers = dict(zip(writes, results, strict=True))
        for at in [*writes, *(bodies.keys() - writes)]:  # queries see what the entry's commands did
            name, args = drawn[at]
            result = answers[at] if at in answers else restored.query(bodies[at])
            answer = _answer(getattr(machine, name), result)
            right = _expected(model, name, entry.log_time, args)
            assert answer == right, f"seed {seed}: {name}{args} answers {answer} instead of {right}"
        assert restored.digest == replica.digest, f"seed {seed}: the replicas diverge at {drawn}"
        if random.random() < 0.1:
            snapshot = list(restored.write(restored.capture()))
            assert b"".join(snapshot) == b"".join(replica.write(replica.capture())), (
                f"seed {seed}: snapshots differ"
            )
            restored = Applier(machine)
            restored.restore(iter(snapshot))
    check_machine(machine, commands[:60], hash_seeds=() if seed else (1,))  # starting a process takes long


def _expected(model: Any, name: str, time: Micros, args: tuple[Any, ...]) -> object:
    """What the model answers, or refuses."""
    try:
        return getattr(model, name)(time, *args)
    except Refused as refused:
        return refused.args


def _answer(method: Method[..., ..., Any], result: Result) -> object:
    """What the machine answers or refuses, in the same form."""
    if result.kind is Kind.ERROR:
        error = method.call.decode_error(result.body)
        return type(error).__name__, sent_values(error)
    assert result.kind is Kind.OK, f"{method} ended as {result.kind.name}"
    return method.call.decode_result(result.body)
