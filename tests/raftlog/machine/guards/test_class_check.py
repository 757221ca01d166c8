"""A class whose state a restart would lose is rejected, and its other mistakes cause warnings."""

import functools
import importlib
import itertools
import linecache
import re
import sys
import textwrap
from typing import ClassVar

import pytest

from raftlog import CheckFailed, Machine, MachineRefused, check_machine, check_upgrade, command
from raftlog.deploy.checks.upgrade import UpgradeWarning
from raftlog.machine.guards.class_check import check_class
from raftlog.server import load_machine


def logged(method):
    @functools.wraps(method)
    def wrapper(*args):
        return method(*args)

    return wrapper


class Remembers:
    def remember(self, name: str) -> None:
        self._last = name


class Careless(Remembers, Machine):
    names: ClassVar[list[str]] = []
    ages: ClassVar[dict[str, int]] = {}
    ids = itertools.count()
    count = 0

    @command
    def add(self, name: str) -> None:
        self.names.append(name)
        Careless.ages[name] = 1
        self.count += next(self.ids)

    @logged
    @command
    def hidden(self) -> None: ...


class Careful(Machine):
    LIMITS: ClassVar[dict[str, int]] = {"a": 1}
    names: list[str]
    __size: int = 0

    def __init__(self) -> None:
        self.names = []

    @property
    def size(self) -> int:
        return self.__size

    @size.setter
    def size(self, size: int) -> None:
        self.__size = size

    @command
    @logged
    def add(self, name: str) -> None:
        self.names.append(name)
        self.size += self.LIMITS.get(name, self.LIMITS["a"])


def rejections(make):
    """Return the text of each violation up to its first comma, with the source line that the violation names."""
    lines = []
    try:
        check_class(make)
    except MachineRefused as error:
        lines = str(error).splitlines()
    found = [re.match(r"(.+?):(\d+): (.*?),", line).groups() for line in lines]
    return {(text, linecache.getline(file, int(line)).strip()) for file, line, text in found}


def test_each_loss_is_reported_with_its_line():
    assert rejections(Careless) == {
        ("Careless.names belongs to the class", "self.names.append(name)"),
        ("Careless.ages belongs to the class", "Careless.ages[name] = 1"),
        ("Careless.ids belongs to the class", "self.count += next(self.ids)"),
        ("Careless.count is set but not annotated in the class body", "self.count += next(self.ids)"),
        ("Careless._last is set but not annotated in the class body", "self._last = name"),
    }


def test_a_rejected_class_still_loads_and_a_hidden_command_is_a_warning():
    with pytest.warns(RuntimeWarning, match="clients cannot call Careless.hidden") as caught:
        assert load_machine(f"{__name__}:Careless") is Careless
    assert [linecache.getline(each.filename, each.lineno).strip() for each in caught] == ["@logged"]


def test_a_correct_class_gets_no_warning(recwarn):
    assert load_machine(f"{__name__}:Careful") is Careful
    check_class(Careful)
    assert not recwarn


class Shop(Machine):
    sold: int = 0

    @command
    def sell(self) -> None:
        self.sold += 1


class Forgetful(Machine, predecessor=Shop):
    name = "Shop"
    version = 2
    total: float = 0.0

    def migrate(self, old: Shop) -> None:
        pass

    @command
    def sell(self) -> None:
        self.total += 1


class Copying(Forgetful, predecessor=Shop):
    def migrate(self, old: Shop) -> None:
        self.total += old.sold


class Dropping(Forgetful, predecessor=Shop, drops=["sold"]):
    def migrate(self, old: Shop) -> None:
        self.total = 0.0


def test_a_migration_that_may_forget_an_attribute_is_reported():
    text = "Shop.sold would be lost: read `old.sold`"
    with pytest.warns(RuntimeWarning, match=text) as caught:
        load_machine(f"{__name__}:Forgetful")
    assert [linecache.getline(each.filename, each.lineno).split()[:2] for each in caught] == [
        ["def", "migrate(self,"]
    ]
    with pytest.raises(CheckFailed, match=text):
        check_upgrade(Shop, Forgetful)
    with pytest.warns(UpgradeWarning, match=text):
        check_upgrade(Shop, Forgetful, [])


@pytest.mark.parametrize("name", ["Copying", "Dropping"])
def test_a_migration_that_reads_or_drops_the_attribute_gets_no_warning(name, recwarn):
    check_upgrade(Shop, load_machine(f"{__name__}:{name}"))
    assert not recwarn


STORE = """
NOTES, total = [], 0

def remember(key):
    NOTES.append(key)

def count():
    global total
    total += 1
"""

MODULE = """
import bisect, functools, heapq, itertools, logging, threading, types
from collections import Counter, defaultdict
from heapq import heappush as push
from typing import Any, ClassVar

import checked_store as store
from checked_store import NOTES, remember
from raftlog import Event, Machine, SqlMachine, Table, command, handler, query
from statemachines.counter import Counter as Count
from statemachines.kv import KeyValue
from statemachines.lists import Lists
from statemachines.lock import Locks
from statemachines.queue import Queue
from statemachines.sets import GrowSet
from statemachines.sql import Sql
from statemachines.topics import Topics

class Registry:
    made = 0
    def __init__(self):
        self.keys, self.limit = [], 3
    def add(self, key):
        self.keys.append(key)
    def has(self, key):
        return key in self.keys

class Money:
    def add(self, other):
        return Money()

class Order:
    def __init__(self):
        self.number = next(IDS)

class Ticket:
    made = 0
    def __init__(self):
        Ticket.made += 1

class Proxy:
    @property
    def __class__(self):
        raise RuntimeError("not configured")
    def __getattr__(self, name):
        raise RuntimeError("not configured")

class Done(Event):
    pass

LOG, MEMO, COUNTS, DEFAULTS, PRICES, n, SPY = [], {{}}, Counter(), {{"a": [1]}}, {{"a": Money()}}, 0, []
IDS, REGISTRY, LOCAL, SETTINGS, CURRENT = itertools.count(), Registry(), threading.local(), Proxy(), DEFAULTS
STATS, logger = types.SimpleNamespace(calls=0, limit=3), logging.getLogger("checked")

def put(table, key):
    table[key] = 1

def put_text(machine, key):
    machine.texts[key] = 1

def tag(machine):
    machine.tag = 1

def walk(key):
    return walk(key[1:]) if key else DEFAULTS

@functools.cache
def square(number):
    return number * number

class Notes({base}, emits=[Done]):
    texts = {{}}
    heap: ClassVar[list] = []
    groups = defaultdict(list)
    __hidden = set()
    ids = itertools.count()
    registry = Registry()
    n = 0
{members}

    @command
    def run(self, key: str) -> Any:
{body}

@handler(Notes)
async def done(event: Done) -> None:
    MEMO[len(MEMO)] = Notes.texts["sent"] = len(LOG)
"""


@pytest.fixture
def define(tmp_path, monkeypatch):
    """Return a function that imports a class `Notes` with the given command body, further members and base."""
    monkeypatch.syspath_prepend(tmp_path)

    def define(body, members="", base="Machine", after=""):
        parts = {"body": textwrap.indent(body, " " * 8), "members": textwrap.indent(members, " " * 4)}
        (tmp_path / "checked_store.py").write_text(STORE)
        (tmp_path / "checked_notes.py").write_text(MODULE.format(base=base, **parts) + after)
        importlib.invalidate_caches()
        return importlib.import_module("checked_notes").Notes

    yield define
    for name in ("checked_notes", "checked_store"):
        sys.modules.pop(name, None)


def texts_of(machine):
    return {text for text, _ in rejections(machine)}


@pytest.mark.parametrize(
    "body, name",
    [
        ("self.last = key", "last"),
        ("self.last: str = key", "last"),
        ("first, *self.rest = key", "rest"),
        ("self.n += 1", "n"),
        ("self.__last = key", "_Notes__last"),
        ("setattr(self, 'last', key)", "last"),
        ("me = self\nme.last = key", "last"),
        ("def inner():\n    self.last = key\ninner()", "last"),
        ("tag(self)", "tag"),
    ],
)
def test_an_unannotated_attribute_is_rejected(define, body, name):
    assert texts_of(define(body)) == {f"Notes.{name} is set but not annotated in the class body"}


@pytest.mark.parametrize(
    "base, name, owner",
    [
        ("KeyValue", "_items", "KeyValue"),
        ("Queue", "_ready", "Queue"),
        ("Lists", "_lists", "Lists"),
        ("Locks", "resources", "Locks"),
        ("Topics", "_groups", "Topics"),
        ("Sql", "_folder", "SqlMachine"),
    ],
)
@pytest.mark.parametrize("is_in_init", [True, False])
def test_an_assignment_to_the_state_of_a_ready_made_base_is_rejected(define, base, name, owner, is_in_init):
    line = f"self.{name} = {{}}"
    init = f"def __init__(self):\n    super().__init__()\n    {line}"
    machine = define("pass", init, base) if is_in_init else define(line, base=base)
    assert (f"Notes.{name} is an attribute in which {owner} keeps its state", line) in rejections(machine)


@pytest.mark.parametrize(
    "base, body, members",
    [
        ("Count", "self.value = 0", ""),
        ("KeyValue", "return len(self._items)", ""),
        ("KeyValue", "self._version += 1", ""),
        ("KeyValue", "pass", "def restore(self, chunks, version):\n    self._items = {}"),
    ],
)
def test_a_subclass_may_build_on_the_state_of_its_base(define, base, body, members):
    assert not rejections(define(body, members, base))


BLOCKS = [
    "if key:\n    {}",
    "if key:\n    pass\nelse:\n    {}",
    "for _ in key:\n    {}",
    "for _ in key:\n    pass\nelse:\n    {}",
    "while key:\n    {}",
    "while key:\n    pass\nelse:\n    {}",
    "try:\n    {}\nexcept KeyError:\n    pass",
    "try:\n    pass\nexcept KeyError:\n    {}",
    "try:\n    pass\nexcept* KeyError:\n    {}",
    "try:\n    pass\nexcept KeyError:\n    pass\nelse:\n    {}",
    "try:\n    pass\nfinally:\n    {}",
    "try:\n    return\nfinally:\n    {}",
    "with key:\n    {}",
    "match key:\n    case 'a':\n        pass\n    case _:\n        {}",
]
HEADS = [
    "if {}: pass",
    "for _ in {}: pass",
    "while {}: pass",
    "with {}: pass",
    "match {}:\n    case _: pass",
    "match key:\n    case _ if {}: pass",
    "assert {}",
    "raise KeyError({})",
    "[1 for _ in key if {}]",
    "sorted(key, key=lambda _: {})",
]


@pytest.mark.parametrize("statement", BLOCKS + HEADS)
def test_a_change_is_found_in_every_part_of_a_statement(define, statement):
    assert texts_of(define(statement.format("self.heap.pop()"))) == {"Notes.heap belongs to the class"}


BASES = ["KeyValue", "Queue", "Lists", "GrowSet", "Sql", "Topics", "SqlMachine"]


@pytest.mark.parametrize("base", BASES)
def test_a_base_that_saves_itself_allows_only_settings_without_an_annotation(define, base):
    init = "def __init__(self):\n    super().__init__()\n    self.limit = 3\n    self.used = 0\n    self.seen = {}"
    machine = define("self.used += self.limit", init, base)
    assert rejections(machine) == {
        ("Notes.used is set but not annotated in the class body", "self.used += self.limit"),
        ("Notes.seen is set but not annotated in the class body", "self.seen = {}"),
    }
    has_files = base in ("Sql", "Topics", "SqlMachine")
    with pytest.raises(
        MachineRefused, match="store it in the database" if has_files else "annotate it there"
    ):
        check_class(machine)


@pytest.mark.parametrize("base", BASES)
def test_the_attributes_of_a_base_are_saved_and_only_the_base_assigns_them(define, base):
    machine = define("pass", base=base)
    body = "\n".join(f"self.{name} = self.{name}" for name in (*vars(machine()), "_database"))
    del sys.modules["checked_notes"]
    expected = set() if "Sql" in base else {"Notes._database is set but not annotated in the class body"}
    owner = "SqlMachine" if "Sql" in base else base
    internal = {*vars(machine()), *["_database"] * ("Sql" in base)}
    expected |= {f"Notes.{name} is an attribute in which {owner} keeps its state" for name in internal}
    assert texts_of(define(body, base=base)) == expected


def test_an_object_that_init_adds_to_a_base_must_not_change(define):
    init = "def __init__(self):\n    super().__init__()\n    self.known, self.fixed = Registry(), Registry()"
    machine = define("self.known.add(key)\nreturn self.fixed.has(key)", init, "KeyValue")
    assert texts_of(machine) == {"Notes.known is changed but not annotated in the class body"}


def test_an_annotated_attribute_beside_a_base_may_have_any_type(define):
    members = "labels: dict[str, Any]\ndef __init__(self):\n    super().__init__()\n    self.labels = {}"
    check_class(define("self.labels[key] = {}\nself.labels = {}", members, "KeyValue"))


def test_a_class_with_a_table_is_advised_to_annotate(define):
    with pytest.raises(MachineRefused, match="annotate it there"):
        check_class(define("self.last = key", "rows: Table[str, int]"))


def test_a_helper_of_init_may_set_a_setting(define):
    members = """
def __init__(self, limit=1):
    super().__init__()
    self._set_limit(limit)
def _set_limit(self, limit):
    self.limit = limit
"""
    check_class(functools.partial(define("return self.limit", members, "KeyValue"), 5))


@pytest.mark.parametrize(
    "body, name",
    [
        ("self.texts[key] = 1", "texts"),
        ("del Notes.texts[key]", "texts"),
        ("self.texts[key][key] = 1", "texts"),
        ("self.texts[key].append(1)", "texts"),
        ("self.texts[key] += 1", "texts"),
        ("self.texts[key].count += 1", "texts"),
        ("self.texts.get(key).add(1)", "texts"),
        ("self.groups[key].append(1)", "groups"),
        ("self.__hidden.add(key)", "_Notes__hidden"),
        ("type(self).n += 1", "n"),
        ("self.__class__.n = 1", "n"),
        ("Notes.n += 1", "n"),
        ("self.bump()", "n"),
        ("texts = self.texts\ntexts[key] = 1", "texts"),
        ("heap = self.heap\nheap += [1]", "heap"),
        ("if (text := self.texts.get(key)) is not None:\n    text.clear()", "texts"),
        ("for group in self.groups.values():\n    group.clear()", "groups"),
        ("[group.pop() for _, group in self.groups.items()]", "groups"),
        ("self.table()[key] = 1", "texts"),
        ("heapq.heappush(self.heap, key)", "heap"),
        ("push(self.heap, key)", "heap"),
        ("bisect.insort(self.heap, key)", "heap"),
        ("key.random.shuffle(self.heap)", "heap"),
        ("return next(self.ids)", "ids"),
        ("put(self.texts, key)", "texts"),
        ("put(key=key, table=self.texts)", "texts"),
        ("put_text(self, key)", "texts"),
        ("self.registry.add(key)", "registry"),
    ],
)
def test_a_change_of_a_class_object_is_rejected(define, body, name):
    members = "@classmethod\ndef bump(cls):\n    cls.n += 1\ndef table(self):\n    return self.texts"
    assert texts_of(define(body, members)) == {f"Notes.{name} belongs to the class"}


@pytest.mark.parametrize(
    "body, name",
    [
        ("LOG.append(key)\nreturn len(LOG)", "LOG"),
        ("return LOG.pop()", "LOG"),
        ("LOG.append(key)\nreturn LOG", "LOG"),
        ("if key not in LOG:\n    LOG.append(key)\n    key.emit()", "LOG"),
        ("global n\nn += 1\nreturn n", "n"),
        ("global n\nif n is None:\n    return\nn = None", "n"),
        ("global n\nn = n + 1\nreturn str(n)", "n"),
        ("global n\nlast = n\nn = key\nreturn str(last)", "n"),
        ("if key:\n    LOG.clear()\nLOG.append(key)\nreturn len(LOG)", "LOG"),
        ("group = MEMO[key]\ngroup.clear()\nreturn len(MEMO)", "MEMO"),
        ("return next(IDS)", "IDS"),
        ("return Order()", "IDS"),
        ("if key not in MEMO:\n    MEMO[key] = 1\nreturn MEMO[key]", "MEMO"),
        ("return MEMO.setdefault(key, 1)", "MEMO"),
        ("COUNTS[key] += 1\nreturn sorted(key, key=COUNTS.get)", "COUNTS"),
        ("put(MEMO, key)\nreturn [*MEMO]", "MEMO"),
        ("NOTES.append(key)\nreturn store.NOTES[0]", "NOTES"),
        ("remember(key)\nreturn NOTES[0]", "NOTES"),
        ("list(map(remember, key))\nreturn NOTES[0]", "NOTES"),
        ("from checked_store import NOTES as notes\nnotes.append(key)\nreturn NOTES[0]", "NOTES"),
        ("store.count()\nreturn store.total", "total"),
        ("store.total += 1\nreturn store.total", "total"),
        ("STATS.calls += 1\nreturn STATS.calls", "STATS"),
        ("STATS.calls += 1\nreturn str(STATS)", "STATS"),
        ("REGISTRY.add(key)\nreturn REGISTRY.has(key)", "REGISTRY"),
        ("Ticket()\nreturn Ticket.made", "Ticket"),
    ],
)
def test_a_global_that_is_changed_and_read_is_rejected(define, body, name):
    assert texts_of(define(body)) == {f"Notes changes and reads the global {name}"}


@pytest.mark.parametrize("reader", ["__init__", "reach_feature_level", "session_ended", "helper"])
def test_a_read_of_a_changed_global_counts_in_any_method(define, reader):
    members = f"size: int = 0\ndef {reader}(self, *args):\n    self.size = len(LOG)"
    assert texts_of(define("LOG.append(key)", members)) == {"Notes changes and reads the global LOG"}


@pytest.mark.parametrize(
    "body",
    [
        "mine = dict(DEFAULTS, b=[])\nmine['c'] = 1\nmine['a'].append(1)",
        "mine = {**DEFAULTS, 'b': []}\nmine['a'][0] += 1",
        "import copy\nmine = copy.copy(DEFAULTS)\nmine['a'].clear()",
        "self.users[key] = DEFAULTS.copy()\nif key:\n    self.users[key]['a'].append(1)",
        "self.users = DEFAULTS\nself.users[key] = 1",
    ],
)
def test_a_change_of_a_global_through_a_shallow_copy_or_the_state_is_rejected(define, body):
    machine = define(body, "users: dict[str, Any]\ndef __init__(self):\n    self.users = {}")
    assert texts_of(machine) == {"Notes changes and reads the global DEFAULTS"}


@pytest.mark.parametrize(
    "body",
    [
        # Globals that are only written
        "LOG.append(key)",
        "global n\nn += 1",
        "global n\nn = n + 1",
        "next(IDS)",
        "COUNTS[key] = COUNTS.get(key, 0) + square(2)",
        "if key not in MEMO:\n    MEMO[key] = 0\nMEMO[key] += 1",
        "MEMO.setdefault(key, []).append(1)",
        "if SPY is None:\n    return\nSPY.append(key)",
        "STATS.calls += 1\nreturn STATS.limit",
        "REGISTRY.add(key)\nreturn REGISTRY.limit",
        "return Ticket()",
        "global CURRENT\nCURRENT = {}\nreturn DEFAULTS[key]",
        # Constants and their copies
        "return self.texts.get(key), DEFAULTS[key], len(LOG), MEMO, walk(key), next(iter(self.heap))",
        "mine = dict(DEFAULTS)\nmine[key] = 1\nreturn mine",
        "mine = dict(DEFAULTS, a=[])\nmine['a'].append(1)",
        "mine = {**DEFAULTS, key: []}\nmine['a'].append(1)",
        "mine = DEFAULTS.copy()\nif key:\n    mine['a'] = []\nmine['a'].append(1)",
        "mine = DEFAULTS.copy()\nmine.update(a=[])\nmine['a'].append(1)",
        "mine = {}\nmine[key] = DEFAULTS\nkey += 'b'\nmine[key].clear()",
        "mine = {}\nmine[key] = DEFAULTS\nif key:\n    mine[key] = {}\nmine[key].clear()",
        "mine = self.texts\nmine = mine.copy()\nmine[key] = 1",
        "mine = self.texts\nif key:\n    mine = {}\nif key:\n    mine[key] = 1",
        "mine = self.heap[:]\nmine.sort()",
        "count = self.n\ncount += 1",
        "count = self.texts[key]\ncount += 1",
        "LOG = []\nLOG.append(key)\nreturn LOG",
        "mine = self.heap\n[mine.append(1) for mine in key]",
        "mine = self.heap\nfor mine in key:\n    mine.append(1)",
        "put({}, self.texts)",
        "return PRICES[key].add(1)",
        # Caches, scratch space and libraries
        "square.cache_clear()\nreturn square(2)",
        "del self.size\nself.size = 1",
        "LOG.clear()\nLOG.append(key)\nreturn ''.join(LOG)",
        "STATS.lines = [key]\nSTATS.lines.append(key)\nreturn list(STATS.lines)",
        "LOCAL.key = key\nreturn LOCAL.key",
        "logger.disabled = False\nlogger.info(key)",
        "return SETTINGS.limit, SETTINGS.get(key), SETTINGS[key], SETTINGS(key)",
        "class Local:\n    def __init__(self):\n        self.key = key",
    ],
)
def test_code_that_loses_nothing_is_accepted(define, body):
    members = """
@functools.cached_property
def size(self):
    return 1
@classmethod
def register(cls, name):
    cls.texts[name] = 1
"""
    check_class(define(body, members))


SNAPSHOTS = """
def capture(self):
    return {captured}
def write(self, view):
    yield repr(view).encode()
def restore(self, chunks, version):
    pass
"""


def test_a_class_with_its_own_snapshots_answers_for_its_attributes_and_for_what_it_saves(define):
    body = "self.last = key\nself.heap = []\nself.heap.append(1)\nLOG.append(1)\nself.texts[key] = 1"
    assert texts_of(define(body, SNAPSHOTS.format(captured="list(LOG)"))) == {
        "Notes.texts belongs to the class"
    }


@pytest.mark.parametrize("captured, lost", [("self.last", {"other"}), ("vars(self)", set())])
def test_a_users_base_may_save_the_attributes_of_its_subclass(define, captured, lost):
    after = "class Notes(Notes):\n    def keep(self):\n        self.last = self.other = 1"
    machine = define("self.cache = key", SNAPSHOTS.format(captured=captured), after=after)
    assert texts_of(machine) == {f"Notes.{name} is set but not annotated in the class body" for name in lost}


@pytest.mark.parametrize(
    "body, is_rejected", [("pass", False), ("super().run(key)", True), ("Old.run(self, key)", True)]
)
def test_the_code_of_a_predecessor_counts_only_if_it_still_runs(define, body, is_rejected):
    after = f"""
Old = Notes
class Notes(Old, predecessor=Old):
    version = 2
    @command
    def run(self, key: str) -> Any:
        {body}
"""
    assert bool(rejections(define("self.last = key", after=after))) == is_rejected


def test_check_machine_rejects_the_class(define):
    with pytest.raises(MachineRefused, match=r"checked_notes\.py:\d+: Notes\.texts .* functools\.cache"):
        check_machine(define("self.texts[key] = 1"))


class Leaky(Machine):
    name = "Shop"

    @command
    def sell(self) -> None:
        self.last = 1


class Repaired(Leaky):
    name = "Shop"
    last: int = 0


def test_a_subclass_may_annotate_the_attribute_of_its_base():
    assert texts_of(Leaky) == {"Leaky.last is set but not annotated in the class body"}
    check_class(Repaired)


def test_check_upgrade_rejects_only_the_new_class(define):
    after = """
class Old(Machine):
    name, texts = "Notes", {}
    @command
    def save(self, key: str) -> None:
        self.texts[key] = 1

class Notes(Machine):
    @command
    def save(self, key: str) -> None:
        pass
"""
    new = define("pass", after=after)
    old = sys.modules[new.__module__].Old
    check_upgrade(old, new)
    with pytest.raises(MachineRefused, match=r"Old\.texts belongs to the class"):
        check_upgrade(new, old)
