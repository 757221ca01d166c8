"""Keeps import paths of earlier releases working: an old path gives the same module as the new one."""

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from importlib.abc import Loader

_GROUPED: Mapping[str, str] = {
    "raftlog.cli.commands": (
        "backup cluster init log member restore salvage serve snapshot status transfer version"
    ),
    "raftlog.client.engine": "connection deadlines ordered pending session",
    "raftlog.core.leadership": "catchup comparison log_clock progress",
    "raftlog.core.state": "fence log outbox",
    "raftlog.machine.applying": "applier pace",
    "raftlog.machine.checking": "check",
    "raftlog.machine.saving": "plain snapshot",
    "raftlog.machine.session_table": "answers sessions",
    "raftlog.node.applying": "events",
    "raftlog.node.snapshots": "retention",
    "raftlog.server.grpc": "health",
    "raftlog.server.http.console": "entries history",
    "raftlog.storage.directory": "identity restored",
    "raftlog.storage.recovery": "inspect repair",
    "raftlog.storage.segments": "batch format group records segment",
    "raftlog.storage.wal": "reading states writing",
    "raftlog.transport.clients": "client_frames event_frames levels link",
    "raftlog.transport.grpc": "outbox",
    "raftlog.transport.nodes": "bulk codec events frames handshake port",
}
"""Modules that moved into a subpackage of their package under their own names, by subpackage."""

MOVED: Mapping[str, str] = {
    **{
        f"{room.rpartition('.')[0]}.{name}": f"{room}.{name}"
        for room, names in _GROUPED.items()
        for name in names.split()
    },
    "raftlog.client.renewal": "raftlog.client.engine.session",
    "raftlog.client.engine.renewal": "raftlog.client.engine.session",
    "raftlog.cluster.file": "raftlog.client.cluster_file",
    "raftlog.members": "raftlog.operations.members",
    "raftlog.transport.fields": "raftlog.transport.clients.client_frames",
    "raftlog.transport.clients.fields": "raftlog.transport.clients.client_frames",
    "raftlog.transport.grpc_bulk": "raftlog.transport.grpc.bulk",
    "raftlog.transport.grpc_errors": "raftlog.transport.grpc.errors",
    "raftlog.transport.grpc_options": "raftlog.transport.grpc.options",
    "raftlog.transport.grpc_peer": "raftlog.transport.grpc.peer",
    "raftlog.transport.grpc_receiver": "raftlog.transport.grpc.receiver",
    "raftlog.transport.grpc_sender": "raftlog.transport.grpc.sender",
    "jepsen_like.check.bank": "jepsen_like.check.specialized.bank",
    "jepsen_like.check.counter": "jepsen_like.check.specialized.counter",
    "jepsen_like.check.edn": "jepsen_like.check.formats.edn",
    "jepsen_like.check.fenced_lock": "jepsen_like.check.specialized.fenced_lock",
    "jepsen_like.check.finding": "jepsen_like.check.verdict",
    "jepsen_like.check.gathering": "jepsen_like.check.models",
    "jepsen_like.check.jsonl": "jepsen_like.check.formats.jsonl",
    "jepsen_like.check.misused": "jepsen_like.check.errors",
    "jepsen_like.check.model": "jepsen_like.check.models.model",
    "jepsen_like.check.picture": "jepsen_like.check.linearizable.picture",
    "jepsen_like.check.set_full": "jepsen_like.check.specialized.set_full",
    "jepsen_like.check.total_queue": "jepsen_like.check.specialized.total_queue",
    "jepsen_like.check.unique_ids": "jepsen_like.check.specialized.unique_ids",
    "jepsen_like.check.unreadable": "jepsen_like.check.errors",
    "jepsen_like.check.watch": "jepsen_like.check.specialized.watch",
    "jepsen_like.cluster.blocking": "jepsen_like.real.raft_cluster",
    "jepsen_like.cluster.callers": "jepsen_like.real.runs.clients",
    "jepsen_like.cluster.host": "jepsen_like.real.nodes.host",
    "jepsen_like.cluster.network": "jepsen_like.real.network.network",
    "jepsen_like.cluster.observed": "jepsen_like.real.nodes.raftlog_cluster",
    "jepsen_like.cluster.orders": "jepsen_like.real.control",
    "jepsen_like.cluster.run": "jepsen_like.real.runs.run",
    "jepsen_like.cluster.system": "jepsen_like.real.system",
    "jepsen_like.cluster.trial": "jepsen_like.real.trial",
    "jepsen_like.report.pages.written": "jepsen_like.report.pages.files",
    "jepsen_like.user.campaign": "jepsen_like.user.simulate",
    "statemachines.sql_cli": "statemachines.sql.cli",
    "statemachines.sql_dump": "statemachines.sql.dump",
    "statemachines.sql_import": "statemachines.sql.csv_files",
    "statemachines.sql_script": "statemachines.sql.script",
}
"""The new path by the old one; modules below a package move along."""


class _Loader:
    """Without the base class of `importlib.abc`, whose import takes a tenth as long as all of raftlog's."""

    def __init__(self, path: str) -> None:
        self._path = path
        self._spec: ModuleSpec | None = None

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        module = import_module(self._path)
        self._spec = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        module.__spec__ = self._spec  # the import system has replaced it by that of the old name


class _Finder:
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        old = fullname
        while old:
            if old in MOVED:
                return ModuleSpec(fullname, cast("Loader", _Loader(MOVED[old] + fullname.removeprefix(old))))
            old = old.rpartition(".")[0]
        return None


def keep_old_paths() -> None:
    """Have imports by the old paths work from now on."""
    sys.meta_path.insert(0, _Finder())
