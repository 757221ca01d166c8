"""State machines that break the rules of determinism, each in one way, for the tests of `check_machine`."""

import datetime as dt
import importlib
import logging
import os
import random
import smtplib
import socket
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, ClassVar

import msgspec

from raftlog.machine.errors import MachineError
from raftlog.machine.event import Event
from raftlog.machine.method import command, query
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine
from tests.support.hiding import unseen
from tests.support.own_state import OWN_SNAPSHOTS


class Refused(MachineError):
    pass


class HashOrder(Machine):
    """Answers in the order of a set."""

    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def add(self, name: str) -> list[str]:
        self.names.append(name)
        return list(set(self.names))


class HashOrderedSnapshot(Machine):
    """Its results are good, but it writes a set as it comes."""

    def __init__(self) -> None:
        self.names: set[str] = set()

    @command
    def add(self, name: str) -> int:
        self.names.add(name)
        return len(self.names)

    def capture(self) -> object:
        return tuple(self.names)

    def write(self, view: Any) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(view)

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.names = set(msgspec.msgpack.decode(b"".join(chunks), type=tuple[str, ...]))


class Forgetful(HashOrderedSnapshot):
    """Keeps something that its snapshot does not hold."""

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0

    @command
    def add(self, name: str) -> int:
        self.calls += 1
        return self.calls

    def capture(self) -> object:
        return tuple(sorted(self.names))


class Silent(HashOrderedSnapshot):
    """As forgetful, but only a query shows it."""

    def __init__(self) -> None:
        super().__init__()
        self.calls = 0

    @command
    def add(self, name: str) -> None:
        self.calls += 1

    @query
    def count(self) -> int:
        return self.calls

    def capture(self) -> object:
        return tuple(sorted(self.names))


class Hasty(Machine):
    """Changes before it refuses."""

    taken: int = 0
    capture, write, restore = OWN_SNAPSHOTS

    @command(errors=[Refused])
    def take(self) -> int:
        self.taken += 1
        if self.taken > 2:
            raise Refused
        return self.taken


class Liar(Machine):
    """Returns what its annotation does not say."""

    value: int = 0

    @command
    def read(self) -> int:
        return "three"


class Meddler(Machine):
    """Its query changes the state."""

    reads: int = 0
    capture, write, restore = OWN_SNAPSHOTS

    @command
    def nothing(self) -> None:
        pass

    @query
    def read(self) -> int:
        self.reads += 1
        return self.reads


class Buggy(Machine):
    """Raises what it does not declare."""

    value: int = 0

    @command
    def divide(self, by: int) -> int:
        self.value += 1
        return self.value // by


class Good(Machine):
    """Uses everything a machine may use."""

    seen: dict[str, list[int]]

    def __init__(self) -> None:
        self.seen = {}

    @command(errors=[Refused])
    def draw(self, context: Context, name: str) -> tuple[int, int, dict[str, list[int]]]:
        if len(self.seen.get(name, [])) == 3:
            raise Refused
        number = context.random.getrandbits(30)
        self.seen.setdefault(name, []).append(number)
        return number, context.log_time, self.seen

    @command
    def oldest(self) -> str | None:
        return next(iter(self.seen), None)

    @query
    def read(self, name: str) -> list[int]:
        return self.seen.get(name, [])


class Name(Event):
    name: str


class Gossip(HashOrder, emits=[Name]):
    """Its results are good, but it tells of them in the order of a set."""

    @command
    def tell(self, context: Context, names: list[str]) -> None:
        for name in set(names):
            context.emit(Name(name))


class Unannotated(Machine):
    """Has state that a snapshot would lose."""

    def __init__(self) -> None:
        self.total = 0


def _noted(text: str) -> None:
    with open("/nonexistent/notes", "w") as file:  # as a helper of the machine's module would
        file.write(text)


class Worldly(Machine):
    """Does all that a command must not do, by name."""

    @command
    def do(self, what: str) -> None:
        DEEDS[what]()

    @command
    def hide(self) -> str:
        """Tries to get away with it."""
        try:
            return str(os.getpid())
        except Exception:  # noqa: BLE001 - as people do
            return ""


DEEDS: dict[str, Callable[[], object]] = {
    "time": time.time,
    "today": dt.date.today,
    "chance": lambda: random.choice("ab"),  # noqa: TID251
    "uuid": uuid.uuid4,
    "file": lambda: _noted("x"),
    "print": lambda: print("x", file=sys.__stdout__),
    "environment": lambda: os.environ.get("HOME"),
    "home": Path.home,
    "pid": os.getpid,
    "host": socket.gethostname,
    "thread": lambda: threading.Thread(target=_noted).start(),
    "process": lambda: subprocess.run(["true"]),  # noqa: PLW1510
    "mail": lambda: smtplib.SMTP("127.0.0.1", 1),
    "web": lambda: urllib.request.urlopen("http://127.0.0.1:1"),
    "sleep": lambda: time.sleep(0),
    "innocent": lambda: (
        logging.getLogger("shop").info("x"),
        random.Random(3).random(),
        importlib.import_module("this"),
    ),
}


class Shared(Machine):
    """Keeps its state where all instances of a process find it."""

    totals: ClassVar[dict[str, int]] = {}

    @command
    def add(self, name: str) -> int:
        """Count a name."""
        unseen(self.totals)[name] = self.totals.get(name, 0) + 1
        return self.totals[name]


MEMBERS: set[str] = set()


class Global(Machine):
    """Keeps its state in its module. Two replicas of one process do not show it, nor does one that lives for ever."""

    @command
    def join(self, name: str) -> None:
        unseen(MEMBERS).add(name)

    @command
    def is_member(self, name: str) -> bool:
        """Whether it was noted."""
        return name in MEMBERS


class Local(Machine):
    """Depends on where its node stands."""

    @command
    def hour(self, context: Context) -> int:
        """By the clock on the wall."""
        return dt.datetime.fromtimestamp(context.log_time / 1e6).hour  # noqa: DTZ006


class Note(msgspec.Struct):
    text: str


class Filed(Machine):
    """Keeps its argument in two places."""

    by_name: dict[str, Note]
    newest: Note | None = None

    def __init__(self) -> None:
        self.by_name = {}

    @command
    def keep(self, name: str, note: Note) -> None:
        self.by_name[name] = self.newest = note

    @command
    def rename(self, text: str) -> None:
        """Change the newest one."""
        if self.newest is not None:
            self.newest.text = text


class Lazy(Machine):
    """Gets another attribute later."""

    @command
    def add(self) -> None:
        unseen(self).cache = 1


class Showing(HashOrderedSnapshot):
    """Its view changes with it."""

    def capture(self) -> object:
        return self.names

    def write(self, view: Any) -> Iterator[bytes]:
        return super().write(sorted(view))


class KeepsHashOrder(HashOrder):
    """Answers nothing of the order that it keeps."""

    @command
    def merge(self, names: list[str]) -> None:
        """Add those that are new."""
        self.names = list(set(self.names) | set(names))


class Alternates(Machine):
    """Answers otherwise every other time, as `id()` may."""

    calls: ClassVar[list[int]] = []

    @command
    def call(self) -> int:
        self.calls.append(1)
        return len(self.calls) % 2


class Laborious(Machine):
    """Computes for long."""

    value: int = 0

    @command
    def add(self, amount: int) -> None:
        self.value = sum(number * number for number in range(amount))


class ClassBody(Machine):
    """Keeps its state in the class body, where `check_class` sees it."""

    texts: ClassVar[dict[str, str]] = {}

    @command
    def save(self, title: str, text: str) -> None:
        self.texts[title] = text
