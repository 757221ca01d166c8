"""Checks the patterns that docs/state-machines.md and the docstrings describe without a runnable example."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

import msgspec
import pytest

from raftlog import (
    Context,
    Kind,
    Machine,
    MachineRefused,
    Result,
    StateMachine,
    check_machine,
    command,
    encode_call,
)


class Account(Machine):
    version = 2
    balance: int = 0

    @command(aliases=["pay_in"])
    def deposit(self, amount: int, note: str = "") -> int:
        self.balance += amount
        return self.balance


class Seats(Machine):
    taken: dict[str, int]
    clients: dict[int, list[str]]
    ended: list[list[str]]

    def __init__(self) -> None:
        self.taken, self.clients, self.ended = {}, {}, []

    @command
    def take(self, context: Context, seat: str) -> bool:
        self._remove_some()
        if self.taken.get(seat) in self.clients:
            return False
        self.taken[seat] = context.session
        self.clients.setdefault(context.session, []).append(seat)
        return True

    def session_ended(self, session: int, context: Context) -> bool:
        seats = self.clients.pop(session, [])  # frees all of these seats in one step
        if seats:
            self.ended.append(seats)
        return bool(seats)

    def _remove_some(self) -> None:
        for _ in range(100):
            if not self.ended:
                return
            seat = self.ended[-1].pop()
            if not self.ended[-1]:
                self.ended.pop()
            if self.taken.get(seat) not in self.clients:
                self.taken.pop(seat, None)


class Visits(Machine):
    pages: dict[str, int]

    def __init__(self) -> None:
        self.pages = defaultdict(int)

    @command
    def visit(self, page: str) -> int:
        self.pages[page] += 1
        return self.pages[page]


class Scores(Machine):
    def __init__(self) -> None:
        self.scores: dict[str, int] = {}

    @command
    def score(self, player: str, points: int) -> int:
        self.scores[player] = self.scores.get(player, 0) + points
        return self.scores[player]

    def capture(self) -> object:
        return self.scores.copy()

    def write(self, view: dict[str, int]) -> Iterator[bytes]:
        rows = sorted(view.items())
        for start in range(0, len(rows), 4096):
            yield msgspec.msgpack.encode(rows[start : start + 4096])

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in chunks:
            self.scores.update(msgspec.msgpack.decode(chunk, type=list[tuple[str, int]]))


class Register(StateMachine):
    name = "register"

    def __init__(self) -> None:
        self.held = b""

    def apply(self, command: bytes, context: Context) -> Result:
        before, self.held = self.held, command
        return Result(Kind.OK, before)

    def query(self, query: bytes) -> Result:
        return Result(Kind.OK, self.held)

    def capture(self) -> bytes:
        return self.held

    def write(self, view: bytes) -> Iterator[bytes]:
        yield view

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.held = b"".join(chunks)


def test_a_vague_parameter_is_rejected_when_the_class_is_defined() -> None:
    with pytest.raises(MachineRefused, match=r"^parameter 'names' of Tags\.tag has no concrete type"):

        class Tags(Machine):
            @command
            def tag(self, names: set) -> None: ...


def test_a_renamed_command_keeps_its_old_name() -> None:
    account = Account()
    assert account.apply(msgspec.msgpack.encode(["pay_in", 5]), Context()).kind == Kind.OK
    assert account.balance == 5


def test_items_expire_in_one_step_and_are_removed_in_batches() -> None:
    seats = Seats()
    assert all(seats.take(Context(session=1), str(number)) for number in range(250))
    assert not seats.take(Context(session=2), "0")
    assert seats.session_ended(1, Context())
    assert seats.take(Context(session=2), "0")
    assert len(seats.taken) == 150


def test_a_defaultdict_survives_snapshots() -> None:
    check_machine(Visits, [encode_call(Visits.visit, page) for page in ("home", "shop", "home")])


def test_a_class_can_write_its_own_snapshots() -> None:
    check_machine(Scores, [encode_call(Scores.score, name, 1) for name in ("b", "a", "b")])


def test_a_state_machine_can_take_plain_bytes() -> None:
    check_machine(Register, [b"one", b"two"], queries=[b""])
