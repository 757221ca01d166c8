"""`check_machine` ends sessions after the commands of a test."""

import os

import pytest

from raftlog import CheckFailed, Context, Machine, check_machine, command, encode_call


class Lobby(Machine):
    players: dict[int, str]
    count: int = 0

    def __init__(self) -> None:
        self.players = {}

    @command
    def join(self, context: Context, name: str) -> None:
        self.players[context.session] = name
        self.count = len(self.players)

    def session_ended(self, session: int, context: Context) -> None:
        self.players.pop(session, None)
        self.count = len(self.players)


class Strict(Lobby):
    def session_ended(self, session: int, context: Context) -> None:
        del self.players[session]
        self.count -= 1


class Miscounts(Lobby):
    def session_ended(self, session: int, context: Context) -> None:
        self.players.pop(session, None)


class Hosted(Lobby):
    def session_ended(self, session: int, context: Context) -> None:
        self.players[session] = f"left in {os.getpid()}"


def check(machine: type[Lobby]) -> None:
    commands = [encode_call(Lobby.join, "ann")]
    check_machine(machine, commands, hash_seeds=(), invariant=lambda m: m[0].count == len(m[0].players))


@pytest.mark.parametrize(
    "machine, found",
    [
        (Strict, r"made none of these calls, raised KeyError: \d+, in Strict.session_ended \("),
        (
            Miscounts,
            r"client that made these calls: the invariant .*\n +test_replicas_session_ends.py:\d+  self.players.pop",
        ),
        (Hosted, r"Hosted.session_ended \(test_replicas_session_ends.py, line \d+\) uses os.getpid"),
    ],
)
def test_a_mistake_in_session_ended_is_found(machine: type[Lobby], found: str) -> None:
    with pytest.raises(CheckFailed, match=found):
        check(machine)


def test_a_class_that_releases_what_a_session_has_passes() -> None:
    check(Lobby)
