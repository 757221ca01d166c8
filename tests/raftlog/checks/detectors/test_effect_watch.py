"""`EffectWatch`: what it reports, what it leaves alone, and that it changes no result."""

import datetime as dt
import gc
import logging
import random
import secrets
import socket
import sys
import time
import urllib.request
import uuid
from contextlib import suppress
from dataclasses import dataclass, field

import pytest
from pydantic import BaseModel, Field, TypeAdapter

from raftlog import Context, Machine, Table, command, encode_call
from raftlog.checks.detectors import effect_watch
from raftlog.checks.detectors.effect_watch import EffectWatch
from raftlog.machine.applying.applier import Applier
from raftlog.testing.determinism_guard import outside
from raftlog.util.first_run import EFFECT_WARNING, first_run, observer
from statemachines.kv import KeyValue
from tests.support.cluster import client_of, cluster_test, wait_for_equal_states
from tests.support.developer import Developer
from tests.support.logs import Log, sessionless


@dataclass
class Ticket:
    id: uuid.UUID = field(default_factory=uuid.uuid4)


@dataclass
class Visit:
    at: float = field(default_factory=time.time)


class Order(BaseModel):
    at: dt.datetime = Field(default_factory=dt.datetime.now)


class Litter:
    """Garbage with a finalizer that reads the clock."""

    def __init__(self):
        self.cycle = self

    def __del__(self):
        time.time()


def fetch(port):
    with suppress(OSError):
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"http://127.0.0.1:{port}", timeout=5
        )


def depth(reached=0):
    try:
        return depth(reached + 1)
    except RecursionError:
        return reached


class Worldly(Machine):
    rows: Table[str, str]

    @command
    def do(self, context: Context, what: str, port: int = 0) -> int:
        match what:
            case "now":
                dt.datetime.now(dt.UTC)
            case "time":
                time.time()
            case "uuid":
                uuid.uuid4()
            case "random":
                random.randint(1, 6)  # noqa: TID251
            case "secrets":
                secrets.token_hex()
            case "factory":
                Ticket()
            case "visit":
                Visit()
            case "model":
                Order()
            case "http":
                fetch(port)
            case "collect":
                gc.collect()
            case "recurse":
                return depth()
            case _:
                Order(at=TypeAdapter(dt.datetime).validate_python(context.now))
                self.rows[what] = f"{context.now} {context.unique_id} {context.random.random()}" * 1000
                logging.getLogger(__name__).warning("stored %s", sorted(self.rows))
        return 0

    @command
    def rare(self) -> None:
        time.monotonic()


class Stamped(Machine):
    started: float

    def __init__(self):
        self.started = time.time()
        with open(__file__):  # data files are part of a release
            pass


@pytest.fixture
def shown(monkeypatch):
    """Give this process a watch with a clock that stands still, and return what a developer would see."""
    texts = []
    monkeypatch.setattr(observer, "show", texts.append)
    monkeypatch.setattr(observer, "watch", EffectWatch(lambda text: None, clock=lambda: 0.0))
    yield texts
    gc.callbacks.remove(observer.watch._on_collection)


def run(applier, log, method, *arguments):
    applier.begin(log.entry(sessionless(encode_call(method, *arguments))))
    with first_run(), observer.watch.commands(type(applier.machine), applier.next_methods()):
        return applier.advance()


def line_of(text):
    with open(__file__) as file:
        return next(number for number, line in enumerate(file, 1) if text in line)


@pytest.mark.parametrize(
    "what, source, named, remedy",
    [
        ("now", "dt.datetime.now(", "datetime.now()", "context.now"),
        ("time", "                time.time()", "time.time()", "context.now"),
        ("uuid", "   uuid.uuid4()", "uuid.uuid4()", "context.unique_id"),
        ("random", "random.randint(", "randint()", "context.random"),
        ("secrets", "secrets.token_hex(", "secrets.token_hex()", "pass it as an argument"),
        ("model", "   Order()", "default_factory of `at`", "context.now"),
        ("factory", "   Ticket()", "uuid.uuid4()", "context.unique_id"),
    ],
)
def test_an_effect_is_reported_once_with_its_line_and_remedy(shown, what, source, named, remedy):
    applier, log = Applier(Worldly), Log()
    results = [run(applier, log, Worldly.do, what) for _ in range(3)]
    assert {result.kind.name for [result] in results} == {"OK"}
    [text] = shown
    assert text.startswith(f"{EFFECT_WARNING}Worldly.do (test_effect_watch.py, line {line_of(source)}) uses ")
    assert named in text
    assert remedy in text


def test_each_dataclass_is_reported(shown):
    applier, log = Applier(Worldly), Log()
    for what in ("factory", "visit"):
        run(applier, log, Worldly.do, what)
    assert len(shown) == 2


@pytest.mark.real
def test_an_http_request_is_one_finding(shown):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        run(Applier(Worldly), Log(), Worldly.do, "http", closed.getsockname()[1])
    [text] = shown
    assert f"fetch (test_effect_watch.py, line {line_of('.build_opener(')}) uses urllib.request." in text


def test_tables_logging_the_context_and_finalizers_are_no_effects(shown, tmp_path):
    applier, log = Applier(Worldly, folder=tmp_path), Log()
    for key in "abc":
        run(applier, log, Worldly.do, key)
    gc.disable()
    try:
        Litter()
        run(applier, log, Worldly.do, "collect")
    finally:
        gc.enable()
    assert shown == []
    assert sys.getprofile() is None


def test_an_effect_after_a_garbage_collection_is_reported(shown):
    gc.collect(0)
    run(Applier(Worldly), Log(), Worldly.rare)
    assert len(shown) == 1


def test_a_recursion_ends_at_the_same_depth_as_on_a_follower(shown):
    follower = Applier(Worldly).apply(Log().entry(sessionless(encode_call(Worldly.do, "recurse"))))
    assert run(Applier(Worldly), Log(), Worldly.do, "recurse") == follower


def test_a_busy_method_is_watched_for_a_while_and_leaves_the_credit_of_others(shown, monkeypatch):
    monkeypatch.setattr(effect_watch, "_MAX_CREDIT", 20_000)
    applier, log = Applier(Worldly), Log()
    for _ in range(10):
        run(applier, log, Worldly.do, "a")
    run(applier, log, Worldly.do, "time")
    assert shown == []
    run(applier, log, Worldly.rare)
    assert len(shown) == 1
    observer.watch._clock = lambda: 1.0
    run(applier, log, Worldly.do, "time")
    assert len(shown) == 2


def test_a_clock_in_the_constructor_is_shown_at_the_next_first_run(shown):
    Applier(Stamped)
    assert shown == []
    with first_run(), observer.watch.commands(Stamped, []):
        pass
    [text] = shown
    assert (
        f"Stamped.__init__ (test_effect_watch.py, line {line_of('self.started =')}) uses time.time()" in text
    )


def test_a_ready_made_class_gets_no_hook(shown):
    with observer.watch.commands(KeyValue, ["KeyValue.put"]):
        assert sys.getprofile() is None


@cluster_test(machine=Worldly)
async def test_only_the_leader_of_a_cluster_is_watched(world, shown, monkeypatch):
    watched, commands = [], observer.watch.commands
    monkeypatch.setattr(
        observer.watch,
        "commands",
        lambda machine, names: commands(machine, watched.extend(names := [*names]) or names),
    )
    async with client_of(world, "user") as user:
        with outside():
            await user.call(Worldly.do, "now")
            await wait_for_equal_states(world)
    assert watched.count("Worldly.do") == 1
    assert ["datetime.now()" in text for text in shown] == [True]


@pytest.mark.real
@pytest.mark.slow
def test_the_terminal_of_a_local_cluster_shows_the_warning(tmp_path):
    (tmp_path / "notes.py").write_text(
        "from datetime import datetime\nfrom raftlog import Machine, command\n"
        "class Notes(Machine):\n    @command\n    def put(self) -> int:\n        return datetime.now().year // 1000\n"
    )
    with Developer(tmp_path, "--machine", "notes:Notes") as developer:
        assert developer.call("put") == 2
        developer.wait_for("not deterministic: Notes.put (notes.py, line 6) uses datetime.now()")
    assert developer.shown.count("not deterministic") == 1
    assert (tmp_path / "data/.gitignore").read_text().endswith("\n*\n")
