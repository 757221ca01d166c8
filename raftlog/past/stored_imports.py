"""The import paths, names and methods that stored sources may use, although today's programs cannot.

A class in an archive or a data directory was written for the release of its day, and nobody can edit it. A process
gets these names when it loads such a class, and keeps them, because a method may import a module whenever it runs.
"""

import re
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

from raftlog.machine.optional.protocols import Detail
from raftlog.machine.state_machine import StateMachine, stored_class_adapters

PATHS = {
    "jepsen_like.sim.faults": "jepsen_like.faults",
    "raftlog.cluster": "raftlog.admin.local_cluster",
    "raftlog.failpoints": "raftlog.util.failpoints",
    "raftlog.members": "raftlog.admin.members",
    "raftlog.node.collecting": "raftlog.node.gc_tuning",
    "raftlog.operations": "raftlog.admin",
    "raftlog.operations.discovery": "raftlog.admin.bootstrap",
    "raftlog.operations.members": "raftlog.admin.members",
    "raftlog.transport.grpc_link": "raftlog.transport.client.grpc_link",
    "statemachines.kv_copy": "statemachines.kv.live_copy",
    "statemachines.kv_http": "statemachines.kv.http",
    "statemachines.kv_watch": "statemachines.kv.watch",
}
"""The present module for each path that a released manual has shown."""

NAMES = {
    "raftlog.admin.bootstrap.Plan": "raftlog.admin.bootstrap:BootstrapPlan",
    "raftlog.admin.bootstrap.ask_all": "raftlog.admin.bootstrap:require_statuses",
    "raftlog.admin.bootstrap.carry_out": "raftlog.admin.bootstrap:write_record",
    "raftlog.admin.bootstrap.plan": "raftlog.admin.bootstrap:plan_bootstrap",
    "raftlog.admin.bootstrap.record": "raftlog.admin.bootstrap:plan_initial_cluster",
    "raftlog.admin.bootstrap.refuse_repeated": "raftlog.admin.bootstrap:reject_repeated_addresses",
    "raftlog.admin.local_cluster.free_ports": "raftlog.client.cluster_file:free_ports",
    "raftlog.admin.members.Invitation": "raftlog.admin:Invitation",
    "raftlog.admin.members.View": "raftlog.admin.members:MembersView",
    "raftlog.node.gc_tuning.Collector": "raftlog.node.gc_tuning:GcTuner",
    "raftlog.transport.client.grpc_link.CallFailed": "raftlog.transport.client.grpc_link:UnaryCallFailed",
    "statemachines.kv.watch.MOST": "statemachines.kv.watch:PAGE_KEYS",
    "statemachines.kv.watch.Present": "statemachines.kv.watch:InitialScan",
    "statemachines.kv.watch.store_wide": "statemachines.kv.follower:store_wide",
}
"""The present place of each name that such a module has lost."""

_REMOVED_WARNINGS = {
    "ConverterWarning": type("ConverterWarning", (RuntimeWarning,), {}),
    "NondeterminismWarning": type("NondeterminismWarning", (UserWarning,), {}),
}
"""Categories that a source may filter, and that nothing issues any more."""

_STAR_IMPORT = re.compile(r"\bfrom\s+raftlog\s+import\s*\*")


def serve_stored_imports(sources: Mapping[str, str]) -> None:
    """Prepare this process for importing and running stored modules. `sources` maps each module to its text."""
    stored_class_adapters.update(dict.fromkeys(sources, _adapt_class))
    package = vars(sys.modules["raftlog"])
    if _finder not in sys.meta_path:
        sys.meta_path.append(_finder)
        package["__getattr__"] = _lost_export
    if any(map(_STAR_IMPORT.search, sources.values())):
        package["__all__"] = sorted({*package["__all__"], *_moved_exports(), *_REMOVED_WARNINGS})


def _moved_exports() -> dict[str, str]:
    extend = dict.fromkeys(import_module("raftlog.extend").__all__, "raftlog.extend")
    return extend | dict.fromkeys(("ArchiveError", "Past"), "raftlog.archive")


def _lost_export(name: str) -> object:
    """Return a name that `raftlog` no longer exports."""
    if name in _REMOVED_WARNINGS:
        return _REMOVED_WARNINGS[name]
    if (home := _moved_exports().get(name)) is None:
        raise AttributeError(f"module 'raftlog' has no attribute {name!r}")
    return getattr(import_module(home), name)


class _PathFinder(MetaPathFinder, Loader):
    """Imports each of `PATHS` as a proxy, so that the import system does not modify the present module."""

    def find_spec(
        self, name: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name in PATHS else None

    def exec_module(self, module: ModuleType) -> None:
        present = import_module(PATHS[module.__name__])

        def resolve(name: str) -> object:
            place = NAMES.get(f"{present.__name__}.{name}")
            return getattr(present, name) if place is None else resolve_name(place)

        public = [name for name in vars(present) if not name.startswith("_")]
        vars(module).update(__getattr__=resolve, __all__=getattr(present, "__all__", public))


_finder = _PathFinder()

type _Parts = Iterable[tuple[str, Iterable[bytes]]]

_PROTOCOLS = (
    {"_use_folder": "use_scratch_folder", "_discard": "remove_scratch_files"},
    {"_write_shared": "write_shared", "_restore_shared": "restore_shared", "_dropped": "dropped_bytes"},
    {"_reach_version": "reach_version", "_written_as": "snapshot_version"},
    {"_leave_out": "shift_times"},
)
"""For each protocol, the present name of each retired member. A class may inherit some of the members."""


class _Defaults:
    """The retired members that every state machine used to inherit."""

    _dropped = 0
    _use_folder = _discard = _reach_version = _leave_out = lambda self, *_: None

    def _written_as(self: Any, version: int) -> int:
        own: int = type(self).version
        return min(own, version) if self._state is not None and self._state.by_name else own

    def _common(self: Any) -> Any:
        return self.write(self.capture())

    def _parts(self: Any, view: Any, *, named: bool) -> _Parts:
        return [(self.name, self.write(view))]


def _adapt_class(cls: Any) -> None:
    """Give a stored class the protocols whose retired members it defines, and its bases the members that it calls."""
    for name, member in vars(_Defaults).items():
        if not name.startswith("__"):
            setattr(StateMachine, name, member)
    for base in cls.__mro__:
        if issubclass(base, StateMachine):
            _add_retired_members(base)
    defined = dict(vars(cls))
    for members in (each for each in _PROTOCOLS if each.keys() & set(cls._raftlog_body)):
        for retired, name in members.items():
            if name not in defined and hasattr(cls, retired):
                setattr(cls, name, getattr(cls, retired))
    if "state_parts" not in defined and defined.keys() & {"_common", "_parts"}:
        cls.state_parts = _state_parts


def _add_retired_members(cls: Any) -> None:
    defined = dict(vars(cls))
    for members in _PROTOCOLS:
        for retired, name in members.items():
            if name in defined:
                setattr(cls, retired, defined[name])
    if (state_parts := defined.get("state_parts", _state_parts)) is not _state_parts:

        def common(self: Any) -> Iterator[bytes]:
            for _, pieces in state_parts(self, self.capture(), "quick"):
                yield from pieces

        cls._common = common
        cls._parts = lambda self, view, *, named: state_parts(self, view, "named" if named else "whole")


def _state_parts(self: Any, view: Any, detail: Detail) -> _Parts:
    return [(self.name, self._common())] if detail == "quick" else self._parts(view, named=detail == "named")
