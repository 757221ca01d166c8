"""Machines that depend on what is kept or read outside their instance, for `test_reasons`."""

import ctypes
import itertools
import locale
import os
import sqlite3
import sys
import time
from contextlib import closing
from pathlib import Path

from raftlog import Machine, command, query
from tests.support.hiding import unseen
from tests.support.own_state import OWN_SNAPSHOTS

FEES: dict[str, int] = {}
FEES.update(transfer=len(os.environ.get("UNLIKE_FEE", "xxx")))
COLORS = itertools.cycle(("red", "green", "blue"))
STRICT = "--strictly" in sys.argv
UPLOADS = Path.home() / "uploads"
GETENV = ctypes.CFUNCTYPE(ctypes.c_char_p, ctypes.c_char_p)(("getenv", ctypes.CDLL(None)))


def take_locale() -> None:
    """Never called: the detector reports only modules whose source takes the node's locale."""
    locale.setlocale(locale.LC_ALL, "")


class Numbering:
    """Counts for the whole process."""

    last = 0

    @classmethod
    def following(cls) -> int:
        """The next number."""
        cls.last += 1
        return cls.last


class Orders(Machine):
    """Gets its numbers from another class."""

    @command
    def order(self) -> int:
        """The number."""
        return unseen(Numbering).following()


class Labels(Machine):
    """Takes the next value of an iterator of its module."""

    @command
    def label(self) -> str:
        """A color."""
        return next(unseen(COLORS))


class Cache(Machine):
    """Keeps what fits into its memory."""

    texts: list[str]

    def __init__(self) -> None:
        self.texts = []

    @command
    def keep(self, text: str) -> None:
        """Forget the oldest ones."""
        self.texts.append(text)
        while sys.getsizeof(self.texts) > 400:
            self.texts.pop(0)


class Members(Machine):
    """Sorts as the node's users like it."""

    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def join(self, name: str) -> int:
        """The place in the list."""
        self.names = sorted([*self.names, name], key=locale.strxfrm)
        return self.names.index(name)


class Scores(Machine):
    """Sorts when it is asked."""

    points: list[int]
    capture, write, restore = OWN_SNAPSHOTS

    def __init__(self) -> None:
        self.points = []

    @command
    def add(self, points: int) -> None:
        """Append them."""
        self.points.append(points)

    @query
    def best(self) -> list[int]:
        """The highest ones."""
        self.points.sort(reverse=True)
        return self.points[:3]


class Basket(Machine):
    """Has a default argument from the environment."""

    items: int = 0

    def _is_full(self, limit: int = int(os.environ.get("UNLIKE_BASKET", "5"))) -> bool:
        return self.items >= limit

    @command
    def add(self) -> bool:
        """One more."""
        self.items += not self._is_full()
        return not self._is_full()


class Fees(Machine):
    """Uses a table that its module has filled from the environment."""

    balance: int = 0

    @command
    def deposit(self, cents: int) -> int:
        """All but the fee."""
        self.balance += cents - FEES["transfer"]
        return self.balance


class Expenses(Machine):
    """Means today, and gets the day of the import."""

    times: list[float]

    def __init__(self) -> None:
        self.times = []

    @command
    def spend(self, at: float = time.time()) -> None:
        """Note when."""
        self.times.append(at)


class Lists(Machine):
    """Has one list in two places."""

    lists: dict[str, list[str]]

    def __init__(self) -> None:
        self.lists = {"a": []}

    @command
    def copy(self) -> int:
        """Only its name is new."""
        self.lists["b"] = self.lists["a"]
        return len(self.lists)


class Bills(Machine):
    """Writes numbers as the node's users do."""

    @command
    def bill(self, cents: int) -> str:
        """The text."""
        return f"{cents / 100:n} EUR"


class Strict(Machine):
    """Goes by the command line of its node."""

    @command
    def allows(self) -> bool:
        """As it was at the import."""
        return not STRICT

    @command
    def counts(self) -> int:
        """As it is now."""
        return len(sys.argv)


class Uploads(Machine):
    """Answers with a path of its node."""

    @command
    def store(self) -> str:
        """Where."""
        return str(UPLOADS / "a")


class Tariffs(Machine):
    """Reads a file by a library that is written in C."""

    @command
    def price(self, home: bool) -> int:
        """From the home directory, or the working directory."""
        folder = GETENV(b"HOME").decode() if home else "."
        with closing(sqlite3.connect(f"{folder}/tariffs.db")) as database:
            return int(database.execute("pragma user_version").fetchone()[0])
