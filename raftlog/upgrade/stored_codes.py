"""`StoredCodes`: the `Codes` port of a real node, which runs earlier code from the sources in its data directory."""

import asyncio
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from raftlog.core.deployment import Code
from raftlog.core.ids import GroupId, Index
from raftlog.machine.code.sources import BUNDLED, pin, sources_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.taking_over.old_state import OldCodeUnusable, Setup
from raftlog.node.codes import Helper
from raftlog.upgrade.source_store import can_load_again, find_stored_code, store_dropped

if TYPE_CHECKING:
    from raftlog.upgrade.helper import HelperProcess

ACCEPT_RESULTS = "results"
"""The value of `--accept-code` that approves changed results in advance."""
ACCEPT_SETTINGS = "settings"
"""The value of `--accept-code` that declares the constants in which a node differs to belong to its host."""


class StoredCodes:
    """Identifies classes by their sources, and shares one helper process among all groups with the same old code."""

    def __init__(
        self, directory: Path, accepted: Collection[str], on_in_force: Callable[[GroupId], object]
    ) -> None:
        """`accepted` are the values of `--accept-code`. `on_in_force` is called in a thread."""
        self._directory = directory
        self._accepted = accepted
        self._on_in_force = on_in_force
        self._storing = asyncio.Lock()
        self._processes: dict[tuple[str, str], HelperProcess] = {}
        self.hosts_differ = ACCEPT_SETTINGS in accepted

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        sources = sources_of(make if isinstance(make, type) else type(make()))
        pin(sources.modules)
        return sources.code

    def is_accepted(self, code: Code) -> bool:
        return code.id in self._accepted or code.id_of_all_hosts in self._accepted

    def can_keep(self, make: Callable[[], StateMachine]) -> bool:
        return isinstance(make, type) and (not self.code_of(make).id or can_load_again(make))

    async def open(self, setup: Setup) -> Helper:
        from raftlog.upgrade.helper import HelperProcess  # few starts need it

        code = setup.code
        assert code is not None, "the node's own class needs no process"
        if code.id:
            found = await asyncio.to_thread(find_stored_code, self._directory, setup.group, code)
            if found is None:
                raise OldCodeUnusable(f"this node has no sources of {code}")
            folder, spec = found
        elif code.spec.partition(".")[0] in BUNDLED:  # a name from the log must not import anything else
            folder, spec = None, code.spec
        else:
            raise OldCodeUnusable(f"{code} is no ready-made class")
        key = "" if folder is None else folder.name, spec
        if (process := self._processes.get(key)) is None or process.has_ended:
            process = self._processes[key] = HelperProcess(folder, spec)
        return await process.open(setup)

    async def on_in_force(self, group: GroupId) -> None:
        async with self._storing:
            await asyncio.to_thread(self._on_in_force, group)

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        return str(store_dropped(self._directory, group, index, attributes))
