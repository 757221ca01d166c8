"""`ReplicaTrial`, which checks one replica's live calls against the rules for more shards.

A trial cannot change a result, because it never touches the replica's state: it gets copies of the calls, reads the
log, and runs the user's code on copies of the state, on its own thread. Whatever it cannot keep up with is counted.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from raftlog.admin.values import TrialRecord
from raftlog.core.digests import have_same_results
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.routing.sharding import MalformedCall, call_in
from raftlog.machine.routing.split_risks import BOUND_SESSIONS, Finding, Risk, own_calls, routing_risk
from raftlog.machine.state_kinds import access_to, unwrapped_class
from raftlog.node.replica import Replica
from raftlog.shards.call_samples import samples_of
from raftlog.shards.checks.shadow_shards import ShadowShards
from raftlog.shards.dividing.children import ChildState, Division
from raftlog.shards.dividing.workspace import Pieces, Workspace
from raftlog.shards.splitting.state_copier import StateCopier
from raftlog.storage import CompactedLog
from raftlog.util.process.process_limits import MemoryUse
from raftlog.util.text import describe_error, printable
from raftlog.util.units import format_size

_MAX_PENDING: Final = 50_000
_MAX_PENDING_BYTES: Final = 16 << 20
_READ_BYTES: Final = 256 << 10
_SLICE: Final[Micros] = 3_000
_MAX_WORK_SECONDS: Final = 600.0
"""The time after which a copy, or a call in a copy, counts as endless."""
_CHECK_EVERY: Final[Micros] = 1_000_000
_RETRY_AFTER: Final[Micros] = 10_000_000
_MEMORY_SHARE: Final = 0.8
"""The share of the node's memory beyond which a trial keeps no copies. It would crash the node again at each start."""
_OBJECT_FACTOR: Final = 30
"""A generous ratio between a state's memory and its encoded size."""
_UNCHECKED: Final = "unchecked"
_decode_divided = msgspec.msgpack.Decoder(tuple[list[bytes], list[ChildState]]).decode


class ReplicaTrial:
    """Adds the findings of one replica to a `TrialRecord`. The owner calls `step` repeatedly, and finally `close`."""

    def __init__(
        self,
        replica: Replica,
        record: TrialRecord,
        children: Mapping[int, GroupId],
        memory_use: Callable[[], MemoryUse | None],
    ) -> None:
        self._memory_use = memory_use
        self._copier = StateCopier(replica, lambda: replica.applier.seal is None)
        self._workspace: Workspace | None = None
        self.replica = replica
        self._record = record
        self._children = children
        self._clock = replica.context.clock
        self._class = unwrapped_class(replica.applier.class_versions.newest)
        self._needs_state = bool(own_calls(self._class))
        self._runner = replica.context.offload.runner()
        self._pending = deque[tuple[bytes, str]]()
        self._queued_bytes = self._checked_bytes = 0
        """Two totals, because different threads add and remove calls."""
        self._senders = OrderedDict[int, str]()
        """The last client that sent a call, by the hash of the call. The log does not name clients."""
        self._shadow: ShadowShards | None = None
        self._entries = deque[Entry]()
        self._copy_at: Micros = 0
        self._check_at: Micros = 0
        self._has_failed = False
        self._checked_to: Index | None = None
        self._expected: tuple[Index, int] = 0, 0
        """An index, and the replica's digest after that entry."""
        self._risks = deque[tuple[Risk, str, bool]]()
        """The thread's new risks, each with its client and `Finding.is_replicated`."""
        self._samples = samples_of(replica)
        self._samples.watcher = self

    def close(self) -> None:
        """Stop checking, and free the copies."""
        if self._pending:
            self._add(
                Risk("calls", _UNCHECKED, "were still waiting when their replica stopped"),
                count=len(self._pending),
            )
        self._samples.watcher = None
        self._runner.close()
        self._drop_copies()

    @property
    def is_ready(self) -> bool:
        """Whether the trial has the copies that it needs, or has recorded why it cannot make them."""
        return self._shadow is not None or not self._needs_state or self._has_failed

    @property
    def backlog(self) -> int:
        """The number of calls and log entries that wait to be checked."""
        entries = 0 if self._shadow is None else self.replica.applied - self._shadow.whole.applied.index
        return len(self._pending) + max(entries, 0)

    # -- `CallWatcher`

    def on_call(self, body: bytes, client: str) -> None:
        self.on_sender(body, client)
        self._record.calls += 1
        if (
            len(self._pending) < _MAX_PENDING
            and self._queued_bytes - self._checked_bytes < _MAX_PENDING_BYTES
        ):
            self._queued_bytes += len(body)
            self._pending.append((body, self._senders.get(hash(body), "")))
        else:
            self._add(Risk("calls", _UNCHECKED, "came faster than the trial could check them"))

    def on_sender(self, body: bytes, client: str) -> None:
        if client:
            self._senders[hash(body)] = client
            self._senders.move_to_end(hash(body))
            if len(self._senders) > _MAX_PENDING:
                self._senders.popitem(last=False)

    def on_feature(self, risk: Risk, client: str) -> None:
        self._add(risk, client)

    # -- checking

    async def step(self) -> None:
        """Copy the state if necessary, and check calls for a few milliseconds."""
        try:
            if self._needs_state and self._shadow is None and self._clock.monotonic() >= self._copy_at:
                await self._copy_state()
            if self._clock.monotonic() >= self._check_at:
                self._check_periodically()
            await self._read_entries()
            if self._pending or self._entries:
                await self._run(self._check_some)
        except CompactedLog:
            self._shadow = None
        except (Exception, LocalFailure) as error:  # noqa: BLE001 - a trial must not stop its node
            self._shadow, self._copy_at = None, max(self._copy_at, self._clock.monotonic() + _RETRY_AFTER)
            self._has_failed = True
            if self._samples.watcher is self:  # otherwise `close` has cancelled the work
                self._add(
                    Risk(
                        "the state", _UNCHECKED, f"could not be divided or followed: {describe_error(error)}"
                    )
                )
        while self._risks:
            risk, client, is_replicated = self._risks.popleft()
            self._add(risk, client, is_replicated=is_replicated)
        if (shadow := self._shadow) is not None:
            self._checked_to = shadow.whole.applied.index
            self._record.seen = tuple(sorted(shadow.coverage.seen.union(self._record.seen)))
            if shadow.is_outdated or not self.replica.state.may.take_calls:
                self._shadow = None
        if self._shadow is None or self._samples.watcher is not self:
            self._drop_copies()

    def _drop_copies(self) -> None:
        self._shadow = None
        self._entries.clear()
        workspace, self._workspace = self._workspace, None
        if workspace is not None:
            self._copier.close_workspace(workspace)

    def _require_memory(self, copies: int) -> None:
        if (use := self._memory_use()) is not None:
            size = access_to(self.replica.applier.machine).resident_size(self.replica.size)
            needed = use.used + copies * min(use.used, _OBJECT_FACTOR * size)
            if needed > _MEMORY_SHARE * use.limit:
                raise MemoryError(f"the node may need {format_size(needed)} of its {format_size(use.limit)}")

    def _check_periodically(self) -> None:
        self._check_at = self._clock.monotonic() + _CHECK_EVERY
        if self._shadow is not None:
            self._require_memory(0)
        # The dry run sees only the sessions that are open at its moment.
        is_known = any(finding.subject == BOUND_SESSIONS.subject for finding in self._record.findings)
        if (
            not is_known
            and not self.replica.apply_queue.running
            and self.replica.applier.sessions.has_bindings
        ):
            self._add(BOUND_SESSIONS, is_replicated=True)

    async def _copy_state(self) -> None:
        replica, began = self.replica, self._clock.monotonic()
        if replica.serving and replica.state.may.take_calls:
            self._require_memory(3)  # the third is needed while the state is divided
            copier = self._copier
            workspace = self._workspace = copier.open_workspace(self._class)
            try:
                # Serializing a large state in this process would stall all groups, and cause elections.
                if (fork := await copier.start_fork(self._divide_in_fork)) is not None:
                    divided = await fork
                    await self._run(lambda: self._restore_all(workspace, *_decode_divided(divided)))
                elif (pieces := await copier.serialize(workspace)) is not None:
                    await self._run(
                        lambda: self._restore_all(workspace, pieces, self._divide(workspace, pieces))
                    )
            finally:  # a trial that keeps losing its copies must not spend all its time on new copies
                self._copy_at = began + 10 * (self._clock.monotonic() - began)
        if self._shadow is not None and self._checked_to is not None:
            if (missed := self._shadow.whole.applied.index - self._checked_to) > 0:
                risk = Risk("log entries", _UNCHECKED, "were skipped while the trial copied the state again")
                self._add(risk, count=missed, is_replicated=True)

    def _divide_in_fork(self) -> bytes:
        workspace = Workspace(self._class)
        pieces = workspace.save_state(self.replica.applier)
        return msgspec.msgpack.encode((pieces, self._divide(workspace, pieces)))

    def _divide(self, workspace: Workspace, pieces: Pieces) -> list[ChildState]:
        division, children = Division(self._children, self._record.shards), list[ChildState]()
        for part in division.parts:
            copy = division.copy_for(part, self.replica.group, pieces, workspace)
            copy.rewind_as_child(copy.group)  # drops the unhandled events, for which a real split waits
            children += division.of_copy(copy, part, workspace)
        return children

    def _restore_all(self, workspace: Workspace, pieces: Pieces, states: Sequence[ChildState]) -> None:
        by_group = {child.group: workspace.restore(child.group, child.pieces) for child in states}
        children = {shard: by_group[group] for shard, group in self._children.items()}
        whole = workspace.restore(self.replica.group, pieces)
        for saved in (pieces, *(child.pieces for child in states)):
            workspace.discard(saved)
        self._shadow = ShadowShards(whole, children, self._record.shards, partial(self._on_risk, workspace))

    async def _read_entries(self) -> None:
        if self._shadow is not None and not self._entries:
            wal, group = self.replica.context.wal, self.replica.group
            first, last = (
                self._shadow.whole.applied.index + 1,
                min(self.replica.applied, wal.recovered(group).last),
            )
            if self._expected[0] < first and not self.replica.apply_queue.running:
                self._expected = self.replica.applier.applied.index, self.replica.applier.digest
            if first <= last:
                self._entries += await wal.read(group, first, last, max_bytes=_READ_BYTES)

    def _check_some(self) -> None:
        deadline, shadow = self._clock.monotonic() + _SLICE, self._shadow
        while shadow is not None and self._entries and not shadow.is_outdated:
            shadow.whole.apply(self._entries.popleft())
            # A command that also fails in the replica leaves the digests equal.
            (index, digest), fault = self._expected, shadow.coverage.last_fault
            if (
                fault
                and shadow.whole.applied.index == index
                and not have_same_results(shadow.whole.digest, digest)
            ):
                raise RuntimeError(
                    f"the copy has other results than the replica, after a command raised {fault}"
                )
            if self._clock.monotonic() >= deadline:
                break
        deadline = self._clock.monotonic() + _SLICE
        while self._pending and self._clock.monotonic() < deadline:
            body, client = self._pending.popleft()
            self._checked_bytes += len(body)
            with suppress(MalformedCall):
                call = call_in(self._class, body)
                if risk := routing_risk(self._class, call, body, self._record.shards):
                    self._risks.append((risk, client, False))
                if call.is_query and shadow is not None and not shadow.is_outdated:
                    shadow.query(body)
                elif call.is_query and self._needs_state and not self._has_failed:
                    self._risks.append(
                        (Risk("reads", _UNCHECKED, "came while there was no copy of the state"), "", False)
                    )

    def _on_risk(self, workspace: Workspace, risk: Risk, body: bytes) -> None:
        if risk.kind == "result":
            workspace.check()
        self._risks.append((risk, self._senders.get(hash(body), ""), not call_in(self._class, body).is_query))

    def _add(self, risk: Risk, client: str = "", *, count: int = 1, is_replicated: bool = False) -> None:
        record, group = self._record, self.replica.group
        for finding in record.findings:
            if finding.group == group and finding.subject == risk.subject and finding.kind == risk.kind:
                break
        else:
            finding = Finding(
                subject=risk.subject,
                kind=risk.kind,
                text=printable(risk.text[:1000]),
                group=group,
                is_replicated=is_replicated,
            )
            record.findings += (finding,)
        finding.add(count, [printable(client)], self._clock.wall())

    async def _run(self, work: Callable[[], None]) -> None:
        """Run work on the trial's thread. Raises RuntimeError if the work raises or does not end."""
        if self._samples.watcher is not self:  # closed during the step
            return
        ended, errors = asyncio.Event(), list[str]()

        def guarded() -> None:
            try:
                work()
            except BaseException as error:  # noqa: BLE001 - the state machine's own code
                errors.append(describe_error(error))

        if not self._runner.run(guarded, ended.set):
            try:
                async with asyncio.timeout(_MAX_WORK_SECONDS):
                    await ended.wait()
            except TimeoutError:
                self._runner.interrupt()
                raise RuntimeError(f"the work did not end within {_MAX_WORK_SECONDS:g} s") from None
        if errors:
            raise RuntimeError(errors[0])
