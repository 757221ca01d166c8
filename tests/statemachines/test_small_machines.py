"""Machines whose rules fit into a table: calls one after the other, each with its answer or declared error."""

from typing import Any

import pytest

from raftlog import Kind, Machine, MachineError, Method, check_machine, encode_call
from raftlog.machine.applying.applier import Applier
from raftlog.machine.calls import is_query
from raftlog.machine.errors import sent_values
from statemachines import bank, lists, sets
from statemachines.bank import AlreadyOpen, Bank, NoSuchAccount, Overdrawn, SameAccount, TooMuchMoney
from statemachines.counter import MOST, Counter, OutOfRange
from statemachines.lists import AnswerTooLarge, Append, Changed, Expect, Lists, Read, Seen
from statemachines.register import Registers
from statemachines.sets import ElementTooLong, GrowSet, TooLarge
from tests.support.logs import sessionless

FACE = "\N{GRINNING FACE}"
"""Four bytes."""
ExpectedAnswers = list[tuple[Method[..., ..., Any], tuple[Any, ...], object]]

COUNTER: ExpectedAnswers = [
    (Counter.add, (MOST,), MOST),
    (Counter.add, (1,), OutOfRange(MOST)),
    (Counter.add, (-MOST,), 0),
    (Counter.add, (-MOST,), -MOST),
    (Counter.add, (-1,), OutOfRange(-MOST)),
    (Counter.read, (), -MOST),
]
REGISTERS: ExpectedAnswers = [
    (Registers.get, ("a",), None),
    (Registers.cas, ("a", 0, 1), False),
    (Registers.cas, ("a", None, 1), True),
    (Registers.cas, ("a", None, 2), False),
    (Registers.put, ("b", 2**63 - 1), None),
    (Registers.cas, ("a", 1, 3), True),
    (Registers.get, ("a",), 3),
    (Registers.get, ("b",), 2**63 - 1),
]
BANK: ExpectedAnswers = [
    (Bank.read, (), {}),
    (Bank.transfer, ("ann", "bob", 1), NoSuchAccount("ann")),
    (Bank.open, ({"ann": 2**62, "bob": 2**62},), TooMuchMoney(bank.MOST)),
    (Bank.open, ({"ann": 5, "bob": 0},), 5),
    (Bank.open, ({"eve": 1},), AlreadyOpen(2, 5)),
    (Bank.transfer, ("ann", "eve", 1), NoSuchAccount("eve")),
    (Bank.transfer, ("ann", "ann", 1), SameAccount("ann")),
    (Bank.transfer, ("ann", "bob", 6), Overdrawn("ann", 5)),
    (Bank.transfer, ("ann", "bob", 2), 3),
    (Bank.transfer, ("ann", "bob", 3), 0),
    (Bank.balance, ("bob",), 5),
    (Bank.balance, ("eve",), NoSuchAccount("eve")),
    (Bank.read, (), {"ann": 0, "bob": 5}),
]
SET: ExpectedAnswers = [
    (GrowSet.add, ("b",), True),
    (GrowSet.add, ("",), True),
    (GrowSet.add, ("b",), False),
    (GrowSet.add, (FACE * 256,), True),
    (GrowSet.add, (FACE * 257,), ElementTooLong(1028, 1024)),
    (GrowSet.read, (), ("b", "", FACE * 256)),
    (GrowSet.since, (1, 1), ("",)),
    (GrowSet.since, (3,), ()),
    (GrowSet.contains, ("",), True),
    (GrowSet.contains, ("a",), False),
    (GrowSet.count, (), 3),
]
LISTS: ExpectedAnswers = [
    (
        Lists.txn,
        ((Append("a", 1), Read("a"), Append("a", 2)),),
        (Append("a", 1), Seen("a", (1,)), Append("a", 2)),
    ),
    (Lists.txn, ((Append("a", 3), Append("b", 1), Expect("a", 1)),), Changed("a", 2)),
    (
        Lists.txn,
        ((Expect("a", 2), Expect("b", 0), Read("b")),),
        (Expect("a", 2), Expect("b", 0), Seen("b", ())),
    ),
    (Lists.read, (("a", "b", "a"),), ((1, 2), (), (1, 2))),
    (Lists.length, ("a",), 2),
]


@pytest.mark.medium
@pytest.mark.parametrize(
    "machine, expected_answers",
    [(Counter, COUNTER), (Registers, REGISTERS), (Bank, BANK), (GrowSet, SET), (Lists, LISTS)],
    ids=lambda each: each.__name__ if isinstance(each, type) else "",
)
def test_calls_have_the_documented_answers(machine: type[Machine], expected_answers: ExpectedAnswers) -> None:
    instance = machine()
    for method, arguments, expected in expected_answers:
        try:
            answer = getattr(instance, method.name)(*arguments)
        except MachineError as error:
            answer = type(error), sent_values(error)
        if isinstance(expected, MachineError):
            expected = type(expected), sent_values(expected)
        assert answer == expected, f"{method.name}{arguments}"
    calls = [(is_query(method), encode_call(method, *arguments)) for method, arguments, _ in expected_answers]
    queries = [body for reads, body in calls if reads]
    commands = [body for reads, body in calls if not reads]
    check_machine(machine, commands, queries=queries, hash_seeds=(1,))


def test_a_large_set_is_read_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    grown, again = GrowSet(), GrowSet()
    elements = [f"{number}" for number in range(10_000)]
    for element in elements:
        assert grown.add(element)
    again.restore(grown.write(grown.capture()), 1)
    monkeypatch.setattr(sets, "READ_BYTES", 88_000)
    with pytest.raises(TooLarge):
        again.read()
    seen: list[str] = []
    while page := again.since(len(seen)):
        seen += page
    assert seen == elements


def test_transactions_with_too_large_answers_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(lists, "READ_ELEMENTS", 3)
    machine = Lists()
    machine.txn((Append("a", 1), Append("a", 2)))
    assert machine.txn((Append("a", 3), Read("a")))[1] == Seen("a", (1, 2, 3))
    with pytest.raises(AnswerTooLarge):
        machine.txn((Append("a", 4), Read("a")))
    with pytest.raises(AnswerTooLarge):
        machine.read(("a", "a"))
    assert machine.length("a") == 3


def test_long_lists_are_snapshotted_in_pieces() -> None:
    machine, again = Lists(), Lists()
    for start in range(0, 9000, 100):
        machine.txn(tuple(Append("long", number) for number in range(start, start + 100)))
    for number in range(3000):
        machine.txn((Append(f"{number}", number),))
    again.restore(machine.write(machine.capture()), 1)
    assert again.read(("long", "2999")) == (tuple(range(9000)), (2999,))


def test_transactions_are_encoded_as_in_the_literature() -> None:
    body = encode_call(Lists.txn, (Append("x", 1), Read("y"), Expect("z", 0)))
    assert body == b"\x92\xa3txn\x93\x93\xa6append\xa1x\x01\x92\xa1r\xa1y\x93\xa6expect\xa1z\x00"
    for actions in ((), (Read("x"),) * 129):
        refused = Applier(Lists).checks.explain_rejection(sessionless(encode_call(Lists.txn, actions)))
        assert refused.kind is Kind.BAD_COMMAND
