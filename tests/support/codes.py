"""A `Codes` port for `SimulatedCluster`, in which a class's name is its identity."""

import xxhash
from msgspec.structs import replace

from raftlog.core.deployment import Code
from raftlog.machine.taking_over.old_state import OldCodeUnusable
from raftlog.node.codes import LocalHelper
from raftlog.testing.offload import InlineOffload


def code_named(name: str, **modules: int) -> Code:
    """Return a code whose logic is `name`, with a hash for the constants of each module."""
    id = "-".join([name, *map(str, modules.values())])
    return Code(f"app:{name}", id, xxhash.xxh32_intdigest(name.encode()), tuple(sorted(modules.items())))


class HostCodes:
    """The classes that one host was started with. Tests change the attributes between starts."""

    def __init__(self) -> None:
        self.hosts_differ = False
        self.stored: dict[Code, type] = {}
        self.modules: dict[str, int] = {}
        """The hashes of the host's settings modules."""
        self.accepted: set[str] = set()
        self.dropped: list[bytes] = []

    def code_of(self, make):
        logic = xxhash.xxh32_intdigest(f"{make.__module__}:{make.__name__}".encode())
        self.stored[code := replace(code_named(make.__name__, **self.modules), logic=logic)] = make
        return code

    def is_accepted(self, code):
        return code.id in self.accepted

    def can_keep(self, make):
        return True

    async def open(self, setup):
        for code, make in self.stored.items():
            if code.may_run(setup.code):
                return LocalHelper(make, setup, InlineOffload())
        raise OldCodeUnusable(f"this node has no sources of {setup.code}")

    async def on_in_force(self, group):
        pass

    def keep_dropped(self, group, index, attributes):
        self.dropped.append(b"".join(attributes))
        return "the test's list"
