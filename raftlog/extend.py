"""What the authors of ready-made state machines need besides the names of `raftlog`. Applications rarely do.

- Give a state machine its own times, versions or comparisons: `KeepsTimes`, `FollowsVersion`, `ReadsLogClock`,
  `LogClock`, `BindsToSessions`, `ComparedInParts`.
- Use the leader's memory, and answer queries later: `LeaderView`, `QueuedCommands`, `QueryCaller`, `AnswerLater`,
  `AnswerBeside`.
- Limit the state's size: `HasQuota`, `QuotaUsage`. Hide erased data: `WithholdsEvents`.
- Skip an event that exceeds the limit of its command: `EmittedTooMuch`.
- Back up attached groups: `HasCheckpoints`, `CheckpointAt`, `HasAttachedGroups`, `AttachedMatch`.
- Print untrusted text: `printable`. Read users' text files: `decode_text`, `read_lines`, `SqlScript`.
- Classify SQL: `SqlStatement`.
- Make a written file durable: `sync_file`.
- Take and print durations and sizes: `Duration`, `to_seconds`, `format_duration`, `format_size`, and the flag types
  `Seconds` and `RetentionLimit`.
- Reject a split: `NotDivisible`. Filter the warning of a check that stops early:
  `IncompleteCheckWarning`.
- Define exceptions that can be pickled: `Portable`.
- Run background work in another process: `Worker`, `ParentProcess`.
"""

from raftlog.util.lazy_import import exported_names as _exported_names
lazy from raftlog.admin.reports.record_groups import RecordGroupStatus as RecordGroupStatus
lazy from raftlog.checks.detectors.timeout import IncompleteCheckWarning as IncompleteCheckWarning
lazy from raftlog.cli.parameters import RetentionLimit as RetentionLimit
lazy from raftlog.cli.parameters import Seconds as Seconds
lazy from raftlog.client import BlockingCalls as BlockingCalls
lazy from raftlog.machine.call_errors import OutOfOrder as OutOfOrder
lazy from raftlog.machine.calls import decode_result as decode_result
lazy from raftlog.machine.event import EmittedTooMuch as EmittedTooMuch
lazy from raftlog.machine.event import parse_start as parse_start
lazy from raftlog.machine.local_failure import LocalFailure as LocalFailure
lazy from raftlog.machine.optional.leader_view import LeaderView as LeaderView
lazy from raftlog.machine.optional.leader_view import QueryCaller as QueryCaller
lazy from raftlog.machine.optional.leader_view import QueuedCommands as QueuedCommands
lazy from raftlog.machine.optional.protocols import AttachedMatch as AttachedMatch
lazy from raftlog.machine.optional.protocols import BindsToSessions as BindsToSessions
lazy from raftlog.machine.optional.protocols import CheckpointAt as CheckpointAt
lazy from raftlog.machine.optional.protocols import ComparedInParts as ComparedInParts
lazy from raftlog.machine.optional.protocols import ExplainsCommands as ExplainsCommands
lazy from raftlog.machine.optional.protocols import FollowsVersion as FollowsVersion
lazy from raftlog.machine.optional.protocols import HasAttachedGroups as HasAttachedGroups
lazy from raftlog.machine.optional.protocols import HasCheckpoints as HasCheckpoints
lazy from raftlog.machine.optional.protocols import HasQuota as HasQuota
lazy from raftlog.machine.optional.protocols import KeepsTimes as KeepsTimes
lazy from raftlog.machine.optional.protocols import LogClock as LogClock
lazy from raftlog.machine.optional.protocols import QuotaUsage as QuotaUsage
lazy from raftlog.machine.optional.protocols import ReadsLogClock as ReadsLogClock
lazy from raftlog.machine.optional.protocols import WithholdsEvents as WithholdsEvents
lazy from raftlog.machine.routing.division import NotDivisible as NotDivisible
lazy from raftlog.machine.shard_key import NotShardable as NotShardable
lazy from raftlog.machine.shard_key import has_shard_tag as has_shard_tag
lazy from raftlog.machine.state_machine import AnswerBeside as AnswerBeside
lazy from raftlog.machine.state_machine import AnswerLater as AnswerLater
lazy from raftlog.server.front_end import GroupInfo as GroupInfo
lazy from raftlog.server.front_end import MemberInfo as MemberInfo
lazy from raftlog.sql.errors import NeedsThread as NeedsThread
lazy from raftlog.sql.errors import TooMuchTemporaryData as TooMuchTemporaryData
lazy from raftlog.sql.text.classifier import SqlStatement as SqlStatement
lazy from raftlog.sql.text.scripts import SqlScript as SqlScript
lazy from raftlog.util.files.fsync import sync_file as sync_file
lazy from raftlog.util.picklable_error import Portable as Portable
lazy from raftlog.util.text import NotText as NotText
lazy from raftlog.util.text import decode_text as decode_text
lazy from raftlog.util.text import printable as printable
lazy from raftlog.util.text import read_lines as read_lines
lazy from raftlog.util.units import Duration as Duration
lazy from raftlog.util.units import format_duration as format_duration
lazy from raftlog.util.units import format_size as format_size
lazy from raftlog.util.units import to_seconds as to_seconds
lazy from raftlog.util.worker import ParentProcess as ParentProcess
lazy from raftlog.util.worker import Worker as Worker
lazy from raftlog.util.worker import WorkerEnded as WorkerEnded

__all__ = list(_exported_names(globals()))
