"""Rows of changed classes, and the takeover of a state by another class."""

from dataclasses import dataclass

from raftlog import Machine
from raftlog.core.deployment import Switch, encode_record
from raftlog.core.versions import LEVEL, Versions
from raftlog.deploy.taking_over.takeover import Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.stored_names import stored_names
from tests.support.codes import code_named
from tests.support.logs import Log, snapshot


@dataclass
class Row:
    item: str
    count: int


@dataclass
class WiderRow(Row):
    note: str = "none"


@dataclass
class NarrowerRow:
    item: str


@dataclass
class CappedRow(Row):
    def __post_init__(self) -> None:
        self.count = min(self.count, 5)


def shop(**attributes: tuple[object, type]) -> type[Machine]:
    """Return a class with these attributes, each given by its annotation and its factory."""

    def initialise(self) -> None:
        for name, (_, make) in attributes.items():
            setattr(self, name, make())

    annotations = {name: annotation for name, (annotation, _) in attributes.items()}
    return type("Shop", (Machine,), {"__annotations__": annotations, "__init__": initialise})


def take_over(old: Applier, machine: type[Machine], *, accepts_loss: bool = False):
    return Takeover(Applier(machine), accepts_loss=accepts_loss).restore(snapshot(old))


def deployed(machine: type[Machine], log: Log, level: int = LEVEL) -> Applier:
    applier = Applier(machine, code=code_named("Old"), versions=Versions(level, 1))
    applier.apply(log.no_op(encode_record(Switch(None, (), applier.gate.code, stored_names(machine)))))
    return applier
