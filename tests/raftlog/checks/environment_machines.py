"""Machines that would differ between nodes by what surrounds them, or outside their instance, for `test_reasons`."""

import decimal
import functools
import os
import random
import time
from decimal import Decimal

import msgspec

from raftlog import Context, Machine, SqlMachine, command, query

LIMIT = int(os.environ.get("UNLIKE_LIMIT", "100"))
IS_VERBOSE = "UNLIKE_VERBOSE" in os.environ
decimal.getcontext().prec = 6
CHANCE = random.Random(3)


class Tickets(Machine):
    """Its limit is read from the environment, and so is whether it computes something for nothing."""

    sold: int = 0

    @command
    def buy(self, count: int) -> bool:
        """Sell some."""
        if IS_VERBOSE:
            str(self.sold)
        if self.sold + count > LIMIT:
            return False
        self.sold += count
        return True


class Verbose(Machine):
    """Uses a value from the environment for nothing that replicas share."""

    calls: int = 0

    @command
    def call(self) -> None:
        """Count."""
        if IS_VERBOSE:
            str(self)
        self.calls += 1


class Prices(Machine):
    """Its module sets a decimal context, for the thread that imports it."""

    total: Decimal = Decimal(0)

    @command
    def add(self, price: Decimal) -> Decimal:
        """Add to the sum."""
        self.total += price
        return self.total


class Board(Machine):
    """Answers what was so when it was asked first."""

    points: dict[str, int]

    def __init__(self) -> None:
        self.points = {}

    @command
    def score(self, name: str, points: int) -> str:
        """Note it, and say who leads."""
        self.points[name] = points
        return best(self)


@functools.cache
def best(board: Board) -> str:
    """Who leads."""
    return max(sorted(board.points), key=board.points.__getitem__)


class Draws(Machine):
    """Draws from a generator of its module."""

    last: int = 0

    @command
    def draw(self) -> int:
        """A number."""
        self.last = CHANCE.randrange(1000)
        return self.last


class Job(msgspec.Struct):
    """Something to sort."""

    name: str


class ByAddress(Machine):
    """Gives out what lies first in memory."""

    jobs: list[Job]

    def __init__(self) -> None:
        self.jobs = []

    @command
    def add(self, names: list[str]) -> None:
        """Append some."""
        self.jobs += map(Job, names)

    @command
    def take(self) -> str | None:
        """One of them."""
        return min(self.jobs, key=id).name if self.jobs else None


class Wiki(Machine):
    """Compares numbers by identity."""

    revision: int = 0

    @command
    def save(self, revision: int) -> bool:
        """Only on top of the present one."""
        if revision is not self.revision:
            return False
        self.revision += 1
        return True


class Stakes(Machine):
    """Doubles a number for ever."""

    stake: int = 1

    @command
    def double(self) -> int:
        """The next stake."""
        self.stake *= 2
        return self.stake


class Line(Machine):
    """Forgets to return something where a name is there already."""

    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def join(self, name: str) -> int:
        """The place in the line."""
        place = None
        if name not in self.names:
            self.names.append(name)
            place = len(self.names)
        return place


class Tasks(SqlMachine):
    """Takes any row, and rounds an average down."""

    migrations = ("create table tasks (id integer primary key, name text, size integer)",)

    @command
    def add(self, name: str, size: int) -> None:
        """Append it."""
        self.db.execute("insert into tasks (name, size) values (?, ?)", (name, size))

    @command
    def take(self) -> str | None:
        """One of them."""
        row = self.db.execute("select name from tasks limit 1").fetchone()
        return row[0] if row else None


class Averages(Tasks):
    """Takes the first row."""

    @command
    def take(self) -> str | None:
        """The oldest."""
        row = self.db.execute("select name from tasks order by id limit 1").fetchone()
        return row[0] if row else None

    @query
    def average(self) -> float | None:
        """The mean size."""
        return self.db.execute("select sum(size) / count(*) from tasks").fetchone()[0]


class Products(SqlMachine):
    """Each command loses something: an order, a fraction, an id."""

    migrations = (
        """
        create table products (id integer primary key, name text not null unique, votes integer not null default 1,
            total integer not null default 0, average real not null default 0);
        """,
    )

    @command
    def add(self, name: str) -> int:
        """The id, or that of another product."""
        return self.db.execute("insert or ignore into products (name) values (?)", (name,)).lastrowid or 0

    @command
    def rate(self, stars: int) -> None:
        """Rounds the average down."""
        self.db.execute("update products set votes = votes + 1, total = total + ?", (stars,))
        self.db.execute("update products set average = total / votes")

    @command
    def drop(self) -> None:
        """Any of them."""
        self.db.execute("delete from products where id = (select id from products limit 1)")


class Dated(Machine):
    """Converts times of the log as all nodes do."""

    month: str = ""

    @command
    def bill(self, context: Context) -> str:
        """The month."""
        self.month = time.strftime("%Y-%m", time.gmtime(context.log_time // 1_000_000))
        return self.month


class Undated(Machine):
    """Lets a conversion read the clock."""

    month: str = ""

    @command
    def bill(self) -> str:
        """The month."""
        self.month = time.strftime("%Y-%m")
        return self.month
