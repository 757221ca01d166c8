"""A class whose failing commands and queries change the state, either in ordinary ways or past the write barrier."""

from dataclasses import dataclass

from raftlog import Machine, MachineError, command, query


class Rejected(MachineError):
    pass


@dataclass
class Player:
    rank: int = 0


class Untidy(Machine):
    """Correct, because raftlog undoes the changes of failed commands and of queries."""

    points: list[int]
    player: Player

    def __init__(self) -> None:
        self.points = [1, 2, 3]
        self.player = Player()

    @command
    def succeed(self) -> None:
        self.points.reverse()

    @command(errors=[Rejected])
    def reject(self) -> None:
        self._change()
        raise Rejected

    @command
    def crash(self) -> None:
        self._change()
        raise ZeroDivisionError

    @query
    def best(self, count: int) -> list[int]:
        self._change()
        return self.points[:count]

    def _change(self) -> None:
        self.points.sort(reverse=True)
        self.player.rank += 1


class ByVars(Untidy):
    def _change(self) -> None:
        self.points.sort(reverse=True)
        vars(self.player)["rank"] += 1


class ByObject(Untidy):
    def _change(self) -> None:
        self.points.sort(reverse=True)
        object.__setattr__(self.player, "rank", self.player.rank + 1)


class ByList(Untidy):
    def _change(self) -> None:
        self.player.rank += 1
        list.append(self.points, 0)


UNDONE = [Untidy, ByVars]
BYPASSING = [ByObject, ByList]
