"""Applies committed entries to the state machines of core runs, and answers the clients that wait for them."""

from collections.abc import Callable

from jepsen_like.sim.core.clients.oracle import Oracle
from jepsen_like.sim.core.clients.requests import Done, Refused, Replaced
from jepsen_like.sim.core.context import CoreContext
from jepsen_like.sim.core.nodes.host import Host, PerformReady, Process
from jepsen_like.sim.core.nodes.snapshots import Snapshots
from jepsen_like.sim.core.registers import Effect
from raftlog.core.entry import Entry
from raftlog.core.ids import Index
from raftlog.core.ready import IndexRange, Read, ReadRefused, ReadReleased

DURATIONS = ((0,), (0,), (50, 100, 500), (1_000, 5_000, 20_000))
"""How long a state machine may take to catch up: one row is drawn for a run, one of its values each time."""


class Applying:
    """Each process applies each entry once and in order, from what is durable on its disk.

    Invariants: a command is answered when its index is applied, a read when its read index is; each is answered once.
    """

    def __init__(
        self,
        context: CoreContext,
        perform_ready: PerformReady,
        snapshots: Snapshots,
        oracle: Oracle,
        chance: Callable[[], float],
    ) -> None:
        self._context = context
        self._perform_ready = perform_ready
        self._snapshots = snapshots
        self._oracle = oracle
        self._chance = chance
        self._durations = context.plan.random("apply").choice(DURATIONS)

    def apply(self, process: Process, span: IndexRange) -> None:
        """Apply these entries, now or together with those that the state machine is applying."""
        process.unapplied.append(span)
        if process.applying:
            return
        takes = self._durations[int(self._chance() * len(self._durations))]
        if takes:
            process.applying = True
            timeline = self._context.timeline
            timeline.at(timeline.now + takes, self._finish_applying, process)
        else:
            self._apply_all(process)

    def _finish_applying(self, process: Process) -> None:
        if process.postpones(self._finish_applying, process):
            return
        process.applying = False
        self._context.trace.event("apply", process.host.id)
        self._apply_all(process)
        self._perform_ready(process)

    def _apply_all(self, process: Process) -> None:
        host, machine, context = process.host, process.machine, self._context
        safety, answer = context.checks.safety, context.answer
        entry: Entry | None = None
        while process.unapplied:
            span = process.unapplied.popleft()
            for index in range(span.first, span.last + 1):
                entry = host.store.durable.at(index)
                assert entry is not None, f"{host.name} is to apply {index}, which it does not have"
                effect = machine.apply(entry)
                safety.applied(host.id, index, machine.digest)
                if effect is not None:
                    self._record(host, effect, index)
                for id, request in process.proposals.pop(index, ()):
                    done = Done(set=effect is None or effect.answer)
                    answer(request, done if id.term == entry.term else Replaced())
        if context.trace.watch is not None:
            context.trace.describe(host.name, "apply", f"{host.name} applied {machine.applied}")
        process.core.applied(machine.applied, machine.digest, host.clock.monotonic(context.timeline.now))
        safety.observe(host.id)
        process.answer_released(answer)
        if entry is not None:
            self._snapshots.applied(process, entry)

    def _record(self, host: Host, effect: Effect, index: Index) -> None:
        if not effect.executed:
            self._context.counts["event/repetition-filtered"] += 1
            return
        command = effect.command
        self._context.checks.safety.took_effect(host.id, command.client, command.sequence, index)
        if effect.answer:
            self._oracle.applied(command, index)

    def answer(self, process: Process, read: Read) -> None:
        """Answer a read that the core has released or refused, or leave it until its index is applied."""
        host = process.host
        assert read.id in process.reads, f"{host.name} answers read {read.id}, which is not open"
        request = process.reads.pop(read.id)
        match read:
            case ReadReleased():
                self._context.checks.safety.read_released(host.id, read.id, read.index)
                self._context.checks.read_rounds.read_released(host.id, read.id)
                process.released.append((read.index, request))
                process.answer_released(self._context.answer)
            case ReadRefused():
                self._context.answer(request, Refused(read.leader))
