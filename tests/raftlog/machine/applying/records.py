"""Records whose fields the tests fill with values of other types, and a replica that verifies its snapshots."""

from dataclasses import dataclass, field

from pydantic import BaseModel

from raftlog import MachineError
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import verify_snapshot
from tests.support.logs import Log, Replica


class Declined(MachineError):
    pass


@dataclass
class Line:
    item: str
    count: int

    def __post_init__(self):
        if self.count == -1:
            raise Declined


class Order(BaseModel):
    cents: int = 1000
    tax: int = 0
    lines: list[Line] = []


@dataclass
class Row:
    cents: int = 1000
    tax: int = 0
    lines: list[Line] = field(default_factory=list)


@dataclass(frozen=True, order=True)
class Price:
    cents: int = 1000
    tax: int = 0


class CheckedReplica(Replica):
    def __init__(self, machine, level=LEVEL):
        self.log, self.faults = Log(), []
        self.applier = Applier(machine, on_fault=self.faults.append, versions=Versions(level))

    def snapshot(self):
        written = list(self.applier.write(self.applier.capture()))
        verify_snapshot(self.applier.rebuild, lambda: written, self.state)
        return b"".join(self.state.write(self.state.capture()))
