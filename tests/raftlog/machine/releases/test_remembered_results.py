"""A repeated idempotency key gets its result whole, or `ANSWER_GONE`, whatever the releases have done to its fields."""

from dataclasses import make_dataclass
from random import Random
from typing import Any, NamedTuple

import msgspec
import pytest

from raftlog import Machine, command, encode_call
from raftlog.core.entry import Command
from raftlog.machine.applying.applier import Applier
from raftlog.machine.builtin.idempotency import key_fields
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import MACHINE
from tests.raftlog.machine.releases.deployments import deployment_after
from tests.support.logs import Log, snapshot

VALUES = {"net": 100, "tax": 19, "tip": 5}


def till(names: list[str], shape: str) -> type[Machine]:
    """Return a class whose receipt has these fields, encoded by position."""
    fields = [(name, int) for name in names]
    receipt: Any = (
        msgspec.defstruct("Receipt", fields, array_like=True)
        if shape == "struct"
        else NamedTuple("Receipt", fields)
    )
    bill = make_dataclass("Bill", [("receipts", list[receipt])])
    result = bill if shape == "nested" else receipt

    class Till(Machine):
        calls: int = 0

        @command
        def pay(self) -> result:
            self.calls += 1
            return bill([receipt(**VALUES)]) if shape == "nested" else receipt(**VALUES)

    return Till


def stored_keys(applier: Applier) -> list[bytes]:
    return [*applier.sessions.keys.capture(applier.sessions.time)()]


@pytest.mark.parametrize("shape", ["tuple", "struct", "nested"])
@pytest.mark.parametrize("seed", range(4))
def test_a_result_is_never_read_in_another_order(shape: str, seed: int) -> None:
    random, log, applier = Random(seed), Log(), None
    machines, orders = [], []
    for release in range(6):
        orders.append(orders[-1] if release == 3 else random.sample([*VALUES], 3))
        machines.append(machine := till(orders[-1], shape))
        deployment = deployment_after(*machines)
        before, applier = applier, Applier(machine, code=deployment.code)
        if before is None:
            applier.apply(log.rise())
        else:
            applier.restore(snapshot(before))
            assert stored_keys(applier) == stored_keys(before)
        applier.gate.deployment = deployment
        body = encode_call(machine.pay)
        for key in release, *range(release + 1):
            [result] = applier.apply(log.entry(Command(*key_fields(str(key), body), MACHINE, 1, body)))
            assert type(result) is Result
            if result.kind is Kind.OK:
                assert machine.pay.call.decode_result(result.body) == machine().pay()
                continue
            assert result.kind is Kind.ANSWER_GONE
            # A result from before the first change of the order does not say which release has written it.
            is_unmarked = all(order == orders[0] for order in orders[: key + 1])
            assert orders[key] != orders[-1] or (is_unmarked and any(each != orders[0] for each in orders))
        assert applier.machine.calls == release + 1
