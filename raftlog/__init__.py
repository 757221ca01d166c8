"""A replicated log: Raft keeps one durable log on several hosts, and state machines written in Python apply it.

The public API, by task:

- Call a cluster: `Client`, `BlockingClient`, `ClientLimits`, `TlsFiles`, `Ok`, `Outcome`, `Level`, `Health`,
  `BatchError` (`raftlog docs client`).
- Write a state machine: `Machine`, `SqlMachine`, `command`, `query`, `Context`, `MachineError` (`raftlog docs
  state-machines`).
- Keep a state larger than memory: `Table`, `TableLimitExceeded` (`raftlog docs tables`).
- Give a state machine its own files, times or versions: `KeepsFiles`, `SharesFiles`, `ComparedInParts`,
  `KeepsTimes`, `FollowsVersion`, `ReadsLogClock`, `LogClock`, `BindsToSessions`, `LeaderView`, `QueuedCommands`,
  `QueryCaller`. Limit its size: `HasQuota`, `QuotaUsage`. Hide erased data: `WithholdsEvents`. Keep ids when a
  command is undone: `KeepsIds`, `Undo`.
  Back up attached groups: `HasCheckpoints`, `CheckpointAt`, `HasAttachedGroups`, `AttachedMatch`.
- Say how a split divides the state: `ByKey`, `Copied`, `Owns`, `NotDivisible` (`raftlog docs splitting`).
- Test a state machine: `check_machine`, and after a change `check_upgrade`.
- Start a cluster on this host: `LocalCluster`.
- Read a cluster's history: `Archive`, `Past`, `ArchiveError` (`raftlog docs archive`).
- Watch a query: `QueryWatch` (`raftlog docs watch`).
- Subscribe to events: `Event`, `Subscription`, `Position`, `NOW`, `Compacted`, `HistoryChanged` (`raftlog docs
  events`).
- Act on events on the leader: `handler`, `Delivery`, `LeadershipLost` (`raftlog docs events#side-effects`).
- Print untrusted text: `printable`. Read users' text files: `decode_text`, `read_lines`, `SqlScript`.
- Classify SQL: `SqlStatement`.
- Make a written file durable: `sync_file`.
- Parse and print durations and sizes like the command line does: `parse_duration`, `parse_size`, `format_duration`,
  `format_size`, the flag types `Seconds` and `RetentionLimit`. Parse times: `parse_datetime`.
- Take a duration as an argument: `Duration`, `to_seconds`.
- Define exceptions that can be pickled: `Portable`.
- Run a state machine's background work in another process: `Worker`, `ParentProcess`.
- Write a protocol front end: `OwnNode`, or for HTTP `FrontEndNode`, `FrontEndRoute` and `HttpRefused`
  (`raftlog docs http#front-ends`).
- Add a page to the console: `ConsolePage` (`raftlog docs cli#console`).
- Add a subcommand to the command line: `Invocation` (`raftlog docs cli`).
"""

import sys
from typing import TYPE_CHECKING

from raftlog.util import startup as _startup  # noqa: F401 - must precede the other imports

# isort: split
from raftlog.util import fork_safety as _forks  # noqa: F401 - fork hooks must precede gRPC
from raftlog.util.aliases import keep_old_paths
from raftlog.util.lazy_import import lazy_getattr

keep_old_paths()

if TYPE_CHECKING:
    from raftlog.admin.local_cluster import LocalCluster
    from raftlog.admin.record_groups import RecordGroupStatus
    from raftlog.archive import Archive, ArchiveError, Past
    from raftlog.checks.detectors.timeout import IncompleteCheckWarning
    from raftlog.checks.determinism import CheckFailed, check_machine
    from raftlog.checks.upgrade import check_upgrade
    from raftlog.cli.invocation import Invocation
    from raftlog.cli.parameters import RetentionLimit, Seconds
    from raftlog.client import (
        BatchError,
        BlockingCalls,
        BlockingClient,
        Client,
        ClientLimits,
        Compacted,
        HistoryChanged,
        Level,
        Ok,
        Outcome,
        Subscription,
        SubscriptionRefused,
        TooManySubscribers,
        disconnected,
    )
    from raftlog.client.health import Health
    from raftlog.client.query_watch import QueryWatch
    from raftlog.machine.atomic.limits import TableLimitExceeded
    from raftlog.machine.atomic.table import Table
    from raftlog.machine.call_errors import (
        AnswerGone,
        BadCommand,
        CallError,
        CallFailed,
        CallForbidden,
        CallUnknown,
        IdempotencyKeyReused,
        InvalidArgument,
        LeadershipLost,
        MachineFault,
        OutOfOrder,
        SessionExpired,
        SessionLost,
        Skipped,
    )
    from raftlog.machine.calls import decode_result, encode_call
    from raftlog.machine.division import NotDivisible, Owns
    from raftlog.machine.errors import MachineError
    from raftlog.machine.event import NOW, EmittedTooMuch, Event, Now, Position, parse_start
    from raftlog.machine.handler import Delivery, handler
    from raftlog.machine.leader_view import LeaderView, QueryCaller, QueuedCommands
    from raftlog.machine.local_failure import LocalFailure
    from raftlog.machine.method import Method, command, query
    from raftlog.machine.protocols import (
        AttachedMatch,
        BindsToSessions,
        CheckpointAt,
        ComparedInParts,
        ExplainsCommands,
        FollowsVersion,
        HasAttachedGroups,
        HasCheckpoints,
        HasQuota,
        KeepsFiles,
        KeepsIds,
        KeepsTimes,
        LogClock,
        QuotaUsage,
        ReadsLogClock,
        SharesFiles,
        WithholdsEvents,
    )
    from raftlog.machine.result import Kind, Result
    from raftlog.machine.saving.marks import ByKey, Copied
    from raftlog.machine.saving.shared_file import SharedFile
    from raftlog.machine.serialization import MachineRefused
    from raftlog.machine.shard_key import ANY_SHARD, NotShardable, has_shard_tag, shard_of_key
    from raftlog.machine.state_machine import AnswerBeside, AnswerLater, Context, StateMachine
    from raftlog.machine.typed_machine import Machine
    from raftlog.machine.undo import Undo
    from raftlog.server.console.page import ConsolePage
    from raftlog.server.front_end import GroupInfo, MemberInfo, OwnNode
    from raftlog.server.http.front_end import FrontEndNode, FrontEndRoute
    from raftlog.server.http.routing import HttpRefused
    from raftlog.sqlite.classifier import SqlStatement
    from raftlog.sqlite.database import Database
    from raftlog.sqlite.errors import NeedsThread, NotReplicable, TooMuchTemporaryData
    from raftlog.sqlite.machine import SqlMachine
    from raftlog.sqlite.scripts import SqlScript
    from raftlog.sqlite.user_functions import SqlFunction
    from raftlog.transport.tls import TlsFiles
    from raftlog.util.fsync import sync_file
    from raftlog.util.picklable_error import Portable
    from raftlog.util.text import NotText, decode_text, printable, read_lines
    from raftlog.util.timestamps import parse_datetime
    from raftlog.util.units import (
        Duration,
        format_duration,
        format_size,
        parse_duration,
        parse_size,
        to_seconds,
    )
    from raftlog.util.worker import ParentProcess, Worker, WorkerEnded
else:  # A module is imported when one of its names is used: `raftlog --help` needs none, and a class only a few.
    _NAMES = {
        "raftlog.admin.local_cluster": "LocalCluster",
        "raftlog.admin.record_groups": "RecordGroupStatus",
        "raftlog.archive": "Archive ArchiveError Past",
        "raftlog.checks.detectors.timeout": "IncompleteCheckWarning",
        "raftlog.checks.determinism": "CheckFailed check_machine",
        "raftlog.checks.upgrade": "check_upgrade",
        "raftlog.cli.invocation": "Invocation",
        "raftlog.cli.parameters": "RetentionLimit Seconds",
        "raftlog.client": """
            BatchError BlockingCalls BlockingClient Client ClientLimits Compacted HistoryChanged Level Ok
            Outcome Subscription SubscriptionRefused TooManySubscribers disconnected
        """,
        "raftlog.client.health": "Health",
        "raftlog.client.query_watch": "QueryWatch",
        "raftlog.machine.atomic.limits": "TableLimitExceeded",
        "raftlog.machine.atomic.table": "Table",
        "raftlog.machine.local_failure": "LocalFailure",
        "raftlog.machine.call_errors": """
            AnswerGone BadCommand CallError CallFailed CallForbidden CallUnknown IdempotencyKeyReused
            InvalidArgument LeadershipLost MachineFault OutOfOrder SessionExpired SessionLost Skipped
        """,
        "raftlog.machine.calls": "decode_result encode_call",
        "raftlog.machine.division": "NotDivisible Owns",
        "raftlog.machine.errors": "MachineError",
        "raftlog.machine.event": "EmittedTooMuch Event NOW Now Position parse_start",
        "raftlog.machine.handler": "Delivery handler",
        "raftlog.machine.leader_view": "LeaderView QueryCaller QueuedCommands",
        "raftlog.machine.method": "Method command query",
        "raftlog.machine.protocols": """
            AttachedMatch BindsToSessions CheckpointAt ComparedInParts ExplainsCommands FollowsVersion
            HasAttachedGroups HasCheckpoints HasQuota KeepsFiles KeepsIds KeepsTimes LogClock QuotaUsage
            ReadsLogClock SharesFiles WithholdsEvents
        """,
        "raftlog.machine.result": "Kind Result",
        "raftlog.machine.saving.marks": "ByKey Copied",
        "raftlog.machine.saving.shared_file": "SharedFile",
        "raftlog.machine.serialization": "MachineRefused",
        "raftlog.machine.shard_key": "ANY_SHARD NotShardable has_shard_tag shard_of_key",
        "raftlog.machine.state_machine": "AnswerBeside AnswerLater Context StateMachine",
        "raftlog.machine.typed_machine": "Machine",
        "raftlog.machine.undo": "Undo",
        "raftlog.server.console.page": "ConsolePage",
        "raftlog.server.front_end": "GroupInfo MemberInfo OwnNode",
        "raftlog.server.http.front_end": "FrontEndNode FrontEndRoute",
        "raftlog.server.http.routing": "HttpRefused",
        "raftlog.sqlite.classifier": "SqlStatement",
        "raftlog.sqlite.database": "Database",
        "raftlog.sqlite.errors": "NeedsThread NotReplicable TooMuchTemporaryData",
        "raftlog.sqlite.machine": "SqlMachine",
        "raftlog.sqlite.scripts": "SqlScript",
        "raftlog.sqlite.user_functions": "SqlFunction",
        "raftlog.transport.tls": "TlsFiles",
        "raftlog.util.fsync": "sync_file",
        "raftlog.util.picklable_error": "Portable",
        "raftlog.util.text": "NotText decode_text printable read_lines",
        "raftlog.util.timestamps": "parse_datetime",
        "raftlog.util.units": "Duration format_duration format_size parse_duration parse_size to_seconds",
        "raftlog.util.worker": "ParentProcess Worker WorkerEnded",
    }
    _resolve = lazy_getattr(
        __name__, {name: home for home, names in _NAMES.items() for name in names.split()}
    )

    def __getattr__(name: str) -> object:
        if name in (
            "core",
            "machine",
        ):  # programs reach the modules of these packages through `import raftlog`
            _resolve("Machine"), _resolve("encode_call"), _resolve("handler"), _resolve("Owns")
            return sys.modules[f"{__name__}.{name}"]
        globals()[name] = value = _resolve(name)
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


__all__ = [
    "ANY_SHARD",
    "NOW",
    "AnswerBeside",
    "AnswerGone",
    "AnswerLater",
    "Archive",
    "ArchiveError",
    "AttachedMatch",
    "BadCommand",
    "BatchError",
    "BindsToSessions",
    "BlockingCalls",
    "BlockingClient",
    "ByKey",
    "CallError",
    "CallFailed",
    "CallForbidden",
    "CallUnknown",
    "CheckFailed",
    "CheckpointAt",
    "Client",
    "ClientLimits",
    "Compacted",
    "ComparedInParts",
    "ConsolePage",
    "Context",
    "Copied",
    "Database",
    "Delivery",
    "Duration",
    "EmittedTooMuch",
    "Event",
    "ExplainsCommands",
    "FollowsVersion",
    "FrontEndNode",
    "FrontEndRoute",
    "GroupInfo",
    "HasAttachedGroups",
    "HasCheckpoints",
    "HasQuota",
    "Health",
    "HistoryChanged",
    "HttpRefused",
    "IdempotencyKeyReused",
    "IncompleteCheckWarning",
    "InvalidArgument",
    "Invocation",
    "KeepsFiles",
    "KeepsIds",
    "KeepsTimes",
    "Kind",
    "LeaderView",
    "LeadershipLost",
    "Level",
    "LocalCluster",
    "LocalFailure",
    "LogClock",
    "Machine",
    "MachineError",
    "MachineFault",
    "MachineRefused",
    "MemberInfo",
    "Method",
    "NeedsThread",
    "NotDivisible",
    "NotReplicable",
    "NotShardable",
    "NotText",
    "Now",
    "Ok",
    "OutOfOrder",
    "Outcome",
    "OwnNode",
    "Owns",
    "ParentProcess",
    "Past",
    "Portable",
    "Position",
    "QueryCaller",
    "QueryWatch",
    "QueuedCommands",
    "QuotaUsage",
    "ReadsLogClock",
    "RecordGroupStatus",
    "Result",
    "RetentionLimit",
    "Seconds",
    "SessionExpired",
    "SessionLost",
    "SharedFile",
    "SharesFiles",
    "Skipped",
    "SqlFunction",
    "SqlMachine",
    "SqlScript",
    "SqlStatement",
    "StateMachine",
    "Subscription",
    "SubscriptionRefused",
    "Table",
    "TableLimitExceeded",
    "TlsFiles",
    "TooManySubscribers",
    "TooMuchTemporaryData",
    "Undo",
    "WithholdsEvents",
    "Worker",
    "WorkerEnded",
    "check_machine",
    "check_upgrade",
    "command",
    "decode_result",
    "decode_text",
    "disconnected",
    "encode_call",
    "format_duration",
    "format_size",
    "handler",
    "has_shard_tag",
    "parse_datetime",
    "parse_duration",
    "parse_size",
    "parse_start",
    "printable",
    "query",
    "read_lines",
    "shard_of_key",
    "sync_file",
    "to_seconds",
]

__version__ = "0.7.0"
"""The release version. This is its only definition: the build reads it, and CHANGELOG.md begins with it."""
