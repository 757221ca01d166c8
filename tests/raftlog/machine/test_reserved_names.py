"""A helper or attribute that shadows a member which raftlog uses is named at the start; a real override is not."""

import warnings
from functools import wraps

import pytest

from raftlog import Context, Machine, MachineRefused, check_machine, command, query
from raftlog.machine.applying.snapshot_check import check_restorable
from raftlog.machine.result import Kind, Result
from raftlog.server.machine_loader import SHORT_NAMES, load_machine

COMMAND = "    @command\n    def add(self) -> int: return 1\n"
QUERY = "    @query\n    def read(self) -> int: return 1\n"


def passing_on(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def shop(members, *, bases="Machine", methods=COMMAND + QUERY, before=""):
    names = {each.__name__: each for each in (Context, Kind, Machine, Result, command, query, passing_on)}
    names["__name__"] = __name__
    body = "".join(f"    {line}\n" for line in members.splitlines())
    exec(f"{before}\nclass Shop({bases}):\n{methods}{body}", names)  # noqa: S102
    return names["Shop"]


def warnings_of(machine):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        check_restorable(machine)
    return [str(each.message) for each in caught]


@pytest.mark.parametrize("bases", ["Machine", "Machine, atomic=True"])
@pytest.mark.parametrize(
    "name, members",
    [
        ("check", "def check(self, key): ..."),
        ("check", "@staticmethod\ndef check(key, value): ..."),
        ("check", "check = True"),
        ("apply", "def apply(self, discount): ..."),
        ("apply", "def apply(self, discount: int, total: int) -> int: ..."),
        ("apply_run", "def apply_run(self): ..."),
        ("_queries", "_queries: int = 0"),
        ("name", "def name(self): ..."),
        ("_state", "_state: str = 'open'"),
        ("_state", "def __init__(self): self._state = {}"),
        ("_commands", "_commands: list[str]\ndef __init__(self): self._commands = []"),
    ],
)
def test_a_member_that_breaks_all_commands_or_all_queries_is_rejected(name, members, bases):
    machine = shop(members, bases=bases)  # the code in an old log stays importable
    with pytest.raises(MachineRefused, match=rf"Shop\.{name} has the name of .*: rename"):
        check_restorable(machine)


@pytest.mark.parametrize(
    "name, members",
    [
        ("query", "def query(self): ..."),
        ("query", "def query(self, text: str) -> list[str]: ..."),
        ("query", "query: str\ndef __init__(self): self.query = ''"),
        ("query", "def query(self, text): return []"),
        ("check", "@passing_on\ndef check(self, key): ..."),
        ("method_of", "def method_of(self): ..."),
        ("session_ended", "def session_ended(self, user): ..."),
        ("shift_times", "def shift_times(self, start, end): ..."),
        ("_discard", "def _discard(self, item): ..."),
        ("_parts", "def _parts(self): ..."),
        ("_state", "def _state(self): ...\ndef total(self): return self._state()"),
    ],
)
def test_other_shadowing_gets_a_warning(name, members):
    (warning,) = warnings_of(shop(members))
    assert warning.startswith(f"Shop.{name} has the name of")


def test_a_class_without_queries_keeps_running_with_a_helper_named_query():
    assert len(warnings_of(shop("def query(self): ...", methods=COMMAND))) == 1


def test_a_helper_of_a_mixin_is_found_on_either_side_of_machine():
    mixin = "class Rules:\n    def check(self, key): ..."
    with pytest.raises(MachineRefused, match=r"Rules\.check has the name"):
        check_machine(shop("", bases="Rules, Machine", before=mixin))
    (warning,) = warnings_of(
        shop("", bases="Machine, Rules", before=mixin)
    )  # its calls reach `Machine.check`
    assert warning.startswith("Rules.check has the name")


@pytest.mark.parametrize("bases", ["Machine", "Machine, atomic=True"])
@pytest.mark.parametrize(
    "members",
    [
        "def check(self, body, *, query=False): return None",
        "def check(self, data, query=False): return None",
        "def check(self, *args, **kwargs): return super().check(*args, **kwargs)",
        "def apply(self, data, context): return super().apply(data, context)",
        "@passing_on\ndef apply(self, command, context): return self.run(command, context)",
        "def query(self, body) -> bytes: return Result(Kind.OK)",
        "def query(self, body) -> 'Result': return self.answer(body)",
        "def session_ended(self, id, _): ...",
        "def _leave_out(self, gap): ...",
        "_dropped: int = 0",
        "_parts: list[int]\ndef __init__(self): self._parts = []",
        "def is_open(self, door): return door._state() and self._state.names",
    ],
)
def test_overrides_and_harmless_names_pass_in_silence(members, bases):
    assert warnings_of(shop(members, bases=bases)) == []


@pytest.mark.medium
@pytest.mark.parametrize("spec", SHORT_NAMES.values())
def test_a_subclass_of_a_ready_made_state_machine_passes_in_silence(spec):
    assert warnings_of(type("Mine", (load_machine(spec),), {"__module__": __name__})) == []
