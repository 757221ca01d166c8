"""A replicated log: Raft keeps one durable log on several hosts, and state machines written in Python apply it.

The public API, by task:

- Call a cluster: `Client`, `BlockingClient`, `ClientLimits`, `TlsFiles`, `Ok`, `Outcome`, `Level`, `Health`,
  `BatchError` (`raftlog docs client`).
- Write a state machine: `Machine`, `SqlMachine`, `command`, `query`, `Context`, `MachineError` (`raftlog docs
  state-machines`).
- Keep a state larger than memory: `Table`, `TableLimitExceeded`. Find its rows by their fields: `Index`,
  `UniqueViolation` (`raftlog docs tables`).
- Give a state machine its own files: `KeepsFiles`, `SharesFiles`. Keep ids when a command is undone: `KeepsIds`,
  `Undo`.
- Say how a split divides the state: `ByKey`, `Copied`, `Owns` (`raftlog docs splitting`).
- Rename a field, or change its type: `RenamedFrom`, `ConvertedFrom` (`raftlog docs class-upgrades`).
- Test a state machine: `check_machine`, and after a change `check_upgrade`.
- Start a cluster on this host: `LocalCluster`.
- Read a cluster's history: `Archive` (`raftlog docs archive`).
- Watch a query: `QueryWatch` (`raftlog docs watch`).
- Subscribe to events: `Event`, `Subscription`, `Position`, `NOW`, `Compacted`, `HistoryChanged` (`raftlog docs
  events`).
- Act on events on the leader: `handler`, `Delivery`, `LeadershipLost` (`raftlog docs events#side-effects`).
- Parse text like the command line does: `parse_duration`, `parse_size`, `parse_datetime`.
- Write a protocol front end: `OwnNode`, or for HTTP `FrontEndNode`, `FrontEndRoute` and `HttpRefused`
  (`raftlog docs http#front-ends`).
- Add a page to the console: `ConsolePage` (`raftlog docs cli#console`).
- Add a subcommand to the command line: `Invocation` (`raftlog docs cli`).

`raftlog.extend` has what only the authors of ready-made state machines need.
"""

from raftlog.util.process import startup as _startup  # noqa: F401 - must precede the other imports

# isort: split
from raftlog.util.lazy_import import exported_names as _exported_names
from raftlog.util.process import fork_safety as _forks  # noqa: F401 - fork hooks must precede gRPC
from raftlog.util.version import __version__ as __version__

# A module is imported when one of its names is used: `raftlog --help` needs none, and a class only a few.
lazy from raftlog.admin.local_cluster import LocalCluster as LocalCluster
lazy from raftlog.archive import Archive as Archive
lazy from raftlog.checks.determinism import CheckFailed as CheckFailed
lazy from raftlog.checks.determinism import check_machine as check_machine
lazy from raftlog.cli.invocation import Invocation as Invocation
lazy from raftlog.client import BatchError as BatchError
lazy from raftlog.client import BlockingClient as BlockingClient
lazy from raftlog.client import Client as Client
lazy from raftlog.client import ClientLimits as ClientLimits
lazy from raftlog.client import Compacted as Compacted
lazy from raftlog.client import HistoryChanged as HistoryChanged
lazy from raftlog.client import Level as Level
lazy from raftlog.client import Ok as Ok
lazy from raftlog.client import Outcome as Outcome
lazy from raftlog.client import Subscription as Subscription
lazy from raftlog.client import SubscriptionRefused as SubscriptionRefused
lazy from raftlog.client import TooManySubscribers as TooManySubscribers
lazy from raftlog.client import disconnected as disconnected
lazy from raftlog.client.health import Health as Health
lazy from raftlog.client.query_watch import QueryWatch as QueryWatch
lazy from raftlog.deploy.checks.upgrade import check_upgrade as check_upgrade
lazy from raftlog.machine.atomic.index import Index as Index
lazy from raftlog.machine.atomic.limits import TableLimitExceeded as TableLimitExceeded
lazy from raftlog.machine.atomic.table import Table as Table
lazy from raftlog.machine.call_errors import AnswerGone as AnswerGone
lazy from raftlog.machine.call_errors import BadCommand as BadCommand
lazy from raftlog.machine.call_errors import CallError as CallError
lazy from raftlog.machine.call_errors import CallFailed as CallFailed
lazy from raftlog.machine.call_errors import CallForbidden as CallForbidden
lazy from raftlog.machine.call_errors import CallUnknown as CallUnknown
lazy from raftlog.machine.call_errors import IdempotencyKeyReused as IdempotencyKeyReused
lazy from raftlog.machine.call_errors import InvalidArgument as InvalidArgument
lazy from raftlog.machine.call_errors import LeadershipLost as LeadershipLost
lazy from raftlog.machine.call_errors import MachineFault as MachineFault
lazy from raftlog.machine.call_errors import SessionExpired as SessionExpired
lazy from raftlog.machine.call_errors import SessionLost as SessionLost
lazy from raftlog.machine.call_errors import Skipped as Skipped
lazy from raftlog.machine.calls import encode_call as encode_call
lazy from raftlog.machine.errors import MachineError as MachineError
lazy from raftlog.machine.errors import UniqueViolation as UniqueViolation
lazy from raftlog.machine.event import NOW as NOW
lazy from raftlog.machine.event import Event as Event
lazy from raftlog.machine.event import Now as Now
lazy from raftlog.machine.event import Position as Position
lazy from raftlog.machine.handler import Delivery as Delivery
lazy from raftlog.machine.handler import handler as handler
lazy from raftlog.machine.method import Method as Method
lazy from raftlog.machine.method import command as command
lazy from raftlog.machine.method import query as query
lazy from raftlog.machine.optional.protocols import KeepsFiles as KeepsFiles
lazy from raftlog.machine.optional.protocols import KeepsIds as KeepsIds
lazy from raftlog.machine.optional.protocols import SharesFiles as SharesFiles
lazy from raftlog.machine.optional.undo import Undo as Undo
lazy from raftlog.machine.result import Kind as Kind
lazy from raftlog.machine.result import Result as Result
lazy from raftlog.machine.routing.division import Owns as Owns
lazy from raftlog.machine.saving.marks import ByKey as ByKey
lazy from raftlog.machine.saving.marks import Copied as Copied
lazy from raftlog.machine.saving.shared_file import SharedFile as SharedFile
lazy from raftlog.machine.shard_key import ANY_SHARD as ANY_SHARD
lazy from raftlog.machine.shard_key import shard_of_key as shard_of_key
lazy from raftlog.machine.state_machine import Context as Context
lazy from raftlog.machine.state_machine import StateMachine as StateMachine
lazy from raftlog.machine.typed_machine import Machine as Machine
lazy from raftlog.machine.values.conversions import ConvertedFrom as ConvertedFrom
lazy from raftlog.machine.values.renames import RenamedFrom as RenamedFrom
lazy from raftlog.machine.values.serialization import MachineRefused as MachineRefused
lazy from raftlog.server.console.page import ConsolePage as ConsolePage
lazy from raftlog.server.front_end import OwnNode as OwnNode
lazy from raftlog.server.http.front_end import FrontEndNode as FrontEndNode
lazy from raftlog.server.http.front_end import FrontEndRoute as FrontEndRoute
lazy from raftlog.server.http.routing import HttpRefused as HttpRefused
lazy from raftlog.sql.database import Database as Database
lazy from raftlog.sql.errors import NotReplicable as NotReplicable
lazy from raftlog.sql.functions.user_functions import SqlFunction as SqlFunction
lazy from raftlog.sql.machine import SqlMachine as SqlMachine
lazy from raftlog.transport.tls import TlsFiles as TlsFiles
lazy from raftlog.util.timestamps import parse_datetime as parse_datetime
lazy from raftlog.util.units import parse_duration as parse_duration
lazy from raftlog.util.units import parse_size as parse_size

__all__ = list(_exported_names(globals()))
