"""Every call to a machine runs under the same interpreter settings: decimal context, variables and stack depth."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar, copy_context
from decimal import Context as Arithmetic
from decimal import Decimal, Inexact, getcontext, setcontext
from functools import partial

import pytest

from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.state_digests import state_digest
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import SESSIONS, AnswerBeside, Context
from raftlog.machine.typed_machine import Machine
from tests.support.logs import Log, opening, sessionless, value_of

RATE = ContextVar("RATE", default=0)
LOCAL = threading.local()
FIRST = Versions(LEVEL, 1)
SETTINGS_SEEN: set[tuple[object, ...]] = set()


def record_settings() -> None:
    SETTINGS_SEEN.add((str(Decimal(1) / 3), RATE.get(), vars(LOCAL).get("rate")))


def deepest_recursion(depth: int = 0) -> int:
    try:
        return deepest_recursion(depth + 1)
    except RecursionError:
        return depth


class Before(Machine):
    name = "Watching"
    total: int = 0

    def __init__(self) -> None:
        record_settings()

    def session_ended(self, session: int, context: Context) -> None:
        record_settings()

    def capture(self) -> object:
        record_settings()
        return self.total

    def write(self, view):
        record_settings()
        yield str(view).encode()
        record_settings()

    def restore(self, chunks, version) -> None:
        record_settings()
        self.total = int(b"".join(chunks))

    @command
    def watch(self) -> tuple[int, bool]:
        """Leaves everything changed."""
        inexact = getcontext().flags[Inexact]
        record_settings()
        getcontext().prec = 3
        RATE.set(99)
        LOCAL.rate = 99
        return deepest_recursion(), inexact

    @query
    def ask(self) -> int:
        record_settings()
        return deepest_recursion()

    @query
    def ask_beside(self) -> None:
        def work() -> Result:
            record_settings()
            return Result(Kind.OK)

        raise AnswerBeside(work)


class Watching(Before, predecessor=Before):
    version = 2

    def migrate(self, old: Before) -> None:
        record_settings()


def run_in_thread(work) -> None:
    with ThreadPoolExecutor() as pool:
        pool.submit(work).result()


def apply_in_other_thread(applier: Applier, entry) -> list:
    results = []

    def work():
        applier.begin(entry)
        results.extend(applier.advance())

    run_in_thread(work)
    return results


def call_below_frames(frames: int, work):
    return work() if frames == 0 else call_below_frames(frames - 1, work)


def test_interpreter_settings_are_the_same_in_every_thread_and_call() -> None:
    def run_everywhere() -> None:
        setcontext(Arithmetic(prec=9))
        RATE.set(7)
        LOCAL.rate = 7
        SETTINGS_SEEN.clear()
        log, applier = Log(), Applier(Watching, versions=FIRST)
        watch, ask = sessionless(encode_call(Before.watch)), encode_call(Before.ask)
        depths, queried = set(), set()
        for run in (
            applier.apply,
            lambda entry: call_below_frames(70, lambda: applier.apply(entry)),
            partial(apply_in_other_thread, applier),
        ):
            depths |= {result.body for result in run(log.entry(watch, watch))}
            queried |= {applier.query(ask).body, call_below_frames(70, lambda: applier.query(ask)).body}
        [opened] = applier.apply(log.entry(opening()))
        applier.apply(
            log.entry(watch, sessionless(encode_call(Sessions.close, value_of(opened)), machine=SESSIONS))
        )
        with pytest.raises(AnswerBeside) as beside:
            applier.query(encode_call(Before.ask_beside))
        run_in_thread(beside.value.work)
        run_in_thread(lambda: applier.install(applier.rebuild(list(applier.write(applier.capture())))))
        run_in_thread(state_digest(applier, in_parts=False))
        apply_in_other_thread(applier, log.rise(version=2))
        assert type(applier.machine) is Watching
        assert {("0.333333333", 7, 7)} == SETTINGS_SEEN
        assert (len(depths), len(queried)) == (1, 1), (
            "recursion ends elsewhere, or a command sees another's flags"
        )

    copy_context().run(run_everywhere)
