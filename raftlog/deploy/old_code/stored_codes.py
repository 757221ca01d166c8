"""`StoredCodes`: the `Codes` port of a real node, which runs earlier code from the sources in its data directory."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path

from msgspec.structs import replace

from raftlog.core.deployment import FILE_PREFIX, RELEASE, Code, short_name
from raftlog.core.ids import GroupId, Index
from raftlog.deploy.codes import Helper
from raftlog.deploy.old_code.source_store import find_stored_code, store_dropped
from raftlog.deploy.taking_over.old_state import Setup
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.code.dependencies import environment_of
from raftlog.machine.code.sources import BUNDLED, pin, sources_of
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.stored_values.approvals import Approved, approved_by
lazy from raftlog.deploy.old_code.helper import HelperProcess  # few starts need it

ACCEPT_RESULTS = "results"
"""The value of `--accept-code` that approves changed results in advance."""
ACCEPT_SETTINGS = "settings"
"""The value of `--accept-code` that declares the constants in which a node differs to belong to its host."""


class StoredCodes:
    """Identifies classes by their sources, and shares one helper process among all groups with the same old code."""

    def __init__(
        self,
        directory: Path,
        accepted: Collection[str],
        on_in_force: Callable[[GroupId], object],
        *,
        release: str = "",
        per_host: Collection[str] = (),
    ) -> None:
        """The arguments are those of `--accept-code`, `--release` and `--per-host`. `on_in_force` runs in a thread."""
        self._directory = directory
        self._accepted = accepted
        self._on_in_force = on_in_force
        self._release = {RELEASE: release} if release else {}
        names = {name.removeprefix(FILE_PREFIX) for name in per_host}
        self._per_host = tuple(sorted({*names, *(FILE_PREFIX + name for name in names)}))
        self._own: dict[int, Code] = {}
        """The sources of the node's own classes, by their logic."""
        self._storing = asyncio.Lock()
        self._processes: dict[tuple[str, str], HelperProcess] = {}
        self.hosts_differ = ACCEPT_SETTINGS in accepted

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        sources = sources_of(machine := make if isinstance(make, type) else type(make()))
        pin(sources.modules)
        self._own[sources.code.logic] = sources.code
        return self._on_host(sources.code, environment_of(machine)) if sources.code.id else sources.code

    def _on_host(self, code: Code, environment: Mapping[str, str]) -> Code:
        items = tuple(sorted({**environment, **self._release}.items()))
        named = {name for name in environment if short_name(name) in self._per_host}
        return replace(code, environment=items, per_host=tuple(sorted({*self._per_host, *named})))

    def is_accepted(self, code: Code) -> bool:
        return code.id in self._accepted

    def approved_losses(self, code: Code) -> Approved:
        return approved_by(self._accepted, code)

    async def open(self, setup: Setup) -> Helper:
        assert setup.code is not None, "the node's own class needs no process"
        code: Code = setup.code
        if code.id:
            code, folder, spec = await asyncio.to_thread(self._find_sources, setup.group, code)
        elif code.spec.partition(".")[0] in BUNDLED:  # a name from the log must not import anything else
            folder, spec = None, code.spec
        else:
            raise OldCodeUnusable(f"{code} is no ready-made class")
        key = "" if folder is None else folder.name, spec
        if (process := self._processes.get(key)) is None or process.has_ended:
            process = self._processes[key] = HelperProcess(folder, spec)
        helper = await process.open(setup)
        try:
            helper.code = self._on_host(code, await helper.environment()) if code.id else code
        except BaseException:
            helper.close()
            raise
        return helper

    def _find_sources(self, group: GroupId, wanted: Code) -> tuple[Code, Path | None, str]:
        """Return the sources of a code, or else the node's own if only constants differ, with their folder and spec."""
        for code in filter(None, (wanted, self._own.get(wanted.logic))):
            if found := find_stored_code(self._directory, group, code):
                return code, *found
        raise OldCodeUnusable(f"this node has no sources of {wanted}")

    async def on_in_force(self, group: GroupId) -> None:
        async with self._storing:
            await asyncio.to_thread(self._on_in_force, group)

    def keep_dropped(self, group: GroupId, index: Index, attributes: Iterable[bytes]) -> str:
        return str(store_dropped(self._directory, group, index, attributes))
