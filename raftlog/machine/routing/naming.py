"""The names of a cluster's state machines, and their syntax in flags: `archive=sql`, `app:Shop`."""

import re
from typing import Final, NamedTuple

from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId
from raftlog.core.topology import Topology

SHORT_NAMES: Final = {
    "kv": "statemachines.kv:KeyValue",
    "locks": "statemachines.lock:Locks",
    "queue": "statemachines.queue:Queue",
    "sql": "statemachines.sql:Sql",
    "topics": "statemachines.topics:Topics",
}
"""The short names that `--machine` accepts instead of `module:Class`."""

_NAME: Final = re.compile(r"[a-z][a-z0-9_-]{0,63}")


class MachineFlag(NamedTuple):
    """The parsed value of a `--machine` flag."""

    name: str
    """The state machine's name; empty to derive it from the class."""
    spec: str
    """The class as `module:Class`."""

    @classmethod
    def parse(cls, text: str) -> MachineFlag:
        """Parse `[NAME=]MACHINE`, where MACHINE is `module:Class` or a short name. Nothing is validated."""
        name, _, spec = (part.strip() for part in text.rpartition("="))
        return cls(name.lower(), SHORT_NAMES.get(spec.lower(), spec))

    def __str__(self) -> str:
        return f"{self.name}={self.spec}" if self.name else self.spec


def why_invalid_name(name: str) -> str | None:
    """Return why a state machine's name is invalid, or None. Names must be safe in shells, URLs and roles."""
    if _NAME.fullmatch(name):
        return None
    return (
        f"{name!r} is not a valid name for a state machine: use a lowercase letter, then up to 63 of a-z, "
        "0-9, _ and -"
    )


def default_name(machine: str) -> str:
    """Derive a state machine's default name from its class name: `shop` for `Shop`, `kv` for `KeyValue`."""
    name = re.sub(r"[^a-z0-9_-]+", "-", machine.lower()).lstrip("0123456789_-")[:64]
    return {"keyvalue": "kv", "": "machine"}.get(name, name)


def spec_of_class(machine: type) -> str:
    """Return a class as `module:Class`. A ready-made state machine gets its public path from `SHORT_NAMES`."""
    module, name = machine.__module__, machine.__qualname__
    specs = (spec for spec in SHORT_NAMES.values() if spec.endswith(f":{name}"))
    return next((spec for spec in specs if module.startswith(spec.partition(":")[0])), f"{module}:{name}")


def why_not_importable(spec: str) -> str | None:
    """Explain why a node in another process can never import `module:Class`. Return None if the import may succeed."""
    module, _, path = spec.partition(":")
    if "<locals>" in path:
        where = "inside a function"
    elif module in ("__main__", "__mp_main__"):  # the second is the script's name under multiprocessing
        where = "in the started script, at the prompt or in a notebook"
    else:
        return None
    name = path.rpartition("<locals>.")[2]
    return (
        f"state machine {spec!r} is defined {where}, and nodes are separate processes that cannot import it "
        "from there: define the class at the top level of a file such as app.py, import it from that file, "
        f"and name it app:{name}"
    )


def stored_topology(listed: GroupList, first: str) -> Topology:
    """Return the topology of a backup or a data directory. `first` is the class name of group 0."""
    return listed.topology_with(default_name(first), first)


def group_label(group: GroupId, name: str) -> str:
    """Return a label such as `group 2 (locks)`, or `group 0` if `name` is empty."""
    return f"group {group} ({name})" if name else f"group {group}"
