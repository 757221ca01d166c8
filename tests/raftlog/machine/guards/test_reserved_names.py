"""A helper or attribute that shadows a member which raftlog uses is named at the start; a real override is not."""

import inspect
import warnings
from functools import wraps
from typing import ClassVar, override

import pytest

from raftlog import (
    Context,
    Machine,
    MachineError,
    MachineRefused,
    SqlMachine,
    check_machine,
    command,
    encode_call,
    query,
)
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.optional import protocols
from raftlog.machine.result import Kind, Result
from raftlog.server.machine_loader import SHORT_NAMES, load_machine
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.lock import Locks

COMMAND = "    @command\n    def add(self) -> int: return 1\n"
QUERY = "    @query\n    def read(self) -> int: return 1\n"


def passing_on(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def shop(members, *, bases="Machine", methods=COMMAND + QUERY, before=""):
    names = {each.__name__: each for each in (Context, Kind, Machine, Result, command, query, passing_on)}
    names |= {"__name__": __name__, "override": override, "ClassVar": ClassVar}
    names |= {"SqlMachine": SqlMachine, "KeyValue": KeyValue, "Lists": Lists, "Locks": Locks}
    body = "".join(f"    {line}\n" for line in members.splitlines())
    exec(f"{before}\nclass Shop({bases}):\n{methods}{body}", names)  # noqa: S102
    return names["Shop"]


def serve(machine):
    with warnings.catch_warnings(action="error"):
        check_restorable(machine)
        check_class(machine)


def own_names():
    optional = [each for each in vars(protocols).values() if getattr(each, "_is_protocol", False)]
    owners = (*shop("").__mro__[:-1], *(each for each in optional if each.__module__ == protocols.__name__))
    names = {name for owner in owners for name in (*vars(owner), *inspect.get_annotations(owner, format=4))}
    return sorted(name for name in names - {"add", "read", "_abc_impl"} if not name.startswith("__"))


USES = {
    "helper": ("def {0}(self, text: str, count: int = 0): return 7", "self.{0}('tea')"),
    "helper without parameters": ("def {0}(self): return 7", "self.{0}()"),
    "state": ("{0}: int = 7", "self.{0}"),
    "state without a default": ("{0}: int\ndef __init__(self): self.{0} = 7", "self.{0}"),
    "command": ("@command\ndef {0}(self, hours: int = 0) -> int: return 7", "self.{0}()"),
}


@pytest.mark.medium
@pytest.mark.parametrize("use", USES)
def test_each_name_of_ours_works_or_is_rejected_by_name(use):
    members, expression = USES[use]
    for name in own_names():
        methods = f"    @command\n    def add(self) -> int: return {expression.format(name)}\n{QUERY}"
        try:
            serve(machine := shop(members.format(name), methods=methods))
        except MachineRefused as error:
            reason = str(error)
        else:
            assert machine().add() == 7, name
            assert machine().apply(encode_call(machine.add), Context()) == Result(Kind.OK, b"\x07"), name
            continue
        assert name in reason


@pytest.mark.parametrize("bases", ["Machine", "Machine, atomic=True"])
@pytest.mark.parametrize(
    "name, members",
    [
        ("check", "def check(self, key): ..."),
        ("check", "@staticmethod\ndef check(key, value): ..."),
        ("check", "check = True"),
        ("check", "@passing_on\ndef check(self, key): ..."),
        ("apply", "def apply(self, discount): ..."),
        ("apply", "def apply(self, discount: int, total: int) -> int: ..."),
        ("apply_run", "def apply_run(self): ..."),
        ("_queries", "_queries: int = 0"),
        ("name", "def name(self): ..."),
        ("name", "name: str = 'unnamed'"),
        ("version", "version: int = 1"),
        ("_state", "_state: str = 'open'"),
        ("_state", "def __init__(self): self._state = {}"),
        ("_state", "def _state(self): ...\ndef total(self): return self._state()"),
        ("_commands", "_commands: list[str]\ndef __init__(self): self._commands = []"),
        ("query", "def query(self): ..."),
        ("query", "def query(self, query: str) -> list[str]: ..."),
        ("query", "query: str\ndef __init__(self): self.query = ''"),
        ("query", "def query(self, text): return []"),
        ("method_of", "def method_of(self): ..."),
        ("session_ended", "def session_ended(self, user): ..."),
        ("shift_times", "def shift_times(self, hours): ..."),
        ("attach_log_clock", "@command\ndef attach_log_clock(self, clock: int) -> None: ..."),
    ],
)
def test_a_member_that_replaces_one_of_ours_is_rejected(name, members, bases):
    machine = shop(members, bases=bases)  # the code in an old log stays importable
    with pytest.raises(MachineRefused, match=rf"Shop\.{name} has the name of .*: rename"):
        serve(machine)


@pytest.mark.parametrize(
    "bases, members, text",
    [
        ("SqlMachine", "def db(self): ...", "Shop.db has"),
        ("SqlMachine", "def _open_database(self, path): ...", "Shop._open_database has"),
        ("KeyValue", "def _remove(self, item): ...", "Shop._remove has"),
        ("KeyValue", "_version: int = 0", "Shop._version has"),
        ("KeyValue", "_version = 0", "Shop._version has"),
        ("KeyValue", "_items: ClassVar[tuple] = ()", "Shop._items has"),
        ("SqlMachine", "_folder = 'invoices'", "Shop._folder has"),
        ("KeyValue", "def _keys(self): ...", "Shop._keys has"),
        ("Locks", "sessions: dict[int, str]", "Shop.sessions has"),
        ("KeyValue, Lists", "", "as in `txn = Lists.txn`"),
    ],
)
def test_the_members_of_ready_made_bases_are_reserved_too(bases, members, text):
    with pytest.raises(MachineRefused, match=text):
        serve(shop(members, bases=bases, methods=COMMAND))


def test_the_class_of_a_backup_or_an_archive_loads_despite_a_reserved_name():
    machine = shop("def query(self): ...")
    check_restorable(machine)
    assert machine().apply(encode_call(machine.add), Context()).kind is Kind.OK


@pytest.mark.parametrize("bases", ["Rules, Machine", "Machine, Rules"])
def test_a_helper_of_a_mixin_is_found_on_either_side_of_machine(bases):
    with pytest.raises(MachineRefused, match=r"Rules\.check has the name"):
        check_machine(shop("", bases=bases, before="class Rules:\n    def check(self, key): ..."))


def test_a_private_field_of_every_error_is_rejected():
    class Wrong(MachineError):
        _sentence: str

    class Shop(Machine):
        @command(errors=[Wrong])
        def add(self) -> None: ...

    with pytest.raises(MachineRefused, match=r"Wrong\._sentence has the name"):
        serve(Shop)


@pytest.mark.parametrize("bases", ["Machine", "Machine, atomic=True"])
@pytest.mark.parametrize(
    "members",
    [
        "def check(self, body, *, query=False): return None",
        "@override\ndef check(self, data, query=False): return None",
        "def check(self, *args, **kwargs): return super().check(*args, **kwargs)",
        "@override\ndef apply(self, data, context): return super().apply(data, context)",
        "@passing_on\ndef apply(self, command, context): return self.run(command, context)",
        "def query(self, query: bytes) -> 'Result': return self.answer(query)",
        "def session_ended(self, id, _): ...",
        "def shift_times(self, gap): ...",
        "name = 'Store'\nversion: ClassVar[int] = 2",
        "_dropped: int = 0",
        "_parts: list[int]\ndef __init__(self): self._parts = []",
        "def is_open(self, door): return door._state() and self._state.names",
    ],
)
def test_overrides_and_harmless_names_are_served(members, bases):
    machine = shop(members, bases=bases)
    serve(machine)
    assert machine().add() == 1


def test_a_choice_between_two_bases_is_served():
    machine = shop("txn = Lists.txn", bases="KeyValue, Lists", methods="")
    serve(machine)
    assert machine.txn is Lists.txn


@pytest.mark.medium
@pytest.mark.parametrize("spec", SHORT_NAMES.values())
def test_a_subclass_of_a_ready_made_state_machine_is_served(spec):
    serve(type("Mine", (load_machine(spec),), {"__module__": __name__}))


def two_bases(member, *, common="pass", combined="pass"):
    names = {"Machine": Machine, "__name__": __name__}
    source = f"""
class Common(Machine):
    {common}
class Rooms(Common):
    {member.format(1)}
class Parking(Common):
    {member.format(2)}
class Hotel(Rooms, Parking):
    {combined}
"""
    exec(source, names)  # noqa: S102
    return names["Hotel"]


@pytest.mark.parametrize("member", ["def fee(self): return {}", "fee: int = {}", "fee: int = 0", "fee = {}"])
def test_two_bases_share_a_member_only_if_a_class_says_so(member):
    with pytest.raises(MachineRefused, match="Rooms and Parking have a member 'fee' each"):
        check_class(two_bases(member))
    check_class(two_bases(member, common=member.format(3)))
    check_class(two_bases(member, combined=member.format(3)))


@pytest.mark.parametrize(
    "member", ["PAGE = 100", "version = 1", "def session_ended(self, session, context): ..."]
)
def test_two_bases_may_have_an_equal_constant_or_a_hook(member):
    check_class(two_bases(member))


def test_a_counter_cannot_take_the_place_of_the_fencing_tokens():
    class Billing(Locks):
        issued: int = 0

    with pytest.raises(MachineRefused, match=r"Billing\.issued .* Locks keeps its state"):
        check_class(Billing)
