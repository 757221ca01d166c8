"""The seeded plan of a rehearsal: what each release changes, how it goes out, and when nodes are killed.

A rename puts `RenamedFrom` on one or more `Place`s, and the next release may go back. A changed setting always gets a
new `--release`, and other releases seldom do. The client is upgraded before or after the nodes, but always before a
result loses a field. During other renames, clients of both releases run.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

Change = Literal["code", "library", "data", "setting", "field", "client", "rename"]
Method = Literal["rolling", "at-once", "canary", "empty-hosts"]
Clients = Literal["first", "last", "both"]
"""When the client gets a release. With `both`, an old and a new client run throughout the rollout."""
Place = Literal[
    "row", "value", "argument", "payment", "timer", "event", "error", "table", "dict", "parameter"
]
"""What a release can rename. The templates in `application/` show each place, as in `$row`."""
Moment = Literal["stop", "start", "crossing"]
"""`crossing` is when a started node is ready to switch, after which the state crosses to the new code at once."""
Tariff = tuple[int, int, int, int]
"""The code, library, data file and setting that a command ran with."""

_MAX_DELAYS: dict[Moment, tuple[float, ...]] = {"stop": (0.02, 0.3), "start": (4.0,), "crossing": (0.05, 0.5)}
"""A stop and a crossing take a fraction of a second, and a start takes a few seconds."""
_FIRST_NAMES: dict[Place, str] = {
    "row": "amount",  # a field of rows and results
    "value": "balance",  # a field of the values in a dict
    "argument": "amount",  # a field of an argument
    "payment": "amount",  # a field of an object within timers, events and errors
    "timer": "payment",  # a parameter of the command that timers call
    "event": "payment",
    "error": "payment",
    "table": "entries",
    "dict": "accounts",
    "parameter": "amount",
}


class Release(msgspec.Struct, frozen=True, kw_only=True):
    """What is installed on a host. Each number is that of the release which last changed the part."""

    number: int = 1
    code: int = 1
    library: int = 1
    data: int = 1
    setting: int = 1
    name: str = ""
    """The value of RAFTLOG_RELEASE."""
    marks: tuple[int, ...] = (1,)
    """The stored fields that come and go."""
    options: tuple[int, ...] = ()
    """The fields and parameters that clients may send."""
    renames: tuple[tuple[Place, int], ...] = ()
    """Each rename so far, with the number of its release."""

    def names(self, place: Place) -> list[str]:
        """Return the names that a place has had, the present name last."""
        first = _FIRST_NAMES[place]
        return [first, *(f"{first}_{number}" for renamed, number in self.renames if renamed == place)]

    @property
    def packages_data(self) -> bool:
        """Whether the data file is in the wheel, and not in the working directory.

        Old sources that run in a later environment therefore find either a newer file or none.
        """
        return self.code % 2 == 0

    @property
    def tariff(self) -> Tariff:
        return self.code, self.library, self.data, self.setting


class Kill(msgspec.Struct, frozen=True, kw_only=True):
    """A SIGKILL, `delay` seconds after a moment of the rollout's restart number `ordinal`, counted from 0."""

    moment: Moment
    ordinal: int
    delay: float
    victims: tuple[int, ...]
    """Positions in the list of hosts. Without any, the nodes of that restart are killed."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One release and its rollout."""

    release: Release
    changes: tuple[Change, ...]
    method: Method
    order: tuple[int, ...]
    """The positions of the hosts, in the order in which they get the release."""
    clients: Clients
    kills: tuple[Kill, ...]
    goes_back: bool = False
    """Whether the release is the previous release again. The `changes` are then those that it undoes."""

    def __str__(self) -> str:
        name = ", named" if self.release.name == f"v{self.release.number}" else ""
        clients = "both clients" if self.clients == "both" else f"client {self.clients}"
        return f"{'back from ' * self.goes_back}{'+'.join(self.changes)}{name}, {self.method}, {clients}"


def generate_steps(random: Random, *, nodes: int, count: int, kill: bool) -> Iterator[Step]:
    """Yield the steps that follow `Release()`. Any few steps together have every change and every method."""
    methods = _shuffled_rounds(random, get_args(Method))
    main_changes = _shuffled_rounds(random, get_args(Change))
    current = Release()
    way_back: tuple[Release, tuple[Change, ...]] | None = None
    for number in range(2, count + 2):
        method = next(methods)
        if way_back is not None:
            release, changes = way_back
        else:
            # Half of the releases change one thing, because a second change could hide that the first goes unnoticed.
            main, share = next(main_changes), random.choice([0.0, 0.4])
            changes = tuple(each for each in get_args(Change) if each == main or random.random() < share)
            # The canary of a single node takes effect, so reverting it would bring a removed field back empty.
            may_remove = method != "canary" or nodes > 1
            release = _next_release(random, current, number, changes, may_remove=may_remove)
        rounds = 1 if method == "at-once" else 2 if method == "canary" else nodes
        # Drawn in any case, so that a seed has the same releases with and without kills.
        kills = tuple(_generate_kill(random, nodes, rounds) for _ in range(random.randint(1, 2)))
        step = Step(
            release=release,
            changes=changes,
            method=method,
            order=tuple(random.sample(range(nodes), nodes)),
            clients=_choose_clients(random, current, release),
            kills=kills if kill else (),
            goes_back=way_back is not None,
        )
        yield step
        way_back = None
        if method != "canary":
            # Going back could bring a removed field back empty, so the stored fields must be the same.
            may_go_back = "rename" in changes and "field" not in changes and not step.goes_back
            if may_go_back and random.random() < 0.5:
                way_back = current, changes
            current = release


def removes_field(old: Release, new: Release) -> bool:
    """Return whether results lose a field, so that the nodes of `new` reject the clients of `old`."""
    return not set(old.marks) <= set(new.marks)


def _choose_clients(random: Random, current: Release, release: Release) -> Clients:
    if removes_field(current, release):
        return "first"
    if release.renames != current.renames:
        return "both"
    return "first" if random.random() < 0.5 else "last"


def _next_release(
    random: Random, current: Release, number: int, changes: Sequence[Change], *, may_remove: bool
) -> Release:
    marks = current.marks
    if "field" in changes:
        # A release that removes one field and adds another needs approval, which is a manual step.
        if may_remove and marks and random.random() < 0.5:
            removed = random.choice(marks)
            marks = tuple(mark for mark in marks if mark != removed)
        else:
            marks = (*marks, number)
    renames = current.renames
    if "rename" in changes:
        places = get_args(Place)
        renamed = random.sample(places, random.choice([1, 3, len(places)]))
        renames += tuple((place, number) for place in renamed)
    return replace(
        current,
        number=number,
        code=current.code if {"code", "field", "client", "rename"}.isdisjoint(changes) else number,
        library=number if "library" in changes else current.library,
        data=number if "data" in changes else current.data,
        setting=number if "setting" in changes else current.setting,
        name=f"v{number}" if "setting" in changes or random.random() < 0.2 else current.name,
        marks=marks,
        options=(*current.options, number) if "client" in changes else current.options,
        renames=renames,
    )


def _generate_kill(random: Random, nodes: int, rounds: int) -> Kill:
    moment: Moment = random.choice(get_args(Moment))
    return Kill(
        moment=moment,
        ordinal=random.randrange(rounds),
        delay=random.uniform(0, random.choice(_MAX_DELAYS[moment])),
        victims=random.choice([(), (random.randrange(nodes),), tuple(range(nodes))]),
    )


def _shuffled_rounds[T](random: Random, values: Sequence[T]) -> Iterator[T]:
    while True:
        yield from random.sample(values, len(values))
