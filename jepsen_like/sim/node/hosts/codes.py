"""The `Codes` port of a simulated host. Ids are declared, and a helper is a second applier in the node's process.

A helper on a host with a newer library than the log names is *inexact*: it computes the new fee for old commands. I13
lets its stored replay decide only entries that no node's own class has applied, unless the node shows the notice
`state_unverified`.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from jepsen_like.sim.machines.kv_v1 import LOCAL_ERRORS
from jepsen_like.sim.machines.library import FIRST_VERSION, library_of, with_library
from jepsen_like.sim.node.context import NodeTierContext
from jepsen_like.sim.node.hosts.hardware import Hardware
from jepsen_like.sim.verdict import Violation
from raftlog.core.deployment import Code
from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.deploy.codes import Helper, LocalHelper
from raftlog.deploy.taking_over.old_state import Progress, Setup
from raftlog.machine.applying.faults import OldCodeUnusable
from raftlog.machine.state_machine import StateMachine
from raftlog.node.background.offload import Offload
from raftlog.testing.codes import SimCodes
from raftlog.testing.offload import InlineOffload


class DeclaredCodes(SimCodes):
    """The codes of a node of a restored or cloned cluster, which has had every class."""

    def __init__(self, context: NodeTierContext, library: str = FIRST_VERSION) -> None:
        super().__init__()
        self._context = context
        self._library = library

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        machines = (group.machines for group in self._context.groups.values())
        return with_library(
            next(each.code_of(make) for each in machines if make in each.classes), self._library
        )

    async def open(self, setup: Setup) -> Helper:
        return LocalHelper(self._class_for(setup), setup, InlineOffload())

    def _class_for(self, setup: Setup) -> Callable[[], StateMachine]:
        assert setup.code is not None, "a node runs its own class without the port"
        return self._context.groups[setup.group].machines.class_for(setup.code)


class HostCodes(DeclaredCodes):
    """The codes of a node under faults, which can run only the classes that its disk has seen."""

    def __init__(self, host: Hardware, offload: Offload) -> None:
        super().__init__(host.context, host.library)
        self._host = host
        self._offload = offload

    def code_of(self, make: Callable[[], StateMachine]) -> Code:
        code = super().code_of(make)
        self._host.stored_codes.add(replace(code, environment=None))
        return code

    async def open(self, setup: Setup) -> Helper:
        context, code = self._context, setup.code
        is_stored = code is not None and any(each.may_run(code) for each in self._host.stored_codes)
        if code is None or not is_stored or not self._host.has_old_code:
            context.trace.count("event/old-code-missing")
            raise OldCodeUnusable(f"this node has no sources of {code}")
        context.trace.count("event/helper-started")
        report = partial(report_run, context, setup.group, self._host.name)
        await _delay_helper(self._host)
        make = self._class_for(setup)
        own = with_library(context.groups[setup.group].machines.code_of(make), self._library)
        return _ObservedHelper(make, own, setup, self._offload, self._host, report)


class _ObservedHelper(LocalHelper):
    def __init__(
        self,
        make: Callable[[], StateMachine],
        code: Code,
        setup: Setup,
        offload: Offload,
        host: Hardware,
        report: Callable[[Code, Entry, bool], None],
    ) -> None:
        super().__init__(make, setup, offload)
        self.code = code
        self._host = host
        self._report = report
        # U3 covers only the logic of an inexact helper. `MachineClasses.record_stand_in` limits the use of its state.
        is_exact = setup.code is not None and library_of(setup.code) == library_of(code)
        self._claimed = code if is_exact else replace(code, environment=None)

    async def apply(self, entries: Sequence[Entry], digested: Sequence[Index]) -> Progress:
        LOCAL_ERRORS.set([])  # injected errors are meant for the node's own class
        await _delay_helper(self._host)
        progress = await super().apply(entries, digested)
        for entry in entries[: len(progress.replayed)]:
            self._report(self._claimed, entry, progress.deployment is not None)
        return progress


async def _delay_helper(host: Hardware) -> None:
    if host.helper_latency:
        host.context.effects.count("slow-helper")
        await asyncio.sleep(host.helper_latency / 1e6)


def report_run(
    context: NodeTierContext, group: GroupId, name: str, code: Code, entry: Entry, is_named: bool
) -> None:
    """Report that a node or its helper has applied an entry. `is_named` says whether its log had named any code."""
    try:
        with context.groups[group].naming_violations():
            context.groups[group].machines.record_run(name, code, entry, is_named=is_named)
    except Violation as problem:
        context.fail_run(problem)
