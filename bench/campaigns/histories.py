"""`python -m bench.campaigns.histories`: measures time and memory of the linearizability checker on long histories."""

import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any, Final

import click
import msgspec

from jepsen_like.check import Event, EventType, History, write_edn, write_jsonl

Effect = Callable[[Any], Any]
"""A function that applies one operation to the reference object and returns the result."""

_STALE: Final = "never written"


class Recorder:
    """Generates a linearizable history of concurrent clients: each operation takes effect at one instant during its
    call.

    The fraction `lost` of responses never arrives, and half of those operations take effect. A client that loses a
    response continues under a new id, as in Jepsen.
    """

    def __init__(self, random: Random, *, clients: int, lost: float) -> None:
        self.history = History()
        self._random = random
        self._lost = lost
        self._idle = list(range(clients))
        self._next = clients
        self._invoked: list[tuple[int, Effect, Any]] = []
        self._done: list[tuple[int, Any]] = []
        self._time = 0

    def begin(self, f: str, key: Any, argument: Any, effect: Effect) -> None:
        """Invoke an operation on an idle client, first advancing pending operations until a client is idle."""
        while not self._idle:
            self._advance()
        client = self._pop_random(self._idle)
        self.history.invoke(client, f, argument, time=self._now(), key=key)
        self._invoked.append((client, effect, argument))
        while self._random.random() < 0.7 and (self._invoked or self._done):
            self._advance()

    def finish(self) -> History:
        """Complete all pending operations, and return the history."""
        while self._invoked or self._done:
            self._advance()
        return self.history

    def _advance(self) -> None:
        if self._invoked and (not self._done or self._random.random() < 0.5):
            client, effect, argument = self._pop_random(self._invoked)
            if self._random.random() >= self._lost:
                self._done.append((client, effect(argument)))
                return
            if self._random.random() < 0.5:
                effect(argument)
            self.history.info(client, time=self._now())
            self._idle.append(self._next)
            self._next += 1
        else:
            client, answer = self._pop_random(self._done)
            self.history.ok(client, answer, time=self._now())
            self._idle.append(client)

    def _pop_random(self, waiting: list[Any]) -> Any:
        return waiting.pop(self._random.randrange(len(waiting)))

    def _now(self) -> int:
        self._time += 1000
        return self._time


def key_value(
    seed: int, operations: int, *, keys: int = 100, clients: int = 20, lost: float = 0.01
) -> History:
    """Generate a key-value history: half gets, a third puts and a sixth compare-and-sets."""
    random = Random(seed)
    recorder = Recorder(random, clients=clients, lost=lost)
    stored: dict[str, int] = {}
    for _ in range(operations):
        key, chance, value = f"k{random.randrange(keys)}", random.random(), random.randrange(10)
        if chance < 0.5:
            recorder.begin("get", key, None, partial(_get, stored, key))
        elif chance < 0.83:
            recorder.begin("put", key, value, partial(stored.__setitem__, key))
        else:
            recorder.begin("cas", key, [random.randrange(10), value], partial(_compare_and_set, stored, key))
    return recorder.finish()


def _get(stored: dict[str, int], key: str, _: None) -> int | None:
    return stored.get(key)


def _compare_and_set(stored: dict[str, int], key: str, pair: tuple[int, int]) -> bool:
    old, new = pair
    if stored.get(key) != old:
        return False
    stored[key] = new
    return True


def list_append(seed: int, transactions: int, *, clients: int = 20, lost: float = 0.01) -> History:
    """Generate a history of transactions, each with one to four reads or appends.

    Ten lists are active at a time, and a list is retired after 32 appends.
    """
    random = Random(seed)
    recorder = Recorder(random, clients=clients, lost=lost)
    lists: dict[int, list[int]] = {}
    open_lists, asked, fresh = list(range(10)), [0] * 10, iter(range(1, 1 << 60))
    for _ in range(transactions):
        actions: list[list[Any]] = []
        for _ in range(random.randrange(1, 5)):
            place = random.randrange(10)
            if random.random() < 0.5:
                actions.append(["r", open_lists[place], None])
                continue
            actions.append(["append", open_lists[place], next(fresh)])
            asked[place] += 1
            if asked[place] == 32:
                open_lists[place], asked[place] = max(open_lists) + 1, 0
        recorder.begin("txn", None, actions, partial(_perform_actions, lists))
    return recorder.finish()


def _perform_actions(lists: dict[int, list[int]], actions: list[list[Any]]) -> list[list[Any]]:
    done = []
    for kind, name, element in actions:
        if kind == "append":
            lists.setdefault(name, []).append(element)
            done.append([kind, name, element])
        else:
            done.append([kind, name, list(lists.get(name, ()))])
    return done


def queue(seed: int, operations: int, *, clients: int = 20, lost: float = 0.01) -> History:
    """Generate a queue history: half enqueues of distinct values, half dequeues."""
    random = Random(seed)
    recorder = Recorder(random, clients=clients, lost=lost)
    waiting: deque[int] = deque()
    for value in range(operations):
        if random.random() < 0.5:
            recorder.begin("enqueue", None, value, waiting.append)
        else:
            recorder.begin("dequeue", None, None, lambda _: waiting.popleft() if waiting else None)
    return recorder.finish()


def grow_set(
    seed: int, operations: int, *, reads: int = 200, clients: int = 20, lost: float = 0.01
) -> History:
    """Generate a set history: adds of distinct elements, and about `reads` reads of the whole set."""
    random = Random(seed)
    recorder = Recorder(random, clients=clients, lost=lost)
    members: list[int] = []
    for value in range(operations):
        if random.random() < reads / operations:
            recorder.begin("read", None, None, lambda _: list(members))
        else:
            recorder.begin("add", None, value, members.append)
    return recorder.finish()


def counter(
    seed: int, operations: int, *, max_amount: int = 1, clients: int = 20, lost: float = 0.01
) -> History:
    """Generate a counter history: half additions of a random amount, half reads."""
    random = Random(seed)
    recorder = Recorder(random, clients=clients, lost=lost)
    added: list[int] = [0]
    for _ in range(operations):
        if random.random() < 0.5:
            recorder.begin("add", None, random.randint(1, max_amount), partial(_add, added))
        else:
            recorder.begin("read", None, None, lambda _: added[0])
    return recorder.finish()


def _add(total: list[int], amount: int) -> None:
    total[0] += amount


def fenced_lock(seed: int, operations: int, *, clients: int = 20) -> History:
    """Generate a history in which clients acquire and release a lock one at a time, with increasing fencing tokens."""
    random = Random(seed)
    history = History()
    for token in range(operations // 2):
        client = random.randrange(clients)
        for f, answer in (("acquire", token), ("release", None)):
            history.invoke(client, f, time=len(history))
            history.ok(client, answer, time=len(history))
    return history


def with_wrong_answer(history: History) -> History:
    """Return a copy of a key-value history whose last successful get returns a stale or never-written value."""
    events = list(history.events)
    for place in range(len(events) - 1, -1, -1):
        if events[place].type is EventType.OK and events[place].f == "get":
            events[place] = msgspec.structs.replace(events[place], value=_overwritten(events, place))
            return History(events)
    raise ValueError("a history without an answered get cannot be falsified here")


def _overwritten(events: list[Event], place: int) -> object:
    """Return a value that none of the key's last 40 writes before event `place` stored."""
    key = events[place].key
    written = [
        (event.f, event.value)
        for event in events[:place]
        if event.key == key and event.type is EventType.INVOKE and event.f != "get"
    ]
    recent = {value if f == "put" else value[1] for f, value in written[-40:]}
    return next((value for value in range(10) if value not in recent), _STALE)


HISTORIES: Final[dict[str, tuple[str, str, Callable[[int], History]]]] = {
    "10,000 operations, 100 keys": ("jsonl", "kv", lambda seed: key_value(seed, 10_000)),
    "the same, from EDN": ("edn", "kv", lambda seed: key_value(seed, 10_000)),
    "the same, one answer false": ("jsonl", "kv", lambda seed: with_wrong_answer(key_value(seed, 10_000))),
    "100,000 operations, 100 keys": ("jsonl", "kv", lambda seed: key_value(seed, 100_000)),
    "the same, from EDN, 100,000": ("edn", "kv", lambda seed: key_value(seed, 100_000)),
    "10,000 operations, 1 key": ("jsonl", "kv", lambda seed: key_value(seed, 10_000, keys=1)),
    "100,000 operations, 1 key": ("jsonl", "kv", lambda seed: key_value(seed, 100_000, keys=1)),
    "10,000 list-append transactions": ("jsonl", "list-append", lambda seed: list_append(seed, 10_000)),
}
"""The histories by name: file format, model, and a function from the seed to the history."""


@click.command(context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--seed", type=click.IntRange(min=0), default=1, show_default=True, help="The seed of all histories."
)
@click.option(
    "--keep",
    type=click.Path(path_type=pathlib.Path, file_okay=False),
    help="Leave the histories in this directory.",
)
@click.option("--make-only", is_flag=True, help="Generate the histories without checking them; needs --keep.")
def main(seed: int, keep: pathlib.Path | None, make_only: bool) -> None:
    """Time the checker on long histories, each in its own process. Times include Python's startup and parsing."""
    if make_only and keep is None:
        raise click.UsageError("--make-only needs --keep DIRECTORY to store the histories")
    with tempfile.TemporaryDirectory() as temporary:
        directory = keep or pathlib.Path(temporary)
        directory.mkdir(parents=True, exist_ok=True)
        click.echo(
            f"{'history':36} {'verdict':8} {'seconds':>8} {'MiB':>6}   python -m jepsen_like check ..."
        )
        for name, file, form, model in _write_histories(directory, seed):
            if not make_only:
                _check(name, file, form, model)


def _write_histories(directory: pathlib.Path, seed: int) -> Iterator[tuple[str, pathlib.Path, str, str]]:
    for number, (name, (form, model, make)) in enumerate(HISTORIES.items()):
        file = directory / f"{number}-{model}.{form}"
        with file.open("wb") as out:
            (write_jsonl if form == "jsonl" else write_edn)(make(seed), out)
        yield name, file, form, model


def _check(name: str, file: pathlib.Path, form: str, model: str) -> None:
    arguments = ["--format", form, "--model", model, "--json", str(file)]
    started = time.monotonic()
    with subprocess.Popen(
        [sys.executable, "-m", "jepsen_like", "check", *arguments], stdout=subprocess.PIPE, text=True
    ) as command:
        assert command.stdout is not None, "it was asked for"
        printed = command.stdout.read()
        _, status, used = os.wait4(command.pid, 0)
        seconds = time.monotonic() - started
        command.returncode = os.waitstatus_to_exitcode(status)
    verdict = msgspec.json.decode(printed)["verdict"] if printed else f"exit {command.returncode}"
    peak_megabytes = used.ru_maxrss // 1024
    click.echo(f"{name:36} {verdict:8} {seconds:8.2f} {peak_megabytes:6}   {' '.join(arguments)}")


if __name__ == "__main__":
    main()
