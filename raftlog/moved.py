"""Keeps the import paths, names and keyword arguments of earlier releases working."""

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import TYPE_CHECKING, ParamSpec, TypeVar, cast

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
    "raftlog.backup": "raftlog.operations.backup",
    "raftlog.backup.asking": "raftlog.operations.snapshot",
    "raftlog.bootstrap": "raftlog.operations.bootstrap",
    "raftlog.client.renewal": "raftlog.client.engine.session",
    "raftlog.client.engine.renewal": "raftlog.client.engine.session",
    "raftlog.cluster.file": "raftlog.client.cluster_file",
    "raftlog.members": "raftlog.operations.members",
    "raftlog.operations.backup.asking": "raftlog.operations.snapshot",
    "raftlog.service": "raftlog.server.services",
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
    "jepsen_like.sim.invariants.violation": "jepsen_like.sim.verdict",
    "jepsen_like.sim.judge": "jepsen_like.sim.campaign.judge",
    "jepsen_like.user.campaign": "jepsen_like.user.simulate",
    "statemachines.sql_cli": "statemachines.sql.cli",
    "statemachines.sql_dump": "statemachines.sql.dump",
    "statemachines.sql_import": "statemachines.sql.csv_files",
    "statemachines.sql_script": "statemachines.sql.script",
}
"""The new path by the old one; modules below a package move along."""

RENAMED: Mapping[str, str] = {
    "raftlog.admin": " ".join(
        f"{name}=raftlog.pb.admin_pb2:{name}"
        for name in ("Can", "InviteReply", "Member", "SnapshotReply", "TransferReply")
    ),
    "raftlog.client.limits": "Limits=ClientLimits",
    "raftlog.demo": "Report=DemoReport",
    "raftlog.machine.result": "Unfamiliar=UnknownCallRefusal",
    "raftlog.node.collecting": "YOUNG=YOUNG_THRESHOLDS",
    "raftlog.operations.backup.checking": "check=check_backup",
    "raftlog.operations.backup.taking": """Nodes=BackupSource Step=BackupProgress Taken=BackedUpGroup
        Wishes=BackupOptions""",
    "raftlog.operations.bootstrap": "Plan=BootstrapPlan carry_out=write_record plan=plan_bootstrap",
    "raftlog.operations.members": "View=MembersView Invitation=raftlog.admin:Invitation",
    "raftlog.operations.members.view": "View=MembersView",
    "raftlog.operations.snapshot": "take=take_snapshot",
    "raftlog.operations.status": "look=ask_cluster",
    "raftlog.replay": """Job=SnapshotJob NotReadBack=StateNotRestorable Outcome=JobOutcome
        Processes=ReplaySnapshotBuilder ReplayFailed=SnapshotBuildFailed Replays=SnapshotBuilder""",
    "raftlog.server.access": "Role=AccessRole",
    "raftlog.server.services": """Limits=ServiceLimits Joining=raftlog.admin:Joining
        Administration=raftlog.server.operators:Administration NodeStatus=raftlog.server.status:NodeStatus
        AlreadyInitialised=raftlog.server.operators:AlreadyInitialised""",
    "raftlog.storage": "Compacted=CompactedLog Identity=DirectoryIdentity keep_machine=check_machine_name",
    "raftlog.storage.damage": "Compacted=CompactedLog",
    "raftlog.storage.directory.identity": "Identity=DirectoryIdentity keep_machine=check_machine_name",
    "raftlog.storage.events": "Portion=EventPortion Ring=EventRing",
    "raftlog.storage.recovery": "Examined=FoundLog Reader=BatchReader settle=make_end_durable",
    "raftlog.storage.snapshots": "HELD=HOLD_TIME Part=SnapshotPart Receiver=SnapshotReceiver Writer=SnapshotWriter",
    "raftlog.testing.network": "Connection=SimConnection",
    "raftlog.testing.offload": "Inline=InlineOffload",
    "raftlog.transport.grpc_link": "CallFailed=UnaryCallFailed",
    "raftlog.worker": "Caller=ParentProcess importing=importing_machine load=load_machine_factory",
    "jepsen_like.check.formats": "read_edn_at=jepsen_like.check.formats.edn:read_edn_at",
    "jepsen_like.check.history": "paired=pair_events",
    "jepsen_like.check.models.model": "exactly=with_exact_values",
    "jepsen_like.real.nodes.raftlog_cluster": "Observed=RaftlogCluster",
    "jepsen_like.real.runs.clients": "Callers=Clients",
    "jepsen_like.real.runs.run": "LEAST=LEAST_SHARE_OF_SUCCESSES",
    "jepsen_like.real.system": """RAFTLOG=jepsen_like.real.nodes.system:RAFTLOG
        Raftlog=jepsen_like.real.nodes.system:Raftlog""",
    "jepsen_like.real.trial": "Struck=InjectedFault",
    "jepsen_like.sim.campaign.judge": "Exit=jepsen_like.exits:Exit",
    "jepsen_like.sim.faults": "LATER=NEXT_RELEASE Weather=raftlog.testing.network:Weather",
    "jepsen_like.sim.node": "Story=ClientWorkload",
    "jepsen_like.workloads.workload": "PATIENCE=TIMEOUT",
    "statemachines.kv_watch": "MOST=PAGE_KEYS",
    "statemachines.topics.codecs": "compressed=compress decompressed=decompress",
}
"""The former names in each module, as `old=new` or `old=module:new`. `RENAMED` uses the present module paths."""

P = ParamSpec("P")
R = TypeVar("R")


def former_keywords(**renamed: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Let a function accept keyword arguments by their former names: `@former_keywords(say="progress")`."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> R:
            for old in sorted(renamed.keys() & kwargs.keys()):
                if renamed[old] in kwargs:
                    raise TypeError(f"'{old}' is the former name of '{renamed[old]}': pass only one of them")
                kwargs[renamed[old]] = kwargs.pop(old)
            return function(*args, **kwargs)

        return call

    return decorate


def _add_former_names(module: ModuleType) -> None:
    """Give a module a `__getattr__` that resolves its names in `RENAMED`, and defers to its own for the others."""
    names = dict(each.split("=") for each in RENAMED[module.__name__].split())
    own = vars(module).get("__getattr__")

    def resolve(name: str) -> object:
        if name in names:
            home, _, new = names[name].rpartition(":")
            return getattr(import_module(home) if home else module, new)
        if own is None:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
        return own(name)

    vars(module)["__getattr__"] = resolve


class _RenamingLoader:
    """Loads a module with its real loader, and then adds its former names."""

    def __init__(self, loader: "Loader") -> None:
        self._loader = loader

    def __getattr__(self, name: str) -> object:
        return getattr(self._loader, name)

    def exec_module(self, module: ModuleType) -> None:
        self._loader.exec_module(module)
        _add_former_names(module)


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
        if fullname in RENAMED:
            spec = PathFinder.find_spec(fullname, path, target)
            if spec is not None and spec.loader is not None:
                spec.loader = cast("Loader", _RenamingLoader(spec.loader))
            return spec
        old = fullname
        while old:
            if old in MOVED:
                return ModuleSpec(fullname, cast("Loader", _Loader(MOVED[old] + fullname.removeprefix(old))))
            old = old.rpartition(".")[0]
        return None


def keep_old_paths() -> None:
    """Have imports by the old paths and names work from now on."""
    sys.meta_path.insert(0, _Finder())
    for name in RENAMED.keys() & sys.modules.keys():
        _add_former_names(sys.modules[name])
