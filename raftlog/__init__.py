"""A replicated log: durable and identical on several machines, where state machines written in Python apply it.

- To call a service: `Client`, `BlockingClient`, `TlsFiles`, `Ok`, `Outcome`, `Level` (`raftlog docs client`).
- To write a machine: `Machine`, `SqlMachine`, `command`, `query`, `Context`, `MachineError` (`raftlog docs machines`).
- For machines with files, times or versions of their own: `KeepsFiles`, `SharesFiles`, `ComparedInParts`, `KeepsTimes`,
  `FollowsVersion`.
- To start a cluster on this machine: `LocalCluster`.
- To look at a cluster's past: `Archive`, `Past`, `ArchiveError` (`raftlog docs history`).
- To receive the events of machines: `Event`, `Subscription`, `Position`, `NOW`, `Compacted`, `HistoryChanged`
  (`raftlog docs events`).
- To test a machine: `check_machine`, and after a change `check_upgrade`.
- To print text from users: `printable`. To read their files: `decode_text`, `read_lines`, `SqlScript`.
- To parse durations and sizes as our flags do: `parse_duration`, `parse_size`, and the flag type `Seconds`.
- For exceptions of your own that leave a process: `Portable`.
- To have another process work for a machine, which then must not wait for it: `Worker`, `ParentProcess`.
- What a machine's front end gets of its node: `OwnNode` (`raftlog docs topics`), over HTTP `FrontEndNode`
  (`raftlog docs rqlite`).
- What a machine's view fills: `ConsolePage` (`raftlog docs console`).
- What a command of another package gets: `Invocation` (`raftlog docs cli`).
"""

from typing import TYPE_CHECKING

from raftlog.machine.calls import (
    AnswerGone,
    BadCommand,
    CallError,
    CallFailed,
    CallForbidden,
    CallUnknown,
    MachineFault,
    OutOfOrder,
    SessionExpired,
    SessionLost,
    Skipped,
    decode_result,
    encode_call,
)
from raftlog.machine.contract import AnswerBeside, AnswerLater, Context, StateMachine
from raftlog.machine.errors import MachineError
from raftlog.machine.event import NOW, EmittedTooMuch, Event, Now, Position, parse_start
from raftlog.machine.method import Method, command, query
from raftlog.machine.protocols import (
    ComparedInParts,
    ExplainsCommands,
    FollowsVersion,
    KeepsFiles,
    KeepsTimes,
    SharesFiles,
)
from raftlog.machine.result import Kind, Result
from raftlog.machine.saving.shared import SharedFile
from raftlog.machine.typed import Machine
from raftlog.machine.wire import MachineRefused
from raftlog.moved import keep_old_paths
from raftlog.on_demand import on_demand
from raftlog.portable import Portable
from raftlog.text import NotText, decode_text, printable, read_lines
from raftlog.transport import forks as _forks  # noqa: F401 - it must see all forks, and come before gRPC

keep_old_paths()

if TYPE_CHECKING:
    from raftlog.archive import Archive, ArchiveError, Past
    from raftlog.cli.invocation import Invocation
    from raftlog.cli.parameters import Seconds
    from raftlog.client import (
        BlockingCalls,
        BlockingClient,
        Client,
        Compacted,
        HistoryChanged,
        Level,
        Ok,
        Outcome,
        Subscription,
        SubscriptionRefused,
        disconnected,
    )
    from raftlog.cluster.local import LocalCluster
    from raftlog.machine.applying.faults import LocalFailure
    from raftlog.machine.checking.check import CheckFailed, check_machine
    from raftlog.machine.checking.endless import IncompleteCheckWarning
    from raftlog.machine.sql.database import Database
    from raftlog.machine.sql.errors import NeedsThread, NotReplicable
    from raftlog.machine.sql.machine import SqlMachine
    from raftlog.machine.sql.scripts import SqlScript
    from raftlog.operations.upgrades import check_upgrade
    from raftlog.server.front_end import OwnNode
    from raftlog.server.http.console.page import ConsolePage
    from raftlog.server.http.front_end import FrontEndNode
    from raftlog.transport.tls import TlsFiles
    from raftlog.units import parse_duration, parse_size
    from raftlog.worker import ParentProcess, Worker, WorkerEnded
else:  # what a machine's class needs is there at once; importing all the rest takes several times as long
    __getattr__ = on_demand(
        __name__,
        {
            "Archive": "raftlog.archive",
            "ArchiveError": "raftlog.archive",
            "BlockingCalls": "raftlog.client",
            "BlockingClient": "raftlog.client",
            "CheckFailed": "raftlog.machine.checking.check",
            "Client": "raftlog.client",
            "IncompleteCheckWarning": "raftlog.machine.checking.endless",
            "Compacted": "raftlog.client",
            "HistoryChanged": "raftlog.client",
            "ConsolePage": "raftlog.server.http.console.page",
            "Database": "raftlog.machine.sql.database",
            "FrontEndNode": "raftlog.server.http.front_end",
            "Invocation": "raftlog.cli.invocation",
            "Level": "raftlog.client",
            "LocalCluster": "raftlog.cluster.local",
            "LocalFailure": "raftlog.machine.applying.faults",
            "NeedsThread": "raftlog.machine.sql.errors",
            "NotReplicable": "raftlog.machine.sql.errors",
            "Ok": "raftlog.client",
            "Outcome": "raftlog.client",
            "OwnNode": "raftlog.server.front_end",
            "ParentProcess": "raftlog.worker",
            "Past": "raftlog.archive",
            "Seconds": "raftlog.cli.parameters",
            "SqlMachine": "raftlog.machine.sql.machine",
            "SqlScript": "raftlog.machine.sql.scripts",
            "Subscription": "raftlog.client",
            "SubscriptionRefused": "raftlog.client",
            "TlsFiles": "raftlog.transport.tls",
            "Worker": "raftlog.worker",
            "WorkerEnded": "raftlog.worker",
            "check_machine": "raftlog.machine.checking.check",
            "check_upgrade": "raftlog.operations.upgrades",
            "disconnected": "raftlog.client",
            "parse_duration": "raftlog.units",
            "parse_size": "raftlog.units",
        },
    )


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


__all__ = [
    "NOW",
    "AnswerBeside",
    "AnswerGone",
    "AnswerLater",
    "Archive",
    "ArchiveError",
    "BadCommand",
    "BlockingCalls",
    "BlockingClient",
    "CallError",
    "CallFailed",
    "CallForbidden",
    "CallUnknown",
    "CheckFailed",
    "Client",
    "Compacted",
    "ComparedInParts",
    "ConsolePage",
    "Context",
    "Database",
    "EmittedTooMuch",
    "Event",
    "ExplainsCommands",
    "FollowsVersion",
    "FrontEndNode",
    "HistoryChanged",
    "IncompleteCheckWarning",
    "Invocation",
    "KeepsFiles",
    "KeepsTimes",
    "Kind",
    "Level",
    "LocalCluster",
    "LocalFailure",
    "Machine",
    "MachineError",
    "MachineFault",
    "MachineRefused",
    "Method",
    "NeedsThread",
    "NotReplicable",
    "NotText",
    "Now",
    "Ok",
    "OutOfOrder",
    "Outcome",
    "OwnNode",
    "ParentProcess",
    "Past",
    "Portable",
    "Position",
    "Result",
    "Seconds",
    "SessionExpired",
    "SessionLost",
    "SharedFile",
    "SharesFiles",
    "Skipped",
    "SqlMachine",
    "SqlScript",
    "StateMachine",
    "Subscription",
    "SubscriptionRefused",
    "TlsFiles",
    "Worker",
    "WorkerEnded",
    "check_machine",
    "check_upgrade",
    "command",
    "decode_result",
    "decode_text",
    "disconnected",
    "encode_call",
    "parse_duration",
    "parse_size",
    "parse_start",
    "printable",
    "query",
    "read_lines",
]

__version__ = "0.3.0"
"""The release, stated here only: the build reads it, and CHANGELOG.md begins with it."""
