"""Every kind of state works through one interface, and no other package asks for the kind."""

import ast
import re

import pytest

from raftlog import Machine, SqlMachine, Table
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.state_kinds import access_to, manage, traits_of
from statemachines.kv import KeyValue
from tests.support import ROOT

KIND_TESTS = {"KeepsFiles", "SharesFiles", "is_atomic", "table_names"}
PRIVATE = {"_state", "_attributes", "_saving_bases", "_raftlog_atomic", "_raftlog_store"}
SUSPECT = re.compile(rf"{'|'.join(KIND_TESTS)}|(?<!self)[.\"]({'|'.join(PRIVATE)})\b")
# `past` has the old rules of `machine`, and the explorer copies cores.
EXEMPT = (
    "raftlog/deploy/taking_over/",
    "raftlog/shards/dividing/",
    "raftlog/machine/",
    "raftlog/past/",
    "raftlog/__init__.py",
    "jepsen_like/sim/explore/",
)


def kind_tests(source):
    """Yield the numbers of the lines that ask for the kind of a state."""
    for node in ast.walk(ast.parse(source)) if SUSPECT.search(source) else ():
        match node:
            case ast.alias(name=name) if name in KIND_TESTS:
                yield node.lineno
            case ast.Attribute(attr="KeepsFiles" | "SharesFiles" | "is_atomic"):
                yield node.lineno
            case (
                ast.Attribute(value=owner, attr=name)
                | ast.Call(func=ast.Name("getattr" | "hasattr"), args=[owner, ast.Constant(name), *_])
            ) if name in PRIVATE and ast.unparse(owner) != "self":
                yield node.lineno


def test_no_other_package_asks_for_the_kind():
    assert (
        len(list(kind_tests('from a import KeepsFiles; a.b._state; getattr(a, "_state"); self._state'))) == 3
    )
    assert [
        f"{path}:{line}"
        for package in ("raftlog", "jepsen_like")
        for path in (ROOT / package).rglob("*.py")
        if not path.relative_to(ROOT).as_posix().startswith(EXEMPT)
        for line in kind_tests(path.read_text())
    ] == []


class Plain(Machine):
    rows: dict[int, str]

    def __init__(self):
        self.rows = {1: "a"}


class Atomic(Plain, atomic=True):
    pass


class InTable(Machine):
    rows: Table[int, str]

    def __init__(self):
        self.rows[1] = "a"


IN_MEMORY = {"fits_in_memory", "can_fork"}
BY_NAME = {"saves_every_attribute", "takes_over_changes", "undoes_faults"}


@pytest.mark.parametrize(
    "machine, expected",
    [
        (Plain, IN_MEMORY | BY_NAME),
        (Atomic, IN_MEMORY | BY_NAME),
        (InTable, {*BY_NAME, "has_costly_snapshots", "copies_need_disk", "shares_rows"}),
        (KeyValue, IN_MEMORY),
        (SqlMachine, {"has_costly_snapshots", "undoes_faults"}),
    ],
)
def test_traits(machine, expected):
    assert {name for name, value in vars(traits_of(machine)).items() if value is True} == expected


@pytest.mark.parametrize("make", [Plain, Atomic, InTable])
@pytest.mark.parametrize("level", [COMMANDS_ARE_ATOMIC - 1, LEVEL])
def test_equal_states_read_alike(make, level):
    manage(machine := make(), level)
    state = access_to(machine)
    before = state.fingerprint("rows")
    machine.rows[2] = "b"
    assert state.fingerprint("rows") != before
    assert state.read(state.values) == {"rows": {1: "a", 2: "b"}}
    [rows] = (
        *state.live_values(["rows"]).values(),
        *(decode() for decode in state.decoders(["rows"]).values()),
    )
    assert dict(rows) == {1: "a", 2: "b"}
    is_encoded = make is InTable or (make is Atomic and level < COMMANDS_ARE_ATOMIC)
    assert (state.digested_size(1 << 30) < 100) == is_encoded
    assert (state.resident_size(1 << 30) < 1 << 20) == (make is InTable)
