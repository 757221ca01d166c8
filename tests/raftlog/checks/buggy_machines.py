"""Machines with a mistake each, and some without, for checks with drawn calls."""

import json
from dataclasses import dataclass

from raftlog import Context, Machine, MachineError, command, query
from tests.support.own_state import OWN_SNAPSHOTS


class Doubling(Machine):
    """A back-off that doubles, without a limit."""

    seconds: int = 1

    @command
    def fail(self) -> int:
        self.seconds *= 2
        return self.seconds


class Empty(MachineError):
    """Declared by `Till`."""


class Till(Machine):
    """Refuses after it has changed something."""

    cents: int = 0
    capture, write, restore = OWN_SNAPSHOTS

    @command
    def put(self, amount: int) -> int:
        self.cents += amount
        return self.cents

    @command(errors=[Empty])
    def take(self, amount: int) -> int:
        self.cents -= amount
        if self.cents < 0:
            raise Empty
        return self.cents


class Visits(Machine):
    """A query adds a key."""

    pages: dict[str, int]
    capture, write, restore = OWN_SNAPSHOTS

    def __init__(self) -> None:
        self.pages = {}

    @command
    def visit(self, page: str) -> None:
        self.pages[page] = self.pages.get(page, 0) + 1

    @query
    def count(self, page: str) -> int:
        return self.pages.setdefault(page, 0)


@dataclass
class Lease:
    holder: str
    until: int


class Leases(Machine):
    """At the very moment that a lease ends both its holder and the next one have it."""

    leases: list[Lease]

    def __init__(self) -> None:
        self.leases = []

    @command
    def take(self, context: Context, holder: str) -> bool:
        if any(each.until > context.log_time for each in self.leases):
            return False
        self.leases = [each for each in self.leases if each.until >= context.log_time]
        self.leases.append(Lease(holder, context.log_time + 5_000_000))
        return True


def one_holder(machines: list[Leases]) -> None:
    """The invariant of `Leases`."""
    for machine in machines:
        assert len(machine.leases) <= 1


class Sorter(Machine):
    """Sorts by `hash`."""

    names: list[str]

    def __init__(self) -> None:
        self.names = []

    @command
    def add(self, name: str) -> None:
        self.names = sorted({*self.names, name}, key=hash)


class Parser(Machine):
    """Without a mistake: some arguments are no dates, and no client sends those."""

    days: dict[str, int]

    def __init__(self) -> None:
        self.days = {}

    @command
    def book(self, day: str, count: int) -> int:
        year, month, _ = map(int, day.split("-"))
        self.days[f"{year}-{month}"] = 100 // count
        return len(self.days)


class Countdown(Machine):
    """Without a mistake, though some numbers let it run for ever."""

    runs: int = 0

    @command
    def run(self, start: int) -> int:
        while start != 0:
            start -= 1
        self.runs += 1
        return self.runs


class Nicknames(Machine):
    """Counts up to a number that is free, and forgets to put it into the name."""

    taken: list[str]

    def __init__(self) -> None:
        self.taken = []

    @command
    def join(self, name: str) -> str:
        n = 0
        while name in self.taken:
            n += 1
        self.taken.append(name)
        return name


class Settings(Machine):
    """Without a mistake: some texts are no JSON objects, and no client sends those."""

    values: dict[str, str]

    def __init__(self) -> None:
        self.values = {}

    @command
    def load(self, text: str) -> int:
        self.values.update(json.loads(text))
        return len(self.values)


class Jobs(Machine):
    """Forgets that a job may be unknown."""

    jobs: dict[int, str]

    def __init__(self) -> None:
        self.jobs = {}

    @command
    def title(self, job: int) -> str:
        return self.jobs.get(job).upper()  # type: ignore[union-attr]


class Ratings(Machine):
    """Divides by the number of ratings, whatever the title is."""

    ratings: list[int]

    def __init__(self) -> None:
        self.ratings = []

    @command
    def rate(self, stars: int) -> None:
        self.ratings.append(stars)

    @command
    def publish(self, title: str) -> str:
        return f"{title}: {sum(self.ratings) / len(self.ratings)}"


class Course(Machine):
    """Raises an error that it does not declare."""

    is_open: bool = True

    @command
    def join(self, name: str) -> str:
        if not self.is_open:
            raise Empty
        return name

    @command
    def close(self) -> None:
        self.is_open = False


class Shelf(Machine):
    """Refuses by an exception that clients get as a fault, and cannot foresee."""

    left: int = 3

    @command
    def take(self, count: int) -> None:
        if count > self.left:
            raise ValueError("not enough left")
        self.left -= count


class Transfers(Machine):
    """Stops half-way if there is no such account."""

    accounts: dict[str, int]
    capture, write, restore = OWN_SNAPSHOTS

    def __init__(self) -> None:
        self.accounts = {"ann": 100, "bob": 100}

    @command
    def transfer(self, giver: str, taker: str, cents: int) -> None:
        if cents > 0 and giver in self.accounts:
            self.accounts[giver] -= cents
            self.accounts[taker] += cents


class Offers(Machine):
    """Removes from the dict that it goes through."""

    offers: dict[str, int]

    def __init__(self) -> None:
        self.offers = {}

    @command
    def offer(self, item: str, price: int) -> None:
        for each, before in self.offers.items():
            if before > price:
                del self.offers[each]
        self.offers[item] = price


class Playlists(Machine):
    """Without a mistake: no client adds to a list that was not made, or gives an empty text."""

    lists: dict[int, list[str]]

    def __init__(self) -> None:
        self.lists = {}

    @command
    def create(self) -> int:
        self.lists[len(self.lists)] = []
        return len(self.lists) - 1

    @command
    def add(self, number: int, song: str) -> None:
        if not song:
            raise ValueError("a song without a name")
        self.lists[number].append(song)

    @command
    def move(self, number: int, start: int, end: int) -> None:
        self.lists[number].insert(end, self.lists[number].pop(start))


class Forum(Machine):
    """Gives the number of a deleted post to the next one, and with it the comments."""

    posts: dict[int, str]
    comments: dict[int, str]

    def __init__(self) -> None:
        self.posts, self.comments = {}, {}

    @command
    def post(self, text: str) -> int:
        number = max(self.posts, default=0) + 1
        self.posts[number] = text
        return number

    @command
    def comment(self, post: int) -> None:
        if post in self.posts:
            self.comments[post] = self.posts[post]

    @command
    def delete(self, post: int) -> None:
        self.posts.pop(post, None)


def comments_stay(machines: list[Forum]) -> None:
    """The invariant of `Forum`."""
    for machine in machines:
        for number, text in machine.comments.items():
            assert machine.posts.get(number, text) == text


class Poll(Machine):
    votes: list[str]

    def __init__(self) -> None:
        self.votes = []

    @command
    def vote(self, choice: str) -> None:
        self.votes.append(choice)

    @command
    def close(self) -> str:
        return max(set(self.votes), key=self.votes.count, default="")
