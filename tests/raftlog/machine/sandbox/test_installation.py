"""The sandbox beside tools that patch the same functions, whichever comes first. Each case has its own process."""

import sys
from pathlib import Path

import pytest

from tests.support.processes import program_output

_PRELUDE = """
import dataclasses, datetime, gc, os, pickle, random, socket, subprocess, threading, time, uuid

@dataclasses.dataclass
class Early:
    at: object = dataclasses.field(default_factory=datetime.datetime.now)
    day: object = dataclasses.field(default_factory=datetime.datetime.today)
    seconds: object = dataclasses.field(default_factory=time.time)

def hot():
    return time.time(), random.random(), datetime.datetime.now(), uuid.uuid4(), Early()

for _ in range(200):  # the interpreter specializes these calls
    hot()

def install():
    global Host, on_plain_instance, OutsideEffect
    from raftlog.machine.sandbox.calls import OutsideEffect
    from tests.raftlog.machine.sandbox.support import Host, on_plain_instance
    Host()

def check():
    install()
    first = Host().command(hot)
    assert first == Host().command(hot) != hot(), first
    assert (first[0], first[2].year, first[4].at, first[4].day) == (1700000000.123456, 2023, first[2], first[2]), first
    for effect in (lambda: socket.socket(), lambda: threading.Thread().start(), lambda: subprocess.run(["true"])):
        assert isinstance(Host().command(effect), OutsideEffect)
    assert hot()[2].year > 2025

def check_frozen():
    install()
    assert on_plain_instance(lambda: (datetime.datetime.now().year, time.gmtime().tm_year)) == (2001, 2001)
    assert Host().command(uuid.uuid4) == Host().command(uuid.uuid4)
"""
CASES = {
    "alone": """
supported = len(os.supports_dir_fd)
gc.freeze()
check()
assert len(os.supports_dir_fd) == supported and os.unlink in os.supports_dir_fd
kept = pickle.loads(pickle.dumps([time.time, dataclasses.fields(Early)[0].default_factory, random.random]))
assert [type(function()) for function in kept] == [float, datetime.datetime, float]
""",
    "coverage": """
import coverage
for is_in_python in (False, True):
    (measuring := coverage.Coverage(data_file=None, timid=is_in_python, include="*/support.py")).start()
    check()
    measuring.stop()
""",
    "freezegun first": "import freezegun\nwith freezegun.freeze_time('2001-02-03'): check_frozen()\ncheck()",
    "freezegun later": "import freezegun\ncheck()\nwith freezegun.freeze_time('2001-02-03'): check_frozen()\ncheck()",
    "time-machine first": "import time_machine\nwith time_machine.travel(981158400): check_frozen()\ncheck()",
    "time-machine later": """
check()
import time_machine
with time_machine.travel(981158400):
    check_frozen()
    assert Host().command(time.time) == 1700000000.123456
check()
""",
    "gevent": """
import gevent
check()
def elsewhere():
    return time.time()
other = gevent.spawn(elsewhere)
assert Host().command(lambda: gevent.sleep(0) or time.time()) == 1700000000.123456
assert other.value > 1.75e9
""",
}
_WRAPPERS = {
    "opentelemetry": """
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor
from opentelemetry.instrumentation.threading import ThreadingInstrumentor
SQLite3Instrumentor().instrument()
ThreadingInstrumentor().instrument()
""",
    "descriptors": """
import functools, wrapt
for owner, name in (uuid, "uuid7"), (random.Random, "gauss"), (threading.Condition, "wait"), (time, "time"):
    wrapt.wrap_function_wrapper(owner, name, lambda wrapped, instance, args, kwargs: wrapped(*args, **kwargs))
uuid.uuid1 = (lambda inner: functools.wraps(inner)(lambda: inner()))(uuid.uuid1)
threading.Thread.start = functools.partialmethod(threading.Thread.start)
""",
}
_CHECK_WRAPPED = """
import concurrent.futures, sqlite3
check()
with concurrent.futures.ThreadPoolExecutor() as pool:
    assert pool.submit(int, "7").result() == 7
    assert isinstance(Host().command(lambda: pool.submit(int)), OutsideEffect)
assert isinstance(Host().command(lambda: sqlite3.connect("/nowhere/new.db")), OutsideEffect)
def draw():
    return uuid.uuid1(), uuid.uuid7(), random.Random(1).gauss(), random.gauss()
assert Host().command(draw) == Host().command(draw)

from raftlog.machine.applying.applier import Applier
from statemachines.sql import Sql
applier = Applier(Sql)
applier.restore(list(applier.write(applier.capture())))
"""
_PATCH = "from gevent import monkey; monkey.patch_all()\n"


@pytest.mark.parametrize(
    "program",
    [
        *(pytest.param(_PRELUDE + case, id=name) for name, case in CASES.items()),
        pytest.param(_PATCH + _PRELUDE + CASES["gevent"], id="gevent's patches first"),
        pytest.param(f"{_PRELUDE}install()\n{_PATCH}{CASES['gevent']}", id="gevent's patches later"),
        *(
            pytest.param(f"{_PRELUDE}{before}{wrap}{_CHECK_WRAPPED}", id=f"{name} {order}")
            for name, wrap in _WRAPPERS.items()
            for order, before in (("first", ""), ("later", "install()"))
        ),
    ],
)
def test_commands_stay_deterministic(program):
    program_output([sys.executable, "-c", program], cwd=Path(__file__).parents[4])
